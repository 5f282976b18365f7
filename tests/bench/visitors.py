#!/usr/bin/env python3
"""Measures CPU and latency at everyday load, beside nginx and HAProxy doing the same work.

visitors.mjs describes the traffic, and visitors_configs.py the work. The proxies take turns on one core; visitors and
the upstream run on another. In the row `cluster`, three Pontoon peers share their rate limit, while three nginx or
HAProxy processes share nothing. Latency excludes the upstream's delay, but includes handshakes and the client's work.
Needs Node.js 26, nginx 1.25.1 or newer, and from Debian: haproxy openssl, and linux-perf for --counts.

    python3 tests/bench/visitors.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import importlib
import json
import os
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import visitors_configs as configs
from visitors_configs import Load

# They have no type annotations, so the type checker must not follow the imports.
peers: Any = importlib.import_module("peers")
proxybench: Any = importlib.import_module("proxybench")

TRAFFIC = ["node", str(Path(__file__).resolve().with_name("visitors.mjs"))]
LOADS = {
    "quiet": Load("300 requests/s"),
    "gzip": Load("300 requests/s with gzip", gzip=True),
    "nolog": Load("300 requests/s without a log", log=False),
    "busy": Load("1,500 requests/s", rate=1500),
    "cluster": Load("300 requests/s to each of three nodes", nodes=3),
}
OTHERS = {"nginx": configs.nginx, "haproxy": configs.haproxy}
EVENTS = {"context-switches": "wake-ups", "raw_syscalls:sys_enter": "system calls", "timer:hrtimer_start": "timers"}
CPU = "CPU per request, µs"
ROUND_SECONDS = 3
IDLE_SECONDS = 10
START_SECONDS = 60

Figures = dict[str, float]


@dataclass(frozen=True)
class Testbed:
    directory: Path
    upstream: int
    # One core, or a list in the syntax of taskset.
    proxy_cores: int | str


def spawn(stack: ExitStack, home: Path, command: list[str]) -> int:
    environment = {**os.environ, "PONTOON_CORES": "1", "PONTOON_IO_URING": "false"}
    output = stack.enter_context((home / "output").open("w"))
    process = stack.enter_context(subprocess.Popen(command, cwd=home, env=environment, stdout=output))
    stack.callback(process.kill)
    return process.pid


class Proxy:
    """All nodes of one product."""

    def __init__(self, load: Load) -> None:
        self.load = load
        ports: list[int] = peers.free_ports(2 * load.nodes)
        self.ports, self.peer_ports = ports[::2], ports[1::2]
        self.pids: list[int] = []

    def start(self, stack: ExitStack, bed: Testbed, program: str, write: Callable[[configs.Node], list[str]]) -> None:
        for number, port in enumerate(self.ports):
            home = Path(tempfile.mkdtemp(dir=bed.directory))
            node = configs.Node(self.load, home, bed.directory, port, bed.upstream, number, self.peer_ports)
            self.pids.append(spawn(stack, home, ["taskset", "-c", str(bed.proxy_cores), program, *write(node)]))
        deadline = time.monotonic() + START_SECONDS
        # The first round without a failure is also the warm-up.
        while (result := subprocess.run(self.visitors(1), capture_output=True, text=True, check=False)).returncode:
            if time.monotonic() > deadline:
                raise SystemExit(f"{program} does not serve its visitors:\n{result.stderr}")

    def visitors(self, seed: int, seconds: int = ROUND_SECONDS, role: str = "visit") -> list[str]:
        ports, rate = ",".join(map(str, self.ports)), self.load.rate * self.load.nodes
        return [*TRAFFIC, role, ports, str(rate), str(seconds), str(seed)]

    def cpu_microseconds(self) -> float:
        """Reads each process's CPU clock (see clock_getcpuclockid), which includes threads that have ended."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids) * 1e6

    def measure(self, seed: int) -> Figures:
        before = self.cpu_microseconds()
        totals = json.loads(subprocess.check_output(self.visitors(seed), timeout=90))
        requests = len(totals["latencies"])
        return {
            CPU: (self.cpu_microseconds() - before) / requests,
            "median latency, ms": peers.percentile(totals["latencies"], 0.5),
            "p99 latency, ms": peers.percentile(totals["latencies"], 0.99),
            "mean body, kB": totals["bytes"] / requests / 1e3,
        }

    def count_during(self, command: list[str], unit: str, units_per_node: int) -> Figures:
        perf = ["perf", "stat", "-x,", "-e", ",".join(EVENTS), "-p", ",".join(map(str, self.pids)), "--"]
        output = subprocess.run([*perf, *command], capture_output=True, text=True, check=True).stderr
        # A process that never ran has no count.
        rows = [line.replace("<not counted>", "0").split(",") for line in output.splitlines()]
        return {f"{EVENTS[row[2]]} per {unit}": int(row[0]) / units_per_node / self.load.nodes for row in rows}

    def count(self, seed: int) -> Figures:
        before = self.cpu_microseconds()
        idle = self.count_during(["sleep", str(IDLE_SECONDS)], "idle second", IDLE_SECONDS)
        idle["CPU per idle second, µs"] = (self.cpu_microseconds() - before) / IDLE_SECONDS / self.load.nodes
        return self.count_during(self.visitors(seed), "request", self.load.rate * ROUND_SECONDS) | idle


