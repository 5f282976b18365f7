"""validate.py SCHEMA FILE...: prints a line for each file, with the places of its mistakes."""

import json
import pathlib
import sys
import tomllib
import warnings

import jsonschema
import yaml

# Newer releases frown upon the resolver that older ones need.
warnings.simplefilter("ignore", DeprecationWarning)

path, *files = map(pathlib.Path, sys.argv[1:])
schema = json.loads(path.read_text())
jsonschema.Draft202012Validator.check_schema(schema)
validator = jsonschema.Draft202012Validator(schema, resolver=jsonschema.RefResolver(path.as_uri(), schema))
for file in files:
    parse = tomllib.loads if file.suffix == ".toml" else yaml.safe_load
    # Keys of JSON are texts.
    document = json.loads(json.dumps(parse(file.read_text())))
    print(*sorted({error.json_path for error in validator.iter_errors(document)}))
