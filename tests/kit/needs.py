"""Declares what a test needs beyond the binary and mocks."""

from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")


@dataclass(frozen=True)
class Needs:
    """Decorates a test, or the class that defines it. The runner reads the source, so the arguments are literals."""

    # For the reader: the programs that the test runs, or what makes it slow.
    what: str = ""
    stage: str = "peers"
    # `root`, or the variable that names an input. Without it, the test is skipped.
    given: str = ""
    # An option of `unshare`, for a test that needs namespaces of its own.
    unshare: str = ""
    # Directories that `tests/peers` has installed.
    libraries: tuple[str, ...] = ("sdks", "mmdb", "schemas")
    # The test gets a process and peers of its own, because it needs fresh ones or leaves them unusable for others.
    alone: bool = False

    def __call__(self, test: T) -> T:
        return test


needs = Needs
