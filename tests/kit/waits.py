"""Waits for a condition with a deadline, so that a busy machine makes a test slower instead of failing it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


class Failure(AssertionError):
    """The product, or a program around it, did not do what was expected."""


def wait(what: str, look: Callable[[], T | None], seconds: float = 30, pause: float = 0.05, pause_max: float = 0) -> T:
    """Returns the first true result of `look`. With `pause_max`, the pauses grow to that length."""
    deadline = time.monotonic() + seconds
    while not (found := look()):
        if time.monotonic() >= deadline:
            raise Failure(f"timed out after {seconds:g} s: {what}")
        time.sleep(pause)
        pause = max(pause, min(pause * 1.5, pause_max))
    return found


def eventually(look: Callable[[], T | None], seconds: float = 30) -> T:
    """For tests, whose traceback shows the condition."""
    return wait("the condition does not hold", look, seconds)
