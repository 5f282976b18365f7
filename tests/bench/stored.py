#!/usr/bin/env python3
"""Measures a peer's idle CPU, and the CPU of one more write, with the usual amount of each kind and 100 times as much.

Each kind gets a new cluster of one peer. A write includes the background work that it causes. Sets, routers and
services are compiled, so their writes may cost in proportion. Needs gcc and the Python package `cryptography`.

    python3 tests/bench/stored.py target/release/pontoon [KIND ...]
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import certificates
import soak_features as features
from soak_features import expect

peers: Any = importlib.import_module("peers")

# The amounts of tokens and keys stay below their limits.
USUAL = {
    "sessions": 500,
    "logins": 50,
    "bans": 1000,
    "failures": 200,
    "tokens": 9,
    "keys": 30,
    "budgets": 100,
    "certificates": 50,
    "sets": 5,
    "purges": 200,
    "routers": 100,
    "services": 50,
}
FACTOR, PART = 100, 1000
# Background tasks run every 5 or 10 s.
SETTLE_SECONDS, WINDOW_SECONDS = 6, 10
WRITES = 20
STARTUP = """certificatesResolvers:
  le: {acme: {caServer: 'https://127.0.0.1:9/', tlsChallenge: {}, onDemand: {allowList: true}}}
"""


def router(name: str, service: str = "backend", *middlewares: str) -> dict[str, Any]:
    return {"rule": f"Host(`{name}.test`)", "service": service, "middlewares": middlewares}


class Store:
    """It has a method for each of USUAL, which adds the objects with these numbers."""

    def __init__(self, peer: Any, port: int) -> None:
        self.peer, self.web = peer, peers.Web(peer.web)
        self.servers = {"servers": [{"url": f"http://127.0.0.1:{port}"}]}
        self.issued: list[dict[str, object]] = []
        middlewares = features.configuration()["middlewares"]
        del middlewares["cache"]["plugin"]["httpCache"]["store"]
        middlewares["ban"]["ban"] |= {"status": ["401"], "window": "1h"}
        middlewares["closed"] = {"ipAllowList": {"sourceRange": ["127.0.0.1"], "rejectStatusCode": 401}}
        quota = {"totalTokenLimit": {"limit": 10**9}, "sourceCriterion": {"requestHeaderName": "X-User"}}
        middlewares["quota"] = {"plugin": {"ai-quota": quota}}
        routers = {name: router(name, "backend", name) for name in ("cache", "login")}
        routers["ban"] = router("ban", "backend", "ban", "closed")
        routers |= {"sticky": router("sticky", "sticky"), "ai": router("ai", "ai", "quota")}
        services = {
            "backend": {"loadBalancer": self.servers},
            "sticky": {"loadBalancer": {**self.servers, "sticky": {"learn": {"query": "session"}}}},
            "ai": {"ai": {"targets": [{"model": "whole", "baseUrl": f"http://127.0.0.1:{port}/whole"}]}},
        }
        self.call("PUT", "config", {"http": {"routers": routers, "middlewares": middlewares, "services": services}})

    def call(self, method: str, path: str, body: object) -> None:
        status, response = self.peer.call(method, f"/api/{path}", body)
        expect(f"{path} succeeds ({response[:300]!r})", status in {200, 201}, True)

    def sessions(self, numbers: range) -> None:
        for number in numbers:
            expect("a new session", self.web.status("sticky.test", f"/b/1?session={number}"), 200)

    def logins(self, numbers: range) -> None:
        for _ in numbers:
            features.log_in(self.peer)

    def bans(self, numbers: range) -> None:
        self.call("POST", "bans", {"addresses": [str(IPv4Address("10.0.0.0") + 2 * number) for number in numbers]})

    def failures(self, numbers: range) -> None:
        """Clients with too few failures for a ban."""
        for number in numbers:
            source = str(IPv4Address("127.1.0.1") + number)
            expect("a failure", features.get(self.peer, "ban.test", "/", source=source)[0].status, 401)

    def tokens(self, numbers: range) -> None:
        for number in numbers:
            self.call("POST", "tokens", {"name": f"t{number}", "role": "read"})

    def keys(self, numbers: range) -> None:
        for number in numbers:
            self.call("POST", "ai/keys", {"name": f"k{number}"})

    def budgets(self, numbers: range) -> None:
        """Accounts of a quota, with their checkpoints."""
        body = json.dumps({"model": "whole", "messages": [{"role": "user", "content": "Hi"}]})
        with contextlib.closing(peers.Client(self.peer.web).connection) as connection:
            for number in numbers:
                headers = {"Host": "ai.test", "Content-Type": "application/json", "X-User": str(number)}
                connection.request("POST", "/v1/chat/completions", body, headers)
                response = connection.getresponse()
                expect(f"a completion ({response.read()[:300]!r})", response.status, 200)

    def certificates(self, numbers: range) -> None:
        self.issued = self.issued or certificates.certificates(USUAL["certificates"] * FACTOR + WRITES)
        self.call("POST", "certificates/import", {"le": {"Certificates": self.issued[numbers.start : numbers.stop]}})

    def sets(self, numbers: range) -> None:
        """With their history."""
        for number in numbers:
            self.routers(range(number, number + 1))

    def purges(self, numbers: range) -> None:
        """With as many cached pages."""
        self.call("POST", "cache/purge", {"urls": [f"/gone/{number}" for number in numbers]})
        for number in numbers:
            expect("a page", self.web.status("cache.test", f"/b/1?page={number}"), 200)

    def routers(self, numbers: range) -> None:
        routers = {f"r{number}": router(f"r{number}") for number in numbers}
        self.call("PUT", f"sets/s{numbers.start}", {"http": {"routers": routers}})

    def services(self, numbers: range) -> None:
        """Each with a router, and a health check that is not due again during the measurement."""
        routers = {f"r{number}": router(f"r{number}", f"r{number}") for number in numbers}
        service = {"loadBalancer": {**self.servers, "healthCheck": {"path": "/b/1", "interval": "1000h"}}}
        objects = {"routers": routers, "services": dict.fromkeys(routers, service)}
        self.call("PUT", f"sets/s{numbers.start}", {"http": objects})


def window_ms(peer: Any, add: Callable[[range], None], numbers: range) -> float:
    """The peer's CPU time in one window, over which the writes are spread."""
    clock = (~peer.process.pid << 3) | 2
    start, before = time.monotonic(), time.clock_gettime(clock)
    for step in range(WRITES):
        if one := numbers[step : step + 1]:
            add(one)
        time.sleep(max(0.0, start + (step + 1) * WINDOW_SECONDS / WRITES - time.monotonic()))
    return (time.clock_gettime(clock) - before) * 1000


