"""Three peers with a bouncer key each."""

import contextlib
import http.client
import json
import time
import unittest

from case import Case
from kit.server import Connection, Fault, Mock, Request

VISITOR, BANNED, BANNED_LATER = "127.0.0.1", "127.0.0.66", "127.0.0.67"
PLUGIN = {"moduleName": "github.com/maxlerebourg/crowdsec-bouncer-traefik-plugin", "version": "v1.7.1"}


class LocalApi(Mock):
    def __init__(self) -> None:
        self.banned = [BANNED]
        self.revoked: set[str] = set()
        self.lookups = 0
        super().__init__()

    def handle(self, request: Request, connection: Connection) -> None:
        bans = [{"id": 1, "type": "ban", "scope": "Ip", "value": it, "duration": "1h"} for it in self.banned]
        if request.headers["X-Api-Key"] in self.revoked:
            connection.respond(403, {"message": "access forbidden"})
        elif "ip" in request.query:
            self.lookups += 1
            connection.respond(200, [ban for ban in bans if ban["value"] == request.query["ip"]] or None)
        else:
            connection.respond(200, {"new": bans, "deleted": None})


class CrowdSec(Case):
    def serve(self, **more: object) -> LocalApi:
        server = LocalApi()
        options = {
            "enabled": True,
            "crowdsecMode": "stream",
            "crowdsecLapiHost": server.address,
            "crowdsecLapiKeyFile": "key",
            "updateIntervalSeconds": 1,
            **more,
        }
        router = {"entryPoints": ["web"], "rule": "Path(`/`)", "service": "noop@internal", "middlewares": ["guard"]}
        routes = {"routers": {"all": router}, "middlewares": {"guard": {"plugin": {"bouncer": options}}}}
        (self.root / "routes.yml").write_text(json.dumps({"http": routes}))
        for number in range(3):
            self.add_peer(
                providers={"file": {"filename": "../routes.yml"}}, experimental={"plugins": {"bouncer": PLUGIN}}
            )
            (self.peers[number].home / "key").write_text(f"key-{number}")
        self.start()
        self.until(lambda: self.visit(VISITOR) + self.visit(BANNED), [418] * 3 + [403] * 3)
        return server

    def visit(self, client: str) -> list[int]:
        statuses = []
        for peer in self.peers:
            with contextlib.closing(
                http.client.HTTPConnection(peer.web, timeout=30, source_address=(client, 0))
            ) as connection:
                connection.request("GET", "/")
                statuses.append(connection.getresponse().status)
        return statuses

    def test_peers_with_different_keys_share_the_decisions(self) -> None:
        server = self.serve()
        lookups = server.lookups
        server.banned.append(BANNED_LATER)
        self.until(lambda: self.visit(BANNED_LATER), [403] * 3)
        self.assertEqual(server.lookups, lookups)

    def test_a_leader_that_is_denied_hands_over_while_followers_keep_serving(self) -> None:
        server = self.serve()
        first, start = self.leader(), time.monotonic()
        server.revoked.add(f"key-{first}")

        def has_handed_over() -> bool:
            self.assertGreaterEqual(self.visit(VISITOR).count(418), 2)
            self.assertEqual(self.visit(BANNED), [403] * 3)
            return self.leader() != first

        self.until(has_handed_over)
        server.banned.append(BANNED_LATER)
        self.until(lambda: self.visit(VISITOR) + self.visit(BANNED_LATER), [418] * 3 + [403] * 3)
        print(f"handover: {time.monotonic() - start:.1f} s")

    def test_an_error_page_with_200_lifts_no_ban(self) -> None:
        server = self.serve(updateMaxFailure=-1)
        server.set_fault(Fault.ERROR_PAGE)
        self.until(lambda: "not a list of decisions" in str(self.api("problems")))
        self.stays(lambda: self.visit(VISITOR) + self.visit(BANNED), [418] * 3 + [403] * 3, 3)


if __name__ == "__main__":
    unittest.main()
