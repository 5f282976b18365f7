"""Clusters of Pontoon and of etcd with one interface, and the kernel's counters of what they use (cluster_cost.py)."""

from __future__ import annotations

import importlib
import json
import os
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from failover_clusters import encode, wait
from presence_lab import run

# It has no type annotations, so the type checker must not follow the import.
peers: Any = importlib.import_module("peers")

CLIENT_HEADER = "X-Client"
START_SECONDS = 60
# Of one byte a second.
GB_PER_DAY = 86400 / 1e9
SECTOR_BYTES = 512


def mount_disk(stack: ExitStack, directory: Path) -> Path:
    """Mounts a new file system on a loop device, whose counters no other program changes."""
    image, disk = directory / "disk.img", directory / "disk"
    disk.mkdir()
    run(f"mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 {image} 2G")
    run(f"mount -o loop {image} {disk}")
    stack.callback(run, f"umount --lazy {disk}")
    return disk


class Cluster(ABC):
    def __init__(self, stack: ExitStack, disk: Path) -> None:
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=disk)))
        self.pids: list[int] = []
        self.client_ports: list[int] = []
        # Further ports whose traffic is not between members.
        self.other_ports: list[int] = []

    def connect(self, member: int) -> closing[HTTPConnection]:
        return closing(HTTPConnection("127.0.0.1", self.client_ports[member], timeout=30))

    def request(self, connection: HTTPConnection, client: str) -> int:
        self.send(connection, client)
        response = connection.getresponse()
        response.read()
        return response.status

    @abstractmethod
    def send(self, connection: HTTPConnection, client: str) -> None:
        """Sends the program's kind of request on behalf of a client."""

    def serves(self, member: int) -> bool:
        with suppress(OSError), self.connect(member) as connection:
            return self.request(connection, f"first-{member}") == 200
        return False

    def wait_until_serving(self) -> None:
        wait(lambda: all(map(self.serves, range(len(self.pids)))), START_SECONDS, "a member does not serve")


class Pontoon(Cluster):
    """Peers with one worker each, the API and metrics."""

    def __init__(self, stack: ExitStack, disk: Path, binary: Path, members: int) -> None:
        super().__init__(stack, disk)
        self.peers = peers.cluster(binary, self.directory, names=[f"peer{number}" for number in range(members)])
        for peer in self.peers:
            stack.callback(peer.kill)
            self.pids.append(peer.process.pid)
            self.client_ports.append(peer.web)
            self.other_ports.append(peer.api)

    def configure(self, routes: dict[str, Any], upstream: int) -> None:
        self.other_ports.append(upstream)
        status, body = self.peers[0].call("PUT", "/api/config", routes)
        if status not in {200, 201}:
            raise SystemExit(f"the routes are rejected: {body!r}")
        self.wait_until_serving()

    def send(self, connection: HTTPConnection, client: str) -> None:
        connection.request("GET", "/", headers={"Host": "site0.test", CLIENT_HEADER: client})


class Etcd(Cluster):
    """Members with default timings and pre-vote. Puts go through the JSON gateway."""

    def __init__(self, stack: ExitStack, disk: Path, keys: Path, members: int) -> None:
        super().__init__(stack, disk)
        ports = peers.free_ports(2 * members)
        self.client_ports = ports[:members]
        urls = {f"member{number}": f"https://127.0.0.1:{port}" for number, port in enumerate(ports[members:])}
        for (name, url), port in zip(urls.items(), self.client_ports):
            command = [
                "etcd",
                "--pre-vote",
                "--logger=zap",
                "--log-level=error",
                f"--name={name}",
                f"--data-dir={self.directory / name}",
                f"--listen-client-urls=http://127.0.0.1:{port}",
                f"--advertise-client-urls=http://127.0.0.1:{port}",
                f"--listen-peer-urls={url}",
                f"--initial-advertise-peer-urls={url}",
                f"--initial-cluster={','.join(map('='.join, urls.items()))}",
                "--peer-client-cert-auth",
                f"--peer-cert-file={keys}/cert.pem",
                f"--peer-key-file={keys}/key.pem",
                f"--peer-trusted-ca-file={keys}/cert.pem",
            ]
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.kill)
            self.pids.append(process.pid)
        self.wait_until_serving()

    def send(self, connection: HTTPConnection, client: str) -> None:
        connection.request("POST", "/v3/kv/put", json.dumps({"key": encode(client), "value": encode(client)}).encode())


def status_field(task: Path, name: str) -> int:
    return int((task / "status").read_text().split(f"\n{name}:")[1].split()[0])


class Meter:
    """Counts from its creation until the call of `figures`. The cluster must be alone in its network namespace."""

    COLUMNS = ("CPU, ms/s", "wake-ups/s", "memory, MB", "disk, GB/day", "packets/s", "traffic, GB/day")

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.disk_before = self.disk_bytes()
        ports = ",".join(map(str, cluster.client_ports + cluster.other_ports))
        rule = f"tcp sport != {{ {ports} }} tcp dport != {{ {ports} }} counter name members"
        chain = f"chain in {{ type filter hook input priority 0; {rule}; }}"
        run(f"nft table ip cost {{ counter members {{ }}; {chain}; }}")
        self.start, self.cpu_before, self.wakeups_before = time.monotonic(), self.cpu_seconds(), self.wakeups()

    def figures(self) -> list[float]:
        counter = json.loads(run("nft --json list counter ip cost members"))["nftables"][-1]["counter"]
        seconds = time.monotonic() - self.start
        member_seconds = seconds * len(self.cluster.pids)
        figures = [
            (self.cpu_seconds() - self.cpu_before) * 1e3 / member_seconds,
            sum(count - self.wakeups_before.get(task, 0) for task, count in self.wakeups().items()) / member_seconds,
            max(status_field(Path(f"/proc/{pid}"), "RssAnon") for pid in self.cluster.pids) * 1024 / 1e6,
            (self.disk_bytes() - self.disk_before) * GB_PER_DAY / member_seconds,
            counter["packets"] / seconds,
            counter["bytes"] * GB_PER_DAY / seconds,
        ]
        run("nft delete table ip cost")
        return figures

    def cpu_seconds(self) -> float:
        """Reads each process's CPU clock (see clock_getcpuclockid), which includes threads that have ended."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.cluster.pids)

    def wakeups(self) -> dict[Path, int]:
        """By thread. Those of a thread that has ended are lost."""
        counts = {}
        for pid in self.cluster.pids:
            for task in Path(f"/proc/{pid}/task").iterdir():
                with suppress(OSError):
                    counts[task] = status_field(task, "voluntary_ctxt_switches")
        return counts

    def disk_bytes(self) -> int:
        run(f"sync --file-system {self.cluster.directory}")
        device = self.cluster.directory.stat().st_dev
        counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        return int(counters[6]) * SECTOR_BYTES
