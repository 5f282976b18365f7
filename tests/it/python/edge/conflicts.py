"""Warnings about middlewares that conflict through particular options. `tests/combinations` has all pairs of types."""

import json
import subprocess
import unittest

from kit import harness
from support import APP, Case

USERS = ["admin:$apr1$7kQx2mVd$11vgZ4BCl5CFh/qtlF3SP/"]
MIDDLEWARES = {
    "basic": {"basicAuth": {"users": USERS}},
    "jwt": {"plugin": {"jwt": {"signingSecret": "s" * 32}}},
    "jwt-in-query": {"plugin": {"jwt": {"signingSecret": "s" * 32, "tokenKey": "token"}}},
    "ldap": {"plugin": {"ldap": {"url": "ldaps://127.0.0.1", "baseDN": "dc=test"}}},
    "set": {"headers": {"customRequestHeaders": {"Authorization": "Bearer token"}}},
    "unset": {"headers": {"customRequestHeaders": {"Authorization": ""}}},
    "both": {"chain": {"middlewares": ["basic", "jwt"]}},
    "ban": {"ban": {"rejectedBy": ["basic"]}},
    "https": {"redirectScheme": {"scheme": "https"}},
    "https-443": {"redirectScheme": {"scheme": "https", "port": "443"}},
    "https-8443": {"redirectScheme": {"scheme": "https", "port": "8443"}},
    "strip": {"stripPrefix": {"prefixes": ["/app"]}},
    "to-app": {"redirectRegex": {"regex": "^(http://[^/]+)/$", "replacement": "${1}/app/"}},
    "to-root": {"redirectRegex": {"regex": "^.*/app/$", "replacement": "/"}},
    "compress": {"compress": {}},
    "rewrite": {"rewriteBody": {"rewrites": [{"regex": "a"}]}},
}
WARNINGS = {
    "both": "`jwt@file` admits nobody, since `basic@file` needs its own `Basic` credentials",
    "basic jwt-in-query": "",
    "basic set jwt": "",
    "unset jwt": "`unset@file` removes the header `authorization`",
    "jwt unset": "",
    "jwt-in-query ldap": "`jwt-in-query@file` removes the header `authorization`",
    "jwt-in-query jwt": "",
    "basic unset ldap": "",
    "basic ban": "list `ban@file` first",
    "ban basic": "",
    "https https-8443": "different schemes or ports",
    "https https-443": "",
    "strip to-app": "redirect `http://strip.to-app/` without end",
    "to-app to-root": "without end",
    "to-app strip": "",
    "rewrite compress": "list `compress@file` first",
    "compress rewrite compress": "",
}


def router(chain, rule="Host(`app.test`)"):
    return {"rule": rule, "entryPoints": ["web"], "middlewares": chain.split(), "service": "app"}


def document(**routers):
    return {"routers": routers, "middlewares": MIDDLEWARES, "services": {"app": APP}}


def warnings(**routers):
    given = json.dumps({"http": document(**routers)})
    ran = subprocess.run([harness.PROGRAM, "check", "--json", "-"], input=given, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout
    return [it["message"] for it in json.loads(ran.stdout)["findings"] if it["message"].startswith("router ")]


class Check(unittest.TestCase):
    def test_only_the_chains_that_cannot_work_are_reported(self):
        names = {chain: chain.replace(" ", ".") for chain in WARNINGS}
        found = warnings(**{name: router(chain, f"Host(`{name}`)") for chain, name in names.items()})
        for chain, expected in WARNINGS.items():
            own = [text for text in found if text.startswith(f"router {names[chain]}@file")]
            self.assertEqual([expected in text for text in own], [True] if expected else [], (chain, own))

    def test_a_redirect_to_another_router_is_no_loop(self):
        other = router("strip", "Host(`app.test`) && PathPrefix(`/app`)")
        self.assertEqual(warnings(site=router("strip to-app"), other=other), [])


class Api(Case):
    def test_a_write_of_only_a_middleware_warns_about_its_router(self):
        self.assertNotIn(b"without end", self.put(document(site=router("compress to-app"))).raw)
        self.assertEqual(self.get("/app/").status, 200)
        written = self.api("PUT", "config/http/middlewares/compress?wait=all", MIDDLEWARES["strip"])
        self.assertIn(b"without end", written.raw)
        self.assertEqual(self.get("/app/").headers["Location"], "http://app.test/app/")
        self.problem("without end")


if __name__ == "__main__":
    unittest.main()
