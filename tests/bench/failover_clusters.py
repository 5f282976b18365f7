"""Three Pontoon peers or three etcd members behind relays, with one interface for both (failover.py)."""

from __future__ import annotations

import base64
import hashlib
import http.client
import json
import secrets
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from failover_network import Network
from kit import waits
from kit.ports import free_ports
from kit.processes import spawn

MEMBERS = range(3)
SETTLE_SECONDS = 60.0
STATUS_SECONDS = 2.0


@dataclass
class Status:
    term: int
    leads: bool


def wait(condition: Callable[[], bool], seconds: float, what: str) -> None:
    waits.wait(what, condition, seconds, 0.02)


class Cluster(ABC):
    """Members with default timings. `snapshot_every` shortens the log, so that a returning member needs a snapshot."""

    def __init__(self, program: str, directory: Path, network: Network, snapshot_every: int | None) -> None:
        self.program, self.directory, self.network = program, directory, network
        self.snapshot_every = snapshot_every
        ports = free_ports(3 * len(MEMBERS))
        self.api_ports, self.peer_ports, self.relay_ports = ports[0::3], ports[1::3], ports[2::3]
        self.token = secrets.token_hex(16)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def command(self, member: int) -> list[str]:
        """Writes the files that a member needs, and returns its command line."""

    @abstractmethod
    def write(self, member: int, key: str, value: str, timeout: float) -> bool:
        """Returns whether the write was acknowledged."""

    @abstractmethod
    def has(self, member: int, key: str) -> bool:
        """Returns whether the member has applied a key, without asking the leader."""

    @abstractmethod
    def status(self, member: int) -> Status | None:
        """Returns None if the member does not respond."""

    def headers(self) -> dict[str, str]:
        return {"Content-Type": "application/json"}

    def call(self, member: int, method: str, path: str, body: object, timeout: float) -> Any:
        """Returns the JSON of a successful response, or None."""
        connection = http.client.HTTPConnection("127.0.0.1", self.api_ports[member], timeout=timeout)
        try:
            connection.request(method, path, None if body is None else json.dumps(body).encode(), self.headers())
            response = connection.getresponse()
            return json.load(response) if response.status in (200, 201) else None
        except (OSError, ValueError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def start(self, member: int) -> None:
        self.network.open(member, self.relay_ports[member], self.peer_ports[member])
        process = spawn(self.command(member), self.directory / f"{member}.log")
        self.processes[member] = process
        self.network.processes[member] = process.pid

    def kill(self, member: int) -> None:
        process = self.processes.pop(member)
        process.kill()
        self.network.close(member)
        process.wait()

    def stop(self, member: int) -> None:
        process = self.processes[member]
        process.terminate()
        wait(lambda: process.poll() is not None, SETTLE_SECONDS, "no exit on SIGTERM")
        self.kill(member)

    def term(self) -> int:
        return max((status.term for status in map(self.status, self.processes) if status), default=0)

    def settle(self) -> tuple[int, list[int]]:
        """Waits until all running members have a new write, and returns the leader and the followers."""
        key = f"settled-{secrets.token_hex(4)}"
        running = sorted(self.processes)
        wait(lambda: self.write(running[0], key, "1", STATUS_SECONDS), SETTLE_SECONDS, "no write")
        wait(lambda: all(self.has(member, key) for member in running), SETTLE_SECONDS, "a member is behind")
        leaders: list[int] = []

        def one_leads() -> bool:
            leaders[:] = [member for member in running if (status := self.status(member)) and status.leads]
            return len(leaders) == 1

        wait(one_leads, SETTLE_SECONDS, "no single leader")
        return leaders[0], [member for member in running if member != leaders[0]]


class Pontoon(Cluster):
    """A key is a middleware, and its value a response header."""

    def command(self, member: int) -> list[str]:
        secret, tokens = self.directory / "secret", self.directory / "tokens"
        if not secret.exists():
            secret.touch(0o600)
            secret.write_bytes(subprocess.check_output([self.program, "cluster", "secret"]))
            tokens.write_text(f"bench admin sha256:{hashlib.sha256(self.token.encode()).hexdigest()}\n")
        cluster: dict[str, object] = {
            "name": f"member-{member}",
            "address": f"127.0.0.1:{self.peer_ports[member]}",
            "advertise": f"127.0.0.1:{self.relay_ports[member]}",
            "dataDir": str(self.directory / str(member)),
            "secretFile": str(secret),
            "initialPeers": {f"member-{one}": f"127.0.0.1:{self.relay_ports[one]}" for one in MEMBERS},
        }
        if self.snapshot_every:
            cluster["snapshotThreshold"] = self.snapshot_every
        configuration = {
            "entryPoints": {"traefik": {"address": f"127.0.0.1:{self.api_ports[member]}"}},
            "api": {"insecure": True, "writable": True, "tokenFile": str(tokens)},
            "log": {"level": "INFO"},
            "cluster": cluster,
        }
        path = self.directory / f"{member}.yml"
        path.write_text(json.dumps(configuration))
        return [self.program, f"--configFile={path}"]

    def headers(self) -> dict[str, str]:
        return {**super().headers(), "Authorization": f"Bearer {self.token}"}

    def write(self, member: int, key: str, value: str, timeout: float) -> bool:
        body = {"headers": {"customResponseHeaders": {"X-Value": value}}}
        return self.call(member, "PUT", f"/api/config/http/middlewares/{key}", body, timeout) is not None

    def has(self, member: int, key: str) -> bool:
        return self.call(member, "GET", f"/api/http/middlewares/{key}@cluster", None, STATUS_SECONDS) is not None

    def status(self, member: int) -> Status | None:
        status = self.call(member, "GET", "/api/cluster", None, STATUS_SECONDS)
        return Status(status["term"], status.get("leader") == status["name"]) if status else None


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Etcd(Cluster):
    """etcd 3.4 with pre-vote, through its JSON gateway."""

    def command(self, member: int) -> list[str]:
        def url(port: int) -> str:
            return f"http://127.0.0.1:{port}"

        members = ",".join(f"member-{one}={url(self.relay_ports[one])}" for one in MEMBERS)
        return [
            self.program,
            "--pre-vote",
            f"--name=member-{member}",
            f"--data-dir={self.directory / str(member)}",
            f"--listen-client-urls={url(self.api_ports[member])}",
            f"--advertise-client-urls={url(self.api_ports[member])}",
            f"--listen-peer-urls={url(self.peer_ports[member])}",
            f"--initial-advertise-peer-urls={url(self.relay_ports[member])}",
            f"--initial-cluster={members}",
            *([f"--snapshot-count={self.snapshot_every}"] if self.snapshot_every else []),
        ]

    def write(self, member: int, key: str, value: str, timeout: float) -> bool:
        body = {"key": encode(key), "value": encode(value)}
        return self.call(member, "POST", "/v3/kv/put", body, timeout) is not None

    def has(self, member: int, key: str) -> bool:
        found = self.call(member, "POST", "/v3/kv/range", {"key": encode(key), "serializable": True}, STATUS_SECONDS)
        return bool(found and found.get("kvs"))

    def status(self, member: int) -> Status | None:
        status = self.call(member, "POST", "/v3/maintenance/status", {}, STATUS_SECONDS)
        if not status:
            return None
        return Status(int(status.get("raftTerm", 0)), status.get("leader") == status["header"]["member_id"])
