"""Builds the Rust tests, and assigns each to a stage."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from .model import Scheduling, Selection, SetupError, Test, stdout_of

JSON_MESSAGES = "--message-format=json-render-diagnostics"
BUILD = ["cargo", "test", "--no-run", JSON_MESSAGES]
# The targets with tests of other stages than `unit`.
BLACK_BOX_TARGETS = ["--workspace", "--test=it", "--test=short", "--bin=pontoon-jepsen"]
# Tells the tests that `--binary` has named a binary, and where it is.
BINARY_VARIABLE = "PONTOON_TEST_BINARY"
ONE_PASSED = r"test result: ok\. 1 passed"
# Tests with one of these in their name run one at a time, because each starts many or large programs.
LOCKS = ["real_peers::dashboard::"]
# Tests with one of these in their name run alone.
EXCLUSIVE = (
    # The leases of floating addresses lapse when an unoptimized peer lacks CPU time.
    "real_peers::presence::",
    # An unoptimized binary computes for most of the time that the test waits for its 2,000 containers.
    "containers::a_large_engine_",
)
# These are slow, and few changes affect them.
BEFORE_RELEASE = (
    "cluster::news::people_can_go_back_whatever_providers_do",
    "cluster::real_peers::on_demand::names_requested_at_all_peers_",
    "cluster::sessions::no_session_moves_that_need_not",
    "flat::changes_under_load_",
    "real_peers::chart::values_of_traefiks_chart_",
    "real_peers::deploy::one_peer_in_a_container_",
    "real_peers::deploy::three_peers_in_containers_",
    "real_peers::docker::a_rolling_update_of_a_swarm_",
    "real_peers::gateway_api::",
    "real_peers::packages::",
    "real_peers::traefik::",
)


def lint_while_building() -> None:
    """Applies to every cargo command of the run, because one without Clippy would compile the workspace again."""
    if not shutil.which("clippy-driver"):
        raise SetupError("Clippy is missing: run `rustup component add clippy`")
    os.environ["RUSTC_WORKSPACE_WRAPPER"] = "clippy-driver"


def config_arguments() -> list[str]:
    """Every build of the root workspace needs them, or it would compile the workspace again."""
    path = os.environ.get("PONTOON_TEST_CARGO_CONFIG")
    return ["--config", path] if path else []


class Workspace:
    def __init__(self) -> None:
        metadata = json.loads(stdout_of("cargo", "metadata", "--no-deps", "--format-version=1"))
        self.packages: dict[str, Any] = {package["name"]: package for package in metadata["packages"]}
        self.target = Path(metadata["target_directory"])
        self.binary = self.target / "debug/pontoon"

    @contextmanager
    def testing(self, binary: Path | None) -> Iterator[None]:
        """Makes all tests use `binary`, or else the one that cargo builds, whatever the caller's variables name."""
        for variable in (BINARY_VARIABLE, "PONTOON_BIN"):
            os.environ.pop(variable, None)
        # `deploy/release` names the packaged one.
        os.environ.setdefault("PONTOON_JEPSEN", str(self.target / "debug/pontoon-jepsen"))
        if not binary:
            yield
            return
        # Tests rely on the name `pontoon`, and on a file that other users can run and that no build replaces.
        self.target.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="tested-", dir=self.target) as directory:
            self.binary = Path(shutil.copy(binary, Path(directory, "pontoon")))
            for path in (self.binary, self.binary.parent):
                path.chmod(0o755)
            os.environ[BINARY_VARIABLE] = str(self.binary)
            yield

    def target_arguments(self, selection: Selection) -> list[str]:
        """Selects only the needed targets, but packages so that features resolve as in a full build."""
        if "lint" in selection.stages:
            # `tests/lint clippy` repeats this build, and gets its warnings from cargo's cache.
            return ["--workspace", "--all-targets"]
        if not selection.package:
            # The last two stages run `pontoon-jepsen`.
            needs_all = {"unit", "faults", "release"}.intersection(selection.stages)
            return ["--workspace", *([] if needs_all else ["--test=it"])]
        targets = self.packages[selection.package]["targets"]
        tests = [f"--test={target['name']}" for target in targets if target["kind"] == ["test"]]
        if any(target["kind"] == ["bin"] for target in targets):
            return ["--workspace", f"--bin={selection.package}", *(test for test in tests if test != "--test=it")]
        return ["-p", "pontoon", "-p", selection.package, "--lib", *tests]

    def built_tests(self, output: str, selected_package: str = "") -> Iterator[Test]:
        """The tests of the binaries that cargo's messages name."""
        names = {package["manifest_path"]: name for name, package in self.packages.items()}
        for artifact in executables(output):
            package = names[artifact["manifest_path"]]
            # `--all-targets` also builds the benchmarks, which would run instead of listing tests.
            if selected_package in ("", package) and artifact["target"]["test"]:
                yield from tests_in(artifact, package)

    def build(self, selection: Selection, defers_unit_tests: bool) -> Iterator[Test]:
        """If `defers_unit_tests`, their build is a test in the pool, which uses the time in which the others wait."""
        cargo = [*BUILD, *config_arguments()]
        command = [*cargo, *self.target_arguments(selection)]
        if defers_unit_tests:

            def discover(output: str) -> list[Test]:
                return [test for test in self.built_tests(output) if test.stage == "unit"]

            yield Test("unit", "build", command, scheduling=Scheduling.BACKGROUND, lock="cargo", discover=discover)
            built = self.built_tests(stdout_of(*cargo, *BLACK_BOX_TARGETS))
            yield from (test for test in built if test.stage != "unit")
        else:
            yield from self.built_tests(stdout_of(*command), selection.package)
        targets = (target for package in self.packages.values() for target in package["targets"])
        if not selection.package and any(target["doctest"] for target in targets):
            command = ["cargo", "test", "--workspace", "--doc", *config_arguments()]
            yield Test("unit", "doc", command, scheduling=Scheduling.BACKGROUND, lock="cargo")


