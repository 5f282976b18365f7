"""The cache's disk tier on a file system that fills up. It runs in a mount namespace of its own."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from cache_origin import FRESH, ORIGIN, unique
from kit.needs import needs
from support import ENTRY_POINTS, Case, eventually


@needs(given="root", unshare="--mount")
class FullDisk(Case):
    @classmethod
    def setUpClass(cls):
        cls.disk = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "cache", cls.disk], check=True)
        cls.addClassCleanup(subprocess.run, ["umount", "--lazy", cls.disk], check=True)
        cls.STARTUP = {"entryPoints": ENTRY_POINTS, "httpCache": {"directory": str(cls.disk / "cache")}}
        super().setUpClass()

    def fetch_twice(self):
        body = os.urandom(100_000)
        path = unique([*FRESH, ("Cache-Tag", "all")], body)
        responses = [self.get(path) for _ in range(2)]
        self.assertEqual([one.body for one in responses], [body] * 2)
        self.assertEqual([one.headers["X-Cache-Status"] for one in responses], ["MISS", "HIT"])
        return path

    def files(self):
        return list(self.disk.glob("cache/*/*.pontoon-cache"))

    def test_it_serves_and_purges_reports_the_disk_and_writes_again_when_there_is_room(self):
        self.route({"plugin": {"httpCache": {}}}, service=ORIGIN)
        path = self.fetch_twice()
        eventually(self.files)
        with self.assertRaisesRegex(OSError, "No space"):
            (self.disk / "filler").write_bytes(bytes(4 << 20))
        self.problem("No space", self.fetch_twice)
        self.command("cache", "purge", "--tag", "all")
        self.assertEqual(self.get(path).headers["X-Cache-Status"], "MISS")
        (self.disk / "filler").unlink()
        before = set(self.files())
        eventually(lambda: self.fetch_twice() and set(self.files()) - before, 90)

    def test_large_bodies_that_fill_the_disk_reach_their_client_and_leave_no_file(self):
        self.route({"plugin": {"httpCache": {"store": {"memory": {"limit": "1Mi"}}}}}, service=ORIGIN)
        body = os.urandom(3 << 20)
        path = unique(FRESH, body)
        self.command("cache", "purge", "--all")
        # After a failed write, the tier takes no large body for a few seconds.
        eventually(lambda: "stored" in self.get(unique(FRESH, body[:100_000])).headers["Cache-Status"])
        response = self.get(path)
        self.assertEqual((response.body == body, "stored" in response.headers["Cache-Status"]), (True, True))
        self.problem("No space")
        self.assertTrue(self.get(path).body == body)
        eventually(lambda: shutil.disk_usage(self.disk).used < 1 << 20)


if __name__ == "__main__":
    unittest.main()
