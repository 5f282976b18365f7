"""A majority uses the share of a rate limit that an absent peer had, and gives no client a new burst."""

import itertools
import signal
import time
import unittest

from kit.needs import needs
from mixed import WithPreviousPeer
from support import Case, eventually

BURST = 30
CHECKPOINT_SECONDS = 5
SOURCE = {"requestHeaderName": "X-Key"}
DAILY = {"average": BURST, "period": "24h", "burst": BURST, "sourceCriterion": SOURCE}
new_keys = (f"client {number}" for number in itertools.count())


class Limited(Case):
    PEERS = 3

    def admitted(self, key, peers):
        statuses = [self.get(headers={"X-Key": key}, peer=peers[n % len(peers)]).status for n in range(BURST + 10)]
        return statuses.count(200)

    def await_burst(self, peers, size=BURST):
        """Returns the first new client that gets exactly so many requests."""
        return eventually(lambda: self.admitted(key := next(new_keys), peers) == size and key, 60)


class Three(Limited):
    def others(self, absent):
        return [number for number, peer in enumerate(self.peers) if peer is not absent]

    def follower(self):
        leader = self.leader()
        return next(peer for peer in self.peers if peer is not leader)

    def test_a_killed_leader_leaves_its_share_and_no_spent_tokens(self):
        self.route({"rateLimit": DAILY})
        exhausted = self.await_burst([0, 1, 2])
        absent = self.leader()
        present = self.others(absent)
        absent.kill()
        self.addCleanup(self.start, absent)
        self.await_burst(present)
        self.await_burst(present[:1])
        self.assertLessEqual(self.admitted(exhausted, present), len(present))

    def test_a_peer_that_has_just_restarted_keeps_what_it_has_inherited(self):
        self.route({"rateLimit": DAILY})
        self.await_burst([0, 1, 2])
        leader, restarted = self.leader(), self.follower()
        absent = next(peer for peer in self.peers if peer not in (leader, restarted))
        restarted.kill()
        self.start(restarted)
        absent.kill()
        self.addCleanup(self.start, absent)
        busy = self.peers.index(leader)
        self.await_burst([busy])
        key, spent = next(new_keys), BURST * 2 // 3
        self.assertEqual({self.get(headers={"X-Key": key}, peer=busy).status for _ in range(spent)}, {200})
        # In its first seconds, the restarted peer reads the checkpoints of the others.
        time.sleep(CHECKPOINT_SECONDS + 1)
        self.assertEqual(self.admitted(key, [busy]), BURST - spent)

    def test_a_frozen_follower_leaves_its_share_until_it_returns(self):
        self.route({"rateLimit": DAILY})
        self.await_burst([0, 1, 2])
        absent = self.follower()
        present = self.others(absent)
        absent.process.send_signal(signal.SIGSTOP)
        try:
            exhausted = self.await_burst(present[:1])
        finally:
            absent.process.send_signal(signal.SIGCONT)
        self.await_burst([0, 1, 2])
        self.assertLessEqual(self.admitted(exhausted, [0, 1, 2]), BURST // 3)


class Minority(Limited):
    def test_a_rejection_names_the_missing_quorum(self):
        self.route({"rateLimit": {**DAILY, "onNoQuorum": "deny"}})
        self.await_burst([0, 1, 2])
        for peer in self.peers[1:]:
            peer.kill()

        def is_explained():
            status = self.get(headers={"X-Key": next(new_keys)}).status
            return status == 429 and "has no quorum" in self.command("tail", "--no-follow")

        eventually(is_explained, 30)


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Mixed(WithPreviousPeer, Limited):
    def test_a_peer_takes_only_its_own_half_of_an_absent_share(self):
        self.route({"rateLimit": DAILY})
        self.await_burst([0, 1, 2])
        self.peers[2].kill()
        self.addCleanup(self.start, self.peers[2])
        self.await_burst([self.OLD], BURST * 5 // 6)


if __name__ == "__main__":
    unittest.main()
