"""Runs failures and procedures on three machines, while visitors check every site. Needs root.

  run peer-dies --victim leader      one drill; without --victim, with each of the three
  run --all --jobs 4                 all drills with each victim
  run --chain --seed 7 --minutes 30  drills in random order, in one cluster
  run --traefik PATH                 the provider drills, each also against three independent Traefiks

The upgrade drills need the binary of the previous release in PONTOON_TEST_PREVIOUS.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from . import manual, registry, sandbox
from .common import ROOT
from .sandbox import CHAIN, Job

PROGRAMS = ["ip", "nsenter", "openssl", "pebble", "redis-server", "setpriv", "strace", "faketime", "unshare", "useradd"]
# How much later than with independent proxies an edit may arrive, if the leader has lost its source.
HANDOVER_SECONDS = 30


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("run", None, __doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("drills", nargs="*", metavar="DRILL")
    add("--list", action="store_true", help="print the drills, and what each covers")
    add("--check", action="store_true", help="only check that the drills cover the manual")
    add("--all", action="store_true", help="run all drills")
    add("--victim", choices=registry.VICTIMS, action="append", help="default: each")
    add("--chain", action="store_true", help="run the named drills, or all, in random order in one cluster")
    add("--seed", type=int, default=1, help="chooses a chain's drills, victims and leaders (default: %(default)s)")
    add("--minutes", type=float, default=30, help="length of a chain (default: %(default)s)")
    add("--traefik", type=executable, metavar="PATH", help="compare the provider drills with this Traefik")
    add("--binary", default=os.environ.get("PONTOON_BIN", ROOT / "target/debug/pontoon"), help="default: %(default)s")
    add("--jobs", type=int, default=2, help="drills at a time (default: %(default)s)")
    add("--keep", action="store_true", help="also keep the logs of drills that pass")
    return parser.parse_intermixed_args()


def executable(path: str) -> str:
    if not os.path.isfile(path) or not os.access(path, os.X_OK):
        sys.exit(f"{path} is not a program")
    return os.path.realpath(path)


def select(options: argparse.Namespace, drills: dict[str, registry.Drill]) -> list[Job]:
    names = options.drills or [name for name in drills if options.all or (options.traefik and drills[name].traefik)]
    if not names and not options.chain:
        sys.exit("name a drill, or pass --all or --chain; see --help")
    binaries = {"current": executable(options.binary)}
    if previous := os.environ.get("PONTOON_TEST_PREVIOUS"):
        binaries["previous"] = executable(previous)
    for name in names:
        if name not in drills:
            sys.exit(f"unknown drill `{name}`; --list prints the names")
        if drills[name].needs_previous and not previous:
            sys.exit(f"{name} needs PONTOON_TEST_PREVIOUS; tests/previous builds that release")
    if options.chain:
        links = [name for name in names or drills if drills[name].chain]
        if not links:
            sys.exit("none of these drills can be chained")
        return [Job(CHAIN, f"seed-{options.seed}", binaries, options.seed, options.minutes, links)]
    return [Job(name, victim, binaries) for victim in options.victim or registry.VICTIMS for name in names]


def describe(outcome: sandbox.Outcome) -> str:
    drills = f"{outcome.drills} drills, " if outcome.drills else ""
    handover = f", edit served after {outcome.handover_seconds:.1f} s" if outcome.handover_seconds else ""
    recovery = "".join(f", served through {path} after {it:.1f} s" for path, it in outcome.recovery_seconds.items())
    return f"{drills}{sum(outcome.complaints.values())} of {outcome.visits} visits failed{handover}{recovery}"


def run(job: Job, options: argparse.Namespace, logs: Path) -> bool:
    directory, started = logs / f"{job.drill}.{job.victim}", time.monotonic()
    outcome = sandbox.run(job, directory)
    summary = f"{time.monotonic() - started:.0f} s, {describe(outcome)}"
    faults = [*filter(None, [outcome.failure]), *(f"{count} x {text}" for text, count in outcome.complaints.items())]
    if options.traefik and job.drill != CHAIN and registry.load()[job.drill].traefik:
        theirs = sandbox.run(replace(job, binaries={"traefik": options.traefik}), directory / "traefik")
        summary += f"; Traefik: {describe(theirs)}"
        if theirs.failure:
            faults.append(f"no comparison with Traefik: {theirs.failure}")
        elif outcome.handover_seconds > theirs.handover_seconds + HANDOVER_SECONDS:
            faults.append(f"the edit was served more than {HANDOVER_SECONDS} s later than by Traefik")
    lines = [f"{'FAIL' if faults else 'ok  '} {job.drill} {job.victim} ({summary})", *faults[:8]]
    if faults:
        lines.append(f"logs: {directory}")
    elif not options.keep:
        shutil.rmtree(directory)
    print("\n       ".join(lines) + "\n", end="", flush=True)
    return not faults


def main() -> int:
    options, drills = parse_options(), registry.load()
    if options.list:
        for drill in drills.values():
            needs = " (needs PONTOON_TEST_PREVIOUS)" if drill.needs_previous else ""
            print(f"{drill.name:40}{'; '.join(drill.covers)}{needs}".rstrip())
        return 0
    if options.check:
        gaps = manual.gaps([subject for drill in drills.values() for subject in drill.covers])
        print("\n".join(gaps) or "the drills cover the manual")
        return 1 if gaps else 0
    jobs = select(options, drills)
    if os.geteuid() != 0:
        sys.exit("drills need root")
    if missing := [name for name in PROGRAMS if not shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin:/sbin")]:
        sys.exit(f"these programs are missing: {', '.join(missing)}")
    # The sandboxes die with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    logs = Path(tempfile.mkdtemp(prefix="pontoon-drills-"))
    print(f"transcripts: {logs}", flush=True)
    with ThreadPoolExecutor(max(options.jobs, 1)) as pool:
        passed = list(pool.map(lambda job: run(job, options, logs), jobs))
    if not any(logs.iterdir()):
        logs.rmdir()
    elif len(jobs) == 1 and not all(passed):
        # CI keeps only the output.
        print(next(logs.glob("*/transcript")).read_text()[-12000:])
    print(f"{sum(passed)} passed, {len(passed) - sum(passed)} failed")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
