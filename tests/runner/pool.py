"""Runs each test, or each group of Python tests, as a process of its own.

Most tests wait, so one for each core would leave the machine idle, while a fixed larger number would starve the
clusters whenever several tests compute. The pool starts tests beyond one for each core only while CPU time is left.
"""

from __future__ import annotations

import os
import queue
import re
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from . import shared_process
from .model import Scheduling, Test

CORES = len(os.sched_getaffinity(0))
SAMPLE_SECONDS = 0.5
# One more test may run if at least this share of the CPU time was unused.
SPARE_SHARE = 0.4
# A virtual machine whose host withholds more than this share runs half as many tests. Each burst of work then lasts so
# long that several at once would make the clusters miss their heartbeats.
STOLEN_SHARE = 0.08
STOLEN_SAMPLE_SECONDS = 20
TIMEOUT_SECONDS = 20 * 60
# A background test may get no CPU time until all others have ended.
BACKGROUND_TIMEOUT_SECONDS = 120 * 60
DID_NOT_RUN = "it did not run"


@dataclass
class Result:
    test: Test
    # Empty if the test has passed.
    failure: str
    output: str
    seconds: float
    cpu_seconds: float
    # Other tests ran before it in the same process.
    follows_others: bool = False

    @property
    def fails_run(self) -> bool:
        return bool(self.failure) and not self.test.may_fail


def core_ticks() -> list[list[int]]:
    """For each of this process's cores, the times from `user` to `steal` of proc_stat(5)."""
    cores = {f"cpu{core}" for core in os.sched_getaffinity(0)}
    lines = (line.split() for line in Path("/proc/stat").read_text().splitlines())
    return [[int(ticks) for ticks in line[1:9]] for line in lines if line[0] in cores]


class StolenTime:
    """The CPU time that the host of this virtual machine gives to others, from now on."""

    def __init__(self) -> None:
        self.started, rows = time.monotonic(), core_ticks()
        self.stolen, self.total = sum(row[-1] for row in rows), sum(map(sum, rows))

    def share(self) -> float:
        now = StolenTime()
        return (now.stolen - self.stolen) / max(now.total - self.total, 1)


class Load:
    def __init__(self) -> None:
        self.sampled, self.ticks = time.monotonic(), self.read_ticks(set())
        self.limit, self.peak = CORES, 0

    @staticmethod
    def read_ticks(background: set[int]) -> tuple[int, int]:
        """Spare and total time of this process's cores. What the process groups `background` use counts as spare."""
        rows = core_ticks()
        spare = sum(idle for _, _, _, idle, *_ in rows)
        for process in filter(str.isdigit, os.listdir("/proc") if background else []):
            with suppress(OSError):
                if os.getpgid(int(process)) in background:
                    # utime, stime, cutime and cstime of proc_pid_stat(5).
                    fields = Path("/proc", process, "stat").read_bytes().rpartition(b")")[2].split()
                    spare += sum(map(int, fields[11:15]))
        return spare, sum(map(sum, rows))

    def tests_max(self, running: int, background: set[int]) -> int:
        """How many tests may run until the next sample.

        It grows by one for each sample, so that the next shows the effect. A test that ends is replaced at once, or
        short tests would start only as often as samples are taken.
        """
        self.peak = max(self.peak, running)
        if time.monotonic() - self.sampled >= SAMPLE_SECONDS:
            before, self.ticks, self.sampled = self.ticks, self.read_ticks(background), time.monotonic()
            has_spare = self.ticks[0] - before[0] > SPARE_SHARE * (self.ticks[1] - before[1])
            self.limit = max(CORES, self.peak + 1) if has_spare else CORES
            self.peak = running
        return self.limit


def remove_stale_clock_files(directory: Path = Path("/dev/shm")) -> None:
    """Removes what libfaketime has created for processes that were killed.

    The files are named after a process id. When a later `faketime` command gets that id, it fails with "File exists".
    """
    for path in directory.glob("*faketime_s*"):
        owner = re.fullmatch(r"(?:sem\.faketime_sem|faketime_shm)_(\d+)", path.name)
        if owner and not Path("/proc", owner[1]).exists():
            # The file may belong to another user.
            with suppress(OSError):
                path.unlink()


def command_of(tests: list[Test]) -> list[str]:
    if len(tests) == 1:
        return tests[0].command
    *interpreter, script, _ = tests[0].command
    return [*interpreter, shared_process.__file__, script, *(test.command[-1] for test in tests)]


