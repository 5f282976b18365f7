"""A trusted proxy ends TLS, and forwards to an entry point that only redirects."""

import json
import unittest

from case import Case
from kit import harness
from kit.server import APP
from kit.sources import WEB_PORT

SECURE = {"X-Forwarded-Proto": "https"}


class EndedTls(Case):
    def test_the_visitor_and_the_operator_are_told_the_cause(self) -> None:
        routers = {
            "shop": {"rule": "Host(`shop`)", "service": "shop", "entryPoints": ["secure"], "tls": {}},
            "teapot": {"rule": "Path(`/tea`)", "service": "noop@internal", "entryPoints": ["web"], "priority": 100},
        }
        services = {"shop": {"loadBalancer": {"servers": [{"url": APP.url}]}}}
        routes = self.root / "routes.yml"
        routes.write_text(json.dumps({"http": {"routers": routers, "services": services}}))
        plain = {
            "address": f"{self.network}.1:{WEB_PORT}",
            "forwardedHeaders": {"trustedIPs": ["127.0.0.0/8"]},
            "http": {"redirections": {"entryPoint": {"to": ":443", "priority": 1}}},
        }
        entry_points = {"web": plain, "secure": {"address": "127.0.0.1:0"}, "traefik": {"address": "127.0.0.1:0"}}
        self.add_peer(clustered=False, providers={"file": {"filename": str(routes)}}, entryPoints=entry_points)
        self.start()
        peer = self.peers[0]
        self.until(lambda: harness.call(peer.web, "GET", "/tea", None, {"Host": "shop", **SECURE}).status, 418)
        self.assertEqual(harness.call(peer.web, "GET", "/", None, {"Host": "shop"}).status, 301)
        for _ in range(3):
            response = harness.call(peer.web, "GET", "/", None, {"Host": "shop", **SECURE})
            self.assertEqual(response.status, 503)
            self.assertIn(b"a trusted proxy has ended TLS", response.raw)

        def faults() -> str:
            return json.dumps([it["faults"] for it in self.api("sites") if it["host"] == "shop"])

        self.until(lambda: "let that proxy connect with HTTPS" in faults())
        self.until(lambda: "a trusted proxy has ended TLS" in json.dumps(self.api("requests")))
        self.until(lambda: "a trusted proxy has ended TLS" in peer.log())


if __name__ == "__main__":
    unittest.main(warnings="ignore")
