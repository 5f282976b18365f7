"""A cluster with a peer of the previous release. It is there from the start, before the feature level can rise."""

import os
from unittest.mock import patch

import harness


class WithPreviousPeer:
    """The peer with the index OLD runs the previous release."""

    PEERS, OLD = 3, 0

    @classmethod
    def start(cls, *peers):
        old = cls.peers[cls.OLD]
        spawn = harness.Peer.spawn

        def spawn_its_release(peer):
            program = os.environ["PONTOON_TEST_PREVIOUS"] if peer is old else harness.PROGRAM
            with patch.object(harness, "PROGRAM", program):
                spawn(peer)

        with patch.object(harness.Peer, "spawn", spawn_its_release):
            super().start(*peers)
