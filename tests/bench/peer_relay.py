#!/usr/bin/env python3
"""Measures the relay between peers: its CPU per request, the round trips that it adds, and elections under full load.

usage: tests/bench/peer_relay.py PROGRAM [SECONDS]

Needs root, cc and wrk. The server belongs to peer b, so requests to b are direct and those to a are relayed.
The exit status is 1 if a request fails or the term changes.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import statistics
import sys
import tempfile
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

from presence_lab import ADDRESSES, PEERS, Lab, get, isolate, run, status, wait

ROUNDS = 3
ROUND_TRIP_SECONDS = 0.1
# The peer port of c is behind a delay at this address.
DISTANT = "192.0.2.100"


def routes() -> str:
    def service(owner: str, transport: str) -> object:
        server = {"url": "http://127.0.0.1:9000", "owner": {"peers": [owner]}}
        return {"loadBalancer": {"servers": [server], "serversTransport": transport}}

    services = {
        "b": service("b", "pooled"),
        "churn": service("b", "unpooled"),
        "pooled": service("c", "pooled"),
        "new": service("c", "unpooled"),
    }
    routers = {name: {"rule": f"PathPrefix(`/{name}`)", "service": name, "entryPoints": ["web"]} for name in services}
    transports = {"pooled": {"maxIdleConnsPerHost": 200}, "unpooled": {"maxIdleConnsPerHost": -1}}
    return json.dumps({"http": {"routers": routers, "services": services, "serversTransports": transports}})


async def delay_peer_port() -> None:
    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                asyncio.get_running_loop().call_later(ROUND_TRIP_SECONDS / 2, writer.write, data)
            await asyncio.sleep(ROUND_TRIP_SECONDS)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(ADDRESSES["c"], 7300)
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    await (await asyncio.start_server(forward, DISTANT, 7300)).serve_forever()


def cpu_microseconds(lab: Lab, peers: str) -> float:
    stats = [Path(f"/proc/{lab.processes[peer].pid}/stat").read_text().split() for peer in peers]
    return sum(int(stat[13]) + int(stat[14]) for stat in stats) * 1e6 / os.sysconf("SC_CLK_TCK")


def cpu_per_request(lab: Lab, peers: str, path: str, seconds: int) -> float:
    """Saturates the first of `peers`, and returns the microseconds that all of them use."""
    before = cpu_microseconds(lab, peers)
    report = run(f"wrk -t1 -c64 -d{seconds} --timeout 30 http://{ADDRESSES[peers[0]]}{path}")
    requests = re.search(r"([1-9]\d*) requests in", report)
    if not requests or "Non-2xx" in report or "Socket errors" in report:
        sys.exit(report + lab.log(peers[0]))
    return (cpu_microseconds(lab, peers) - before) / int(requests[1])


def latency(peer: str, path: str) -> float:
    times = []
    for _ in range(11):
        began = time.monotonic()
        if get(ADDRESSES[peer], path, port=80) != "x" * 100:
            sys.exit(f"{path} has failed at {peer}")
        times.append(time.monotonic() - began)
    return statistics.median(times)


def measure(lab: Lab, seconds: int) -> None:
    for path in ["/pooled", "/new"]:
        added = (latency("a", path) - latency("c", path)) / ROUND_TRIP_SECONDS
        print(f"added round trips on a {path[1:]} connection: {added:.2f}")
    term = status(ADDRESSES["a"], timeout=60)["term"]
    for name, path in [("100 B", "/b/100"), ("100 kB", "/b/100000"), ("100 B, new connections", "/churn")]:
        rounds = [[cpu_per_request(lab, peers, path, seconds) for peers in ["b", "ab"]] for _ in range(ROUNDS)]
        direct, relayed = map(statistics.median, zip(*rounds, strict=True))
        print(f"{name}: direct {direct:.1f} us, relayed {relayed:.1f} us, ratio {relayed / direct:.2f}")
    elections = max(status(address, timeout=60)["term"] for address in ADDRESSES.values()) - term
    print(f"elections: {elections}")
    sys.exit(elections > 0)


def main() -> None:
    if len(sys.argv) not in {2, 3} or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    isolate()
    os.environ.setdefault("PONTOON_CORES", "1")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        directory = Path(name)
        (directory / "routes.yml").write_text(routes())
        options = f"address: ':7300'\nproviders: {{file: {{filename: {directory}/routes.yml}}}}"
        lab = Lab(sys.argv[1], directory, options, "web: {address: ':80'}")
        run(f"cc -O2 -o {directory}/backend {Path(__file__).with_name('backend.c')}")
        for peer in PEERS:
            startup = directory / f"{peer}.yml"
            startup.write_text(startup.read_text().replace(f"{ADDRESSES['c']}:7300", f"{DISTANT}:7300"))
        for peer in "bc":
            lab.spawn(peer, [f"{directory}/backend", "9000"])
        threading.Thread(target=asyncio.run, args=[delay_peer_port()], daemon=True).start()
        lab.start(*PEERS)
        lab.wait_ready()
        wait("the routes", lambda: all(get(ADDRESSES["a"], path, port=80) == "x" * 100 for path in ["/b/100", "/new"]))
        measure(lab, int(sys.argv[2]) if sys.argv[2:] else 5)


if __name__ == "__main__":
    main()
