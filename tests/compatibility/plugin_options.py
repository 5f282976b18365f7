"""The options below `plugin`, which the JSON schema leaves open, and values for them. Used by `tests/promises`.

An adapter is named by its module, such as `fosrl/badger`, and Pontoon's own plugins by their key, such as `oidc`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any

Schema = dict[str, Any]
# Returns the file of the release whose path ends this way, since releases differ in their layout.
Read = Callable[[str], str]

URL, SECRET, CONDITION = "http://$ORIGIN", "0123456789abcdef" * 4, "Equals(`a`, `b`)"
JWKS = '{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}'
REWRITE = {"rewrites[0].regex": "a", "rewrites[0].replacement": "b"}
# What an option needs beside it, by a pattern for what follows `plugin.`. The keys continue where the match ends.
NEEDS: dict[str, dict[str, object]] = {
    r"[^.]*coraza[^.]*": {"crsEnabled": False, "directives[0]": 'SecAction "id:2,phase:1,pass"'},
    r".*exclusions\[0\](?!\.tag)": {"rule": 2},
    r"api-?[kK]ey\.keys\[0\]": {"name": "a", "sha256": SECRET},
    r".*\.(keySource|tokenSource)": {"header": "Authorization"},
    r".*(Token|cost)Limit": {"limit": 1000, "period": "24h"},
    r"jwt(?!\.(publicKey|jwks|trustedIssuers))": {"signingSecret": SECRET},
    r".*trustedIssuers\[0\]": {"issuer": "a", "jwksUrl": URL},
    r"ai-(quota|rate-limit)": {"totalTokenLimit.limit": 1000, "totalTokenLimit.period": "24h"},
    r".*content-guard": {"request.rules[0].entities[0]": "CREDIT_CARD"},
    r".*content-guard\.response": {"rules[0].entities[0]": "CREDIT_CARD"},
    r"(chat-completion-)?llm-guard[^.]*": {
        "endpoint": URL,
        "model": "a",
        "request.blockConditions[0].condition": "Contains(`a`)",
    },
    r".*llm-guard-custom": {"request.template": "a"},
    r"llm-guard\.response": {"blockConditions[0].condition": "Contains(`a`)"},
    r".*traceConditions\[0\]": {"condition": "Contains(`a`)"},
    r"parallel-llm-guard": {"middlewares[0].name": "judge"},
    r".*(vectorizer|verifier)\.openai": {"baseUrl": URL, "model": "a"},
    r"mcp\.resourceMetadata": {"resource": URL, "authorizationServers[0]": URL},
    r"mcp\.\w+olicies\[0\]": {"match": CONDITION, "action": "allow"},
    r"oidc": {"issuer": URL, "clientId": "a", "redirectUrl": "/callback"},
    r"oAuthIntrospection": {"tokenSource.header": "Authorization", "clientConfig.url": URL},
    r"ldap": {"url": "ldap://$ORIGIN", "baseDN": "dc=a"},
    r"ldap(?=\.bind)": {"bindDN": "cn=a", "bindPassword": "a"},
    r".*/crowdsec[^.]*": {
        "enabled": True,
        "crowdsecLapiHost": "$ORIGIN",
        "crowdsecLapiKey": "a",
        "crowdsecAppsecHost": "$ORIGIN",
        "crowdsecCapiUrl": URL,
        "crowdsecCapiMachineId": "a",
        "crowdsecCapiPassword": "a",
    },
    r".*(?=\.crowdsecMode)": {"crowdsecAppsecEnabled": True},
    r".*(?=\.captchaProvider)": {"captchaSiteKey": "a", "captchaSecretKey": "a"},
    r".*(?=\.crowdsecLapiTlsCertificateBouncer)": {
        "crowdsecLapiTlsCertificateBouncerFile": "cert.pem",
        "crowdsecLapiTlsCertificateBouncerKeyFile": "key.pem",
    },
    r"fosrl/badger": {"apiBaseUrl": URL, "userSessionCookieName": "a", "resourceSessionRequestParam": "a"},
    r"pascalminder/geoblock": {"api": URL + "/{ip}", "countries[0]": "DE"},
    r".*-geoblock": {"enabled": True},
    r".*urlregexps\[0\]": {"regexp": "a", "mode": "block"},
    r".*/sablier[^.]*": {"sablierUrl": URL, "group": "a"},
    r".*/sablier[^.]*(?=\.(?!dynamic|poke))": {"blocking.timeout": "10s"},
    r"paxxs/[^.]*": {"proxy[0].proxyHeadername": "a", "proxy[0].proxyHeadervalue": "a", "proxy[0].realIp": "a"},
    r".*themepark": {"app": "sonarr", "theme": "dark"},
    r".*rewrite-?body": {**REWRITE},
    r".*rewrite-headers": {**REWRITE, "rewrites[0].header": "a"},
    r".*htransformation": {"rules[0].type": "Set", "rules[0].header": "a", "rules[0].value": "a"},
    r".*denyip": {"ipDenyList[0]": "192.0.2.1"},
    r".*api-key-middleware": {"keys[0]": "a"},
    r".*jwt-plugin": {"keys[0]": URL},
    r".*jwtSources\[0\]": {"type": "header", "key": "a"},
    r".*modsecurity[^.]*": {"modSecurityUrl": URL},
    r".*oidc-auth": {"provider.url": URL, "provider.clientId": "a"},
    r".*oidc-auth\.headers\[0\]": {"name": "a", "value": "a"},
    r".*assertClaims\[0\]": {"name": "a"},
}
# Values that make sense, by a pattern for the end of an option's name.
SAMPLES: dict[str, list[object]] = {
    r"[aA]uthority(File)?|Bouncer(File)?|caBundle(File)?": ["cert.pem", "$CERTIFICATE"],
    r"BouncerKey(File)?": ["key.pem"],
    r"publicKey": ["public.pem"],
    r"jwksFile": [JWKS],
    r"File|FilePath": ["token"],
    r"files": ["empty.yml"],
    r"Url|UrlIfDenied": [URL, "/a"],
    r"Uri|Paths|\.path": ["/a"],
    r"Scheme": ["http"],
    r"Ips|trustip|IpAddresses|IpBlocks|Cidrs|excludednets|SourceRange|trustedProxies": ["192.0.2.0/24"],
    r"Countries": ["DE"],
    r"[cC]odes?|CodeDeniedRequest": [403, "403"],
    r"[mM]ethods|verbs": ["GET"],
    r"claims": [CONDITION],
    r"jsonQuery|jsonQueries": [".a"],
    r"expires|created": ["2200-01-01T00:00:00Z"],
    r"secretValues": ["{SHA}PLzZCtxLGSqHpiWFC38jHK3fDrM="],
    r"searchFilter": ["(uid=%s)"],
    r"Size|memory\.limit": ["64Mi"],
    r"Duration|Interval|Frequency": ["10s"],
    r"captchaProvider": ["turnstile"],
    r"Behavior": ["Unauthorized"],
    r"tokenValidation": ["IdToken"],
    r"default_cache\.mode": ["bypass_request"],
    r"default_cache_control": ["max-age=60"],
    r"maxDistance": [0.1],
    r"refreshAtPercent": [75],
    r"geoblock\.mode": ["block"],
    r"BlocksDir": ["empty"],
    r"caBundleFileEnv": ["CA_FILE"],
    r"Env": ["HOME"],
}
# The struct that a function of the crate `adapters` reads, where that is not `Options`.
STRUCTS = {
    "cloudflare_warp": "Warp",
    "strict_warp": "Warp",
    "cloudflare_only": "CloudflareOnly",
    "first_header": "FirstHeader",
    "outside_networks": "OutsideNetworks",
}
# The files with types that adapters import for their options.
SHARED_TYPES = ["middleware/rewrite_body.rs", "adapters/geoblock/addresses.rs", "adapters/real_ip/marker.rs"]
RUST_SCALARS = {
    "String|Secret|Duration": "string",
    "bool": "boolean",
    "f64": "number",
    r"[ui](\d+|size)": "integer",
    "Value|Poke": "object",
}


def schemas(read: Read) -> Iterator[tuple[list[str], Schema]]:
    """The names of each built-in plugin, and a JSON schema of its options."""
    reference = read("docs/reference/MIDDLEWARES.md")
    for names in re.findall(r"(?m)^(\w[^|]*) \|", read("tests/reference-data/plugins.txt")):
        section = reference.split(f"\n## plugin {names.split()[0]}\n")[1].split("\n## ")[0]
        yield names.split(), table_schema(section)
    modules: dict[tuple[str, str], list[str]] = {}
    for module, file, function in re.findall(r'\("(\S+/\S+)", \w+, (\w+)::(\w+)\)', read("adapters/lib.rs")):
        modules.setdefault((file, function), []).append(module)
    for (file, function), names in modules.items():
        source = read(f"adapters/{'crowdsec/options' if file == 'crowdsec' else file}.rs")
        yield names, rust_schema(source + "".join(map(read, SHARED_TYPES)), STRUCTS.get(function.lower(), "Options"))


def table_schema(section: str) -> Schema:
    rows = re.findall(r"(?m)^\| `(\S+)` \| (.*?) \|", section)
    return {
        "properties": {
            re.sub(r"(vectorizer|verifier)\.NAME", r"\1.openai", name.replace("[]", "[0]")): type_schema(words)
            for name, words in rows
            if not words.endswith("object")
        }
    }


def type_schema(words: str) -> Schema:
    for start, key in [("list of ", "items"), ("map of ", "additionalProperties")]:
        if words.startswith(start):
            return {key: type_schema(words.removeprefix(start))}
    if "`" in words:
        return {"enum": re.findall(r"`(\w+)`", words)}
    return {"type": words if words in ("boolean", "integer", "number") else "object" if words == "any" else "string"}


def rust_schema(source: str, kind: str) -> Schema:
    if wrapped := re.fullmatch(r"(Option|Vec|BTreeMap)<(?:String, )?(.*)>", kind):
        inner = rust_schema(source, wrapped[2])
        return {"Option": inner, "Vec": {"items": inner}, "BTreeMap": {"additionalProperties": inner}}[wrapped[1]]
    for pattern, name in RUST_SCALARS.items():
        if re.fullmatch(pattern, kind):
            return {"type": name}
    item = re.search(rf"(?m)((?:^#\[.*\n)+)(?:pub\S* )?(struct|enum) {kind} \{{\n((?s:.*?))^\}}", source)
    if not item:
        raise LookupError(f"cannot find the type `{kind}` of an adapter's option")
    if item[2] == "enum":
        return {"enum": re.findall(r"(?m)^    (\w+),", item[3].lower() if "lowercase" in item[1] else item[3])}
    properties = {}
    for attributes, name, member in re.findall(r"(?m)((?:^    #.*\n)*)^    (?:pub\S* )?(?:r#|_)?(\w+): (.*),", item[3]):
        if "camelCase" in item[1]:
            name = re.sub("_(.)", lambda found: found[1].upper(), name)
        for key in [name, *re.findall(r'alias = "(\w+)"', attributes)]:
            properties[key] = rust_schema(source, member)
    return {"properties": properties}
