"""The nightly run has new seeds each night, and a failure prints the command that repeats it."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from .model import ROOT

# Each job begins with cargo. This one fails, and prints the seeds that it has got.
CARGO = '#!/bin/sh\necho "cargo $* $PROPTEST_RNG_SEED" >&2\nexit 1\n'


class Seeds(unittest.TestCase):
    def fail_on(self, day, command):
        """Returns what cargo was told, and the last line."""
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, script in [("cargo", CARGO), ("date", f"#!/bin/sh\necho {day}\n")]:
            (directory / name).write_text(script)
            (directory / name).chmod(0o755)
        environment = {**os.environ, "PATH": f"{directory}:{os.environ['PATH']}", "PONTOON_BIN": ""}
        result = subprocess.run(command.split(), cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 1, result.stderr)
        lines = result.stderr.splitlines()
        return [line for line in lines if line.startswith("cargo ")], lines[-1]

    def test_the_printed_command_repeats_a_failure_on_a_later_day(self):
        for job in ["simulation", "properties"]:
            told, last = self.fail_on("20300101", f"tests/nightly {job}")
            self.assertIn("FAILED with the seed 20300101", last)
            self.assertEqual(self.fail_on("20300102", last.partition("repeat it with: ")[2])[0], told)
            self.assertNotEqual(self.fail_on("20300102", f"tests/nightly {job}")[0], told)
