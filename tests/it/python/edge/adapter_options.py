"""Each option of a built-in Go plugin works or is reported, and defaults follow the declared version."""

import json
import re
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from kit import harness
from kit.needs import needs
from login_support import CLIENT, NAVIGATION, SECRET, Provider, User
from open_streams import open_streams
from originals import BANNED, CAPTCHA, CLEAN, MODULES, bouncer, local_api
from support import ENTRY_POINTS, JSON, Case, Server, eventually


def declaration(module, version):
    return {"moduleName": f"github.com/{module}", "version": version}


def with_options(base, words, default):
    options = json.loads(base)
    for word in words:
        path, _, value = word.partition("=")
        *parents, name = path.split(".")
        node = options
        for key in parents:
            node = node.setdefault(key, {})
            node = node[0] if isinstance(node, list) else node
        node[name] = json.loads(value or default)
    return options


def listed():
    """The declaration, treatment, names and options of a middleware for each entry of the list."""
    for block in Path(__file__).with_suffix(".txt").read_text().split("\n\n")[1:]:
        head, *lines = block.splitlines()
        module, version, base = head.split(" ", 2)
        # An empty list leaves a field at its default. The last line shows that it is reported for any other name.
        for line in [*lines, *["warning nonsense=[]"] * ("\nworks " in block)]:
            treatment, *words = line.split()
            for group in [words] if treatment in ("works", "note") else [[word] for word in words]:
                options = with_options(base, group, "[]" if treatment == "works" else '"x"')
                yield declaration(module, version), treatment, [word.partition("=")[0] for word in group], options


class List(unittest.TestCase):
    def test_each_option_works_or_is_reported(self):
        cases = {f"case{number}x": case for number, case in enumerate(listed())}
        router = {"service": "noop@internal", "entryPoints": ["web"]}
        configuration = {
            "entryPoints": ENTRY_POINTS,
            "providers": {"file": {"filename": "all.yml"}},
            "experimental": {"plugins": {name: case[0] for name, case in cases.items()}},
            "http": {
                "routers": {name: {**router, "rule": f"Path(`/{name}`)", "middlewares": [name]} for name in cases},
                "middlewares": {name: {"plugin": {name: case[3]}} for name, case in cases.items()},
            },
        }
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / "all.yml").write_text(json.dumps(configuration, indent=1))
        ran = subprocess.run([harness.PROGRAM, "check", "--json", "all.yml"], cwd=directory, capture_output=True)
        report = json.loads(ran.stdout)
        found = [*report["findings"], *({**note, "severity": "note"} for note in report.get("notes", []))]
        for name, (plugin, treatment, options, _) in cases.items():
            own = [(it["severity"], it["message"].lower()) for it in found if f"plugin `{name}`" in it["message"]]
            with self.subTest(plugin["moduleName"], treatment=treatment, options=options):
                self.assertLessEqual({severity for severity, _ in own} - {"note"}, {treatment}, own)
                text = " ".join(message for severity, message in own if treatment in (severity, "works"))
                for option in map(str.lower, options):
                    if treatment == "works":
                        self.assertNotIn(f"`{option}` has no effect", text)
                    else:
                        self.assertIn(option.rpartition(".")[2], text)

    def test_the_list_has_every_adapter(self):
        source = (Path(__file__).resolve().parents[4] / "src/features/adapters/lib.rs").read_text()
        adapters = dict(re.findall(r'\(\s*"(\S+/\S+)",\s+\w+,\s+([\w:]+),?\s*\)', source))
        covered = {adapters[plugin["moduleName"].lower().removeprefix("github.com/")] for plugin, *_ in listed()}
        self.assertEqual(covered, set(adapters.values()))


PLUGINS = {
    "bouncer": declaration(MODULES["bouncer"], "v1.4.4"),
    "jwt": declaration("traefik-plugins/traefik-jwt-plugin", "v0.10.0"),
    "modsecurity": declaration("david-garcia-garcia/traefik-modsecurity", "v1.7.4"),
    "old": declaration("sevensolutions/traefik-oidc-auth", "v0.10.1"),
    "new": declaration("sevensolutions/traefik-oidc-auth", "v0.21.0"),
    "souin": declaration("darkweak/souin", "v1.7.8"),
}


