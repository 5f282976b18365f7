"""A script founds a cluster, and writes as soon as it is ready."""

import shutil
import unittest
from unittest import mock

from kit import harness
from kit.needs import needs

SLOW_SYNCS = "strace -Df -o /dev/null -e trace=/sync -e inject=/sync:delay_enter=60ms"
WRITES = [
    ("PUT", "sets/shop", {"http": {"middlewares": {"shop": {"compress": {}}}}}),
    ("POST", "tokens", {"name": "team", "role": "write", "limits": {"sets": ["shop"], "hosts": ["shop.test"]}}),
    ("POST", "bans", {"address": "192.0.2.1"}),
]


@needs("strace")
class NewCluster(harness.Case):
    STARTUP = {"cluster": {"dataDir": "data"}, "providers": {"providersThrottleDuration": "20ms"}}

    def test_no_kind_of_write_is_told_to_finish_an_upgrade(self):
        (peer,) = self.peers
        # A slow disk keeps the cluster at its first level until even an unoptimized peer is ready.
        slowed = self.root / "slowed"
        slowed.write_text(f'#!/bin/sh\nexec {SLOW_SYNCS} "{harness.PROGRAM}" "$@"\n')
        slowed.chmod(0o755)
        self.enterContext(mock.patch.object(harness, "PROGRAM", str(slowed)))
        for write in WRITES:
            peer.kill()
            shutil.rmtree(peer.home / "data")
            self.start(peer)
            harness.eventually(lambda: self.api("GET", "ready").status == 200)
            response = self.api(*write)
            self.assertLess(response.status, 300, response.raw)


if __name__ == "__main__":
    unittest.main()
