#!/usr/bin/env python3
"""Separates what a request pays for a large table from what it pays for using all of it, in interleaved rounds.

Needs gcc and wrk.

    python3 tests/bench/router_count.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import importlib
import os
import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

# They have no type annotations, so the type checker must not follow the imports.
peers: Any = importlib.import_module("peers")
routers: Any = importlib.import_module("routers")

FEW = 10


def start(stack: ExitStack, binary: Path, count: int, upstream: int, *, has_dashboard: bool) -> Any:
    home = stack.enter_context(tempfile.TemporaryDirectory(prefix="pontoon-routers-"))
    routers.write_folder(f"{home}/routes", count, upstream)
    peer = peers.alone(str(binary.resolve()), home, f"providers: {{file: {{directory: {home}/routes}}}}\n")
    if not has_dashboard:
        lines = Path(peer.config).read_text().splitlines(keepends=True)
        Path(peer.config).write_text("".join(line for line in lines if not line.startswith("api:")))
    stack.callback(peer.end)
    peer.start()
    routers.seen_after(peer, routers.host(count - 1), 200, 120)
    return peer


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--count", type=int, default=100_000, help="routers; default: 100000")
    parser.add_argument("--rounds", type=int, default=7, help="default: 7")
    options = parser.parse_args()
    cores = sorted(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory(prefix="pontoon-routers-") as directory, ExitStack() as stack:
        os.sched_setaffinity(0, {cores[-1]})
        upstream = peers.Backend(directory)
        stack.callback(upstream.end)
        os.sched_setaffinity(0, {cores[0]})
        small = start(stack, options.binary, FEW, upstream.port, has_dashboard=True)
        large = start(stack, options.binary, options.count, upstream.port, has_dashboard=True)
        bare = start(stack, options.binary, options.count, upstream.port, has_dashboard=False)
        os.sched_setaffinity(0, {cores[-1]})
        rows = {
            f"{FEW} routers": (small, FEW),
            f"{options.count:,} routers, of which {FEW} get requests": (large, FEW),
            "all get requests, without the dashboard's statistics": (bare, options.count),
            "all get requests": (large, options.count),
        }
        rounds = [[routers.cost(*row, directory, 1) for row in rows.values()] for _ in range(options.rounds)]
    print("| | CPU per request | relative |\n|---|---:|---:|")
    for index, title in enumerate(rows):
        relative = statistics.median(costs[index] / costs[0] for costs in rounds)
        print(f"| {title} | {statistics.median(costs[index] for costs in rounds):.1f} µs | {relative:.2f} |")


if __name__ == "__main__":
    main()