class Behavior(Case):
    STARTUP = {"entryPoints": ENTRY_POINTS, "experimental": {"plugins": PLUGINS}}
    ENVIRONMENT = {"WIKI_SECRET": SECRET}

    def use(self, name, options, **rest):
        return self.route({"plugin": {name: options}}, **rest)[0]

    def test_pages_and_caches_take_no_site_down_but_a_misspelled_guard_does(self):
        server, page = Server(local_api), self.root / "page.html"
        captcha = {"captchaProvider": "turnstile", "captchaSiteKey": "site", "captchaSecretKey": "s"}
        for problem in ["cannot read", "page.html`"]:
            name = self.use(*bouncer(server, banFilePath=str(page), captchaFilePath=str(page), **captcha))
            self.assertEqual([self.get("/", client).status for client in (CLEAN, BANNED)], [200, 403])
            self.assertIn(b"cf-turnstile", self.get("/", CAPTCHA).body)
            self.assertIn(problem, self.errors("middlewares", name))
            page.write_text("{{ if }}")
        self.use(*bouncer(server, crowdsecAppsecEnable=True))
        self.assertEqual(self.get("/", CLEAN).status, 503)
        for regex, caches in [({"exclude": "/own"}, True), ({"excludes": "/own"}, False)]:
            self.use("souin", {"default_cache": {"regex": regex}})
            response = self.get()
            self.assertEqual((response.status, "Cache-Status" in response.headers), (200, caches))
        page.write_text("private")
        document = self.document({"respond": {}}, dict([bouncer(server, banFilePath=str(page))]))
        document["routers"]["all"]["rule"] = "PathPrefix(`/from-api`)"
        self.assertLess(self.put(document).status, 300)
        self.everywhere(403, "/from-api", BANNED)
        self.assertEqual((self.get("/from-api", BANNED).body, self.get("/from-api", CLEAN).status), (b"", 200))
        self.problem("settings.mounts")

    def appsec(self, respond, **rest):
        server = Server(respond)
        options = {"crowdsecMode": "appsec", "crowdsecAppsecEnabled": True, "crowdsecAppsecHost": server.host}
        self.use(*bouncer(server, **options, remediationHeadersCustomName="X-Remedy"), **rest)

    def test_appsec_relays_only_challenges(self):
        verdict = {
            "action": "challenge",
            "http_status": 200,
            "user_body_content": "solve",
            "user_cookies": ["a=1", "b=2"],
            "user_headers": {"Content-Type": ["text/javascript"], "Content-Length": ["1"], "no name": ["a"]},
        }
        self.appsec(lambda _: (403, verdict, JSON))
        response = self.get()
        self.assertEqual((response.status, response.body), (200, b"solve"))
        self.assertEqual(
            [response.headers.get_all(name) for name in ["Set-Cookie", "Content-Type", "Cache-Control", "X-Remedy"]],
            [["a=1", "b=2"], ["text/javascript"], ["no-store"], ["challenge"]],
        )
        for verdict["action"] in ["ban", "allow", None]:
            self.assertEqual(self.get().status, 403)

    @needs("nghttp")
    def test_appsec_before_1_7_inspects_bodies_without_a_length(self):
        self.appsec(lambda call: (403 if b"attack" in call.body else 200, b"", []), service={"respond": {}})
        for body, status in [(b"fine", b"200"), (b"attack", b"403")]:
            (self.root / "pack").write_bytes(bytes(2 << 20) + body)
            command = ["nghttp", "-v", "--no-content-length", "-d", self.root / "pack", f"http://{self.peers[0].web}/"]
            self.assertIn(b":status: " + status, subprocess.run(command, capture_output=True, timeout=30).stdout)

    def test_jwt_checks_the_algorithm_and_keeps_streams(self):
        first, second = Provider(), Provider()
        keys = {"Keys": [f"{first.url}/keys", f"{second.url}/keys"]}

        def bearer(provider, **claims):
            return {"Authorization": f"Bearer {provider.token(sub='ann', **claims)}"}

        for algorithm, status in [("ES256", 403), ("RS256", 200)]:
            self.use("jwt", {**keys, "Alg": algorithm})
            self.assertEqual([self.get(headers=bearer(it)).status for it in (first, second)], [status] * 2)
        kept = open_streams(self, bearer(first, exp=time.time() + 4))
        self.use("jwt", {**keys, "KeepStreams": False, "Required": False})
        ending = open_streams(self, bearer(first, exp=time.time() + 5))
        eventually(lambda: ending() == [False, False])
        self.assertEqual(kept(), [True, True])
        sent = [{"Authorization": "Bearer opaque"}, bearer(first, exp=1)]
        self.assertEqual([self.get(headers=headers).status for headers in sent], [200, 403])

    def test_oidc_defaults_follow_the_version(self):
        provider = Provider()
        provider.claims = {"roles": ["a"]}
        own = {"Url": provider.url, "ClientId": CLIENT, "ClientSecretEnv": "WIKI_SECRET"}
        for name, status in [("old", 401), ("new", 302)]:
            self.use(name, {"Provider": own, "UnauthorizedBehavior": "Unauthorized"})
            self.assertEqual(self.get(headers=NAVIGATION).status, status)
        # Only the ID token has the roles.
        for name, audience, status in [("old", "", 403), ("new", CLIENT, 200), ("new", "other", 403)]:
            rule = {"AssertClaims": [{"Name": "roles"}]}
            self.use(name, {"Provider": {**own, "ValidAudience": audience}, "Authorization": rule})
            user = User(self, provider)
            user.log_in()
            self.assertEqual(user.get().status, status, (name, audience))

    def test_modsecurity_limits_bodies_as_its_fork(self):
        url = Server(lambda _: (200, b"", [])).url
        sent = [("POST", "a"), ("POST", "abc"), ("GET", "a"), ("GET", None)]
        for options, statuses in [
            ({"maxBodySizeBytes": 2, "ignoreBodyForVerbsDeny": True}, [200, 413, 400, 200]),
            ({"maxBodySizeBytes": 0, "denyVerbsWithBody": ["post"]}, [400, 400, 200, 200]),
        ]:
            self.use("modsecurity", {"modSecurityUrl": url, "timeoutMillis": 30000, **options})
            self.assertEqual([self.get(method=method, body=body).status for method, body in sent], statuses)


if __name__ == "__main__":
    unittest.main()
