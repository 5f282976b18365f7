"""Starts and ends programs."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path
from unittest import TestCase

from .waits import Failure

Process = subprocess.Popen[bytes]
# A command with this prefix is killed when the thread that has started it ends, even if the test itself is killed.
TIED = ["setpriv", "--pdeathsig", "KILL"]


def spawn(
    command: Iterable[object],
    log: Path | str = os.devnull,
    directory: Path | None = None,
    environment: Mapping[str, str] | None = None,
) -> Process:
    """Appends the program's output to `log`."""
    with open(log, "ab") as out:
        words = list(map(str, command))
        return subprocess.Popen(words, cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=out)


def kill(process: Process) -> None:
    process.kill()
    process.wait()


def start_program(case: TestCase | type[TestCase], *command: object) -> Process:
    """It ends with `case`, a test or a class of tests."""
    process = spawn([*TIED, *command])
    (case.addClassCleanup if isinstance(case, type) else case.addCleanup)(kill, process)
    return process


def shell(*lines: str) -> str:
    """The output of a script that must succeed."""
    script = "\n".join(lines)
    result = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise Failure(f"`{script}` failed: {result.stderr}")
    return result.stdout


def wrong_clock(offset: str) -> dict[str, str]:
    """The variables that shift a program's wall clock by `offset`, such as `-2h`. Needs libfaketime."""
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    return {"LD_PRELOAD": str(library), "FAKETIME": offset, "DONT_FAKE_MONOTONIC": "1"}


def adjustable_clock(file: Path) -> dict[str, str]:
    """Like `wrong_clock`, but the offset is read from `file`, which may be replaced while the program runs."""
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    source = {"FAKETIME_TIMESTAMP_FILE": str(file), "FAKETIME_NO_CACHE": "1"}
    return {"LD_PRELOAD": str(library), "DONT_FAKE_MONOTONIC": "1", **source}
