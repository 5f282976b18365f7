"""A standby votes and raises no warning, and gets visitors only as the last resort."""

import json
import os
import unittest

from kit import harness
from kit.harness import call, eventually
from kit.needs import needs


class Cluster(harness.Case):
    """The third peer is the standby."""

    PEERS = 3
    STARTUP = {"ping": {}}
    # The variable that names the binary of the regular peers.
    REGULAR_PROGRAM = "PONTOON"

    @classmethod
    def start(cls, *peers):
        for peer in peers:
            startup = json.loads(peer.startup_file.read_text())
            peer.ip = startup["cluster"]["address"].split(":")[0]
            startup["entryPoints"]["web"]["address"] = f"{peer.ip}:0"
            dns = {"zone": "edge.test", "address": f"{peer.ip}:5353"}
            startup["cluster"].update(publicAddresses=[peer.ip], dns=dns)
            if peer is cls.peers[2]:
                startup["cluster"]["standby"] = True
            else:
                peer.program = os.environ[cls.REGULAR_PROGRAM]
            peer.startup_file.write_text(json.dumps(startup))
        super().start(*peers)

    def status(self, number):
        return self.api("GET", "cluster", peer=number).json

    def change(self, action, name):
        eventually(lambda: self.api("POST", f"cluster/{action}?name={name}").status == 200)

    def is_in_traffic(self, number):
        return call(self.peers[number].api, "GET", "/ready/fit").status == 200

    def await_traffic(self, expected, running=(0, 1, 2)):
        """Both the DNS answers and `/ready/fit` of all running peers must lead to the expected ones."""
        addresses = [self.peers[number].ip for number in expected]
        eventually(lambda: all(self.status(number)["dns"]["answers"] == addresses for number in running))
        eventually(lambda: list(filter(self.is_in_traffic, running)) == expected)

    def takes_over_from_drained_peers(self):
        self.await_traffic([0, 1])
        self.change("drain", "edge-1")
        self.await_traffic([1])
        self.change("drain", "edge-2")
        self.await_traffic([2])
        self.change("undrain", "edge-1")
        self.change("undrain", "edge-2")
        self.await_traffic([0, 1])


class Standby(Cluster):
    def test_it_is_shown_without_a_warning_and_passes_the_leadership_on(self):
        self.await_traffic([0, 1])
        eventually(lambda: call(self.peers[2].api, "GET", "/ready/fit").raw == b"standby (configuration)\n")
        line = f"fitness of edge-3 at {self.peers[2].ip}: standby (it is the last resort), out of traffic"
        eventually(lambda: line in self.command("cluster", "status"))
        eventually(lambda: all(self.api("GET", "problems", peer=number).json == [] for number in range(3)))
        eventually(lambda: self.status(0)["leader"] in ("edge-1", "edge-2"))
        term = self.status(0)["term"]
        self.change("transfer", "edge-3")

        def has_handed_over():
            status = self.status(2)
            return status["term"] >= term + 2 and status["leader"] in ("edge-1", "edge-2")

        eventually(has_handed_over, 60)

    def test_it_takes_visitors_only_while_the_others_are_drained_or_dead(self):
        self.takes_over_from_drained_peers()
        self.peers[0].kill()
        self.await_traffic([1], running=(1, 2))
        eventually(lambda: self.api("PATCH", "config", {"http": {}}, peer=1).status == 200)
        self.peers[1].kill()
        self.await_traffic([2], running=(2,))
        self.start(*self.peers[:2])
        self.await_traffic([0, 1])


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Mixed(Cluster):
    REGULAR_PROGRAM = "PONTOON_TEST_PREVIOUS"

    def test_the_previous_release_avoids_it_too(self):
        self.takes_over_from_drained_peers()


if __name__ == "__main__":
    unittest.main()
