"""Bans over three peers."""

import http.client
import time
import unittest

from support import APP, ENTRY_POINTS, Case, declare, eventually, request

BAN = {"status": ["401"], "maxFailures": 6, "window": "1m", "duration": "10m"}


class Bans(Case):
    PEERS = 3
    STARTUP = {"entryPoints": ENTRY_POINTS, "experimental": declare(f2b="tomMoulard/fail2ban")}

    def listed(self, search, peer=0):
        return self.api("GET", f"bans?search={search}", peer=peer).json

    def stored(self, search):
        return eventually(lambda: [ban for ban in self.listed(search) if ban["stored"]])

    def test_failures_add_up_over_peers_and_the_ban_outlives_a_restart_of_all(self):
        (name,) = self.route({"ban": BAN})
        for attempt in range(5):
            self.assertEqual(self.get("/status/401", "203.0.113.1", peer=attempt % 3).status, 401)
        time.sleep(0.5)
        self.assertEqual(self.statuses("/", "203.0.113.1"), [200] * 3)
        self.get("/status/401", "203.0.113.1", peer=2)
        self.everywhere(403, "/", "203.0.113.1")
        self.assertEqual(self.statuses("/", "203.0.113.2"), [200] * 3)
        (ban,) = self.stored("203.0.113.1")
        self.assertEqual((ban["middleware"], ban["reason"]), (name, "6 failures in 1m0s"))
        for peer in self.peers:
            peer.kill()
        self.start(*self.peers)
        self.everywhere(403, "/", "203.0.113.1")
        self.assertEqual(self.command("ban", "remove", "203.0.113.1", peer=1), "203.0.113.1: 1 ban lifted")
        self.everywhere(200, "/", "203.0.113.1")
        self.assertEqual(self.statuses("/status/401", "203.0.113.1"), [401] * 3)

    def test_a_peer_without_a_quorum_bans_and_stores_the_ban_later(self):
        self.route({"ban": BAN})
        for peer in self.peers[1:]:
            peer.kill()
        self.assertEqual([self.get("/status/401", "203.0.113.3").status for _ in range(7)], [401] * 6 + [403])
        self.assertEqual([ban["stored"] for ban in self.listed("203.0.113.3")], [False])
        self.start(*self.peers[1:])
        self.everywhere(403, "/", "203.0.113.3")

    def test_ipv6_counts_by_its_64_and_a_ban_ends(self):
        self.route({"ban": {**BAN, "maxFailures": 3, "duration": "3s"}})
        for host in range(3):
            self.get("/status/401", f"2001:db8:0:1::{host}")
        self.assertEqual(self.get("/", "2001:db8:0:1:ffff::9").status, 403)
        self.assertEqual(self.get("/", "2001:db8:0:2::1").status, 200)
        self.assertEqual(self.stored("2001:db8:0:1::5")[0]["address"], "2001:db8:0:1::/64")
        self.everywhere(200, "/", "2001:db8:0:1::1")

    def test_proxies_peers_and_exempt_clients_are_never_banned(self):
        self.route({"ban": {**BAN, "maxFailures": 1, "exempt": ["198.18.0.0/24"]}})
        member = self.api("GET", "cluster").json["peers"][1]["address"].split(":")[0]
        self.command("ban", "add", "--yes", "127.0.0.0/8", "198.18.0.0/16")
        self.addCleanup(self.command, "ban", "remove", "127.0.0.0/8", "198.18.0.0/16")
        for who in [{}, {"source": member}, {"client": "198.18.0.1"}]:
            self.assertEqual([self.get("/status/401", **who).status for _ in range(3)], [401] * 3, who)
        self.assertEqual(self.get(source="127.0.0.9", client="198.18.0.1").status, 403)
        self.fails("never banned", "ban", "add", "127.0.0.1")
        self.fails("never banned", "ban", "add", member)

    def test_rejections_of_named_middlewares_count_and_those_of_the_server_do_not(self):
        rule = 'SecRule ARGS "@contains attack" "id:1,phase:1,deny"'
        names = [f"m{Case.serial}-{place}" for place in (1, 2)]
        limit = {
            "average": 1,
            "period": "1h",
            "burst": 30,
            "scope": "peer",
            "sourceCriterion": {"ipStrategy": {"address": "client"}},
        }
        self.route(
            {"ban": {"rejectedBy": names, "maxFailures": 2, "rejectStatusCode": 418}},
            {"plugin": {"coraza": {"crsEnabled": False, "mode": "block", "directives": [rule]}}},
            {"rateLimit": limit},
        )
        self.assertEqual([self.get("/status/403", "203.0.113.4").status for _ in range(3)], [403] * 3)
        self.assertEqual([self.get("/?q=attack", "203.0.113.4").status for _ in range(3)], [403, 403, 418])
        self.assertEqual([self.get("/", "203.0.113.5").status for _ in range(33)], [200] * 30 + [429, 429, 418])
        self.assert_streams()

    def test_operators_ban_ranges_and_lists(self):
        self.route()
        self.assertIn(
            "no effect", eventually(lambda: self.api("POST", "bans", {"address": "192.0.2.200"}).json["warnings"])[0]
        )
        self.route({"ban": {}})
        (self.root / "list").write_bytes("# office\r\n192.0.2.1 # one\r\n\r\n2001:db8:9::1".encode("utf-16"))
        self.command(
            "ban",
            "add",
            "198.51.100.77/24",
            "--file",
            str(self.root / "list"),
            "--duration",
            "7d",
            "--reason",
            "a\x1b[2Jb",
            peer=2,
        )
        for client in ["198.51.100.1", "192.0.2.1", "::ffff:192.0.2.1", "2001:db8:9::2", "192.0.2.200"]:
            self.everywhere(403, "/", client)
        self.assertRegex(self.command("ban", "list", "198.51.100.9"), r"\n198\.51\.100\.0/24 .* a\\u\{1b\}\[2Jb$")
        self.fails("as part of `198.51.100.0/24`", "ban", "remove", "198.51.100.9")
        self.command("ban", "remove", "198.51.100.0/24")
        self.everywhere(200, "/", "198.51.100.1")
        self.fails("is not banned", "ban", "remove", "198.51.100.0/24")
        self.fails("every address", "ban", "add", "0.0.0.0/0")
        self.fails("neither an IP address", "ban", "add", "example.com")
        self.fails("not a duration", "ban", "add", "192.0.2.2", "--duration", "soon")
        self.assertEqual(request(self.peers[0].api, "/api/bans", method="POST", body="{}").status, 401)

    def test_fail2ban_shares_its_counts_through_a_reload(self):
        options = {"rules": {"maxretry": 4, "statuscode": "401"}}
        http = {
            "routers": {
                "all": {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "s", "middlewares": ["jail"]}
            },
            "services": {"s": APP},
        }
        self.write({**http, "middlewares": {"jail": {"plugin": {"f2b": options}}}})
        self.assertEqual(self.statuses("/status/401", "203.0.113.6"), [401] * 3)
        self.write(
            {**http, "middlewares": {"jail": {"plugin": {"f2b": {**options, "denylist": {"ip": ["192.0.2.99"]}}}}}}
        )
        self.get("/status/401", "203.0.113.6")
        self.everywhere(429, "/", "203.0.113.6")
        self.assertEqual(self.get("/status/401", "203.0.113.7").headers.get_all("Set-Cookie"), ["a=1", "b=2"])
        self.assert_streams()

    def test_a_flood_of_addresses_writes_to_the_log_at_a_bounded_rate(self):
        self.route(
            {"ban": {"status": ["401"], "maxFailures": 1, "duration": "20s"}}, service={"respond": {"status": 401}}
        )

        def revision():
            return self.api("GET", "cluster").json["revision"]

        before, started = revision(), time.monotonic()
        connection = http.client.HTTPConnection(self.peers[0].web)
        self.addCleanup(connection.close)
        for number in range(5000):
            connection.request("GET", "/", headers={"X-Forwarded-For": f"100.0.{number >> 8}.{number & 255}"})
            connection.getresponse().read()
        self.everywhere(403, "/", "100.0.19.0")
        # Five writes a second at each peer, and as many to expire records.
        self.assertLess(revision() - before, 20 * (time.monotonic() - started + 1))

    def test_maintenance_switches_everywhere_and_errors_supplies_its_page(self):
        self.route()
        self.assertEqual(
            self.command("maintenance", "on", "all", "--message", "<b>soon</b>", "--allow", "192.0.2.50", peer=1),
            "all@file is in maintenance",
        )
        self.assertEqual(self.statuses(), [503] * 3)
        response = self.get()
        self.assertEqual(
            (response.body, response.headers["Content-Type"]), (b"<b>soon</b>\n", "text/plain; charset=utf-8")
        )
        self.assertEqual(self.statuses("/", "192.0.2.50"), [200] * 3)
        self.problem("all@file is in maintenance")
        self.route(
            {"errors": {"status": ["503"], "service": "page"}},
            services={"page": {"respond": {"body": "<h1>Later</h1>"}}},
        )
        self.peers[2].kill()
        self.start(self.peers[2])
        eventually(lambda: self.get(peer=2).body == b"<h1>Later</h1>")
        self.assertIn("all@file", self.command("maintenance", "list"))
        self.command("maintenance", "off", "all@file")
        self.assertEqual(self.statuses(), [200] * 3)
        self.fails("did you mean `all`", "maintenance", "on", "allx")


if __name__ == "__main__":
    unittest.main()
