"""Waits for a condition with a deadline, so that a busy machine makes a test slower instead of failing it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
DEADLINE_SECONDS = 30
PAUSE_MIN = 0.01
PAUSE_MAX = 0.2


class Failure(AssertionError):
    """The product, or a program around it, did not do what was expected."""


class Timeout(Failure):
    """A condition did not hold before its deadline."""


def wait(what: str, look: Callable[[], T | None], seconds: float = DEADLINE_SECONDS, pause_max: float = PAUSE_MAX) -> T:
    """Returns the first true result of `look`. The pauses grow, so that a long wait leaves the CPU to the peers."""
    deadline = time.monotonic() + seconds
    pause = min(PAUSE_MIN, pause_max)
    while not (found := look()):
        if time.monotonic() >= deadline:
            raise Timeout(f"timed out after {seconds:g} s: {what}")
        time.sleep(pause)
        pause = min(pause * 1.5, pause_max)
    return found


def eventually(look: Callable[[], T | None], seconds: float = DEADLINE_SECONDS) -> T:
    """For tests, whose traceback shows the condition."""
    return wait("the condition does not hold", look, seconds)
