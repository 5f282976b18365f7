#!/usr/bin/env python3
"""Splits the CPU that the access log and the header middlewares add in the deployment of deployed.py.

headers      the three middlewares, and the bytes that they add
formatting   a log that goes to /dev/null
file         what a file costs more than /dev/null; this time is spent in the kernel
fields       the part of the formatting that a log without fields saves
all          headers, formatting and file
the rest     all but the fields, which is what would remain if formatting them cost nothing

Needs from Debian: wrk nghttp2-client openssl gcc.

    python3 tests/bench/overhead.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import os
import statistics
from pathlib import Path

import deployed
import deployed_configs as configs
from deployed import BARE

HEADERS, DISCARDED, WRITTEN = "headers", "headers-and-discarded-log", "headers-and-log"
EMPTY = "headers-and-discarded-log-without-fields"
# Each part is a sum of differences between two variants.
PARTS = {
    "headers": [(BARE, HEADERS)],
    "formatting": [(HEADERS, DISCARDED)],
    "file": [(DISCARDED, WRITTEN)],
    "fields": [(EMPTY, DISCARDED)],
    "all": [(BARE, WRITTEN)],
    "the rest": [(BARE, EMPTY), (DISCARDED, WRITTEN)],
}


def split(setup: argparse.Namespace, workload: str) -> None:
    templates = {
        BARE: configs.pontoon(log=None, headers=False),
        HEADERS: configs.pontoon(log=None),
        EMPTY: configs.pontoon(log=os.devnull, fields=False),
        DISCARDED: configs.pontoon(log=os.devnull),
        WRITTEN: configs.pontoon(log=deployed.log_of(setup, WRITTEN)),
    }
    command = deployed.command_of(setup.pontoon)
    proxies = deployed.make_proxies(setup, {name: (template, command) for name, template in templates.items()})
    without_log = (BARE, HEADERS, EMPTY, DISCARDED)
    rounds = [deployed.measure(setup, workload, proxies, without_log) for _ in range(setup.rounds)]
    cells = [f"{BARE} {statistics.median(one[BARE] for one in rounds):.1f} µs"]
    for part, pairs in PARTS.items():
        shares = (sum(one[after] - one[before] for before, after in pairs) / one[BARE] for one in rounds)
        low, median, high = statistics.quantiles(shares)
        cells.append(f"{part} {median:+.1%} (quartiles {low:+.1%} and {high:+.1%})")
    print(f"| {deployed.WORKLOADS[workload][-1]} | " + " | ".join(cells) + " |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the Pontoon binary")
    parser.add_argument("--rounds", type=int, default=15, help="at least 2")
    setup = parser.parse_args()
    with deployed.testbed(setup):
        for workload in ("http1", "http2"):
            split(setup, workload)


if __name__ == "__main__":
    main()
