"""Secrets, as the schemas of `/api/schema` mark them: none leaks, none lacks a mark, and placeholders keep them."""

import copy
import gzip
import hashlib
import json
import random
import re
import runpy
import unittest
from pathlib import Path
from urllib.parse import quote

from certificates import self_signed
from kit import harness
from kit.needs import needs
from support import ENTRY_POINTS, Case, Server, declare, eventually, request

ROOT = Path(__file__).resolve().parents[4]
MODULES = re.findall(r'"([\w-]+/[\w/-]+)",\s+[A-Z]', (ROOT / "src/features/adapters/lib.rs").read_text())
ADAPTERS = {module.replace("/", "-"): module for module in MODULES}
PLUGIN_NEEDS = runpy.run_path(str(ROOT / "tests/compatibility/plugin_options.py"))["NEEDS"]
ENDPOINTS = re.findall(r"\| GET (\S+) \|", (ROOT / "tests/reference-data/endpoints.txt").read_text())
SUSPICIOUS = re.compile(
    r"(?i)secret|passw|credential|hmac|sha256|(key|token|users)s?(file|env)?$|(url|endpoints?|headers\.NAME)$"
)

# Every address in these tests is that of a mock. This one fails, so that errors are logged too.
origin, collector = Server(lambda _: (500, b"", [])), Server(lambda _: (200, b"", []))
OTLP = {"otlp": {"http": {"endpoint": collector.url}}}
PEER = f"127.{random.randrange(128, 255)}.{random.randrange(255)}.1:7300"
CERTIFICATE, KEY = self_signed()
# What an option needs beside it, by a pattern for its beginning. The keys continue where the match ends.
NEEDS = {
    r".*(?=\.keyFile)": {"certFile": CERTIFICATE},
    r".*\.tls(?=\.key)": {"cert": CERTIFICATE},
    r"http.*\.loadBalancer": {"servers[0].url": origin.url, "healthCheck.path": "/"},
    r"tcp.*\.loadBalancer": {"servers[0].address": origin.host},
    r".*\.ai": {"targets[0].baseUrl": origin.url},
    r".*\.forwardAuth": {"address": origin.url},
    r".*\.rateLimit": {"average": 100, "redis.endpoints[0]": origin.host},
    r".*\.fallbacks?(\[0\])?(?=\.eab)": {"caServer": origin.url, "eab.kid": "a"},
    r".*\.errors": {"service": "noop@internal", "status[0]": "418"},
    r".*\.tap\.\w+": {"service": "noop@internal"},
}
# The sections of the startup configuration that have secrets. Without an entry, one would contact its default address.
SECTIONS = {
    r"providers\.(docker|swarm|http|k\w+)": {"endpoint": origin.url},
    r"providers\.(consulCatalog|nomad)": {"endpoint.address": origin.url},
    r"providers\.(consul|etcd|redis|zooKeeper)\b": {"endpoints[0]": origin.host},
    r"providers\.ecs": {"region": "eu-west-1", "accessKeyID": "a"},
    r"certificatesResolvers\.NAME\.localCA": {"automatic": True},
    r"certificatesResolvers\.NAME\.\w*[aA]cme": {
        "caServer": origin.url,
        "httpChallenge.entryPoint": "web",
        "eab.kid": "a",
    },
    r".*\.otlp\.http": {"endpoint": origin.url},
    r".*\.otlp\.grpc": {"endpoint": origin.host},
    r"metrics\.influxDB2": {"address": origin.url, "org": "a", "bucket": "a"},
    r"metrics\.(datadog|statsD)": {"address": origin.host},
    r"experimental\.\w+\.NAME": {"source": origin.url, "hash": "0" * 64, "moduleName": "a"},
    r"notifications\.webhooks\.NAME": {"url": origin.url},
    r"cluster": {"name": "a", "address": PEER, "initialPeers.a": PEER, "dataDir": "data"},
}


def options(node, root=None, path=""):
    """The path of each option that can hold a string, and its mark. Maps have the key `NAME`."""
    if not isinstance(node, dict):
        return
    root, mark = root or node, {"x-secret": node["x-secret"]} if "x-secret" in node else {}
    if "$ref" in node:
        below = {"": root["$defs"][node["$ref"].split("/")[-1]]}
    elif "anyOf" in node:
        below = {"": node["anyOf"][0]}
    elif "properties" in node:
        below = {f".{name}": field for name, field in node["properties"].items()}
    else:
        below = {"[0]": node.get("items"), ".NAME": node.get("additionalProperties")}
    if "string" in node.get("type", ""):
        yield path[1:], node.get("x-secret")
    for step, inner in below.items():
        if isinstance(inner, dict):
            yield from options({**inner, **mark}, root, path + step)


