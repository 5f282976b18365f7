"""What clients have spent of a slow rate limit outlasts restarts and takeovers."""

import json
import random
import shutil
import time
import unittest

import upgrade
from kit.needs import needs
from support import Case, eventually

BURST = 30
DAILY = {"average": BURST, "period": "24h", "burst": BURST, "sourceCriterion": {"requestHeaderName": "X-Key"}}
# A deferred round and a checkpoint take five seconds each.
QUIET_SECONDS = 11


class Limited(Case):
    def admitted(self, key, requests=BURST + 6):
        statuses = [self.get(headers={"X-Key": key}, peer=n % self.PEERS).status for n in range(requests)]
        return statuses.count(200)

    def spend(self, key, tokens):
        """A peer that has just started may reject early."""
        for _ in range(tokens):
            eventually(lambda: any(self.get(headers={"X-Key": key}, peer=n).status == 200 for n in range(self.PEERS)))

    def exhaust(self, key):
        self.spend(key, BURST // 2)
        eventually(lambda: self.admitted(key) == 0)

    def await_checkpoints(self):
        """It also shows that buckets which do not change are not written again."""
        seen, deadline = {}, time.monotonic() + 120
        while time.monotonic() < deadline:
            status = self.api("GET", "cluster").json
            since = seen.setdefault((status["term"], status["committed"]), time.monotonic())
            if status.get("leader") and time.monotonic() > since + QUIET_SECONDS:
                return
            time.sleep(0.5)
        self.fail("the log keeps growing")

    def crash(self, *peers):
        for peer in peers:
            peer.kill()
        self.start(*peers)
        eventually(lambda: set(self.statuses(headers={"X-Key": str(time.monotonic())})) == {200})

    def check_crashes(self, *groups):
        self.route({"rateLimit": DAILY})
        self.exhaust("ann")
        self.spend("modest", 10)
        self.await_checkpoints()
        for number, peers in enumerate(groups):
            self.crash(*peers)
            self.spend(f"new {number}", 15)
            self.assertEqual(self.admitted("ann"), 0)
        self.spend("modest", 10)
        self.assertLessEqual(self.admitted("modest"), 10)


class Three(Limited):
    PEERS = 3

    def test_spending_survives_crashes_of_one_peer_and_of_all(self):
        self.check_crashes(self.peers[:1], self.peers)

    def test_a_limit_that_needs_a_quorum_works_at_once_in_a_cluster_that_was_idle(self):
        self.route()
        self.await_checkpoints()
        self.route({"rateLimit": {**DAILY, "onNoQuorum": "deny"}})
        self.assertEqual(self.admitted("first", 1), 1)
        self.spend("first", 15)

    @needs("faketime")
    def test_a_peer_with_a_wrong_clock_does_not_refill_its_buckets(self):
        self.route({"rateLimit": DAILY})
        self.exhaust("ann")
        self.await_checkpoints()
        self.set_clock(self.peers[0], "+20h")
        self.spend("bob", 15)
        self.await_checkpoints()
        self.assertEqual(self.admitted("ann"), 0)


class LostCluster(Limited):
    PEERS = 3

    def test_a_single_peer_restores_the_parts_of_all(self):
        self.route({"rateLimit": DAILY})
        self.exhaust("ann")
        self.spend("modest", 10)
        self.await_checkpoints()
        backup = str(self.root / "backup")
        self.command("cluster", "backup", backup)
        for peer in self.peers:
            peer.kill()

        founder = self.peers[0]
        shutil.rmtree(founder.home / "data")
        startup = json.loads(founder.startup_file.read_text())
        cluster = startup["cluster"]
        cluster["initialPeers"] = {cluster["name"]: cluster["address"]}
        founder.startup_file.write_text(json.dumps(startup))
        founder.spawn()
        founder.wait()
        eventually(lambda: self.api("GET", "cluster").json.get("leader"))
        self.command("cluster", "restore", backup, "--force")

        eventually(lambda: self.get(headers={"X-Key": str(time.monotonic())}).status == 200)
        self.assertEqual(self.get(headers={"X-Key": "ann"}).status, 429)
        statuses = [self.get(headers={"X-Key": "modest"}).status for _ in range(BURST)]
        # Parts are only nearly level, which can cost the last token.
        self.assertIn(statuses.count(200), [BURST - 11, BURST - 10])


class OnePeer(Limited):
    @classmethod
    def setUpClass(cls):
        address = f"127.{random.randrange(128, 255)}.{random.randrange(255)}.1:7300"
        cluster = {"name": "edge-1", "address": address, "dataDir": "data", "secretFile": "../secret"}
        cls.STARTUP = {**cls.STARTUP, "cluster": {**cluster, "initialPeers": {"edge-1": address}}}
        super().setUpClass()

    def test_spending_survives_a_crash(self):
        self.check_crashes(self.peers)


class StandaloneTakeover(Limited, upgrade.Upgrades):
    def test_spending_survives_each_takeover(self):
        self.route({"rateLimit": DAILY})
        for requests, admitted in [(10, 10), (0, 0), (BURST, 20)]:
            self.assertEqual(self.admitted("ann", requests), admitted)
            old = self.upgrade()
            eventually(lambda old=old: not upgrade.is_running(old))
        self.assertEqual([self.admitted("ann"), self.admitted("bob")], [0, BURST])


class PeerTakeover(Limited, upgrade.Upgrades):
    PEERS = 3

    def test_spending_survives_a_takeover(self):
        self.route({"rateLimit": DAILY})
        self.exhaust("ann")
        self.await_checkpoints()
        self.upgrade()
        self.spend("bob", 15)
        self.assertEqual(self.admitted("ann"), 0)


if __name__ == "__main__":
    unittest.main()
