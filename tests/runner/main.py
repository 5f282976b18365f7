"""Runs the linters and tests.

  tests/run                         unit and it: no root, no linters, and no third-party programs
  tests/run lint                    the linters
  tests/run --all                   all stages; needs root on Debian 12, and installs packages
  tests/run --ci                    likewise, without features and release
  tests/run STAGE... [FILTER...]    the tests of these stages whose names contain a FILTER
  tests/run unit CRATE [FILTER...]  builds and runs only the tests of one crate, such as `middleware`
  tests/run --binary PATH           it, peers, faults and upgrade against that binary; needs root
  tests/run --binary PATH it        likewise for the named stages, and with filters

stages:
  lint        rustfmt, the linters of tests/lint, and Clippy, which runs as a part of the tests' build
  unit        the tests of each crate, tests/tidy.rs and tests/rows.rs
  it          black-box tests that need only the binary and mocks, in Rust and Python
  features    the core's black-box tests, against a build without default features
  simulation  a cluster on simulated time, network and disks
  peers       black-box tests with third-party programs or namespaces; needs root
  faults      fault injection in a cluster (jepsen-like), and three drills; needs root
  upgrade     clusters that mix this release with the previous one
  previous    the previous release's tests that have changed since and need no build; needs root
  release     what is slow and seldom affected, and the rest of the previous release's tests; needs root

A test whose input is missing is reported as skipped. These variables name the inputs:
  PONTOON_TEST_CRS           directory with the OWASP Core Rule Set 4.28.0
  PONTOON_TEST_GATEWAY_API   directory with the Gateway API conformance suite
  PONTOON_TEST_MODEL         GGUF model; by default tests/peers downloads one
  PONTOON_TEST_PREVIOUS      binary of the previous release; by default tests/previous builds it
  PONTOON_TEST_0_3_0         binary of 0.3.0, likewise
  PONTOON_TEST_OLDER         binary of 0.2.0, likewise
  PONTOON_TEST_OLDEST        binary of 0.1.0, likewise
  PONTOON_TEST_RELEASES      directory with those binaries as COMMIT.xz, to spare their builds

The Python libraries or linters that a stage needs are downloaded into ${XDG_CACHE_HOME:-~/.cache}/pontoon.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import drills, edge, linters, previous, python, rust, setup, simulation
from .model import (
    BINARY_STAGES,
    BLACK_BOX_STAGES,
    CI_STAGES,
    DEFAULT_STAGES,
    REMAINING_STAGES,
    ROOT,
    STAGES,
    Selection,
    SetupError,
    Test,
    by_process,
)
from .pool import CORES, TIMEOUT_SECONDS, Pool
from .report import Report


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def program(text: str) -> Path:
    if not os.path.isfile(text) or not os.access(text, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(text).absolute()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/run", None, __doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("words", nargs="*", metavar="STAGE | FILTER")
    add("--all", dest="stages", action="store_const", const=STAGES, default=[], help="run all stages")
    add("--ci", dest="stages", action="store_const", const=CI_STAGES, help="run what each change must pass")
    add("--remaining", dest="stages", action="store_const", const=REMAINING_STAGES, help="run what --all adds")
    add("--binary", type=program, metavar="PATH", help="test this binary, with the stages that start one")
    add("--list", action="store_true", help="build, and print the selected tests instead of running them")
    add("--no-skips", action="store_true", help="fail if a test is skipped")
    add("-j", "--jobs", type=positive, default=4 * CORES, help="most tests at a time (default: %(default)s)")
    add("--timeout", type=positive, default=TIMEOUT_SECONDS, help="seconds for a process (default: %(default)s)")
    return parser.parse_intermixed_args()


def stages_for_binary(stages: list[str], named: list[str]) -> list[str]:
    """Leaves out those of `--ci` and `--all` that would pass without having started the binary."""
    if unsuited := [stage for stage in stages if stage in named and stage not in BLACK_BOX_STAGES]:
        raise SetupError(f"the stage {unsuited[0]} starts no binary; --binary suits {', '.join(BLACK_BOX_STAGES)}")
    return [stage for stage in stages if stage in BLACK_BOX_STAGES] or BINARY_STAGES


def select(options: argparse.Namespace, workspace: rust.Workspace) -> Selection:
    stages = [stage for stage in STAGES if stage in options.words or stage in options.stages]
    filters = [word for word in options.words if word not in STAGES]
    if filters and not stages:
        raise SetupError(f"unknown stage `{filters[0]}`; the stages are {', '.join(STAGES)}")
    if options.binary:
        stages = stages_for_binary(stages, options.words)
    if not filters or stages != ["unit"]:
        return Selection(stages or DEFAULT_STAGES, "", filters)
    crates = {name.removeprefix("pontoon-"): name for name in workspace.packages}
    package = crates.get(filters[0].removeprefix("pontoon-"))
    if not package:
        raise SetupError(f"unknown crate `{filters[0]}`; the crates are {', '.join(sorted(crates))}")
    return Selection(stages, package, filters[1:])


def build(selection: Selection, workspace: rust.Workspace, defers_unit_tests: bool = False) -> list[Test]:
    is_needed = {"unit", "features", *BLACK_BOX_STAGES}.intersection(selection.stages)
    checks = [simulation.build(), *linters.tests(), *drills.tests(workspace.binary)]
    built = list(workspace.build(selection, defers_unit_tests)) if is_needed else []
    without_features = edge.tests(workspace, built) if "features" in selection.stages else []
    return built + checks + without_features + previous.tests(selection, workspace.binary, built)


def list_tests(selection: Selection, workspace: rust.Workspace) -> None:
    for test in filter(selection.includes, build(selection, workspace) + python.tests(workspace.binary)):
        print(test.label)


def prepare(selection: Selection, workspace: rust.Workspace, report: Report) -> list[Test]:
    """Builds and installs. A stage whose installation fails is reported as failed, and the others still run."""
    if {"features", *BLACK_BOX_STAGES}.intersection(selection.stages):
        setup.reject_system_configuration()
    # Downloads overlap with the compiler. There is one worker because apt has one lock.
    with ThreadPoolExecutor(max_workers=1) as installer:
        installations = {stage: installer.submit(setup.install, stage) for stage in selection.stages}
        # Only a run with the stage `faults` leaves enough CPU time unused to build beside its tests.
        tests = build(selection, workspace, defers_unit_tests={"unit", "faults"} <= set(selection.stages))
    ready = []
    for stage, installation in installations.items():
        try:
            installation.result()
            setup.provide_inputs(stage)
            ready.append(stage)
        except SetupError as error:
            report.errors.append(f"the stage {stage} did not run: {error}")
    return [setup.with_its_release(test) for test in tests + python.tests(workspace.binary) if test.stage in ready]


def run(options: argparse.Namespace, selection: Selection, workspace: rust.Workspace) -> int:
    report, pool = Report(workspace.target / "test-durations.json"), Pool(options.jobs, options.timeout)
    matched = set()

    def submit(tests: list[Test]) -> None:
        for group in sorted(by_process(filter(selection.includes, tests)), key=report.expected_seconds, reverse=True):
            if not group[0].discover:
                matched.add(group[0].stage)
            if group[0].can_run():
                pool.add(*group)
                report.total += len(group)
            else:
                report.skipped += group

    submit(prepare(selection, workspace, report))
    for result in pool.run():
        report.add(result)
        if result.test.discover and not result.failure:
            submit(result.test.discover(result.output))
    if not report.results or not matched:
        report.errors.append("no test ran; --list prints the names")
    elif not selection.filters and not report.errors:
        report.errors += [f"the stage {stage} has no tests" for stage in selection.stages if stage not in matched]
    if options.no_skips and report.skipped:
        report.errors.append("--no-skips: tests were skipped")
    if options.binary:
        print(f"\nThe tested binary is {options.binary}; pass it with --binary to repeat a test.")
    report.summarize(selection)
    return 1 if report.failures() else 0


def main() -> int:
    options = parse_options()
    # Tests are in process groups of their own, so only the pool can end them.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        setup.prepare_environment()
        os.chdir(ROOT)
        workspace = rust.Workspace()
        selection = select(options, workspace)
        if "lint" in selection.stages:
            rust.lint_while_building()
        with workspace.testing(options.binary):
            if options.list:
                list_tests(selection, workspace)
                return 0
            return run(options, selection, workspace)
    except (SetupError, OSError) as error:
        print(f"tests/run: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