def executables(output: str) -> list[Any]:
    """The test binaries among cargo's messages."""
    messages = (json.loads(line) for line in output.splitlines() if line.startswith("{"))
    found = [message for message in messages if message.get("executable") and message["profile"]["test"]]
    if not found:
        raise SetupError("cargo has built no test binary")
    return sorted(found, key=lambda message: message["executable"])


def list_tests(*command: str, environment: dict[str, str] | None = None) -> list[str]:
    return re.findall(r"^(\S+): test$", stdout_of(*command, "--list", environment=environment), re.MULTILINE)


def requirements(executable: str, environment: dict[str, str]) -> dict[str, str]:
    """What each test with `#[ignore = "needs ..."]` needs."""
    ignored = list_tests(executable, "--ignored", environment=environment)
    # `--list` omits the reasons; a run that leaves the tests ignored prints them.
    output = stdout_of(executable, "--exact", *ignored, environment=environment) if ignored else ""
    needs = dict(re.findall(r"^test (\S+) .*?\.\. ignored, needs (.*)$", output, re.MULTILINE))
    return {test: needs.get(test, "its `#[ignore]` removed") for test in ignored}


def stage_of(package: str, target: str, name: str, needs: str) -> str:
    needs_host = "real_peers::" in name or needs == "root"
    if package == "pontoon-jepsen" and (target == "short" or needs_host):
        return "faults"
    if package != "pontoon" or target not in ("it", "previous"):
        return "unit"
    if "real_peers::upgrade::" in name:
        return "upgrade" if needs == "PONTOON_TEST_PREVIOUS" else "release"
    if target == "it" and name.startswith(BEFORE_RELEASE):
        return "release"
    return "peers" if needs_host else "it"


def tests_in(artifact: Any, package: str) -> Iterator[Test]:
    executable, target = artifact["executable"], artifact["target"]
    directory = Path(artifact["manifest_path"]).parent
    environment = {"CARGO_MANIFEST_DIR": str(directory)}
    if package == "pontoon-jepsen" and BINARY_VARIABLE in os.environ:
        environment["PONTOON_BIN"] = os.environ[BINARY_VARIABLE]
    if "proc-macro" in target["kind"]:
        # Their tests link the standard library dynamically.
        environment["LD_LIBRARY_PATH"] = stdout_of("rustc", "--print=target-libdir").strip()
    needs = requirements(executable, environment)
    unit_prefix = package.removeprefix("pontoon-") + " " + (f"{target['name']}::" if target["kind"] == ["test"] else "")
    for name in list_tests(executable, environment=environment):
        stage = stage_of(package, target["name"], name, needs.get(name, ""))
        is_exclusive = stage == "faults" or any(part in name for part in EXCLUSIVE)
        yield Test(
            stage,
            unit_prefix + name if stage == "unit" else name,
            [executable, "--include-ignored", "--exact", name],
            directory,
            environment,
            evidence=ONE_PASSED,
            needs=needs.get(name, ""),
            scheduling=Scheduling.EXCLUSIVE if is_exclusive else Scheduling.SHARED,
            lock=next((lock for lock in LOCKS if lock in name), ""),
        )
