"""`pontoon check` has notes for likely mistakes and for defaults that can lock users out. `--strict` ignores them."""

import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from kit.harness import PROGRAM

URL = "https://login.test"
GUARDS = {
    "jwt": {"jwksUrl": URL, "audience": "app"},
    "oidc": {"issuer": URL, "clientId": "app", "clientSecret": "hush", "redirectUrl": "/callback"},
    "oAuthIntrospection": {"tokenSource": {"header": "Authorization"}, "clientConfig": {"url": URL}},
}


def guard(name, **options):
    return {"plugin": {name: {**GUARDS[name], **options}}}


class Notes(unittest.TestCase):
    def notes(self, *middlewares, **environment):
        named = {f"m{place}": options for place, options in enumerate(middlewares)}
        router = {"rule": "Host(`a.test`)", "service": "noop@internal", "middlewares": list(named)}
        return self.check({"routers": {"a": router}, "middlewares": named}, **environment)

    def check(self, http, *flags, **environment):
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "routes.yml")
        file.write_text(json.dumps({"http": http}))
        command = [PROGRAM, "check", "--strict", f"--providers.file.filename={file}", *flags]
        result = subprocess.run(command, env=environment, cwd=file.parent, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return " ".join(line for line in result.stdout.splitlines() if line.startswith("note:"))

    def test_a_service_without_a_usable_url_is_an_error_and_one_skipped_server_a_warning(self):
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "routes.yml")
        for urls, status, words in [
            (["localhost:3000"], 1, ["`http://localhost:3000`", "0 of 1 router", "1 error, 0 warnings"]),
            (["ftp://app", "app"], 1, ["`http://app`", "0 of 1 router", "1 error, 0 warnings"]),
            (["localhost:3000", "HTTP://app"], 0, ["1 of 1 router", "0 errors, 1 warning"]),
        ]:
            services = {"a": {"loadBalancer": {"servers": [{"url": url} for url in urls]}}}
            routers = {"a": {"rule": "Host(`a.test`)", "service": "a"}}
            file.write_text(json.dumps({"http": {"routers": routers, "services": services}}))
            result = subprocess.run([PROGRAM, "check", file], capture_output=True, text=True, check=False)
            self.assertEqual(result.returncode, status, result.stdout)
            for expected in words:
                self.assertIn(expected, result.stdout)

    def test_a_rule_that_yaml_has_cut_off_is_to_be_quoted(self):
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "routes.yml")
        for rule in ["Header(`a`, `b`)", "PathRegexp(`a,b`)"]:
            for written, status in [(rule, 1), (f"'{rule}'", 0)]:
                file.write_text(f"http:\n  routers:\n    a: {{rule: {written}, service: noop@internal}}\n")
                result = subprocess.run([PROGRAM, "check", file], capture_output=True, text=True, check=False)
                self.assertEqual((result.returncode, "in single quotes" in result.stdout), (status, status == 1))

    def test_each_use_of_email_by_each_guard(self):
        uses = [{"claims": "Equals(`email`, `a`)"}, {"forwardHeaders": {"X-Mail": "email"}}, {"usernameClaim": "email"}]
        for name in GUARDS:
            for use in uses:
                self.assertIn("allowUnverifiedEmail", self.notes(guard(name, **use)))
            for use in [{**uses[0], "allowUnverifiedEmail": True}, {"claims": "Equals(`email_verified`, `true`)"}]:
                self.assertNotIn("allowUnverifiedEmail", self.notes(guard(name, **use)))

    def test_each_other_note_appears_only_where_it_applies(self):
        cache, limit, retry = {"plugin": {"httpCache": {}}}, {"rateLimit": {"average": 1}}, {"retry": {"attempts": 2}}
        for option, affected, unaffected in [
            ("keepStreams", [guard("jwt")], [guard("jwt", keepStreams=True)]),
            ("offline_access", [guard("oidc")], [guard("oidc", scopes=["offline_access"])]),
            ("redirectUrl", [guard("oidc")], [guard("oidc", redirectUrl="https://a.test/callback")]),
            ("SplitContains", [guard("jwt", claims="Contains(`roles`, `a`)")], [guard("jwt")]),
            ("`average`", [cache, limit], [limit, cache]),
            ("`attempts`", [retry, retry], [retry]),
        ]:
            self.assertIn(option, self.notes(*affected))
            self.assertNotIn(option, self.notes(*unaffected))
        self.assertIn("NO_PROXY", self.notes(retry, http_proxy="http://127.0.0.1:1"))
        self.assertEqual(self.notes(retry), "")

    def test_values_that_do_not_mean_what_they_appear_to(self):
        rewrite, origins = {"regex": "/a(.*)", "replacement": "/b"}, "accessControlAllowOriginList"
        groups = ["/$${1}", "/$$1"], "/$$/$$$1"
        malformed = [[f"{URL}/"], [URL, "a.test"], ["https://*.test"]]
        for words, kind, base, option, wrong, right in [
            ("Compose", "redirectRegex", rewrite, "replacement", *groups),
            ("Compose", "replacePathRegex", rewrite, "replacement", *groups),
            ("whole URL", "redirectRegex", rewrite, "regex", ["^/a"], "^https?://[^/]+/a"),
            ("literally", "stripPrefix", {}, "prefixes", [["/app/*"], ["/a", "app"]], ["/app", " /b/"]),
            ("literally", "headers", {}, origins, malformed, [f"{URL}:8443", "null", "*"]),
            ("any site", "headers", {"accessControlAllowCredentials": True}, origins, [["*"]], [URL]),
            ("no origin", "headers", {"addVaryHeader": True}, f"{origins}Regex", [[]], [URL]),
        ]:
            for value in wrong:
                self.assertIn(words, self.notes({kind: {**base, option: value}}))
            self.assertEqual(self.notes({kind: {**base, option: right}}), "")

    def test_only_guards_and_transports_that_no_route_reaches(self):
        names = ["direct", "chained", "service", "entry", "forgotten"]
        middlewares = {name: {"ipAllowList": {"sourceRange": ["10.0.0.0/8"]}} for name in names}
        balancer = {"servers": [{"url": URL}], "serversTransport": "used"}
        http = {
            "middlewares": {**middlewares, "chain": {"chain": {"middlewares": ["chained"]}}, "open": {"compress": {}}},
            "services": {"app": {"loadBalancer": balancer, "middlewares": ["service"]}},
            "serversTransports": {name: {"serverName": "a.test"} for name in ("used", "spare")},
        }
        self.assertEqual(self.check(http), "")
        http["routers"] = {"a": {"rule": "Host(`a.test`)", "service": "app", "middlewares": ["direct", "chain"]}}
        notes = self.check(http, "--entryPoints.web.address=:80", "--entryPoints.web.http.middlewares=entry@file")
        self.assertEqual(re.findall(r"(\w+)@file: no route here uses it", notes), ["forgotten", "spare"])

    def test_a_storage_that_others_can_read(self):
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "acme.json")
        file.touch()
        flags = [f"--certificatesResolvers.le.acme.{it}" for it in (f"storage={file}", "tlsChallenge=true")]
        for mode, is_noted in [(0o644, True), (0o600, False)]:
            file.chmod(mode)
            self.assertEqual("too open" in self.check({"middlewares": {"m": {"compress": {}}}}, *flags), is_noted)


if __name__ == "__main__":
    unittest.main()
