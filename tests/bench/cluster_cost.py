#!/usr/bin/env python3
"""Measures what a cluster costs, idle and under light load, beside etcd with mutual TLS between its members.

CPU, wake-ups and disk are the mean of one member, and memory is the anonymous memory of the largest. Packets and
traffic are those between all members, with IP headers. Disk is what reaches the device under an ext4 file system.
Days are extrapolated. On a busy machine, only packets, traffic and disk repeat well.

The row `visitors` gives the traffic of visitors.py to three peers and to three single nodes in turns. For one node
beside other proxies, see visitors.py and deployed.py. All rows take about five minutes, in namespaces of their own.
Needs root, Node.js 26, and from Debian: e2fsprogs etcd-server gcc iproute2 nftables openssl.

    python3 tests/bench/cluster_cost.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import os
import secrets
import shutil
import statistics
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import cluster_cost_lab as lab
import visitors
import visitors_configs as configs
from kit.namespaces import isolate
from presence_lab import run

SETTLE_SECONDS = 5
VISITOR_ROUNDS = 5


@dataclass(frozen=True)
class Row:
    title: str
    members: int = 3
    routers: int = 20
    limit: dict[str, Any] = field(default_factory=dict)
    is_sticky: bool = False
    # Requests a second, each from a new client. For etcd, a request is a put of a new key.
    rate: int = 0
    # Connections of one client, which each send their next request as soon as they have a response.
    loops: int = 0
    has_etcd: bool = True


ROWS = {
    "idle": Row("3 members, idle"),
    "seven": Row("7 members, idle", members=7),
    "routers": Row("idle, 2,000 limited routers", routers=2000, limit={"average": 100, "burst": 200}),
    "sessions": Row("10 new sessions or keys/s", is_sticky=True, rate=10),
    "fast": Row(
        "100 new clients/s, limit 600/min",
        limit={"average": 600, "period": "1m", "burst": 100},
        rate=100,
        has_etcd=False,
    ),
    "slow": Row(
        "100 new clients/s, limit 30/day", limit={"average": 30, "period": "24h", "burst": 30}, rate=100, has_etcd=False
    ),
    "loops": Row("7 looping clients, limit 200/s", limit={"average": 200, "burst": 20}, loops=7, has_etcd=False),
}


def routes(row: Row, upstream: int) -> dict[str, Any]:
    balancer: dict[str, Any] = {"servers": [{"url": f"http://127.0.0.1:{upstream}"}]}
    if row.is_sticky:
        balancer["sticky"] = {"learn": {"header": lab.CLIENT_HEADER}}
    limit = {"rateLimit": {**row.limit, "sourceCriterion": {"requestHeaderName": lab.CLIENT_HEADER}}}
    middlewares = {"limit": limit} if row.limit else {}
    names = [f"site{number}" for number in range(row.routers)]
    router = {"entryPoints": ["web"], "middlewares": list(middlewares)}
    return {
        "http": {
            "routers": {name: {**router, "rule": f"Host(`{name}.test`)", "service": name} for name in names},
            "services": {name: {"loadBalancer": balancer} for name in names},
            "middlewares": middlewares,
        }
    }


def offer(row: Row, cluster: lab.Cluster, seconds: int) -> Counter[int]:
    """Sends the row's requests to the members in turn, and counts the statuses."""
    start = time.monotonic()

    def loop(member: int) -> list[int]:
        statuses = []
        with cluster.connect(member % row.members) as connection:
            while time.monotonic() < start + seconds:
                statuses.append(cluster.request(connection, "looping"))
        return statuses

    def pace(member: int) -> list[int]:
        statuses = []
        with cluster.connect(member) as connection:
            for number in range(member, row.rate * seconds, row.members):
                time.sleep(max(0, start + number / row.rate - time.monotonic()))
                statuses.append(cluster.request(connection, secrets.token_hex(8)))
        time.sleep(max(0, start + seconds - time.monotonic()))
        return statuses

    threads = row.loops or row.members
    with ThreadPoolExecutor(threads) as pool:
        counts = Counter(status for part in pool.map(loop if row.loops else pace, range(threads)) for status in part)
    if set(counts) - ({200, 429} if row.loops else {200}):
        raise SystemExit(f"{row.title}: unexpected statuses: {dict(counts)}")
    return counts