def secrets(schema):
    return [(path, mark) for path, mark in options(schema) if mark not in (None, "public", "file")]


def marker(path, mark):
    """A plausible value, in which `hush` stands for the secret."""
    word = "hush-" + re.sub(r"\W+", "-", path)
    if mark in ("url", "credentialUrl"):
        if path.endswith((".path", ".query")):
            return f"/?key={word}"
        login = f"ann:{word}@{origin.host}"
        return login if path.endswith("Host") else f"http://{login}/?key={word}"
    if ".users" in path:
        return f"ann:traefik:{word}" if "digestAuth" in path else f"ann:{{SHA}}{word}"
    return f"{word}\n{KEY}" if re.search(r"\.key(File)?$|BouncerKey$", path) else f"{word}-0123456789abcdef"


def required(table, path):
    found = ((re.match(pattern, path), more) for pattern, more in table.items())
    return {f"{match[0]}.{key}": value for match, more in found if match for key, value in more.items()}


def nested(flat):
    root = {}
    for path, value in flat.items():
        node, (*steps, last) = root, path.split(".")
        for step in steps:
            node = node.setdefault(step[:-3], [{}])[0] if step.endswith("[0]") else node.setdefault(step, {})
        node[last.removesuffix("[0]")] = [value] if last.endswith("[0]") else value
    return json.loads(json.dumps(root).replace("$ORIGIN", origin.host))


def objects(schemas, suffix=""):
    """One object for each secret option of the dynamic configuration: its section, kind and options."""
    for path, mark in secrets(schemas["dynamic"]):
        section, kind = re.findall(r"\w+", path)[:2]
        found = nested({**required(NEEDS, path), path: marker(path, mark) + suffix})[section][kind]
        yield section, kind, found[0 if kind == "certificates" else "NAME"]
    for name, schema in {**schemas["plugins"], "undeclared": None}.items():
        module = ADAPTERS.get(name, name)
        for option, mark in secrets(schema) if schema else [("anything", "private")]:
            path = re.sub(r"(vectorizer|verifier)\.NAME", r"\1.openai", f"{module}.{option}")
            flat = {**required(PLUGIN_NEEDS, path), **required(NEEDS, path), path: marker(path, mark) + suffix}
            yield "http", "middlewares", {"plugin": {name: nested(flat)[module]}}


def leaks(source, content):
    content = gzip.decompress(content) if content.startswith(b"\x1f\x8b") else content
    return {
        found[0]: (source, content[max(0, found.start() - 100) : found.start()])
        for found in re.finditer(rb"hush[\w-]*", content)
    }


class WithRoles(Case):
    @classmethod
    def start(cls, *peers):
        with (cls.root / "tokens").open("a") as tokens:
            for role in ("read", "write"):
                tokens.write(f"\n{role} {role} sha256:{hashlib.sha256(role.encode()).hexdigest()}")
        super().start(*peers)

    def call(self, role, method, path, body=None, peer=0):
        headers = {"Authorization": f"Bearer {role}"} if role else {}

        def attempt():
            response = harness.call(self.peers[peer].api, method, f"/api/{path}", body, headers)
            return response.status != 503 and response

        return eventually(attempt)


