"""`pontoon check` names the option that helps where a default can lock users out, and `--strict` ignores that."""

import json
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
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "routes.yml")
        file.write_text(json.dumps({"http": {"routers": {"a": router}, "middlewares": named}}))
        command = [PROGRAM, "check", "--strict", f"--providers.file.filename={file}"]
        result = subprocess.run(command, env=environment, cwd=file.parent, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return " ".join(line for line in result.stdout.splitlines() if line.startswith("note:"))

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


if __name__ == "__main__":
    unittest.main()
