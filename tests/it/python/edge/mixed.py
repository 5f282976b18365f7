"""A cluster with a peer of the previous release. It is there from the start, before the feature level can rise."""

import os
from unittest.mock import patch


class WithPreviousPeer:
    """The peer with the index OLD runs the previous release."""

    PEERS, OLD = 3, 0

    @classmethod
    def start(cls, *peers):
        with patch.object(cls.peers[cls.OLD], "program", os.environ["PONTOON_TEST_PREVIOUS"]):
            super().start(*peers)
