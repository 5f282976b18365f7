#!/usr/bin/env python3
"""Measures latency at everyday load while routers change and while certificates are ordered.

Three peers, and then one node alone, get the traffic and configuration of visitors.py, and 5,000 further routers
through the API. The conditions take turns in each round, with the same traffic. Percentiles are of the requests of all
rounds, without the first second of each turn, in which the visitors' program warms up. Latency excludes the upstream's
delay, but includes handshakes and the client's work. The target is a p99 of at most 1.10 times the undisturbed one.

A change gives a router a new host, and counts once every node routes by it. The peers take turns in receiving the
writes. Each certificate is for the host of a new router, and counts once Pebble has issued it. Its key is P-256, as in
the starter configuration, and Pebble accepts the challenge without connecting. After a turn, every node must serve
the last change, or all certificates. The exit status is 1 if a request failed, or if less than 80% of a row's changes
or certificates happened during its measurement.

Each node has one worker, and otherwise the defaults. All nodes share the first core, as in visitors.py. That is the
worst case: a worker competes with its own control plane, and in the cluster with those of two more peers. Visitors,
upstream, writes and Pebble run on the last core, Pebble only while that is idle. On a larger machine, --proxy-cores
shows what spare cores change. Takes under four minutes. Needs Node.js 26, and from Debian: openssl pebble util-linux.

    python3 tests/bench/tail_latency.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import hashlib
import http.client
import itertools
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import visitors
import visitors_configs as configs
from kit import ca
from kit.ports import free_port, free_ports, loopback_network
from kit.processes import kill
from kit.waits import Failure, wait
from visitors import peers

ROUTERS = 5000
WARM_UP_SECONDS = 1
TURN_SECONDS = 6
# Enough writes are prepared for a turn that takes this long.
TURN_SECONDS_MAX = 15
# A change at the edge of a turn may be counted or not, so a row needs only this share of its nominal count.
ACHIEVED_SHARE_MIN = 0.8
# Nodes are idle when together they use less than this share of a core.
IDLE_SHARE = 0.15
IDLE_SECONDS = 0.25
NEW_HOSTS = (f"customer{number}.example" for number in itertools.count())


class Authority:
    """Pebble."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        address = f"{loopback_network()}.9"
        certificate = directory / "pebble.pem"
        ca.self_signed(certificate, certificate.with_suffix(".key"), f"IP:{address}")
        self.log = directory / "pebble.log"
        process = ca.start_pebble(certificate, f"{address}:14000", self.log)
        stack.callback(kill, process)
        # A real CA takes no CPU from the visitors. Later threads inherit the policy.
        for thread in Path(f"/proc/{process.pid}/task").iterdir():
            os.sched_setscheduler(int(thread.name), os.SCHED_IDLE, os.sched_param(0))
        self.options = {
            "caServer": f"https://{address}:14000/dir",
            "caCertificates": [str(certificate)],
            "keyType": "EC256",
            "tlsChallenge": {},
        }

    def count_issued(self) -> int:
        return self.log.read_bytes().count(b"Issued certificate serial")


class Nodes(visitors.Proxy):
    """Pontoon with a writable API and a certificate resolver."""

    def __init__(self, load: configs.Load, authority: Authority) -> None:
        super().__init__(load)
        self.authority = authority
        self.api_ports = free_ports(load.nodes)
        self.next_api_ports = itertools.cycle(self.api_ports)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname = False
        self.tls.verify_mode = ssl.CERT_NONE

    def configure(self, node: configs.Node) -> list[str]:
        tokens = node.home / "tokens"
        tokens.write_text(f"bench write sha256:{hashlib.sha256(peers.TOKEN.encode()).hexdigest()}\n")
        startup = {
            "entryPoints": {"traefik": {"address": f"127.0.0.1:{self.api_ports[node.number]}"}},
            "api": {"insecure": True, "writable": True, "tokenFile": str(tokens)},
            "certificatesResolvers": {"pebble": {"acme": self.authority.options}},
        }
        return configs.pontoon(node, startup)

    def put(self, write: Write) -> None:
        """Returns once every node routes by the write."""
        client = peers.Client(next(self.next_api_ports))
        with closing(client.connection):
            status, body = client.call("PUT", f"{write.path}?wait=all", write.body)
        if status >= 300 or not json.loads(body)["applied"]:
            raise Failure(f"a write did not become active: status {status}, {body[:500]!r}")

    def connect(self, port: int, host: str) -> ssl.SSLSocket:
        return self.tls.wrap_socket(socket.create_connection(("127.0.0.1", port), 10), server_hostname=host)

    def routes(self, port: int, host: str) -> bool:
        with closing(http.client.HTTPConnection(host)) as connection:
            connection.sock = self.connect(port, host)
            connection.request("GET", "/200/")
            return connection.getresponse().status == 200

    def has_certificate(self, port: int, host: str) -> bool:
        with self.connect(port, host) as stream:
            return host.encode() in (stream.getpeercert(binary_form=True) or b"")

    def is_idle(self) -> bool:
        before = self.cpu_microseconds()
        time.sleep(IDLE_SECONDS)
        return self.cpu_microseconds() - before < IDLE_SHARE * IDLE_SECONDS * 1e6


