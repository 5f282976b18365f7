"""Judges this binary by the previous release's own black-box tests and fixtures, unchanged, from the Git history.

A test that is edited along with the code cannot notice that the change breaks what worked. So the stage `previous`
runs the released version of each test that has changed and needs no build. The stage `release` runs the others that
need only mocks, including those in Rust. Only the tests in tests/outdated.toml may fail.

All suites share the kit and the launcher, and CI has no time for all of them. Where only those differ, `previous` runs
one test of each script, and `release` the rest.
"""

from __future__ import annotations

import ast
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cache
from pathlib import Path

import tomllib

from . import python, rust
from .model import CACHE, RELEASES, ROOT, Scheduling, Selection, SetupError, Test, stdout_of

COMMIT = RELEASES["PONTOON_TEST_PREVIOUS"]
SOURCE = CACHE / f"previous/source-{COMMIT}"
OUTDATED = ROOT / "tests/outdated.toml"
PREFIX = "previous::"
# Where released files are today, as prefixes of their old and new paths. The first match counts.
MOVES: dict[str, str] = {}
# Code of the released Rust tests that depends on that release's crates or libraries, and its equivalent today.
CHANGED_INTERFACES = {
    "level::OWN": "level::CURRENT",
    '["level"] == 6)': '["level"] == pontoon_cluster::level::CURRENT)',
    'format!("{:x}", Sha256::digest(bytes))': "pontoon_base::hex::lower(&Sha256::digest(bytes))",
}
# Released tests that depend on an idle machine, which only a later version of them can change.
EXCLUSIVE_TESTS = {
    # An unoptimized binary computes for most of the time that the test waits for its 2,000 containers.
    "containers::a_large_engine_is_read_at_once",
    # Its request can be preempted between the failover and its service, just as that service goes down.
    "edge::content::Files::errors_and_failover_use_both_services",
    # Its visitors notice a loop after five redirects. Beside other tests, the rollback may come first.
    "edge::watched_changes::Changes::bad_changes_fail_and_good_ones_stay",
}
# Stands for any file of tests/kit, whose names a suite may have too.
KIT = "kit"
LAUNCHER = {KIT, "case.py", "harness.py", "support.py"}
# Prints the tests that a runner finds.
LISTING = """
import json, pathlib, sys
from runner.python import tests
listed = tests(pathlib.Path(sys.argv[1]))
rows = [[it.stage, it.name, it.command, str(it.directory), it.environment, it.evidence, it.needs] for it in listed]
print(json.dumps(rows))
"""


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


def adapt_rust_tests() -> None:
    """Runs before each build, because the unpacked tree may be older than an entry of CHANGED_INTERFACES."""
    for path in (SOURCE / "tests/it").rglob("*.rs"):
        for old, new in CHANGED_INTERFACES.items():
            if old in (text := path.read_text()):
                path.write_text(text.replace(old, new))


@cache
def references(path: Path) -> set[str]:
    """The files that a script may read: the modules that it imports, and its strings."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names |= {f"{alias.name}.py" for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            # The kit is a package, whose modules are also imported by `from kit import NAME` and `from . import NAME`.
            modules = [node.module] if node.module and node.module != "kit" else [alias.name for alias in node.names]
            names |= {f"{module.removeprefix('kit.')}.py" for module in modules}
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


@cache
def behavior(source: bytes) -> str:
    """A module's code without its description, its top-level imports and its declarations of needs."""
    tree = ast.parse(source)
    statements = tree.body[1:] if ast.get_docstring(tree) else tree.body
    tree.body = [it for it in statements if not isinstance(it, (ast.Import, ast.ImportFrom))]
    for node in ast.walk(tree):
        if isinstance(node, (ast.ClassDef, ast.FunctionDef)):
            node.decorator_list = [it for it in node.decorator_list if not python.is_declaration(it)]
    return ast.dump(tree)


def changed(files: Iterable[Path], released: Path = SOURCE, current: Path = ROOT) -> set[str]:
    """The names of those released files that have been edited or deleted."""

    def differs(path: Path) -> bool:
        today = current / moved(path.relative_to(released))
        if not today.is_file():
            return True
        old, new = path.read_bytes(), today.read_bytes()
        return old != new and (path.suffix != ".py" or behavior(old) != behavior(new))

    return {path.name for path in files if path.is_file() and differs(path)}


