"""`docs/reference/openapi.json` against real responses, and a client that is generated from it."""

import contextlib
import importlib
import json
import os
import re
import runpy
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import jsonschema
from kit import harness
from kit.needs import needs
from support import APP, Case, eventually

ROOT = Path(__file__).resolve().parents[4]
FILE = ROOT / "docs/reference/openapi.json"
DOCUMENT = json.loads(FILE.read_text())
OPERATIONS = {(verb.upper(), path): one for path, item in DOCUMENT["paths"].items() for verb, one in item.items()}
# Their success needs a CA. Their errors are validated.
WITHOUT_SUCCESS = {
    ("POST", "/api/certificates/{name}/revoke"),
    ("POST", "/api/resolvers/{resolver}/rollover"),
}


def closed(schema):
    """The file lets later releases add fields, but this one must describe all of its own."""
    if isinstance(schema, list):
        return [closed(one) for one in schema]
    if not isinstance(schema, dict):
        return schema
    result = {key: closed(value) for key, value in schema.items()}
    return (
        {"unevaluatedProperties": False, **result}
        if schema.get("type") == "object" and "properties" in schema
        else result
    )


COMPONENTS = closed(DOCUMENT["components"])


def operations(method, target):
    """A literal segment has precedence over a parameter. An object has both its typed path and the general one."""
    paths = [path for verb, path in OPERATIONS if verb == method]
    paths = [path for path in paths if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", path), target.partition("?")[0])]
    paths.sort(key=lambda path: path.count("{"))
    return [(method, path) for index, path in enumerate(paths) if index == 0 or "{section}" in path]


def mismatches(operation, status, media, body):
    responses = OPERATIONS[operation]["responses"]
    described = responses.get(str(status)) or (status >= 400 and responses["default"])
    if not described:
        return [f"the status {status}"]
    if "$ref" in described:
        described = COMPONENTS["responses"][described["$ref"].split("/")[-1]]
    if "content" not in described and not body:
        return []
    if not (content := described.get("content", {}).get(media)):
        return [f"{media} with {status}"]
    if not media.endswith(("json", "event-stream")):
        return []
    schema = {**closed(content.get("x-event-data", content["schema"])), "components": COMPONENTS}
    errors = jsonschema.Draft202012Validator(schema).iter_errors(json.loads(body))
    return [
        f"{error.json_path}: {error.message[-200:]}"
        for error in map(lambda it: jsonschema.exceptions.best_match([it]), errors)
    ]


class Described(unittest.TestCase):
    maxDiff = None

    def test_each_operation_describes_its_result(self):
        for operation, described in OPERATIONS.items():
            results = [one for status, one in described["responses"].items() if status in ("200", "201", "202")]
            self.assertTrue(results, operation)
            for result in results:
                self.assertTrue(all(content["schema"] for content in result["content"].values()), operation)
        for reference in set(re.findall(r'"\$ref": "(.*?)"', FILE.read_text())):
            section, name = reference.removeprefix("#/components/").split("/")
            self.assertIn(name, DOCUMENT["components"][section])

    def test_a_deviation_is_noticed(self):
        ready, media = ("GET", "/api/ready"), "application/json"
        self.assertEqual(mismatches(ready, 200, media, '{"ready": true}'), [])
        for body in ["{}", '{"ready": 1}', '{"ready": true, "more": 1}']:
            self.assertTrue(mismatches(ready, 200, media, body), body)
        self.assertTrue(mismatches(ready, 201, media, '{"ready": true}'))
        self.assertTrue(mismatches(ready, 200, "text/plain", "ready"))

    def test_real_responses_match(self):
        """The tour of `tests/promises` fills every list, and calls the endpoints of earlier releases."""
        promises = runpy.run_path(str(ROOT / "tests/promises"))
        wrong, succeeded, call = set(), set(), promises["Peer"].call

        def validated(peer, method, path, body=None):
            response, text = call(peer, method, path, body)
            for operation in operations(method, path):
                found = mismatches(operation, response.status, response.headers.get_content_type(), text)
                wrong.update(f"{method} {path}: {one}" for one in found)
                if response.status < 300:
                    succeeded.add(operation)
            return response, text

        class Tour(promises["Tour"]):
            usage = command = lambda *_: None

            def routes(self, peer):
                # Three peers would make the whole tour several times as expensive.
                if peer.name == "alone":
                    super().routes(peer)
                    call_newer_endpoints(peer)
                else:
                    call_cluster_endpoints(peer)

        promises["Peer"].call = validated
        program = os.path.abspath(harness.PROGRAM)
        with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
            Tour(promises["Program"](program))
        self.assertEqual(sorted(wrong), [])
        self.assertEqual(sorted(set(OPERATIONS) - succeeded - WITHOUT_SUCCESS), [], "call these too")


def call_newer_endpoints(peer):
    document = {"http": {"routers": {"own": {"rule": "Host(`own.test`)", "service": "a@file"}}}}
    peer.call("PUT", "/api/sets/a?dryRun=true", document)
    revision = json.loads(peer.call("PUT", "/api/sets/a?watch=60s", document)[1]).get("revision")
    for path in ["sets", "sets/a", f"sets/a/watches/{revision}", "config/history", "schema", "response-schemas"]:
        peer.get(f"/api/{path}")
    for path in ["bans?page=0", "explain?url=http://pages.test/", "traffic?of=router&name=a@file"]:
        peer.get(f"/api/{path}")
    peer.get("/api/sites")
    peer.get("/ready/fit")
    peer.get("/api/ai/cache/shadow")
    for method, path in [("PUT", "ban-lists/a"), ("POST", "bans/import"), ("POST", "bans/lift")]:
        peer.call(method, f"/api/{path}", b"203.0.113.0/24")
    for method, path in [("GET", "bans"), ("GET", "ban-lists"), ("DELETE", "ban-lists/a")]:
        peer.call(method, f"/api/{path}")
    peer.call("PUT", "/api/config/http/services/pool", {"loadBalancer": {}})
    for method in ["PUT", "GET", "DELETE"]:
        peer.call(method, "/api/servers/pool/127.0.0.1:9")
    peer.call("DELETE", "/api/config/http/services/pool")
    peer.call("DELETE", "/api/sets/a")
    peer.call("POST", "/api/ai/keys", {"name": "changed", "team": "a"})
    for method, body in [("PUT", {"team": "b"}), ("PATCH", {"models": ["m"]}), ("GET", None), ("DELETE", None)]:
        peer.call(method, "/api/ai/keys/changed", body)
    startup = json.loads(Path("alone.yml").read_text())
    startup["certificatesResolvers"]["local"] = {"localCA": {}}
    peer.program.write("alone.yml", {**startup, "notifications": {"webhooks": {"a": {"url": "http://$ORIGIN"}}}})
    peer.call("POST", "/api/reload")
    peer.call("POST", "/api/webhooks/test")
    eventually(lambda: peer.call("GET", "/api/resolvers/local/root")[0].status == 200)
    peer.call("POST", "/api/resolvers/local/root")
    peer.get("/api/resolvers")


def call_cluster_endpoints(peer):
    def succeed(*request):
        # A new cluster raises its feature level a moment after its start.
        eventually(lambda: peer.call(*request)[0].status < 300)

    names = "/api/resolvers/own/names"
    succeed("PATCH", f"{names}?wait=all", {"add": ["b.test"]})
    succeed("PUT", f"{names}/a.test")
    succeed("PUT", "/api/config?wait=all", {})
    succeed("POST", "/api/tokens", {"name": "b", "role": "read", "expires": "1h"})
    succeed("POST", "/api/cluster/drain?name=$OTHER")
    for path in ["cluster", "summary", "problems", "servers", "tokens", "config/history", "resolvers/own/names"]:
        succeed("GET", f"/api/{path}")
    for action in ["undrain?name=$OTHER", "publish-files"]:
        succeed("POST", f"/api/cluster/{action}")
    succeed("DELETE", f"{names}/a.test")
    succeed("DELETE", "/api/tokens/b")


@needs(stage="release", libraries=("openapi-client", "schemas"))
class Generated(Case):
    def test_a_generated_client_creates_reads_and_deletes_a_router(self):
        settings = {"post_hooks": [], "content_type_overrides": {"application/gzip": "application/octet-stream"}}
        (self.root / "generator.json").write_text(json.dumps(settings))
        command = [sys.executable, "-m", "openapi_python_client", "generate", "--path", FILE, "--meta", "none"]
        subprocess.run([*command, "--config", "generator.json", "--fail-on-warning"], cwd=self.root, check=True)
        generated = {path.stem for path in self.root.glob("pontoon_api_client/api/*/*.py")}
        self.assertEqual({one["operationId"] for one in OPERATIONS.values()} - generated, set())
        sys.path.insert(0, str(self.root))
        from pontoon_api_client import AuthenticatedClient, models

        client = self.enterContext(AuthenticatedClient(f"http://{self.peers[0].api}", token=self.token))

        def call(operation, *arguments, **more):
            module = importlib.import_module(f"pontoon_api_client.api.{operation}")
            return module.sync(*arguments, client=client, **more)

        document = models.Configuration.from_dict({"http": {"services": {"app": APP}}})
        self.assertTrue(call("configuration.put_api_config", body=document).applied)
        router = models.HttpRouter(rule="Host(`app.test`)", service="app")
        self.assertTrue(call("configuration.put_api_config_http_routers_name", "shop", body=router).applied)
        self.assertEqual(self.get().status, 200)
        self.assertEqual(call("configuration.get_api_config_http_routers_name", "shop"), router)
        self.assertEqual(call("routing.get_api_http_routers_name", "shop@cluster").flow.service.name, "app@cluster")
        call("configuration.delete_api_config_http_routers_name", "shop")
        self.assertEqual(call("configuration.get_api_config_http_routers_name", "shop").status, 404)
        self.assertEqual(self.get().status, 404)


if __name__ == "__main__":
    unittest.main()
