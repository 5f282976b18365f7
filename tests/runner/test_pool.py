"""The pool must never report a test as passed that has failed, hung or not run."""

import os
import re
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from .model import Scheduling, Test
from .pool import CORES, SAMPLE_SECONDS, Load, Pool, remove_stale_clock_files
from .python import ONE_PASSED
from .report import repetition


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

    def test_ended_tests_are_replaced_only_while_cpu_time_is_left(self):
        load = Load()

        def limit_after_sample(running, spare_percent):
            load.sampled -= SAMPLE_SECONDS
            ticks = (load.ticks[0] + spare_percent, load.ticks[1] + 100)
            with mock.patch.object(load, "read_ticks", return_value=ticks):
                return load.tests_max(running, set())

        # The clock stands still, so that only `limit_after_sample` causes samples.
        self.enterContext(mock.patch("time.monotonic", return_value=1000.0))
        load.sampled = 1000.0
        self.assertEqual(limit_after_sample(CORES, 90), CORES + 1)
        self.assertEqual([load.tests_max(running, set()) for running in (CORES + 1, CORES)], [CORES + 1] * 2)
        self.assertEqual(limit_after_sample(CORES, 90), CORES + 2, "a test had just ended")
        self.assertEqual(limit_after_sample(CORES + 2, 10), CORES)
        self.assertEqual(limit_after_sample(CORES + 2, 90), CORES + 3)

    def test_only_the_clock_files_of_dead_processes_are_removed(self):
        # Process ids stay below this limit.
        unused = Path("/proc/sys/kernel/pid_max").read_text().strip()
        kept = {f"sem.faketime_sem_{os.getpid()}", f"faketime_shm_{os.getpid()}", f"other_{unused}"}
        for name in [*kept, f"sem.faketime_sem_{unused}", f"faketime_shm_{unused}"]:
            (self.directory / name).touch()
        remove_stale_clock_files(self.directory)
        self.assertEqual({path.name for path in self.directory.iterdir()}, kept)


SUITE = """
import os, unittest
class A(unittest.TestCase):
    state = 0
    def peer_states(self): return A.state
    def setUp(self): print("process", os.getpid(), flush=True)
    def test_passes(self): pass
    def test_passes_too(self): pass
    def test_disturbs(self): A.state += 1
    def test_fails(self): self.fail("the reason")
    def test_fails_in_part(self):
        with self.subTest(): self.fail()
    def test_fails_in_clean_up(self): self.addCleanup(self.fail)
    def test_breaks_the_class(self): self.addClassCleanup(self.fail)
    def test_skips(self): self.skipTest("")
    def test_exits(self): os._exit(0)
    def test_crashes(self): os.kill(os.getpid(), 9)
class Broken(unittest.TestCase):
    @classmethod
    def setUpClass(cls): raise OSError
    def test_a(self): pass
    def test_b(self): pass
unittest.main()
"""


class Groups(unittest.TestCase):
    def results(self, case, *names):
        script = Path(self.enterContext(tempfile.TemporaryDirectory()), "suite.py")
        script.write_text(SUITE)
        commands = {name: [sys.executable, "-B", str(script), f"{case}.test_{name}"] for name in names}
        pool = Pool(8)
        pool.add(*(Test("it", f"{case}::{name}", commands[name], script.parent, evidence=ONE_PASSED) for name in names))
        results = list(pool.run())
        self.assertEqual([result.test.name for result in results], [f"{case}::{name}" for name in names])
        return results

    def processes(self, results):
        return [re.search(r"process (\d+)", result.output)[1] for result in results]

    def test_tests_share_a_process_until_one_fails_or_disturbs_its_peers(self):
        for name, failure in [("fails", "exit status 1"), ("disturbs", "")]:
            results = self.results("A", "passes", name, "passes_too")
            first, second, third = self.processes(results)
            self.assertEqual((first == second, second == third), (True, False))
            self.assertEqual([result.failure for result in results], ["", failure, ""])

    def test_each_kind_of_failure_is_that_of_its_own_test(self):
        expected = {
            "passes": "",
            "skips": "it did not run",
            "fails_in_part": "exit status 1",
            "fails_in_clean_up": "exit status 1",
            "exits": "it did not run",
            "crashes": "exit status -9",
            "passes_too": "",
            "breaks_the_class": "exit status 1",
        }
        self.assertEqual([result.failure for result in self.results("A", *expected)], list(expected.values()))

    def test_a_class_that_cannot_be_set_up_fails_each_test(self):
        self.assertEqual([result.failure for result in self.results("Broken", "a", "b")], ["exit status 1"] * 2)

    def test_a_failure_names_the_commands_that_repeat_it(self):
        first, _, later = self.results("A", "fails", "passes", "fails_in_part")
        self.assertIn("the reason", first.output)
        self.assertEqual(repetition(first), "tests/run it A::fails  # exit status 1")
        self.assertRegex(repetition(later), "^tests/run it A::fails_in_part  # .*: tests/run it A::$")