def measure(row: Row, name: str, cluster: lab.Cluster, seconds: int) -> None:
    offer(row, cluster, SETTLE_SECONDS)
    meter = lab.Meter(cluster)
    counts = offer(row, cluster, seconds)
    figures = " | ".join(f"{figure:,.1f}" for figure in meter.figures())
    print(f"| {row.title} | {name} | {figures} | {sum(counts.values()):,} | {counts[429]:,} |", flush=True)


def compare_with_etcd(rows: list[Row], binaries: list[Path], keys: Path, seconds: int) -> None:
    columns = [*lab.Meter.COLUMNS, f"responses in {seconds} s", "with 429"]
    print(f"| load | program | {' | '.join(columns)} |\n|---|---|{'---:|' * len(columns)}")
    with ExitStack() as shared:
        disk, upstream = lab.mount_disk(shared, keys), lab.peers.Backend(keys)
        shared.callback(upstream.end)
        for row in rows:
            for binary in binaries:
                with ExitStack() as stack:
                    pontoon = lab.Pontoon(stack, disk, binary, row.members)
                    pontoon.configure(routes(row, upstream.port), upstream.port)
                    measure(row, binary.name, pontoon, seconds)
            if row.has_etcd:
                with ExitStack() as stack:
                    measure(row, "etcd", lab.Etcd(stack, disk, keys, row.members), seconds)


def single_node(node: configs.Node) -> list[str]:
    return configs.pontoon(replace(node, load=replace(node.load, nodes=1)))


def compare_with_single_nodes(binaries: list[Path], keys: Path) -> None:
    load, cores = visitors.LOADS["cluster"], sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cores[-1]})
    print(f"\n| {visitors.CPU} | three peers | three single nodes | ratio | lowest | highest |\n|---|{'---:|' * 5}")
    for binary in binaries:
        with ExitStack() as stack:
            bed = visitors.Testbed(keys, lab.peers.free_ports(1)[0], cores[0])
            visitors.spawn(stack, keys, [*visitors.TRAFFIC, "upstream", str(bed.upstream)])
            proxies = []
            for write in (configs.pontoon, single_node):
                proxies.append(visitors.Proxy(load))
                proxies[-1].start(stack, bed, str(binary), write)
            rounds = [[it.measure(2 + number)[visitors.CPU] for it in proxies] for number in range(VISITOR_ROUNDS)]
        ratios = [clustered / alone for clustered, alone in rounds]
        figures = [*map(statistics.median, zip(*rounds)), statistics.median(ratios), min(ratios), max(ratios)]
        print(f"| {binary.name} | {' | '.join(f'{figure:.2f}' for figure in figures)} |", flush=True)


def main() -> None:
    names = [*ROWS, "visitors"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, nargs="+", help="one or more builds of Pontoon")
    parser.add_argument("--rows", nargs="+", choices=names, default=names, help="default: all")
    parser.add_argument("--seconds", type=int, default=12, help="of each measurement beside etcd; default: 12")
    options = parser.parse_args()
    if options.seconds < 1:
        parser.error("--seconds must be at least 1")
    binaries = [binary.resolve() for binary in options.binary]
    programs = [*map(str, binaries), "etcd", "gcc", "ip", "mkfs.ext4", "nft", "node", "openssl"]
    if missing := [program for program in programs if not shutil.which(program)]:
        parser.error(f"not found: {', '.join(missing)}")
    isolate()
    run("ip link set lo up")
    with tempfile.TemporaryDirectory(prefix="pontoon-cost-") as directory:
        keys = Path(directory)
        visitors.write_keys(keys)
        if rows := [row for name, row in ROWS.items() if name in options.rows]:
            compare_with_etcd(rows, binaries, keys, options.seconds)
        if "visitors" in options.rows:
            compare_with_single_nodes(binaries, keys)


if __name__ == "__main__":
    main()
