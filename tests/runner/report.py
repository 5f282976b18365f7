"""Prints results and the summary, and keeps each test's duration for the order of the next run."""

from __future__ import annotations

import json
import re
import time
from contextlib import suppress
from pathlib import Path

from .model import STAGES, Selection, Test
from .pool import STOLEN_SHARE, Result, StolenTime

SLOWEST_SHOWN = 5
CAUSES_SHOWN = 10
CAUSE_LENGTH = 500
# They take minutes, so they start first even before any duration is known.
LONGEST = ("real_peers::gateway_api::", "combinations::all_pairs")


def duration(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds < 60 else f"{seconds // 60:.0f} min {int(seconds % 60)} s"


def cause(output: str) -> str:
    """The first panic, or the first exception with the line of the test that raised it, or else the end."""
    if panic := re.search(r"panicked at .*", output, re.DOTALL):
        return panic[0][:CAUSE_LENGTH]
    if error := re.search(r"(line \d+, in test\w+\n).*?^(\w.*)", output, re.DOTALL | re.MULTILINE):
        return (error[1] + error[2])[:CAUSE_LENGTH]
    return output[-CAUSE_LENGTH:]


def guessed_seconds(test: Test) -> float:
    is_long = any(name in test.name for name in LONGEST)
    return 600 if is_long else 10 if test.lock else 0 if test.stage == "unit" else 1


def repetition(result: Result) -> str:
    """The command that repeats a failed test."""
    command = f"tests/run {result.test.label}  # {result.failure}"
    if not result.follows_others:
        return command
    return f"{command}, after others of its class: tests/run {result.test.label.rpartition('::')[0]}::"


class Report:
    def __init__(self, durations_file: Path) -> None:
        self.started, self.stolen = time.monotonic(), StolenTime()
        self.results: list[Result] = []
        self.skipped: list[Test] = []
        self.errors: list[str] = []
        self.total = 0
        self.durations_file = durations_file
        self.durations: dict[str, float] = {}
        with suppress(OSError, ValueError):
            self.durations = json.loads(durations_file.read_text())

    def expected_seconds(self, tests: list[Test]) -> float:
        return sum(self.durations.get(test.label, guessed_seconds(test)) for test in tests)

    def add(self, result: Result) -> None:
        self.results.append(result)
        self.durations[result.test.label] = round(result.seconds, 2)
        verdict = "FAILED" if result.fails_run else "listed" if result.failure else "ok"
        times = f"{result.seconds:6.1f} s (CPU {result.cpu_seconds:5.1f})"
        print(f"[{len(self.results):4}/{self.total}] {verdict:6} {times}  {result.test.label}", flush=True)
        if result.fails_run:
            print(result.output, flush=True)

    def failures(self) -> list[str]:
        failed = [repetition(result) for result in self.results if result.fails_run]
        return failed + self.errors

    def summarize(self, selection: Selection) -> None:
        with suppress(OSError):
            self.durations_file.write_text(json.dumps(self.durations, indent=0))
        print(f"\n== summary, after {duration(time.monotonic() - self.started)}")
        if (share := self.stolen.share()) > STOLEN_SHARE:
            print(f"the host of this virtual machine withheld {share:.0%} of the CPU time")
        for stage in selection.stages:
            cpu = [result.cpu_seconds for result in self.results if result.test.stage == stage]
            print(f"{stage:<10} {len(cpu):5} tests, CPU {duration(sum(cpu))}")
        for result in sorted(self.results, key=lambda result: -result.seconds)[:SLOWEST_SHOWN]:
            print(f"slowest {duration(result.seconds):>12}  {result.test.label}")
        if omitted := [stage for stage in STAGES if stage not in selection.stages]:
            print(f"left out: the stages {', '.join(omitted)}; `tests/run --all` runs them, and --help describes them")
        for test in self.skipped:
            print(f"skipped {test.label} (needs {test.needs})")
        for result in self.results:
            if result.failure and not result.fails_run:
                print(f"failed as listed in tests/outdated.toml: {result.test.label}")
        # The end of a long log is often all that is read or kept.
        for result in [result for result in self.results if result.fails_run][:CAUSES_SHOWN]:
            print(f"-- {result.test.label}\n{cause(result.output)}")
        for failure in self.failures():
            print("FAILED", failure)
        passed = sum(not result.failure for result in self.results)
        print(f"{passed} passed, {len(self.failures())} failed, {len(self.skipped)} skipped")
