"""Linters and other checks that only read the sources."""

from __future__ import annotations

from pathlib import Path

from .model import ROOT, Scheduling, Test
from .simulation import SIMULATION

SCRIPT_LINTERS = ["ruff", "mypy", "shellcheck", "oxlint", "typos", "deny", "machete", "actionlint"]


def check(stage: str, name: str, command: str, directory: Path = ROOT) -> Test:
    lock = "cargo" if command.startswith("cargo") else ""
    return Test(stage, name, command.split(), directory, scheduling=Scheduling.BACKGROUND, lock=lock)


def tests() -> list[Test]:
    return [
        check("lint", "rustfmt", "cargo fmt --all --check"),
        check("lint", "rustfmt-simulation", "cargo fmt --check", SIMULATION),
        Test("lint", "clippy", ["tests/lint", "clippy"], scheduling=Scheduling.BACKGROUND, lock="cargo"),
        *(check("lint", linter, f"tests/lint {linter}") for linter in SCRIPT_LINTERS),
    ]
