"""Compares Pontoon with its last releases, HAProxy, nginx and Traefik while servers fail, and prints Markdown tables.

On a busy site, each proxy runs with its defaults, and tuned for the scenario with each of three balancing strategies.
The scenarios of a quiet site run side by side, with one request every 3 s. A round of all scenarios takes about five
minutes. All traffic stays in a private network namespace. tests/previous provides the releases.

Needs root or user namespaces, and in PATH: ip, mount, haproxy (2.6 or newer), nginx (1.31) and traefik (3.7).
"""

import argparse
import asyncio
import ctypes
import gc
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from . import network, quiet, report, trial
from .proxies import PROXIES
from .scenarios import CONTROL, REQUESTS, SCENARIOS
from .trial import Candidate, Result

DEFAULT_SCENARIOS = SCENARIOS | quiet.SCENARIOS
ALL_SCENARIOS = DEFAULT_SCENARIOS | CONTROL
# A longer stall of this process, which also runs the servers, can trigger the proxies' timeouts.
SEND_DELAY_SECONDS_MAX = 0.2
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3


def parse_arguments() -> argparse.Namespace:
    descriptions = "".join(f"\n  {name:17}{each.description}" for name, each in ALL_SCENARIOS.items())
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=f"scenarios, with three servers unless stated:{descriptions}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("pontoon", nargs="?", default="pontoon", help="the binary (default: from PATH)")
    add("--scenarios", nargs="+", choices=ALL_SCENARIOS, default=DEFAULT_SCENARIOS, metavar="NAME", help="see below")
    add("--proxies", nargs="+", choices=PROXIES, default=PROXIES, metavar="NAME", help=", ".join(PROXIES))
    add("--defaults-only", action="store_true", help="skip the tuned settings")
    add("--rounds", type=int, choices=range(1, 21), default=1, metavar="N", help="add up N rounds (default: 1)")
    add("--seed", type=int, default=1, help="for the first round's arrival times (default: 1)")
    add("--keep", type=Path, metavar="DIRECTORY", help="keep the proxies' configurations and logs there")
    add("--verbose", action="store_true", help="show each strategy's result, and why requests failed")
    return parser.parse_args()


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def find_candidates(arguments: argparse.Namespace) -> list[Candidate]:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    os.environ["PATH"] += f":/usr/sbin:{cache}/pontoon/peers/traefik/bin"
    candidates = []
    for name in dict.fromkeys(arguments.proxies):
        command = arguments.pontoon if name == "pontoon" else name
        if commit := PROXIES[name].commit:
            command = subprocess.check_output([Path(__file__).parents[2] / "previous", commit], text=True).strip()
        if not (program := shutil.which(command)):
            raise SystemExit(f"{command} not found: install it, or select others with --proxies")
        strategies = [None] if arguments.defaults_only else [None, *PROXIES[name].strategies]
        candidates += [Candidate(PROXIES[name], os.path.abspath(program), strategy) for strategy in strategies]
    return candidates


def version(candidate: Candidate) -> str:
    output = subprocess.run([candidate.program, candidate.proxy.version_argument], capture_output=True, text=True)
    match = re.search(r"\d+\.\d+\.\d+", output.stdout + output.stderr)
    return f"{candidate.proxy.title} {match[0] if match else '(unknown version)'}"


def measure(arguments: argparse.Namespace, candidates: list[Candidate], directory: Path) -> list[report.Row]:
    names = dict.fromkeys(arguments.scenarios)
    batches = [[name] for name in names if name not in quiet.SCENARIOS]
    if side_by_side := [name for name in names if name in quiet.SCENARIOS]:
        batches.append(side_by_side)
    steps = [(batch, arguments.seed + number) for batch in batches for number in range(arguments.rounds)]
    results: dict[str, dict[Candidate, list[Result]]] = {name: {} for name in names}
    for step, (batch, seed) in enumerate(steps, 1):
        progress(f"[{step}/{len(steps)}] {', '.join(batch)}, seed {seed}")
        gc.collect()
        scenarios = {name: ALL_SCENARIOS[name] for name in batch}
        latest = asyncio.run(trial.run(scenarios, candidates, seed, f"127.{step}", directory))
        for (name, candidate), result in latest.items():
            results[name].setdefault(candidate, []).append(result)
            if arguments.verbose:
                errors = ", ".join(f"{count} {error}" for error, count in report.errors(result).items())
                progress(f"  {name:17}{candidate!s:35}{report.summarize([result]).busy_cell():20}{errors}")
        delay = max(outcome.send_delay_seconds for result in latest.values() for outcome in result.outcomes)
        if delay > SEND_DELAY_SECONDS_MAX:
            progress(f"  warning: a request was sent {delay:.1f} s late; repeat this on a quieter machine")
    return [row for name in names for row in report.rows(name, ALL_SCENARIOS[name].site, results[name])]


def print_tables(rows: list[report.Row], rounds: int) -> None:
    if busy_rows := [row for row in rows if row.scenario not in quiet.SCENARIOS]:
        print(f"Failed requests of {REQUESTS * rounds:,} / p99 in ms / requests that reached the servers.")
        print(f"The fewest failures are bold.\n\n{report.table(busy_rows, report.Summary.busy_cell)}\n")
    if quiet_rows := [row for row in rows if row.scenario in quiet.SCENARIOS]:
        delayed = f"requests that took over {report.DELAY_SECONDS} s"
        print(f"Lost logins / failed requests of {quiet.REQUESTS * rounds:,}, including those / {delayed}.")
        print("The fewest lost logins, and then failures, are bold.")
        print(f"\n{report.table(quiet_rows, report.Summary.quiet_cell)}\n")


def reduce_own_latency() -> None:
    """Collects garbage only between runs, and keeps glibc from mapping asyncio's 256 kB buffer for each read."""
    gc.disable()
    for parameter in (M_TRIM_THRESHOLD, M_MMAP_THRESHOLD):
        ctypes.CDLL(None).mallopt(parameter, 16 << 20)


def main() -> int:
    arguments = parse_arguments()
    candidates = find_candidates(arguments)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    reduce_own_latency()
    with tempfile.TemporaryDirectory(prefix="balancing-") as temporary:
        network.isolate(Path(temporary))
        versions = [version(each) for each in candidates if each.strategy is None and not each.proxy.commit]
        try:
            rows = measure(arguments, candidates, (arguments.keep or Path(temporary)).resolve())
        except trial.ProxyError as error:
            progress(str(error))
            return 1
        except KeyboardInterrupt:
            return 130
    print_tables(rows, arguments.rounds)
    print(f"{', '.join(versions)}.", flush=True)
    for line in report.shortfalls(rows):
        progress(line)
    return 0
