#!/usr/bin/env python3
"""Sends three million distinct clients to a peer with 200 rate-limited routers and a memory limit of 256 MB.

Each of three peers starts in a cgroup of its own, without swap, and one gets all requests. A client is a header value
as long as an IPv6 address, and makes one request. Under the fast limit its bucket is full again after 10 ms; under the
slow one, after 48 minutes. Requests are pipelined and go to `ping@internal`, so that the load costs little CPU.

The exit status is 1 if a peer is killed, a client does not get 200, or the limit is not enforced afterwards.
Needs root. With cgroup v2, --cgroup must name a group whose cgroup.subtree_control has `memory`.

    python3 tests/bench/many_clients.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import importlib
import shlex
import socket
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

# It has no type annotations, so the type checker must not follow the import.
peers: Any = importlib.import_module("peers")

LIMITS: dict[str, dict[str, Any]] = {
    "fast": {"average": 100, "burst": 30},
    "slow": {"average": 30, "period": "24h", "burst": 30},
}
ROUTERS = 200
REQUEST = b"GET /ping HTTP/1.1\r\nHost: site%d.test\r\nX-Client: %s\r\n\r\n"
# One request for each router. A single replacement of `#` makes all of its clients new.
BATCH = b"".join(REQUEST % (number, b"2001:db8:#:1111:2222:3333:%04x" % number) for number in range(ROUTERS))
PROGRESS_BATCHES = 1000
# Long enough for the last buckets to be written to the log.
SETTLE_SECONDS = 10
GREEDY_CONNECTIONS, GREEDY_REQUESTS = 20, 20


class Failure(Exception):
    """The cluster did not serve its clients."""


def own_cgroup() -> Path:
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    return Path(f"/sys/fs/cgroup/memory{groups['memory']}" if "memory" in groups else f"/sys/fs/cgroup{groups['']}")


class Cgroups:
    """A new cgroup, with a child for each process that `launcher` starts."""

    def __init__(self, stack: ExitStack, parent: Path) -> None:
        self.root = Path(tempfile.mkdtemp(prefix="pontoon-bench-", dir=parent))
        stack.callback(self.remove)
        self.is_v1 = (self.root / "memory.limit_in_bytes").exists()
        if not self.is_v1:
            if not (self.root / "memory.max").exists():
                raise SystemExit(f"{parent} does not offer the memory controller: name another with --cgroup")
            (self.root / "cgroup.subtree_control").write_text("+memory")

    def launcher(self, binary: Path, directory: Path, limit_bytes: int) -> Path:
        """Writes a script that sets the limit before the binary starts, because Pontoon reads it then."""
        limit, swap = ("limit_in_bytes", "swappiness") if self.is_v1 else ("max", "swap.max")
        script = directory / "limited"
        script.write_text(f"""#!/bin/sh -e
            group={shlex.quote(str(self.root))}/$$
            mkdir "$group"
            echo {limit_bytes} >"$group/memory.{limit}"
            echo 0 >"$group/memory.{swap}"
            echo $$ >"$group/cgroup.procs"
            exec {shlex.quote(str(binary))} "$@"
        """)
        script.chmod(0o700)
        return script

    def peak_bytes(self, pid: int) -> int:
        return int((self.root / str(pid) / ("memory.max_usage_in_bytes" if self.is_v1 else "memory.peak")).read_text())

    def remove(self) -> None:
        for group in [*filter(Path.is_dir, self.root.iterdir()), self.root]:
            group.rmdir()


def routes(limit: dict[str, Any]) -> dict[str, Any]:
    router = {"entryPoints": ["web"], "service": "ping@internal", "middlewares": ["limit"]}
    routers = {f"site{number}": {**router, "rule": f"Host(`site{number}.test`)"} for number in range(ROUTERS)}
    middleware = {"rateLimit": {**limit, "sourceCriterion": {"requestHeaderName": "X-Client"}}}
    return {"http": {"routers": routers, "middlewares": {"limit": middleware}}}


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), timeout=60)


def receive(connection: socket.socket, responses: int) -> bytes:
    """Reads until so many response heads are complete. No body here has an empty line."""
    data = b""
    while data.count(b"\r\n\r\n") < responses:
        # Otherwise each response would wake this process.
        time.sleep(0.001)
        if not (part := connection.recv(1 << 17)):
            raise Failure("the peer has closed the connection")
        data += part
    return data


def flood(cluster: list[Any], batches: int) -> None:
    with connect(cluster[0].web) as connection:
        for batch in range(1, batches + 1):
            connection.sendall(BATCH.replace(b"#", b"%04x:%04x" % divmod(batch, 1 << 16)))
            if failed := ROUTERS - receive(connection, ROUTERS).count(b"HTTP/1.1 200 "):
                raise Failure(f"{failed} of the first {batch * ROUTERS:,} clients did not get 200")
            if batch % PROGRESS_BATCHES == 0:
                check_alive(cluster)
                memory = megabytes([peer.resident("RssAnon") for peer in cluster])
                print(f"{batch * ROUTERS:,} clients: {memory} MB of anonymous memory", file=sys.stderr)


def check_alive(cluster: list[Any]) -> None:
    if any(peer.process.poll() is not None for peer in cluster):
        raise Failure("a peer has exited")


def check_enforced(port: int) -> None:
    """Needs several connections, because the fast limit only delays the requests of a single one."""
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(port)) for _ in range(GREEDY_CONNECTIONS)]
        for connection in connections:
            connection.sendall(REQUEST % (0, b"greedy") * GREEDY_REQUESTS)
        if not any(b"HTTP/1.1 429 " in receive(connection, GREEDY_REQUESTS) for connection in connections):
            raise Failure("a client far above the limit is not rejected")


def megabytes(sizes: list[int]) -> str:
    return "; ".join(f"{size / 1e6:.0f}" for size in sizes)


def serve(cluster: list[Any], name: str, clients: int) -> None:
    status, body = cluster[0].call("PUT", "/api/config?wait=all", routes(LIMITS[name]))
    if status not in {200, 201}:
        raise Failure(f"the routes are rejected: {body!r}")
    batches, start, own_cpu = -(-clients // ROUTERS), time.monotonic(), time.process_time()
    flood(cluster, batches)
    print(f"{name} limit: {batches * ROUTERS:,} clients served in {time.monotonic() - start:.0f} s")
    check_enforced(cluster[0].web)
    time.sleep(SETTLE_SECONDS)
    check_alive(cluster)
    cpu = "; ".join(f"{peer.cpu():.1f}" for peer in cluster)
    print(f"  CPU of each peer: {cpu} s; of the load generator: {time.process_time() - own_cpu:.1f} s")
    print(f"  anonymous memory {SETTLE_SECONDS} s later: {megabytes([it.resident('RssAnon') for it in cluster])} MB")
    # A cgroup is not charged for pages of the binary that another has read first.
    print(f"  peak resident memory, with the binary: {megabytes([it.resident('VmHWM') for it in cluster])} MB")


def holds(name: str, options: argparse.Namespace) -> bool:
    with tempfile.TemporaryDirectory(prefix="pontoon-clients-") as directory, ExitStack() as stack:
        cgroups = Cgroups(stack, options.cgroup or own_cgroup())
        launcher = cgroups.launcher(options.binary.resolve(), Path(directory), options.megabytes * 10**6)
        cluster = peers.cluster(launcher, directory)
        for peer in cluster:
            stack.callback(peer.kill)
        try:
            serve(cluster, name, options.clients)
        except (Failure, OSError) as error:
            # A killed process closes its connections before it has an exit status.
            time.sleep(1)
            print(f"{name} limit: FAILED: {error}; exit statuses: {[peer.process.poll() for peer in cluster]}")
            return False
        finally:
            peaks = megabytes([cgroups.peak_bytes(peer.process.pid) for peer in cluster])
            print(f"  peak of each cgroup, with its page cache: {peaks} of {options.megabytes} MB", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--clients", type=int, default=3_000_000, help="default: 3000000")
    parser.add_argument("--megabytes", type=int, default=256, help="the limit of each peer; default: 256")
    parser.add_argument("--limits", nargs="+", choices=LIMITS, default=list(LIMITS), help="default: both")
    parser.add_argument("--cgroup", type=Path, help="the parent of the new cgroups; default: that of this process")
    options = parser.parse_args()
    if min(options.clients, options.megabytes) < 1:
        parser.error("--clients and --megabytes must be at least 1")
    if not options.binary.is_file():
        parser.error(f"not found: {options.binary}")
    results = [holds(name, options) for name in options.limits]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
