"""Maintenance: its response, and switches without a quorum."""

import json
import unittest

from kit import harness
from support import Case, eventually


class Notice(Case):
    def test_it_stays_uncacheable_and_is_listed_with_its_addresses(self):
        lifetimes = {"Cache-Control": "max-age=600", "CDN-Cache-Control": "max-age=600"}
        plain = {"customResponseHeaders": lifetimes}
        cors = {**plain, "accessControlAllowOriginList": ["*"]}
        errors = {"errors": {"status": ["503"], "service": "main"}}
        self.route()
        self.command("maintenance", "on", "all", "--allow", "192.0.2.1,192.0.2.2")
        for chain in [[{"headers": plain}], [{"headers": cors}], [{"headers": plain}, errors]]:
            self.route(*chain)
            self.assertEqual(self.get("/", "192.0.2.1").headers["Cache-Control"], "max-age=600")
            closed = self.get()
            self.assertEqual([closed.status, *map(closed.headers.get, lifetimes)], [503, "no-store", None])
        self.assertIn("192.0.2.1,192.0.2.2", self.command("maintenance", "list"))


class WithoutQuorum(Case):
    PEERS = 3

    def isolate_first_peer(self):
        for peer in self.peers[1:]:
            peer.kill()
        eventually(lambda: not self.api("GET", "cluster").json["quorum"])

    def restart(self, *peers):
        for peer in peers:
            peer.kill()
            peer.spawn()
            peer.wait()

    def saved(self):
        path = self.peers[0].home / "data" / "pending-maintenance"
        return sorted(json.loads(path.read_text())) if path.exists() else []

    def routers(self, *names):
        routers = {name: {"rule": f"Path(`/{name}`)", "service": "ok", "entryPoints": ["web"]} for name in names}
        self.write({"routers": routers, "services": {"ok": {"respond": {"body": "ok"}}}})

    def commit(self, method, path, body=None, peer=0):
        def is_committed():
            response = self.api(method, path, body, peer=peer)
            return response.status < 300 and b'"pending"' not in response.raw and response

        return eventually(is_committed)

    def test_a_switch_applies_at_once_survives_a_restart_and_spreads_later(self):
        self.routers("closed", "opened")
        self.commit("PUT", "maintenance/opened?wait=all", {})
        self.isolate_first_peer()
        result = self.api("PUT", "maintenance/closed", {"allow": ["192.0.2.1"]}).json
        self.assertEqual((result.get("pending"), result.get("applied")), (True, False), result)
        self.assertEqual([peer["name"] for peer in result["peers"] if not peer["applied"]], ["edge-2", "edge-3"])
        self.command("maintenance", "off", "opened")
        self.assertEqual([self.get("/closed").status, self.get("/closed", "192.0.2.1").status], [503, 200])
        self.assertEqual([notice["router"] for notice in self.api("GET", "maintenance").json], ["closed@file"])
        eventually(lambda: self.saved() == ["closed@file", "opened@file"])
        self.restart(self.peers[0])
        eventually(lambda: [self.get("/closed").status, self.get("/opened").status] == [503, 200])
        self.start(*self.peers[1:])
        self.everywhere(503, "/closed")
        self.everywhere(200, "/opened")
        eventually(lambda: not self.saved())
        self.commit("DELETE", "maintenance/closed", peer=1)
        self.everywhere(200, "/closed")

    def test_the_majority_overrules_a_switch_of_the_same_router_or_a_revoked_token(self):
        self.routers("ended", "revoked", "kept")
        eventually(lambda: self.api("GET", "cluster").json["level"] >= 5)
        token = self.commit("POST", "tokens", {"name": "lost", "role": "write"}).json["token"]
        self.isolate_first_peer()
        for name, secret in [("ended", self.token), ("revoked", token), ("kept", self.token)]:
            credentials = {"Authorization": f"Bearer {secret}"}
            harness.call(self.peers[0].api, "PUT", f"/api/maintenance/{name}", {}, credentials)
            self.assertEqual(self.get(f"/{name}").status, 503)
        eventually(lambda: len(self.saved()) == 3)
        self.peers[0].kill()
        self.restart(*self.peers[1:])
        self.commit("DELETE", "maintenance/ended", peer=1)
        eventually(lambda: self.api("DELETE", "tokens/lost", peer=1).status in (200, 404))
        self.start(self.peers[0])
        eventually(lambda: not self.saved())
        for path, status in [("/kept", 503), ("/ended", 200), ("/revoked", 200)]:
            self.everywhere(status, path)
        self.commit("DELETE", "maintenance/kept")


class Minority(Case):
    PEERS = 4

    def test_a_switch_reaches_the_other_peers_of_a_minority(self):
        self.route()
        for peer in self.peers[2:]:
            peer.kill()
        eventually(lambda: (self.api("PUT", "maintenance/all", {}).json or {}).get("pending"))
        self.everywhere(503)
        self.command("maintenance", "off", "all", peer=1)
        self.everywhere(200)


if __name__ == "__main__":
    unittest.main()