class Process:
    """Running tests. Their output goes to a file, because a pipe would stay open while a leaked daemon holds it."""

    def __init__(self, tests: list[Test], ended: queue.Queue[Process], timeout: float) -> None:
        self.tests = tests
        # The tests of a group agree in all but their names.
        self.test = test = tests[0]
        self.started = time.monotonic()
        self.timeout = timeout
        self.results: list[Result] = []
        self.log = tempfile.TemporaryFile("a+b")  # noqa: SIM115 - `wait` closes it
        priority = ["chrt", "--idle", "0"] if test.scheduling is Scheduling.BACKGROUND else []
        self.child = subprocess.Popen(
            [*priority, *command_of(tests)],
            cwd=test.directory,
            env={**os.environ, **test.environment},
            stdin=subprocess.DEVNULL,
            stdout=self.log,
            stderr=subprocess.STDOUT,
            process_group=0,
        )
        threading.Thread(target=self.wait, args=[ended], daemon=True).start()

    def is_overdue(self) -> bool:
        return time.monotonic() - self.started > self.timeout

    def kill(self) -> None:
        """Kills the test and what it has started."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.child.pid, signal.SIGKILL)

    def wait(self, ended: queue.Queue[Process]) -> None:
        _, status, usage = os.wait4(self.child.pid, 0)
        self.child.returncode = code = os.waitstatus_to_exitcode(status)
        self.kill()
        with self.log:
            self.log.seek(0)
            output = self.log.read().decode(errors="replace")
        failure = ""
        if code != 0:
            failure = "timed out" if self.is_overdue() else f"exit status {code}"
        cpu_seconds = usage.ru_utime + usage.ru_stime
        if len(self.tests) > 1:
            self.results = self.group_results(failure, output, cpu_seconds)
        else:
            if not failure and not re.search(self.test.evidence, output):
                failure = DID_NOT_RUN
            self.results = [Result(self.test, failure, output, time.monotonic() - self.started, cpu_seconds)]
        ended.put(self)

    def group_results(self, failure: str, output: str, cpu_seconds: float) -> list[Result]:
        """A result for each test that has begun, or else for the first. A failure of the process is the last one's."""
        # The first test includes the set-up of the class, and the last one its clean-up.
        marks = list(re.finditer(rf"^{shared_process.BEGINS} \S+ (\S+)$", output, re.MULTILINE))[1 : len(self.tests)]
        offsets = [0, *(mark.start() for mark in marks), len(output)]
        times = [self.started, *(float(mark[1]) for mark in marks), time.monotonic()]
        begun = self.tests[: len(marks) + 1]
        results = []
        for index, test in enumerate(begun):
            own_output = output[offsets[index] : offsets[index + 1]]
            own_failure = failure if test is begun[-1] else ""
            if not own_failure and f"\n{shared_process.PASSED} {test.command[-1]} " not in own_output:
                own_failure = DID_NOT_RUN
            seconds = times[index + 1] - times[index]
            results.append(Result(test, own_failure, own_output, seconds, cpu_seconds / len(begun), index > 0))
        return results


class Pool:
    def __init__(self, jobs: int, timeout: float = TIMEOUT_SECONDS) -> None:
        self.jobs, self.timeout = jobs, timeout
        self.pending: dict[Scheduling, list[list[Test]]] = {scheduling: [] for scheduling in Scheduling}
        self.running: dict[str, Process] = {}
        self.ended: queue.Queue[Process] = queue.Queue()
        self.load, self.stolen, self.shared_max = Load(), StolenTime(), jobs

    def add(self, *tests: Test) -> None:
        """Adds one process: a single test, or tests of one group."""
        self.pending[tests[0].scheduling].append(list(tests))

    def run(self) -> Iterator[Result]:
        """Yields results as tests end. More tests can be added meanwhile."""
        try:
            while self.running or any(self.pending.values()):
                self.adapt_to_host()
                for scheduling in Scheduling:
                    self.start_tests(scheduling)
                for process in self.running.values():
                    if process.is_overdue():
                        process.kill()
                with suppress(queue.Empty):
                    process = self.ended.get(timeout=SAMPLE_SECONDS)
                    del self.running[process.test.label]
                    # The tests that have not begun get a new process.
                    if rest := process.tests[len(process.results) :]:
                        self.pending[process.test.scheduling].insert(0, rest)
                    yield from process.results
        finally:
            for process in self.running.values():
                process.kill()

    def adapt_to_host(self) -> None:
        if time.monotonic() - self.stolen.started >= STOLEN_SAMPLE_SECONDS:
            self.shared_max = (self.jobs + 1) // 2 if self.stolen.share() > STOLEN_SHARE else self.jobs
            self.stolen = StolenTime()

    def count(self, scheduling: Scheduling) -> int:
        return sum(process.test.scheduling is scheduling for process in self.running.values())

    def has_room(self, scheduling: Scheduling) -> bool:
        if scheduling is Scheduling.BACKGROUND:
            return self.count(scheduling) < min(CORES, self.jobs)
        if self.count(Scheduling.EXCLUSIVE):
            return False
        shared = self.count(Scheduling.SHARED)
        if scheduling is Scheduling.EXCLUSIVE:
            return shared == 0
        background = {it.child.pid for it in self.running.values() if it.test.scheduling is Scheduling.BACKGROUND}
        return shared < min(self.shared_max, self.load.tests_max(shared, background))

    def start_tests(self, scheduling: Scheduling) -> None:
        pending = self.pending[scheduling]
        timeout = BACKGROUND_TIMEOUT_SECONDS if scheduling is Scheduling.BACKGROUND else self.timeout
        while pending and self.has_room(scheduling):
            locked = {process.test.lock for process in self.running.values()} - {""}
            index = next((index for index, tests in enumerate(pending) if tests[0].lock not in locked), None)
            if index is None:
                return
            tests = pending.pop(index)
            remove_stale_clock_files()
            self.running[tests[0].label] = Process(tests, self.ended, timeout)