def measure(program: Path, kind: str) -> None:
    with contextlib.ExitStack() as stack:
        folder, clean = peers.workspace()
        stack.callback(clean)
        backend = peers.Backend(folder)
        stack.callback(backend.end)
        (peer,) = peers.cluster(program, folder, STARTUP, names=["one"])
        stack.callback(peer.kill)
        add, stored = getattr(Store(peer, backend.port), kind), 0
        for amount in (USUAL[kind], USUAL[kind] * FACTOR):
            for first in range(stored, amount, PART):
                add(range(first, min(first + PART, amount)))
            time.sleep(SETTLE_SECONDS)
            stored = amount + WRITES
            idle, busy = window_ms(peer, add, range(0)), window_ms(peer, add, range(amount, stored))
            print(f"| {kind} | {amount:,} | {idle / WINDOW_SECONDS:.1f} | {(busy - idle) / WRITES:.1f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("kinds", nargs="*", help=f"default: {', '.join(USUAL)}")
    options = parser.parse_args()
    if unknown := set(options.kinds) - set(USUAL):
        parser.error(f"unknown kinds: {', '.join(sorted(unknown))}")
    print("| kind | stored | idle, ms/s | one write, ms |\n|---|---:|---:|---:|")
    for kind in options.kinds or USUAL:
        measure(options.program.resolve(), kind)


if __name__ == "__main__":
    main()