class Marks(WithRoles):
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "experimental": {**declare(**ADAPTERS), "localPlugins": {"wasm": {"moduleName": "missing"}}},
        "log": {"level": "DEBUG"},
        "accessLog": {"format": "json"},
        "metrics": {"prometheus": {}},
        "tracing": OTLP,
    }

    def test_an_option_that_is_named_like_a_secret_has_a_mark(self):
        schemas = self.api("GET", "schema").json
        plugins = schemas.pop("plugins")
        self.assertEqual([name for name, schema in plugins.items() if not schema], ["wasm"])
        marks = {f"{name}: {path}": mark for name, it in {**schemas, **plugins}.items() for path, mark in options(it)}
        self.assertEqual(marks["ldap: bindPassword"], "credential")
        self.assertEqual(marks["dtomlinson91-traefik-api-key-middleware: keys[0]"], "credential")
        unmarked = [path for path, mark in marks.items() if not mark and SUSPICIOUS.search(path.removesuffix("[0]"))]
        self.assertEqual(unmarked, [], "use the type `Secret`, or a `Mark`, which can be `Public`")

    def publish(self, listed):
        """Puts the objects into a file, with a router for each middleware and service. Returns the routers."""
        document = {"http": {"routers": {}, "services": {"origin": harness.plain(origin)}}, "tls": {"certificates": []}}
        routers = document["http"]["routers"]
        for number, (section, kind, value) in enumerate(listed):
            name = f"o{number}"
            if kind == "certificates":
                document[section][kind].append(value)
                continue
            document.setdefault(section, {}).setdefault(kind, {})[name] = value
            if section == "http" and kind in ("middlewares", "services"):
                use = {"service": name} if kind == "services" else {"service": "origin", "middlewares": [name]}
                routers[name] = {"entryPoints": ["web"], "rule": f"Host(`{name}`)", **use}
        self.write(**document)
        return routers

    def targets(self, routers):
        """Every endpoint that can be read. Of the pages for single objects, those that show more than the lists."""
        services = [name for name, router in routers.items() if router["service"] == name]
        names = {"routers": services, "services": services, "middlewares": [*routers][len(services) :: 10]}
        servers = self.api("GET", "servers").json
        yield from (re.sub(r"\{\w+\}", "web", path) + "?per_page=1000" for path in ENDPOINTS if "/watch" not in path)
        yield from (f"/api/http/{kind}/{name}@file" for kind in names for name in names[kind])
        yield from (f"/api/explain?url=http://{name}/" for name in services)
        yield from (f"/api/servers/{it['service']}/{quote(it['server'], '')}/state" for it in servers)
        yield from (f"/api/config/history/{it['revision']}" for it in self.api("GET", "config/history").json)

    def assert_none(self, found):
        if found:
            self.fail("".join(f"\n{secret} in {place}" for secret, place in found.items()))

    def search(self, targets):
        found = {}
        for target in targets:
            for role in (None, "read", "write"):
                response = request(
                    self.peers[0].api, target, headers={"Authorization": f"Bearer {role}"} if role else {}
                )
                self.assertLess(response.status, 500, target)
                found |= leaks(f"{target} as {role}", response.body)
        return found | leaks("the log", self.peers[0].log().encode())

    def test_no_secret_of_the_dynamic_configuration_is_shown(self):
        listed = list(objects(self.api("GET", "schema").json))
        self.assertGreater(len(listed), 100)
        # The history lists 100 objects of each change.
        for count in range(45, len(listed) + 45, 45):
            routers = self.publish(listed[:count])
        found, document, written = {}, {"tls": {"certificates": []}}, {}
        for number, (section, kind, value) in enumerate(listed):
            path = f"config/{section}/{kind}/o{number}"
            response = self.call("write", "PUT", f"{path}?dryRun=true", value)
            found |= leaks(f"a dry run of {path}", response.raw)
            if response.status == 200 and kind == "certificates":
                document[section][kind].append(value)
            elif response.status == 200:
                document.setdefault(section, {}).setdefault(kind, {})[f"o{number}"] = value
                written[f"{section}/{kind}"] = f"/api/{path}"
        for role, content in [("read", document), ("write", {}), ("write", document)]:
            with harness.begin(self.peers[0].api, "GET", "/api/config/watch", None, {"Pontoon-Token": role}) as watch:
                self.assertEqual(self.call("write", "PUT", "config", content).status, 200)
                change = next(line for line in watch if b"http.middlewares.o" in line)
                found |= leaks(f"the watch of changes as {role}", change)
        self.assertGreater(len(leaks("", self.api("GET", "config").raw)), 30)
        for role, method, path, field in [("write", "PUT", "config", "changes"), ("read", "POST", "check", "errors")]:
            self.assertEqual(self.call(role, method, path, self.call(role, "GET", "config").json).json.get(field), [])

        with harness.begin(self.peers[0].api, "GET", "/api/requests/watch", None, {"Pontoon-Token": "read"}) as watch:
            for name in routers:
                headers = {"Host": name, "Authorization": "Bearer a"}
                response = self.get(harness.CHAT, method="POST", headers=headers, body=json.dumps(harness.said()))
                found |= leaks(f"the response of {name}", response.body if response.status >= 400 else b"")
            for line in watch:
                found |= leaks("the watch", line)
                if b"@file" in line:
                    break
        self.assertTrue(any("hush" in str(call.headers) for call in origin.calls))
        found |= self.search([*self.targets(routers), *written.values()])
        # Spans and the access log are flushed on exit.
        self.peers[0].process.terminate()
        self.peers[0].process.wait()
        self.assertTrue(collector.calls)
        for call in collector.calls:
            found |= leaks("a trace", call.body)
        self.assert_none(found | self.search([]))

    def test_no_error_quotes_an_invalid_secret(self):
        self.publish(objects(self.api("GET", "schema").json, "\x01"))
        self.assertIn(b'"disabled"', self.api("GET", "rawdata").raw)
        self.assert_none(self.search(["/api/rawdata", "/api/problems", "/api/support-dump"]))

    def test_no_secret_of_the_startup_configuration_is_shown(self):
        runs, found = {}, {}
        for path, mark in secrets(self.api("GET", "schema").json["startup"]):
            section = required(SECTIONS, path)
            self.assertTrue(section, f"SECTIONS lacks {path}")
            # A URL may be rejected, and then the other secrets would never be used. Some sections exclude others.
            is_exclusive = bool(re.search(r"\b(grpc|distributedAcme|localPlugins|cluster)\.", path))
            group = (mark == "url", is_exclusive, ".localCA." in path)
            runs[group] = {**section, **required(NEEDS, path), **runs.get(group, {}), path: marker(path, mark)}
        common = {
            "entryPoints": ENTRY_POINTS,
            "api.insecure": True,
            "log.level": "DEBUG",
            "experimental.otlpLogs": True,
            "experimental.knative": True,
        }
        environment = {"AWS_ENDPOINT_URL": origin.url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": origin.url}
        for number, flat in enumerate(runs.values()):
            peer = harness.Peer(self.root / str(number), nested({**common, **flat}), environment)
            peer.spawn()
            self.addCleanup(peer.kill)
            peer.wait()
            for path in ("support-dump", "overview", "entrypoints", "summary", "problems", "cluster", "rawdata"):
                found |= leaks(path, request(peer.api, f"/api/{path}").body)
            peer.kill()
            found |= leaks("the log", peer.log().encode())
        self.assert_none(found)


class Templates(WithRoles):
    STARTUP = {**Marks.STARTUP, "log": {}, "providers": {"rest": {"insecure": True}}}

    def test_no_secret_can_be_the_text_of_a_template(self):
        listed = list(objects(self.api("GET", "schema").json, '{{ env "SECRET" }}'))
        self.assertGreater(len(listed), 100)
        for section, kind, value in listed:
            self.assertIn(b"unexpanded template", self.api("PUT", f"config/{section}/{kind}/a", value).raw, value)
        writes = [
            "PUT config",
            "PUT config?dryRun=true",
            "PATCH config",
            "PUT sets/a",
            "PUT providers/rest",
            "POST check",
        ]
        for template in ["{{- env `A` | trim }}", "{{ .Values.secret }}", "${{ secrets.A }}"]:
            document = {"http": {"middlewares": {"a": {"plugin": {"jwt": {"signingSecret": template}}}}}}
            for write in writes:
                self.assertIn(b"unexpanded template", self.api(*write.split(), document).raw, write)
        self.assertEqual(self.api("GET", "config").json, {})

    def test_templates_for_requests_and_pages_are_accepted(self):
        client = {"issuer": origin.url, "clientId": "a", "clientSecret": "b", "redirectUrl": "/callback"}
        login = {"plugin": {"oidc": {**client, "headerTemplates": {"Authorization": "Bearer {{ .accessToken }}"}}}}
        response = self.put({"middlewares": {"a": login}, "services": {"a": {"respond": {"body": "{{ title }}"}}}})
        self.assertEqual(response.status, 200, response.raw)


def ldap(password, **more):
    bind = {"bindDN": "cn=a", "bindPassword": password}
    return {"plugin": {"ldap": {"url": f"ldap://{origin.host}", "baseDN": "dc=a", **bind, **more}}}


def legacy(secret):
    return "hidden:" + hashlib.sha256(json.dumps(secret).encode()).hexdigest()[:8]


class Placeholders(WithRoles):
    PATH = "config/http/middlewares/a"

    def stored(self, value):
        self.assertLess(self.call("write", "PUT", self.PATH, value).status, 300)
        return self.call("write", "GET", self.PATH).json

    def test_a_placeholder_is_valid_only_for_its_option(self):
        placeholder = self.stored(ldap("hush"))["plugin"]["ldap"]["bindPassword"]
        for path, value in [
            (f"{self.PATH}2", ldap(placeholder)),
            (self.PATH, ldap(f"{placeholder}!")),
            (self.PATH, ldap("a", attribute=placeholder)),
            (self.PATH, ldap("a", attribute=legacy("hush"))),
        ]:
            self.assertIn(b"stands for no secret", self.call("write", "PUT", path, value).raw, value)
        address = self.stored({"forwardAuth": {"address": f"{origin.url}/?key=hush"}})["forwardAuth"]["address"]
        for moved in [address.replace("?", ""), address.replace("key", "api-version"), address.replace("?", " ?")]:
            response = self.call("write", "PUT", self.PATH, {"forwardAuth": {"address": moved}})
            self.assertIn(b"stands for no secret", response.raw, moved)

    def test_equal_secrets_have_different_placeholders(self):
        users = self.stored({"basicAuth": {"users": ["ann:{SHA}a"] * 2}})["basicAuth"]["users"]
        self.assertNotEqual(*users)

    def assert_limited(self, path, encode):
        self.stored(ldap("hush"))

        def guess(password, role="write"):
            return self.call(role, "PUT", path, ldap(encode(password)))

        self.assertEqual([guess("hush").json["changes"] for _ in range(25)], [[]] * 25)
        eventually(lambda: guess("wrong").status == 429 and guess("hush").status == 429)
        self.assertEqual(guess("hush", self.token).json["changes"], [])
        self.stored(self.stored(ldap("new")))

    @needs("an unused limit on guesses", stage="it", alone=True)
    def test_placeholders_of_the_previous_release_work_but_not_for_guessing(self):
        self.assert_limited(self.PATH, legacy)

    @needs("an unused limit on guesses", stage="it", alone=True)
    def test_dry_runs_work_but_not_for_guessing(self):
        self.assert_limited(f"{self.PATH}?dryRun=true", str)

    def test_the_name_of_a_server_confirms_no_password(self):
        self.route(service={"loadBalancer": {"servers": [{"url": f"http://ann:hush@{origin.host}"}]}})
        for password in ("hush", "wrong"):
            url = f"http://ann:{password}@{origin.host}"
            self.assertEqual(self.call("read", "GET", f"servers/main@file/{quote(url, '')}/state").status, 200)
            self.assertEqual(self.call("read", "GET", f"http/services?search=ann:{password}").json, [])
            traffic = f"traffic?of=server&name={quote(url, '')}"
            eventually(lambda it=traffic, url=url: self.get() and any(self.call("read", "GET", it).json[url]["rate"]))


class Cluster(WithRoles):
    PEERS = 3

    def test_a_document_is_read_at_one_peer_edited_and_written_at_another(self):
        def edited(document):
            document = copy.deepcopy(document)
            document["tls"]["certificates"].reverse()
            middlewares = document["http"]["middlewares"]
            middlewares["a"]["basicAuth"]["users"].insert(0, "bob:{SHA}b")
            auth = middlewares["b"]["forwardAuth"]
            auth["address"] = auth["address"].replace("/old", "/new")
            return document

        middlewares = {
            "a": {"basicAuth": {"users": ["ann:{SHA}hush"]}},
            "b": {"forwardAuth": {"address": f"http://ann:hush@{origin.host}/old?key=hush"}},
        }
        both = "".join(self_signed())
        certificates = [{"certFile": CERTIFICATE, "keyFile": KEY}, {"certFile": both, "keyFile": both}]
        document = {"http": {"middlewares": middlewares}, "tls": {"certificates": certificates}}
        eventually(lambda: all(self.api("GET", "cluster", peer=n).json["level"] >= 5 for n in range(3)))
        self.assertEqual(self.call("write", "PUT", "config", document).status, 200)
        (shown,) = {self.call("write", "GET", "config", peer=n).raw for n in range(3)}
        self.assertNotRegex(shown, rb"hush|PRIVATE")
        for peer, changes in [(1, 2), (2, 0)]:
            response = self.call("write", "PUT", "config?wait=all", edited(json.loads(shown)), peer)
            self.assertEqual(len(response.json["changes"]), changes)
        self.assertEqual(self.call(self.token, "PUT", "config", edited(document)).json["changes"], [])
        # The digest that `admin` sees can be computed from the configuration alone.
        self.assertNotEqual(*(self.call(role, "GET", "cluster").json["planDigest"] for role in ("read", self.token)))


unittest.main()
