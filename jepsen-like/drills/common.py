"""Paths, progress lines, waits and the failure that ends a drill."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).resolve().parents[2]
# Exists only in the mount namespace of a drill.
WORK = Path("/run/drill")
# For anything that must happen eventually. It is long enough for a busy machine.
DEADLINE_SECONDS = 90.0
STARTED = time.monotonic()

T = TypeVar("T")


class Failure(Exception):
    """The product or its manual did not do what the drill expects."""


def say(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {time.monotonic() - STARTED:6.1f}  {text}", flush=True)


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


def wait(what: str, condition: Callable[[], T | None], seconds: float = DEADLINE_SECONDS) -> T:
    """Returns the first true result of `condition`."""
    deadline, pause = time.monotonic() + seconds, 0.05
    while not (result := condition()):
        require(time.monotonic() < deadline, f"not within {seconds:.0f} s: {what}")
        time.sleep(pause)
        pause = min(pause * 1.5, 1)
    return result


def shell(script: str) -> str:
    """Runs a script outside the machines, in the namespaces of the drill."""
    result = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False)
    require(result.returncode == 0, f"`{script}` failed: {result.stderr}")
    return result.stdout