@dataclass(frozen=True)
class Write:
    path: str
    body: bytes
    # No router has had this host before.
    host: str


def router(host: str, **tls: str) -> dict[str, Any]:
    middlewares = ["limit@file", "headers@file"]
    return {"rule": f"Host(`{host}`)", "service": "site@file", "middlewares": middlewares, "tls": tls}


def write_router(name: str, **tls: str) -> Write:
    host = next(NEW_HOSTS)
    return Write(f"/api/config/http/routers/{name}", json.dumps(router(host, **tls)).encode(), host)


def write_all_routers() -> Write:
    hosts = list(itertools.islice(NEW_HOSTS, ROUTERS))
    routers = {f"app{number}": router(host) for number, host in enumerate(hosts)}
    return Write("/api/config", json.dumps({"http": {"routers": routers}}).encode(), hosts[-1])


@dataclass
class Condition:
    """One row of a table, with the results of its turns. This class itself disturbs nothing."""

    nodes: Nodes
    title: str
    writes_per_second: int = 0
    # The writes begin this long before the visitors.
    lead_seconds: float = 0
    written: list[Write] = field(default_factory=list)
    rounds: list[list[float]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    achieved: int = 0
    nominal: float = 0

    def prepare(self, number: int) -> Write:
        raise NotImplementedError

    def count(self) -> int:
        return len(self.written)

    def verify(self, port: int) -> None:
        if self.written and not self.nodes.routes(port, self.written[-1].host):
            raise Failure(f"{self.title}: the last change is not active")

    def disturb(self, writes: list[Write], stop: threading.Event) -> None:
        """A slow write delays the next one, which shows in the count."""
        start = time.monotonic()
        for number, write in enumerate(writes):
            if stop.wait(start + number / self.writes_per_second - time.monotonic()):
                return
            self.nodes.put(write)
            self.written.append(write)

    def take_turn(self, seed: int) -> None:
        writes = [self.prepare(number) for number in range(self.writes_per_second * TURN_SECONDS_MAX)]
        self.written.clear()
        wait("the nodes do not become idle", self.nodes.is_idle)
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(self.disturb, writes, stop)
            try:
                time.sleep(self.lead_seconds)
                self.measure(seed)
            finally:
                stop.set()
            writer.result()
        for port in self.nodes.ports:
            self.verify(port)

    def measure(self, seed: int) -> None:
        with subprocess.Popen(self.nodes.visitors(seed, TURN_SECONDS, "tally"), stdout=subprocess.PIPE) as traffic:
            try:
                time.sleep(WARM_UP_SECONDS)
                start = time.monotonic()
                before = self.count()
                output, _ = traffic.communicate(timeout=60)
            finally:
                traffic.kill()
        if traffic.returncode:
            raise Failure(f"{self.title}: the visitors' program failed")
        self.achieved += self.count() - before
        self.nominal += (time.monotonic() - start) * self.writes_per_second
        totals = json.loads(output)
        # The latencies are in the order in which the requests ended.
        self.rounds.append(totals["latencies"][WARM_UP_SECONDS * self.nodes.load.rate * self.nodes.load.nodes :])
        self.failures += totals["failures"]

    def latency_ms(self, share: float) -> float:
        return float(peers.percentile(itertools.chain(*self.rounds), share))

    def problems(self) -> Iterator[str]:
        if self.failures:
            yield f"{self.title}: {len(self.failures)} requests failed, the first with: {self.failures[0]}"
        if self.achieved < ACHIEVED_SHARE_MIN * self.nominal:
            yield f"{self.title}: only {self.achieved} of {self.nominal:.0f} happened"


class OneChange(Condition):
    def prepare(self, number: int) -> Write:
        return write_router(f"app{number}")


class AllChange(Condition):
    def prepare(self, number: int) -> Write:
        return write_all_routers()


class Orders(Condition):
    def prepare(self, number: int) -> Write:
        return write_router(f"ordered{len(self.rounds)}-{number}", certResolver="pebble")

    def count(self) -> int:
        return self.nodes.authority.count_issued()

    def verify(self, port: int) -> None:
        """This also keeps unfinished orders out of the next turn."""
        for write in self.written:
            wait(f"no certificate for {write.host}", partial(self.nodes.has_certificate, port, write.host))


def print_table(title: str, conditions: list[Condition]) -> None:
    columns = ["requests", "failed", "median, ms", "ratio", "p99, ms", "ratio", "p99 of a round, ms"]
    columns.append("changes or certificates")
    print(f"\n| {title} | {' | '.join(columns)} |\n|---|{'---:|' * len(columns)}")
    for condition in conditions:
        cells = [condition.title, str(sum(map(len, condition.rounds))), str(len(condition.failures))]
        for share in (0.5, 0.99):
            latency = condition.latency_ms(share)
            cells += [f"{latency:.2f}", f"{latency / conditions[0].latency_ms(share):.2f}"]
        tails = [peers.percentile(latencies, 0.99) for latencies in condition.rounds]
        cells += [f"{min(tails):.2f} to {max(tails):.2f}", f"{condition.achieved} of {condition.nominal:.0f}"]
        print(f"| {' | '.join(cells)} |", flush=True)


def compare(load: configs.Load, bed: visitors.Testbed, authority: Authority, options: argparse.Namespace) -> list[str]:
    """Prints one table, and returns its problems."""
    nodes = Nodes(load, authority)
    conditions = [
        Condition(nodes, "undisturbed"),
        OneChange(nodes, f"one of {ROUTERS:,} routers changes each second", writes_per_second=1),
        AllChange(nodes, f"all {ROUTERS:,} routers change each second", writes_per_second=1),
        # An order takes up to two seconds, which the lead and the warm-up cover.
        Orders(nodes, "three certificates are ordered each second", writes_per_second=3, lead_seconds=1),
    ]
    with ExitStack() as stack:
        nodes.start(stack, bed, str(options.binary.resolve()), nodes.configure)
        nodes.put(write_all_routers())
        for number in range(options.rounds):
            print(f"{load.title}: round {number + 1} of {options.rounds}", file=sys.stderr)
            for condition in conditions:
                condition.take_turn(options.seed + number)
    print_table(load.title, conditions)
    return [f"{load.title}: {problem}" for condition in conditions for problem in condition.problems()]


def main() -> None:
    cores = sorted(os.sched_getaffinity(0))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="a build of Pontoon")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seed", type=int, default=7, help="chooses the traffic")
    parser.add_argument("--proxy-cores", default=cores[0], metavar="LIST", help="such as 0-5; default: the first core")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    programs = [str(options.binary.resolve()), "node", "openssl", "pebble", "setpriv"]
    if missing := [program for program in programs if not shutil.which(program)]:
        parser.error(f"not found: {', '.join(missing)}")
    os.sched_setaffinity(0, {cores[-1]})
    problems = []
    with tempfile.TemporaryDirectory(prefix="pontoon-tail-latency-") as directory, ExitStack() as stack:
        bed = visitors.Testbed(Path(directory), free_port(), options.proxy_cores)
        visitors.write_keys(bed.directory)
        visitors.spawn(stack, bed.directory, [*visitors.TRAFFIC, "upstream", str(bed.upstream)])
        authority = Authority(stack, bed.directory)
        for row in ("cluster", "quiet"):
            problems += compare(visitors.LOADS[row], bed, authority, options)
    if problems:
        raise SystemExit("\n".join(problems))


if __name__ == "__main__":
    main()
