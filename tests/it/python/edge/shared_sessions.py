"""Learned sticky sessions that peers send each other before the log has them."""

import itertools
import time
import unittest

from kit import harness
from kit.needs import needs
from mixed import WithPreviousPeer
from support import Case, Server, eventually

numbers = itertools.count()


def named(name):
    def respond(call):
        return 200, name, [("Set-Cookie", f"sid={value}") for value in call.query.values()]

    return Server(respond)


class Three(Case):
    PEERS = 3

    def setUp(self):
        balancer = harness.plain(*map(named, [b"a", b"b", b"c"]))["loadBalancer"]
        self.serve({"loadBalancer": {**balancer, "sticky": {"learn": {"cookie": "sid"}}}})
        self.everywhere(200)
        self.homes = {}

    def log_in(self, count):
        """At the peers in turn, each in a `syncInterval` of its own."""
        for number in itertools.islice(numbers, count):
            self.homes[number] = self.get(f"/?login={number}", peer=number % 3).body
            time.sleep(0.1)

    def wait_until_logged(self):
        def count(peer):
            return sum(server.get("sessions") or 0 for server in self.api("GET", "servers", peer=peer).json)

        eventually(lambda: all(count(peer) == len(self.homes) for peer in range(3)))

    def assert_at_home(self):
        self.wait_until_logged()
        for peer in range(3):
            found = {number: self.get(headers={"Cookie": f"sid={number}"}, peer=peer).body for number in self.homes}
            self.assertEqual(found, self.homes)


class Shared(Three):
    def test_sessions_of_all_peers_share_entries_and_survive_a_crash_of_all(self):
        def entries_for(count):
            before = self.api("GET", "cluster").json["revision"]
            self.log_in(count)
            self.wait_until_logged()
            return self.api("GET", "cluster").json["revision"] - before

        # A peer that confirms too late causes an entry.
        eventually(lambda: entries_for(6) <= 3, 90)
        for peer in self.peers:
            peer.kill()
        self.start(*self.peers)
        self.assert_at_home()


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Mixed(WithPreviousPeer, Three):
    def test_both_releases_learn_the_sessions_of_the_other(self):
        self.log_in(12)
        self.assert_at_home()


if __name__ == "__main__":
    unittest.main()
