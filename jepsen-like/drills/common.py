"""Paths, progress lines and waits."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from kit import waits

ROOT = Path(__file__).resolve().parents[2]
# Exists only in the mount namespace of a drill.
WORK = Path("/run/drill")
# For anything that must happen eventually. It is long enough for a busy machine.
DEADLINE_SECONDS = 90.0
STARTED = time.monotonic()

T = TypeVar("T")


def say(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {time.monotonic() - STARTED:6.1f}  {text}", flush=True)


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise waits.Failure(otherwise)


def wait(what: str, condition: Callable[[], T | None], seconds: float = DEADLINE_SECONDS, pause_max: float = 1) -> T:
    """Returns the first true result of `condition`."""
    return waits.wait(what, condition, seconds, pause_max=pause_max)