def changes_of(files: set[Path], released: Path = SOURCE, current: Path = ROOT) -> set[str]:
    """Like `changed`, but with KIT in place of the names of the kit's files."""
    kit = {path for path in files if path.parent == released / "tests/kit"}
    names = changed(files - kit, released, current)
    return names | {KIT} if changed(kit, released, current) else names


def stage_for(files: Iterable[Path], released: Path = SOURCE, current: Path = ROOT) -> str:
    return "previous" if changed(files, released, current) else "release"


def staged(tests: list[Test], changes: set[str], may_fail: set[str]) -> list[Test]:
    """Assigns the released tests of one script to stages, given the names of its changed files."""
    if not changes:
        return [replace(test, stage="release") for test in tests if test.stage == "it"]
    if changes - LAUNCHER:
        return [replace(test, stage="previous") for test in tests]
    # A test that may fail, or is skipped, would prove nothing.
    sample = min(tests, key=lambda test: (test.name in may_fail, bool(test.needs), test.stage != "it"))
    return [replace(test, stage="previous" if test is sample else "release") for test in tests]


def released_python_tests(binary: Path) -> list[Test]:
    """As the release's own runner lists them, with the libraries and namespaces that it gave them."""
    # In a process of its own, that runner imports the released `kit` instead of today's.
    listing = [sys.executable, "-B", "-P", "-c", LISTING, str(binary)]
    listed = json.loads(stdout_of(*listing, environment={"PYTHONPATH": str(SOURCE / "tests")}))
    return [Test(stage, name, command, Path(directory), *rest) for stage, name, command, directory, *rest in listed]


def python_tests(binary: Path, may_fail: set[str]) -> Iterator[Test]:
    slow = {test.name for test in python.tests(binary) if test.stage == "release"}
    by_script: dict[Path, list[Test]] = {}
    for test in released_python_tests(binary):
        if test.stage not in ("it", "peers") or test.name.startswith("runner::") or test.name in slow:
            continue
        if test.name.startswith("combinations::"):
            yield from staged([test], changed((SOURCE / "tests/combinations").glob("*.py")), may_fail)
        else:
            by_script.setdefault(Path(test.command[-2]), []).append(test)
    for script, listed in by_script.items():
        candidates = [*script.parent.iterdir(), *(script.parents[1] / "ai").iterdir(), *SOURCE.glob("tests/kit/*.py")]
        yield from staged(listed, changes_of(files_of(script, candidates)), may_fail)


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


def rust_tests(binary: Path) -> Iterator[Test]:
    adapt_rust_tests()
    environment = {"PREVIOUS_SOURCE": str(SOURCE), "TESTED_BINARY": str(binary)}
    command = [*rust.BUILD, *rust.config_arguments(), "--workspace", "--test=previous"]
    output = stdout_of(*command, environment=environment)
    artifact = {**rust.executables(output)[0], "manifest_path": SOURCE / "Cargo.toml"}
    return (replace(test, stage="release") for test in rust.tests_in(artifact, "pontoon") if test.stage == "it")


def outdated(listing: str, release_notes: str) -> set[str]:
    """The names of the tests that may fail."""
    names, notes = set(), " ".join(release_notes.split())
    for entry in tomllib.loads(listing).get("outdated", []):
        is_announced = entry.get("wrong_result") and entry.get("correction") and entry["correction"] in notes
        if not (is_announced or entry.get("internal_detail")):
            remedy = "an `internal_detail`, or a `wrong_result` and a `correction` that quotes the release notes"
            raise SetupError(f"{OUTDATED}: `{entry['tests'][0]}` needs {remedy}")
        names.update(entry["tests"])
    return names


def tests(selection: Selection, binary: Path, built: list[Test]) -> list[Test]:
    stages = {"previous", "release"}.intersection(selection.stages)
    if not stages:
        return []
    if not unpack():
        return [Test(stage, f"{PREFIX}all", [], needs="the Git history: git fetch --unshallow") for stage in stages]
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    listed = outdated(OUTDATED.read_text(), (ROOT / f"docs/reference/releases/{version}.md").read_text())
    found = [*python_tests(binary, listed), fixtures(built), promises(binary)]
    if "release" in stages:
        found += rust_tests(binary)
        if unknown := listed - {test.name for test in found}:
            raise SetupError(f"{OUTDATED} lists `{min(unknown)}`, but no such test of the previous release is run")
    found = [replace(it, scheduling=Scheduling.EXCLUSIVE) if it.name in EXCLUSIVE_TESTS else it for it in found]
    return [replace(test, name=PREFIX + test.name, may_fail=test.name in listed) for test in found]
