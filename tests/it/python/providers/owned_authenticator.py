"""A `forwardAuth` with an `owner` is dialed only by that peer."""

import json
import unittest
from typing import Any

from case import Case
from kit import harness
from kit.server import APP, Connection, Json, Mock, Request


class Authenticator(Mock):
    def handle(self, request: Request, connection: Connection) -> None:
        seen = request.path, request.headers["Authorization"], request.headers["Cookie"]
        connection.respond(200 if seen == ("/check", "Basic YTpi", "valid") else 401, "", "Connection: close\r\n")


class Owner(Case):
    def prepare(self, owner: Json, peers: int) -> Authenticator:
        server, file = Authenticator(), self.root / "routes.yml"
        auth = {"address": f"http://a:b@{server.address}/check", "owner": owner}
        http = {
            "routers": {"app": {"rule": "Path(`/`)", "service": "app", "middlewares": ["auth"]}},
            "middlewares": {"auth": {"forwardAuth": auth}},
            "services": {"app": {"loadBalancer": {"servers": [{"url": APP.url}]}}},
        }
        file.write_text(json.dumps({"http": http}))
        for _ in range(peers):
            self.add_peer(clustered=peers > 1, providers={"file": {"filename": str(file)}})
        self.start()
        return server

    def visit(self, peer: Any) -> list[int]:
        return [harness.call(peer.web, "GET", "/", None, {"Cookie": it}).status for it in ["valid", "wrong"]]

    def test_other_peers_ask_through_the_owner_or_reject(self) -> None:
        server = self.prepare({"peers": ["edge-0"]}, 3)
        self.until(lambda: [self.visit(it) for it in self.peers], [[200, 401]] * 3)
        self.peers[0].kill()
        requests = server.requests
        self.assertEqual([self.visit(it) for it in self.running()], [[500, 500]] * 2)
        self.assertEqual(server.requests, requests)

    def test_a_container_that_cannot_be_confirmed_is_not_asked(self) -> None:
        server = self.prepare({"container": "abc"}, 1)
        self.until(lambda: self.visit(self.peers[0]), [500, 500])
        self.assertEqual(server.requests, 0)


if __name__ == "__main__":
    unittest.main()
