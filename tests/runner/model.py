"""What all parts of the runner share: stages, tests and the selection among them."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "pontoon"
STAGES = ["lint", "unit", "it", "features", "simulation", "peers", "faults", "upgrade", "previous", "release"]
DEFAULT_STAGES = ["unit", "it"]
REMAINING_STAGES = [stage for stage in STAGES if stage not in DEFAULT_STAGES]
# The stages that start the binary.
BLACK_BOX_STAGES = ["it", "peers", "faults", "upgrade", "previous", "release"]
# What `--binary` runs unless stages are named.
BINARY_STAGES = ["it", "peers", "faults", "upgrade"]
CI_STAGES = [stage for stage in STAGES if stage not in ("features", "release")]
# The commit of each earlier release, by the variable that names its binary.
RELEASES = {
    "PONTOON_TEST_PREVIOUS": "013e397",
    "PONTOON_TEST_0_3_0": "b62b4d8",
    "PONTOON_TEST_OLDER": "90f36d9",
    "PONTOON_TEST_OLDEST": "6fac873",
}


class SetupError(Exception):
    """Something that the tests depend on has failed."""


class Scheduling(Enum):
    SHARED = auto()
    # It measures or loads the machine, so only background tests run beside it.
    EXCLUSIVE = auto()
    # It only computes, so its result does not depend on load. It gets the CPU time that the others leave.
    BACKGROUND = auto()


@dataclass
class Test:
    """A process that passes by exiting with 0."""

    stage: str
    name: str
    command: list[str]
    directory: Path = ROOT
    environment: dict[str, str] = field(default_factory=dict)
    # A pattern that the output must contain, because harnesses also exit with 0 when they have run nothing.
    evidence: str = ""
    # `root`, or the variable that names an input. Without it, the test is skipped.
    needs: str = ""
    scheduling: Scheduling = Scheduling.SHARED
    # Tests with the same lock run one at a time.
    lock: str = ""
    # A test of the previous release that is listed as outdated.
    may_fail: bool = False
    # For a build: returns the tests that it has made, given its output.
    discover: Callable[[str], list[Test]] | None = None
    # Python tests with the same group run in one process. Their commands differ only in the method, which comes last.
    group: str = ""

    @property
    def label(self) -> str:
        """The arguments of `tests/run` that select this test."""
        return f"{self.stage} {self.name}"

    def can_run(self) -> bool:
        if self.needs == "root":
            return os.geteuid() == 0
        return not self.needs or bool(os.environ.get(self.needs))


@dataclass
class Selection:
    stages: list[str]
    # The package whose unit tests are wanted.
    package: str
    filters: list[str]

    def includes(self, test: Test) -> bool:
        if test.stage not in self.stages:
            return False
        name = test.name.partition(" ")[2] if self.package else test.name
        return not self.filters or test.discover is not None or any(text in name for text in self.filters)


def by_process(tests: Iterable[Test]) -> list[list[Test]]:
    """The tests of each process, in their order."""
    groups: dict[str, list[Test]] = {}
    for test in tests:
        groups.setdefault(test.group or test.label, []).append(test)
    return list(groups.values())


def stdout_of(*command: str, environment: dict[str, str] | None = None) -> str:
    """Runs a command that must succeed, with its progress and errors on the terminal."""
    variables = {**os.environ, **(environment or {})}
    result = subprocess.run(command, env=variables, stdout=subprocess.PIPE, text=True, check=False)
    if result.returncode != 0:
        raise SetupError(f"`{' '.join(command)}` failed")
    return result.stdout
