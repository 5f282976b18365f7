#!/usr/bin/env python3
"""Measures a small request alone and beside 50 noisy neighbors, for Pontoon, HAProxy and nginx.

The neighbors download slowly, pause a download, cancel requests, or send requests and read nothing,
over HTTP/1.1 and HTTP/2. Each proxy runs on one core, and everything else on another.
The proxies take turns, each with its own neighbors, so that a machine whose speed varies slows all alike.
Needs from Debian: haproxy nginx openssl gcc.

    python3 tests/bench/neighbors.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import heapq
import importlib
import itertools
import multiprocessing
import os
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Any

# It has no type annotations, so the type checker must not follow the import.
proxybench = importlib.import_module("proxybench")

NEIGHBORS = 50
SMALL_BYTES = 100
LARGE = "/b/16000000"
UNREAD_BURST = 1000
SETTLE_SECONDS = 4.0
PROBE_INTERVAL_SECONDS = 0.001
TURN_REQUESTS = 100
# The first requests of a turn find the caches filled by another proxy.
TURN_WARM_UP_REQUESTS = 5
DATA, HEADERS, RST_STREAM, SETTINGS, WINDOW_UPDATE = 0, 1, 3, 4, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4

# A neighbor acts, and yields the seconds until it acts again.
Neighbor = Iterator[float]
Ports = dict[str, Any]


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def get1(path: str) -> bytes:
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()


def get2(stream: int, path: str) -> bytes:
    block = b"\x82\x86\x01\x09localhost\x04" + bytes([len(path)]) + path.encode()
    return frame(HEADERS, END_STREAM | END_HEADERS, stream, block)


def connect(ports: Ports, *, http2: bool, window: int = 1 << 30) -> socket.socket:
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    client.settimeout(10)
    client.connect(("127.0.0.1", ports["h2c" if http2 else "http"]))
    if http2:
        settings = frame(SETTINGS, 0, 0, struct.pack(">HI", 4, window))
        room = frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + room)
        client.recv(1, socket.MSG_PEEK)
        client.sendall(frame(SETTINGS, ACK, 0))
    return client


def slow(ports: Ports, http2: bool) -> Neighbor:
    """Downloads at 100 kB/s."""
    while True:
        with connect(ports, http2=http2) as client:
            client.sendall(get2(1, LARGE) if http2 else get1(LARGE))
            for _ in range(1000):
                yield 0.1
                if not client.recv(10_000):
                    raise ConnectionError("a slow download was cut off")


def paused(ports: Ports, http2: bool) -> Neighbor:
    with connect(ports, http2=http2) as client:
        client.sendall(get2(1, LARGE) if http2 else get1(LARGE))
        yield from itertools.repeat(60.0)


def not_reading(ports: Ports, http2: bool) -> Neighbor:
    """Fills all buffers with a burst of requests, and then sends five a second for as long as they are accepted."""
    with connect(ports, http2=http2) as client:
        client.setblocking(False)
        for stream in itertools.count(1, 2):
            try:
                client.send(get2(stream, "/b/10000") if http2 else get1("/b/10000"))
            except OSError:
                yield from itertools.repeat(60.0)
            yield 0.001 if stream < 2 * UNREAD_BURST else 0.2


def canceling(ports: Ports, http2: bool) -> Neighbor:
    """Abandons a download twice a second."""
    while not http2:
        with connect(ports, http2=False) as client:
            client.sendall(get1("/b/100000"))
            yield 0.5
    while True:
        with connect(ports, http2=True, window=16384) as client:
            for stream in range(1, 1000, 2):
                client.sendall(get2(stream, "/b/100000"))
                yield 0.5
                client.recv(65536)
                client.sendall(frame(RST_STREAM, 0, stream, struct.pack(">I", 8)))


def make_noise(ports: Ports, active: Event) -> None:
    kinds = itertools.cycle(itertools.product([slow, paused, not_reading, canceling], [False, True]))
    neighbors = [kind(ports, http2) for kind, http2 in itertools.islice(kinds, NEIGHBORS)]
    start = time.monotonic()
    due = [(number / NEIGHBORS, number) for number in range(NEIGHBORS)]
    while True:
        moment, number = due[0]
        time.sleep(max(0.0, start + moment - time.monotonic()))
        if not active.is_set():
            active.wait()
            # Not at once: that would hide each turn's first action in its warm-up.
            start = time.monotonic() - moment + 2 * TURN_WARM_UP_REQUESTS * PROBE_INTERVAL_SECONDS
            continue
        heapq.heapreplace(due, (moment + next(neighbors[number]), number))


@contextmanager
def noise(ports: Ports) -> Iterator[Event]:
    """The neighbors act while the event is set, which it is at first."""
    context = multiprocessing.get_context("fork")
    active = context.Event()
    active.set()
    process = context.Process(target=make_noise, args=(ports, active))
    process.start()
    try:
        yield active
        if not process.is_alive():
            raise SystemExit("the neighbors have failed")
    finally:
        process.kill()
        process.join()


def spin(core: int, parent: int) -> None:
    # Where sessions are scheduling groups, a policy counts only within its group.
    os.setsid()
    with suppress(OSError):
        Path("/proc/self/autogroup").write_text("19")
    os.sched_setaffinity(0, {core})
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    while os.getppid() == parent:
        os.sched_yield()


def keep_awake(cores: set[int]) -> None:
    """Fills the idle time of cores. Waking a halted virtual core can take a millisecond, which would be the p99."""
    for core in cores:
        multiprocessing.get_context("fork").Process(target=spin, args=(core, os.getpid()), daemon=True).start()


def small_request(client: socket.socket, http2: bool) -> Callable[[], None]:
    """Returns a function that sends one request, and reads its whole response."""
    reader, streams, path = client.makefile("rb"), itertools.count(1, 2), f"/b/{SMALL_BYTES}"

    def exchange() -> None:
        if http2:
            client.sendall(get2(next(streams), path))
            body, kind, flags = b"", SETTINGS, 0
            while kind != DATA or not flags & END_STREAM:
                length, kind, flags, _ = struct.unpack(">IBBI", b"\0" + reader.read(9))
                payload = reader.read(length)
                body += payload if kind == DATA else b""
        else:
            client.sendall(get1(path))
            while reader.readline().strip():
                pass
            body = reader.read(SMALL_BYTES)
        if body != b"x" * SMALL_BYTES:
            raise SystemExit(f"wrong response: {body!r}")

    return exchange


def durations(exchange: Callable[[], None], requests: int, pause: float = PROBE_INTERVAL_SECONDS) -> list[float]:
    times = []
    for _ in range(requests):
        time.sleep(pause)
        start = time.perf_counter()
        exchange()
        times.append(time.perf_counter() - start)
    return times


def p99_us(all_ports: list[Ports], noises: list[Event], requests: int, *, http2: bool) -> list[float]:
    """Returns the p99 of each proxy."""
    with ExitStack() as stack:
        exchanges = [small_request(stack.enter_context(connect(ports, http2=http2)), http2) for ports in all_ports]
        times: list[list[float]] = [[] for _ in all_ports]
        for _, turn in itertools.product(range(0, requests, TURN_REQUESTS), range(len(all_ports))):
            for place, active in enumerate(noises):
                (active.set if place == turn else active.clear)()
            durations(exchanges[turn], TURN_WARM_UP_REQUESTS)
            times[turn] += durations(exchanges[turn], TURN_REQUESTS)
    return [statistics.quantiles(own, n=100)[98] * 1e6 for own in times]


@contextmanager
def running(proxy: Any) -> Iterator[Ports]:
    proxy.start()
    try:
        yield proxy.v
    finally:
        proxy.stop()


def latencies(proxies: list[Any], requests: int) -> list[list[float]]:
    """Returns the rows of one round."""
    with ExitStack() as stack:
        all_ports = [stack.enter_context(running(proxy)) for proxy in proxies]
        alone = [p99_us(all_ports, [], requests, http2=http2) for http2 in (False, True)]
        noises = [stack.enter_context(noise(ports)) for ports in all_ports]
        time.sleep(SETTLE_SECONDS)
        beside = [p99_us(all_ports, noises, requests, http2=http2) for http2 in (False, True)]
    return [alone[0], beside[0], alone[1], beside[1]]


def memory_mb(proxy: Any, requests: int) -> list[float]:
    """Returns the memory after `requests` over each protocol, and after ten times as many."""
    with running(proxy) as ports, noise(ports):
        time.sleep(SETTLE_SECONDS)
        figures = []
        for count, pause in ((requests, PROBE_INTERVAL_SECONDS), (9 * requests, 0)):
            for http2 in (False, True):
                with connect(ports, http2=http2) as client:
                    durations(small_request(client, http2), count, pause)
            figures.append(proxybench.pss_kb(proxy.pids)[1] / 1000)
        return figures


def spread(figures: list[float]) -> str:
    """Formats the median and the quartiles."""
    low, median, high = statistics.quantiles(figures, n=4, method="inclusive")
    return f"{median:,.0f} ({low:,.0f} to {high:,.0f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the Pontoon binary")
    parser.add_argument("--requests", type=int, default=2000, help="for each p99 (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=10, help="the table has their quartiles (default: %(default)s)")
    setup = parser.parse_args()
    if setup.rounds < 2:
        parser.error("--rounds must be at least 2")
    proxybench.own_netns()
    cores = sorted(os.sched_getaffinity(0))
    keep_awake({cores[0], cores[-1]})
    os.sched_setaffinity(0, {cores[-1]})
    setup.threads, setup.base_port, setup.backend_port, setup.proxy_cpus = 1, 21000, 20999, {cores[0]}
    setup.proxy = [f"Pontoon={setup.pontoon.resolve()} --configFile={{config}}"]
    setup.config = [f"Pontoon={Path(__file__).with_name('pontoon.yml')}"]
    with tempfile.TemporaryDirectory(prefix="pontoon-neighbors-") as setup.workdir:
        Path(setup.workdir).chmod(0o755)
        proxybench.make_cert(setup)
        backend = subprocess.Popen([proxybench.make_backend(setup), str(setup.backend_port)])
        try:
            proxybench.wait_port(setup.backend_port, backend)
            peers = [(name, *proxybench.PEERS[name]) for name in ("haproxy", "nginx")]
            proxies = proxybench.make_proxies(setup, peers)
            rounds = []
            for number in range(setup.rounds):
                print(f"round {number + 1} of {setup.rounds}", file=sys.stderr)
                rounds.append(latencies(proxies, setup.requests))
            memory = [memory_mb(proxy, setup.requests) for proxy in proxies]
        finally:
            backend.kill()
    rows = [f"p99 over {version} {who}, µs" for version in ("HTTP/1.1", "HTTP/2") for who in ("alone", "beside them")]
    print("| | " + " | ".join(proxy.name for proxy in proxies) + " |\n|---|" + "---:|" * len(proxies))
    for row, label in enumerate(rows):
        cells = [spread([one[row][column] for one in rounds]) for column in range(len(proxies))]
        print(f"| {label} | " + " | ".join(cells) + " |")
    for row, times in enumerate((1, 10)):
        label = f"memory beside them after {2 * times * setup.requests:,} requests, MB"
        print(f"| {label} | " + " | ".join(f"{one[row]:,.0f}" for one in memory) + " |")


if __name__ == "__main__":
    main()
