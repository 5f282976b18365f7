"""Runs several tests of a `unittest` script in one process, and marks in the output where each begins and passes.

usage: shared_process.py SCRIPT CLASS.METHOD...

It stops after a test that has failed or has disturbed its peers. The pool gives the remaining tests a new process.
"""

import os
import runpy
import sys
import time
import unittest

BEGINS = "== test begins:"
PASSED = "== test passed:"


def mark(words: str, test: unittest.TestCase) -> None:
    sys.stdout.flush()
    sys.stderr.flush()
    method = ".".join(test.id().split(".")[-2:])
    # A single write is not interleaved with the output of other threads and processes.
    os.write(sys.stdout.fileno(), f"\n{words} {method} {time.monotonic()}\n".encode())


def peer_states(test: unittest.TestCase) -> object:
    """Only subclasses of `kit.harness.Case` share peers."""
    return test.peer_states() if hasattr(test, "peer_states") else None


class MarkingResult(unittest.TextTestResult):
    def startTest(self, test: unittest.TestCase) -> None:
        mark(BEGINS, test)
        self.states_before = peer_states(test)
        super().startTest(test)

    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        if peer_states(test) != self.states_before:
            self.stop()

    def addSuccess(self, test: unittest.TestCase) -> None:
        super().addSuccess(test)
        mark(PASSED, test)


if __name__ == "__main__":
    script, *methods = sys.argv[1:]
    sys.argv = [script, "--failfast", *methods]
    sys.path[0] = os.path.dirname(script)
    unittest.TextTestRunner.resultclass = MarkingResult  # type: ignore[assignment]  # The stub rejects subclasses.
    runpy.run_path(script, run_name="__main__")
