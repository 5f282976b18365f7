"""A script founds a cluster, and writes as soon as it is ready."""

import shutil
import time
import unittest

import harness

WRITES = [
    ("PUT", "sets/shop", {"http": {"middlewares": {"shop": {"compress": {}}}}}),
    ("POST", "tokens", {"name": "team", "role": "write", "limits": {"sets": ["shop"], "hosts": ["shop.test"]}}),
    ("POST", "bans", {"address": "192.0.2.1"}),
]


class NewCluster(harness.Case):
    STARTUP = {"cluster": {"dataDir": "data"}, "providers": {"providersThrottleDuration": "20ms"}}

    def test_no_kind_of_write_is_told_to_finish_an_upgrade(self):
        (peer,) = self.peers
        for write in WRITES * 2:
            peer.kill()
            shutil.rmtree(peer.home / "data")
            self.start(peer)
            # A pause between the polls would miss the moment.
            deadline = time.monotonic() + 60
            while self.api("GET", "ready").status != 200:
                self.assertLess(time.monotonic(), deadline)
            response = self.api(*write)
            self.assertLess(response.status, 300, response.raw)


if __name__ == "__main__":
    unittest.main()
