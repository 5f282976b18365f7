"""Judges this binary by the previous release's own black-box tests and fixtures, unchanged, from the Git history.

A test that is edited along with the code cannot notice that the change breaks what worked. So the stage `previous`
runs the released version of each test that has changed and needs no build. The stage `release` runs the others that
need only mocks, including those in Rust. Only the tests in tests/outdated.toml may fail.
"""

from __future__ import annotations

import ast
import importlib
import importlib.util
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cache
from pathlib import Path

import tomllib

from . import python, rust
from .model import CACHE, RELEASES, ROOT, Selection, SetupError, Test, stdout_of

COMMIT = RELEASES["PONTOON_TEST_PREVIOUS"]
SOURCE = CACHE / f"previous/source-{COMMIT}"
OUTDATED = ROOT / "tests/outdated.toml"
PREFIX = "previous::"
# Where released files are today. The first match counts.
MOVES = {"tests/it/real_peers/": "tests/it/python/"}


def unpack() -> bool:
    """False if this clone lacks the release."""
    if SOURCE.is_dir():
        return True
    archive = subprocess.run(["git", "archive", COMMIT], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        return False
    SOURCE.parent.mkdir(parents=True, exist_ok=True)
    # The rename is atomic, so an interrupted run leaves no partial tree.
    tree = Path(tempfile.mkdtemp(dir=SOURCE.parent))
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    # `include!` rejects the inner attributes of a crate root.
    lines = (tree / "tests/it/main.rs").read_text().splitlines(keepends=True)
    (tree / "tests/it/modules.rs").write_text("".join(line for line in lines if line.startswith("mod ")))
    tree.rename(SOURCE)
    return True


@cache
def references(path: Path) -> set[str]:
    """The files that a script may read: the modules that it imports, and its strings."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names |= {f"{alias.name}.py" for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            names.add(f"{node.module}.py")
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            names.add(node.value)
    return names


def files_of(script: Path, candidates: list[Path]) -> set[Path]:
    """The script, and those of `candidates` that it uses directly or through others."""
    found, pending = {script}, [script]
    while pending:
        user = pending.pop()
        used = {path for path in candidates if path.name in references(user) or path.stem == user.stem} - found
        found |= used
        pending += [path for path in used if path.suffix == ".py"]
    return found


def moved(path: Path) -> str:
    name = str(path)
    return next((new + name.removeprefix(old) for old, new in MOVES.items() if name.startswith(old)), name)


def stage_for(files: Iterable[Path], released: Path = SOURCE, current: Path = ROOT) -> str:
    """`previous` if one of these released files has been edited, moved or deleted."""
    pairs = ((path, current / moved(path.relative_to(released))) for path in files if path.is_file())
    is_unchanged = all(new.is_file() and new.read_bytes() == old.read_bytes() for old, new in pairs)
    return "release" if is_unchanged else "previous"


def released_python_tests(binary: Path) -> list[Test]:
    """As the release's own runner lists them, with the libraries and namespaces that it gave them."""
    spec = importlib.util.spec_from_file_location("released_runner", SOURCE / "tests/runner/__init__.py")
    if not spec:
        raise SetupError(f"{SOURCE} is damaged: delete it")
    sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    listed = importlib.import_module("released_runner.python").tests(binary)
    return [Test(it.stage, it.name, it.command, it.directory, it.environment, it.evidence, it.needs) for it in listed]


def python_tests(binary: Path) -> Iterator[Test]:
    slow = tuple(prefix for prefix, needed in python.WITH_PROGRAMS.items() if needed.stage == "release")
    for test in released_python_tests(binary):
        if test.stage not in ("it", "peers") or test.name.startswith(("runner::", *slow)):
            continue
        if test.name.startswith("combinations::"):
            stage = stage_for((SOURCE / "tests/combinations").glob("*.py"))
        else:
            script = Path(test.command[-2])
            stage = stage_for(files_of(script, [*script.parent.iterdir(), *(script.parents[1] / "ai").iterdir()]))
        if stage == "previous" or test.stage == "it":
            yield replace(test, stage=stage)


def fixtures(built: list[Test]) -> Test:
    """Today's harness reads the released fixtures, which spares the build of the released one."""
    harness = next(test for test in built if test.name == "fixtures::each_installation_has_a_test")
    directory = SOURCE / "tests/fixtures/traefik"
    environment = {**harness.environment, "PONTOON_FIXTURES": str(directory)}
    return replace(harness, stage=stage_for(directory.rglob("*")), name="all_fixtures", environment=environment)


def promises(binary: Path) -> Test:
    """Each release adds to that list, so it always differs."""
    command = [sys.executable, str(SOURCE / "tests/promises"), "check", str(binary)]
    return Test("previous", "promises", command, SOURCE, evidence=r"\nmetric .* kept")


def rust_tests() -> Iterator[Test]:
    output = stdout_of(*rust.BUILD, "--workspace", "--test=previous", environment={"PREVIOUS_SOURCE": str(SOURCE)})
    artifact = {**rust.executables(output)[0], "manifest_path": SOURCE / "Cargo.toml"}
    return (replace(test, stage="release") for test in rust.tests_in(artifact, "pontoon") if test.stage == "it")


def outdated(listing: str, upgrade_notes: str) -> set[str]:
    """The names of the tests that may fail."""
    names, notes = set(), " ".join(upgrade_notes.split())
    for entry in tomllib.loads(listing).get("outdated", []):
        is_announced = entry.get("wrong_result") and entry.get("correction") and entry["correction"] in notes
        if not (is_announced or entry.get("internal_detail")):
            remedy = "an `internal_detail`, or a `wrong_result` and a `correction` that quotes UPGRADING.md"
            raise SetupError(f"{OUTDATED}: `{entry['tests'][0]}` needs {remedy}")
        names.update(entry["tests"])
    return names


def tests(selection: Selection, binary: Path, built: list[Test]) -> list[Test]:
    stages = {"previous", "release"}.intersection(selection.stages)
    if not stages:
        return []
    if not unpack():
        return [Test(stage, f"{PREFIX}all", [], needs="the Git history: git fetch --unshallow") for stage in stages]
    listed = outdated(OUTDATED.read_text(), (ROOT / "docs/guides/UPGRADING.md").read_text())
    found = [*python_tests(binary), fixtures(built), promises(binary)]
    if "release" in stages:
        found += rust_tests()
        if unknown := listed - {test.name for test in found}:
            raise SetupError(f"{OUTDATED} lists `{min(unknown)}`, but no such test of the previous release is run")
    return [replace(test, name=PREFIX + test.name, may_fail=test.name in listed) for test in found]
