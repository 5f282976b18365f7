"""A few drills of jepsen-like for the stage `faults`. `tests/nightly drills` runs all of them."""

from __future__ import annotations

from pathlib import Path

from .model import ROOT, Test

RUN = str(ROOT / "jepsen-like/drills/run")
# One for each victim. Each takes about a minute on a busy machine, and does not depend on its speed.
DRILLS = {"founder": "data-lost", "leader": "peer-dies", "follower": "file-edited-without-quorum"}


def drill(binary: Path, name: str, victim: str) -> Test:
    command = [RUN, name, "--victim", victim, "--binary", str(binary)]
    return Test("faults", f"drills::{name}::{victim}", command, evidence=r"\n1 passed, 0 failed", needs="root")


def tests(binary: Path) -> list[Test]:
    return [
        Test("lint", "drills-cover-the-manual", [RUN, "--check"], evidence="the drills cover the manual"),
        drill(binary, "records-drain-and-power-loss", "leader"),
        *(drill(binary, name, victim) for victim, name in DRILLS.items()),
        drill(binary, "anycast-drain-and-power-loss", "leader"),
    ]