def summarize(name: str, rounds: list[dict[str, Figures]]) -> Figures:
    medians = {key: statistics.median(it[name][key] for it in rounds) for key in rounds[0][name]}
    best = min(OTHERS, key=lambda other: statistics.median(it[other][CPU] for it in rounds))
    ratios = [it[name][CPU] / it[best][CPU] for it in rounds]
    medians[f"CPU relative to {best}"] = statistics.median(ratios)
    return medians | {"lowest": min(ratios), "highest": max(ratios)}


def compare(load: Load, bed: Testbed, options: argparse.Namespace) -> None:
    programs = {str(binary.resolve()): configs.pontoon for binary in options.binary} | OTHERS
    with ExitStack() as stack:
        proxies = {}
        for program, write in programs.items():
            proxies[program] = Proxy(load)
            proxies[program].start(stack, bed, program, write)
        rounds = []
        for number in range(options.rounds):
            print(f"{load.title}: round {number + 1} of {options.rounds}", file=sys.stderr)
            rounds.append({name: proxy.measure(options.seed + number) for name, proxy in proxies.items()})
        columns = [summarize(name, rounds) for name in proxies]
        if options.counts:
            for column, proxy in zip(columns, proxies.values(), strict=True):
                column.update(proxy.count(options.seed))
    print(f"\n| {load.title} | {' | '.join(Path(name).name for name in proxies)} |\n|---|{'---:|' * len(proxies)}")
    for key in columns[0]:
        print(f"| {key} | {' | '.join(f'{column[key]:.2f}' for column in columns)} |", flush=True)


def write_keys(directory: Path) -> None:
    proxybench.make_cert(argparse.Namespace(workdir=directory))
    (directory / "secret").touch(0o600)
    (directory / "secret").write_text(secrets.token_hex(32))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, nargs="+", help="one or more builds of Pontoon")
    parser.add_argument("--rows", nargs="+", choices=LOADS, default=list(LOADS), help="default: all")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--seed", type=int, default=7, help="chooses the traffic")
    parser.add_argument("--counts", action="store_true", help="count wake-ups, system calls and timers; needs root")
    options = parser.parse_args()
    programs = [*(str(it.resolve()) for it in options.binary), *OTHERS, "node", "openssl"]
    if missing := [program for program in programs if not shutil.which(program)]:
        parser.error(f"not found: {', '.join(missing)}")
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cores[-1]})
    with tempfile.TemporaryDirectory(prefix="pontoon-visitors-") as directory, ExitStack() as stack:
        bed = Testbed(Path(directory), peers.free_ports(1)[0], cores[0])
        write_keys(bed.directory)
        spawn(stack, bed.directory, [*TRAFFIC, "upstream", str(bed.upstream)])
        for row in options.rows:
            compare(LOADS[row], bed, options)


if __name__ == "__main__":
    main()
