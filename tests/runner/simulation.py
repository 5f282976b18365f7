"""The stage `simulation`. Its build runs in the pool, because it is long and no other test needs it."""

from __future__ import annotations

import tomllib

from .model import ROOT, Scheduling, Test
from .rust import JSON_MESSAGES, ONE_PASSED, executables, list_tests

# A cargo workspace of its own.
SIMULATION = ROOT / "tests/simulation"


def workspace_lints() -> list[str]:
    """The lints of the root workspace as compiler flags, for a workspace that cannot inherit them."""
    tables = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["lints"]
    return [
        f"--{level if isinstance(level, str) else level['level']}={prefix}{name}"
        for tool, prefix in [("rust", ""), ("clippy", "clippy::")]
        for name, level in tables[tool].items()
    ]


def built_tests(output: str) -> list[Test]:
    executable = executables(output)[0]["executable"]
    return [
        Test("simulation", name, [executable, "--exact", name], evidence=ONE_PASSED, scheduling=Scheduling.BACKGROUND)
        for name in list_tests(executable)
    ]


def build() -> Test:
    """Clippy compiles the simulation, so a finding fails the build. A separate check would compile it again."""
    return Test(
        "simulation",
        "build",
        ["cargo", "rustc", "--test=simulation", JSON_MESSAGES, "--", "-D", "warnings", *workspace_lints()],
        SIMULATION,
        {"RUSTC_WORKSPACE_WRAPPER": "clippy-driver"},
        scheduling=Scheduling.BACKGROUND,
        lock="cargo",
        discover=built_tests,
    )
