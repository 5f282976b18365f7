"""A few drills of jepsen-like for the stage `faults`. The commit chooses one for each victim."""

from __future__ import annotations

import random
import subprocess
from pathlib import Path

from .model import ROOT, Test

RUN = str(ROOT / "jepsen-like/drills/run")
# Drills that take about a minute on a busy machine, and do not depend on its speed.
ROTATION = {
    "founder": ["data-lost", "lost-machine", "bad-change", "file-edited-on-one-peer", "http-fails-for-one-peer"],
    "leader": ["peer-dies", "file-edited-while-stopped", "offline-backup", "redis-silent-for-one-peer"],
    "follower": ["publish-files", "removed-peer-returns", "empty-peer-refuses-backup", "file-edited-without-quorum"],
}


def commit() -> str:
    """Empty in a source archive."""
    return subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False).stdout


def drill(binary: Path, name: str, victim: str) -> Test:
    command = [RUN, name, "--victim", victim, "--binary", str(binary)]
    return Test("faults", f"drills::{name}::{victim}", command, evidence=r"\n1 passed, 0 failed", needs="root")


def tests(binary: Path) -> list[Test]:
    chance = random.Random(commit())
    return [
        Test("lint", "drills-cover-the-manual", [RUN, "--check"], evidence="the drills cover the manual"),
        *(drill(binary, chance.choice(names), victim) for victim, names in ROTATION.items()),
    ]
