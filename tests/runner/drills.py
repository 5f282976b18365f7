"""A few drills of jepsen-like for the stage `faults`. The commit chooses them, so that all get their turn."""

from __future__ import annotations

import random
import subprocess
from pathlib import Path

from .model import ROOT, Test, stdout_of

RUN = str(ROOT / "jepsen-like/drills/run")
VICTIMS = ["founder", "leader", "follower"]


def commit() -> str:
    """Empty in a source archive."""
    return subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False).stdout


def tests(binary: Path) -> list[Test]:
    def test(name: str, victim: str) -> Test:
        command = [RUN, name, "--victim", victim, "--binary", str(binary)]
        return Test("faults", f"drills::{name}::{victim}", command, evidence=r"\n1 passed, 0 failed", needs="root")

    lines, chance = stdout_of(RUN, "--list").splitlines(), random.Random(commit())
    names = [line.split()[0] for line in lines if "PONTOON_TEST_PREVIOUS" not in line]
    return [
        Test("lint", "drills-cover-the-manual", [RUN, "--check"], evidence="the drills cover the manual"),
        *(test(name, victim) for name, victim in zip(chance.sample(names, len(VICTIMS)), VICTIMS)),
    ]
