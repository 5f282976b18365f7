"""The pool must never report a test as passed that has failed, hung or not run."""

import tempfile
import unittest
from pathlib import Path

from .model import Scheduling, Test
from .pool import Pool


class PoolTests(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def failures(self, scripts, timeout=60, **options):
        pool = Pool(8, timeout)
        for number, script in enumerate(scripts):
            pool.add(Test("it", str(number), ["sh", "-c", script], self.directory, **options))
        return [result.failure for result in sorted(pool.run(), key=lambda result: result.test.name)]

    def test_a_pass_needs_status_zero_and_the_evidence(self):
        failures = self.failures(["echo ran", "echo ran; exit 3", "true", "echo ran; kill -9 $$"], evidence="ran")
        self.assertEqual(failures, ["", "exit status 3", "it did not run", "exit status -9"])

    def test_a_hung_test_is_killed(self):
        self.assertEqual(self.failures(["sleep 600"], timeout=0.1), ["timed out"])

    def test_locked_and_exclusive_tests_do_not_overlap(self):
        scripts = ["mkdir held && sleep 0.1 && rmdir held"] * 3
        self.assertEqual(self.failures(scripts, lock="one"), [""] * 3)
        self.assertEqual(self.failures(scripts, scheduling=Scheduling.EXCLUSIVE), [""] * 3)
