#!/usr/bin/env python3
"""Runs bans, logins, sessions and purges on three peers. Disk and memory must level off, and writes must stay fast.

The rates are ten times those of a site with 860,000 visits a day, of which one in ten logs in, that bans an address and
edits a page every two seconds. The configuration changes once a second. Bans and sessions last five minutes, so that
they expire as fast as they arrive for most of the run. A purge is kept for a week, so purges level off only once each
of --pages has had one.

Bounded tables fill during the first third of an hour, so the last third is compared with the second. The exit status
is 1 if a limit is exceeded; the peers' files are then kept. Needs gcc.

    python3 tests/bench/soak_cluster.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import itertools
import json
import math
import re
import statistics
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import soak_features as features
from soak_features import expect, get

peers: Any = importlib.import_module("peers")

# Per second.
RATES = {"sessions": 100, "logins": 10, "bans": 5, "purges": 5, "writes": 1}
LIFETIME_SECONDS, SAMPLE_SECONDS = 300, 5
# Of each kind. A multiple of the peers, so that each user keeps to one.
USERS = 6
ROUTERS, FAILURES_SHOWN = 200, 20
GROWTH_MAX, RATE_MIN = 1.1, 0.95
# sled's file grows in such steps.
SEGMENT_MB = (8 << 20) / 1e6
WRITE_MS_MEDIAN_MAX, WRITE_MS_P99_MAX, WRITE_MS_NOISE = 100, 500, 5
METRICS = {
    "stored sessions": "pontoon_sessions_learned",
    "stored logins": 'pontoon_records{kind="logins"',
    "stored bans": 'pontoon_records{kind="bans"',
    "stored purges": 'pontoon_records{kind="purges"',
}
# A name, a figure for each third, the limit, and whether it holds.
Row = tuple[str, list[float], str, bool]


def site(number: int) -> dict[str, Any]:
    return {"rule": f"Host(`site-{number % ROUTERS}.test`)", "service": "backend", "priority": number + 1}


def configuration(port: int, lifetime: int) -> dict[str, Any]:
    middlewares = features.configuration()["middlewares"]
    middlewares["login"]["plugin"]["oidc"] |= {"session": {"expiry": lifetime}, "stateCookie": {"maxAge": 2 * lifetime}}
    middlewares["ban"]["ban"] |= {"status": ["401"], "duration": f"{lifetime}s"}
    routers = {
        name: {"rule": f"Host(`{name}.test`)", "service": "backend", "middlewares": [name]} for name in middlewares
    }
    middlewares["closed"] = {"ipAllowList": {"sourceRange": ["127.0.0.1"], "rejectStatusCode": 401}}
    routers["ban"]["middlewares"] = ["ban", "closed"]
    routers["sticky"] = {"rule": "Host(`sticky.test`)", "service": "sticky"}
    routers |= {f"site-{number}": site(number) for number in range(ROUTERS)}
    servers = {"servers": [{"url": f"http://127.0.0.1:{port}"}]}
    sticky = {"sticky": {"learn": {"query": "session", "ttl": f"{lifetime}s"}}}
    services = {"backend": {"loadBalancer": servers}, "sticky": {"loadBalancer": {**servers, **sticky}}}
    return {"http": {"routers": routers, "middlewares": middlewares, "services": services}}


def disk_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


class User:
    """Acts through one peer, and checks the result at another. It has a method for each of RATES."""

    def __init__(self, peer: Any, other: Any, pages: int) -> None:
        self.peer, self.other, self.pages = peer, other, pages
        self.web = peers.Web(peer.web)

    def sessions(self, number: int) -> None:
        expect("a new session", self.web.status("sticky.test", f"/b/1?session={number}"), 200)

    def logins(self, number: int) -> None:
        """One in five logs out, and the others expire."""
        cookie = features.log_in(self.peer)
        expect("after a login", get(self.other, "login.test", "/", cookie)[0].status, 200)
        if number % 5 == 0:
            expect("a logout", get(self.peer, "login.test", "/logout", cookie)[0].status, 200)
            expect("after a logout", get(self.other, "login.test", "/", cookie)[0].status, 302)

    def bans(self, number: int) -> None:
        """One in five comes from an operator, and so enters the history."""
        source = str(IPv4Address("127.1.0.1") + number)
        if number % 5 == 0:
            ban = {"addresses": [source], "duration": "1m"}
            expect("a manual ban", self.peer.call("POST", "/api/bans", ban)[0], 200)
        else:
            expect("failures", [get(self.peer, "ban.test", "/", source=source)[0].status for _ in range(2)], [401, 401])
        expect("after a ban", get(self.peer, "ban.test", "/", source=source)[0].status, 403)

    def purges(self, number: int) -> None:
        target = f"/b/10000?page={number % self.pages}"
        get(self.other, "cache.test", target)
        expect("a purge", self.peer.call("POST", "/api/cache/purge?wait=all", {"urls": [target]})[0], 200)
        expect("a hit after a purge", "hit" in get(self.other, "cache.test", target)[0].headers["Cache-Status"], False)

    def writes(self, number: int) -> None:
        path = f"/api/config/http/routers/site-{number % ROUTERS}?wait=all"
        status, body = self.peer.call("PUT", path, site(ROUTERS + number))
        expect("a write, and its activation", (status, json.loads(body).get("applied")), (200, True))


class Run:
    def __init__(self, cluster: list[Any], options: argparse.Namespace) -> None:
        self.cluster, self.options = cluster, options
        self.stop, self.start, self.seconds = threading.Event(), time.monotonic(), options.minutes * 60
        # Values with their times. Those of an operation are its milliseconds.
        self.series: dict[str, list[tuple[float, float]]] = defaultdict(list)
        self.sizes = [f"{what} of peer {peer.name}, MB" for what in ("memory", "disk") for peer in cluster]

    def now(self) -> float:
        return time.monotonic() - self.start

    def record(self, name: str, value: float) -> None:
        self.series[name].append((self.now(), value))

    def attempt(self, name: str, action: Callable[..., None], *arguments: int) -> None:
        start = self.now()
        try:
            action(*arguments)
        except Exception as error:
            self.record("failures", 1)
            if len(self.series["failures"]) <= FAILURES_SHOWN:
                print(f"{start:.0f} s: {name}: {error!r}", flush=True)
        else:
            self.record(name, (self.now() - start) * 1000)

    def repeat(self, kind: str, first: int) -> None:
        user = User(self.cluster[first % 3], self.cluster[(first + 1) % 3], self.options.pages)
        for number in itertools.count(first, USERS):
            if self.stop.wait(number / (RATES[kind] * self.options.speed) - self.now()):
                return
            self.attempt(kind, getattr(user, kind), number)

    def sample(self) -> None:
        # Without the binary's pages, which the kernel may evict.
        memory = [peer.resident("RssAnon") for peer in self.cluster]
        disk = [disk_bytes(Path(peer.home, "data")) for peer in self.cluster]
        for name, size in zip(self.sizes, memory + disk):
            self.record(name, size / 1e6)
        metrics = self.cluster[0].call("GET", "/metrics")[1].decode()
        for name, prefix in METRICS.items():
            found = re.search(rf"^{re.escape(prefix)}.* (\S+)$", metrics, re.MULTILINE)
            self.record(name, float(found[1]) if found else 0)

    def execute(self) -> None:
        self.sample()
        users = [
            threading.Thread(target=self.repeat, args=(kind, first), daemon=True)
            for kind in RATES
            for first in range(USERS)
        ]
        for user in users:
            user.start()
        for minute in range(1, self.options.minutes + 1):
            while self.now() < minute * 60:
                time.sleep(SAMPLE_SECONDS)
                self.attempt("samples", self.sample)
            sizes = " ".join(f"{self.series[name][-1][1]:.1f}" for name in self.sizes)
            print(f"minute {minute}: memory and disk in MB: {sizes}", flush=True)
        self.stop.set()
        for user in users:
            user.join()

    def thirds(self, name: str, summary: Callable[[list[float]], float], empty: float = math.nan) -> list[float]:
        parts: list[list[float]] = [[], [], []]
        for at, value in self.series[name]:
            parts[min(2, int(3 * at / self.seconds))].append(value)
        return [summary(part) if part else empty for part in parts]

    def rows(self) -> list[Row]:
        rows: list[Row] = []

        def at_most(name: str, figures: list[float], limit: float) -> None:
            rows.append((name, figures, f"at most {limit:,.1f}", 0 < figures[2] <= limit))

        for kind, rate in RATES.items():
            rates = self.thirds(kind, lambda part: 3 * len(part) / self.seconds)
            least = RATE_MIN * rate * self.options.speed
            rows.append((f"{kind} a second", rates, f"at least {least:g}", all(it >= least for it in rates)))
        failures = self.thirds("failures", len, 0)
        rows.append(("failed operations", failures, "none", not any(failures)))
        for name in [*METRICS, *self.sizes]:
            is_disk = name.startswith("disk")
            figures = self.thirds(name, max if is_disk else statistics.median)
            at_most(name, figures, figures[1] * GROWTH_MAX + (SEGMENT_MB if is_disk else 0))
        medians = self.thirds("writes", statistics.median)
        at_most(
            "write until active on all, median, ms", medians, min(2 * medians[0] + WRITE_MS_NOISE, WRITE_MS_MEDIAN_MAX)
        )
        at_most("the same, p99, ms", self.thirds("writes", lambda part: peers.percentile(part, 0.99)), WRITE_MS_P99_MAX)
        return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--minutes", type=int, default=60, help="default: 60")
    parser.add_argument("--speed", type=int, default=1, help="multiplies the rates and divides the lifetimes")
    parser.add_argument("--pages", type=int, default=5000, help="distinct URLs that are purged; default: 5000")
    options = parser.parse_args()
    if min(options.minutes, options.speed, options.pages) < 1:
        parser.error("--minutes, --speed and --pages must be at least 1")
    folder, clean = peers.workspace()
    with contextlib.ExitStack() as stack:
        backend = peers.Backend(folder)
        stack.callback(backend.end)
        cluster = peers.cluster(options.program.resolve(), folder)
        for peer in cluster:
            stack.callback(peer.kill)
        document = configuration(backend.port, math.ceil(LIFETIME_SECONDS / options.speed))
        status, body = cluster[0].call("PUT", "/api/config?wait=all", document)
        expect(f"the configuration is accepted ({body!r})", status in {200, 201}, True)
        run = Run(cluster, options)
        run.execute()
    rows = run.rows()
    print("\n| what | first third | second | last | limit | holds |\n|---|---:|---:|---:|---|---|")
    for name, figures, limit, holds in rows:
        print("|", " | ".join([name, *(f"{it:,.1f}" for it in figures), limit, "yes" if holds else "NO"]), "|")
    if not all(holds for *_, holds in rows):
        raise SystemExit(f"a limit is exceeded; the peers' logs and stores are in {folder}")
    clean()


if __name__ == "__main__":
    main()
