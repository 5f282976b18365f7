#!/usr/bin/env python3
"""Measures three peers that hold many certificates: memory, restart, handshakes, writes and a change of the leader.

usage: tests/bench/certificates.py PROGRAM [COUNT ...]

The certificates have P-256 keys and the size of Let's Encrypt's. Needs the Python package `cryptography`.
"""

from __future__ import annotations

import argparse
import base64
import datetime
import json
import random
import socket
import ssl
import statistics
import sys
import tempfile
import time
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from failover_clusters import MEMBERS, Pontoon, wait
from failover_network import Network
from kit.ports import free_ports
from kit.processes import kill, spawn
from kit.waits import Failure

HANDSHAKES = 3000
WRITES = 200
PART = 2000
# A peer is idle when it uses less than this share of a core for a second.
IDLE = 0.05


def certificate(name: str, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey, padding: int) -> bytes:
    now = datetime.datetime.now(datetime.timezone.utc)
    filler = x509.UnrecognizedExtension(x509.ObjectIdentifier("2.999.1"), random.randbytes(padding))
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]))
        .issuer_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ca.test")]))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=89))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .add_extension(filler, critical=False)
    )
    return builder.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def host(number: int) -> str:
    return f"shop.customer-{number}.test"


def certificates(count: int) -> list[dict[str, object]]:
    """Entries of an acme.json."""
    signer = ec.generate_private_key(ec.SECP256R1())
    chain = certificate("ca.test", signer, signer, 800)
    entries: list[dict[str, object]] = []
    for number in range(count):
        key = ec.generate_private_key(ec.SECP256R1())
        pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        leaf = certificate(host(number), key, signer, 520)
        encoded = {"certificate": base64.b64encode(leaf + chain).decode(), "key": base64.b64encode(pem).decode()}
        entries.append({"domain": {"main": host(number)}, **encoded})
    return entries


class Peers(Pontoon):
    """With a TLS entry point and an on-demand resolver, connected without relays."""

    def __init__(self, program: str, directory: Path, network: Network) -> None:
        super().__init__(program, directory, network, None)
        self.relay_ports = self.peer_ports
        self.tls_ports = free_ports(len(MEMBERS))
        self.client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.client.check_hostname = False
        self.client.verify_mode = ssl.CERT_NONE

    def start(self, member: int) -> None:
        command = self.command(member)
        path = self.directory / f"{member}.yml"
        configuration = json.loads(path.read_text())
        configuration["entryPoints"]["secure"] = {"address": f"127.0.0.1:{self.tls_ports[member]}"}
        acme = {"caServer": "https://127.0.0.1:9/", "tlsChallenge": {}, "onDemand": {"allowList": True}}
        configuration["certificatesResolvers"] = {"le": {"acme": acme}}
        path.write_text(json.dumps(configuration))
        self.processes[member] = spawn(command, self.directory / f"{member}.log")

    def kill(self, member: int) -> None:
        kill(self.processes.pop(member))

    def serves(self, member: int, name: str) -> bool:
        try:
            plain = socket.create_connection(("127.0.0.1", self.tls_ports[member]), timeout=10)
            with self.client.wrap_socket(plain, server_hostname=name) as stream:
                return name.encode() in (stream.getpeercert(binary_form=True) or b"")
        except OSError:
            return False

    def cpu(self, member: int) -> float:
        """Seconds, from the process's CPU clock (clock_getcpuclockid)."""
        return time.clock_gettime((~self.processes[member].pid << 3) | 2)

    def megabytes(self, field: str) -> float:
        """The largest value of a field of /proc/PID/status."""
        statuses = [Path(f"/proc/{process.pid}/status").read_text() for process in self.processes.values()]
        return max(int(status.split(f"{field}:")[1].split()[0]) for status in statuses) * 1024 / 1e6

    def until_idle(self, member: int) -> float:
        """Seconds until the first idle second begins."""
        start = time.monotonic()
        while (begin := time.monotonic()) < start + 300:
            before = self.cpu(member)
            time.sleep(1)
            if self.cpu(member) - before < IDLE:
                return begin - start
        raise Failure("a peer does not become idle")

    def handshake_cost(self, member: int, names: list[str]) -> float:
        """Microseconds of the peer's CPU for each."""
        before = self.cpu(member)
        if not all(self.serves(member, name) for name in names):
            raise Failure("a wrong certificate is served")
        return (self.cpu(member) - before) / len(names) * 1e6

    def write_time(self, member: int, number: int) -> float:
        start = time.monotonic()
        if not self.write(member, "timed", str(number), 10):
            raise Failure("a write failed")
        return (time.monotonic() - start) * 1000

    def load(self, entries: list[dict[str, object]]) -> float:
        """Starts the peers and imports certificates; returns the seconds that the import took."""
        for member in MEMBERS:
            self.start(member)
        leader, _ = self.settle()
        wait(lambda: self.call(leader, "GET", "/api/cluster", None, 2)["level"] >= 4, 60, "no records")
        start = time.monotonic()
        for first in range(0, len(entries), PART):
            part = entries[first : first + PART]
            response = self.call(leader, "POST", "/api/certificates/import", {"le": {"Certificates": part}}, 120)
            if not response or len(response["taken"]) != len(part):
                raise Failure("an import failed")
        seconds = time.monotonic() - start
        for member in MEMBERS:
            self.until_idle(member)
        return seconds


def compare(peers: Peers, baseline: Peers, count: int) -> dict[str, str]:
    """Alternates between both clusters, so that both meet the same noise."""
    (leader, _), (other, _) = peers.settle(), baseline.settle()
    names = [host(number) for number in random.sample(range(count), min(count, HANDSHAKES))]
    costs: list[tuple[float, float, float]] = []
    for first in range(0, len(names), 200):
        part = names[first : first + 200]
        alone = baseline.handshake_cost(other, [host(0)] * len(part))
        costs.append((peers.handshake_cost(leader, part), peers.handshake_cost(leader, part), alone))
    writes = [(peers.write_time(leader, number), baseline.write_time(other, number)) for number in range(WRITES)]
    return {
        "handshake, us of CPU: first for a name / later / with one certificate": " / ".join(
            f"{statistics.median(column):.0f}" for column in zip(*costs, strict=True)
        ),
        "configuration write, median ms / with one certificate": " / ".join(
            f"{statistics.median(column):.2f}" for column in zip(*writes, strict=True)
        ),
    }


def measure(peers: Peers, baseline: Peers, entries: list[dict[str, object]]) -> dict[str, str]:
    results = {"import, s": f"{peers.load(entries):.1f}"}
    results |= compare(peers, baseline, len(entries))
    results["memory of the largest peer, MB"] = f"{peers.megabytes('VmRSS'):.0f}"
    results["its peak during the import, MB"] = f"{peers.megabytes('VmHWM'):.0f}"
    leader, (follower, _) = peers.settle()
    peers.kill(follower)
    start = time.monotonic()
    peers.start(follower)
    wait(lambda: peers.serves(follower, host(len(entries) - 1)), 120, "no certificate")
    wait(lambda: peers.call(follower, "GET", "/api/ready", None, 2) is not None, 120, "not ready")
    results["ready after kill -9, s"] = f"{time.monotonic() - start:.1f}"
    peers.settle()
    start = time.monotonic()
    peers.kill(leader)
    leader, _ = peers.settle()
    elected = time.monotonic() - start
    results["new leader idle, s after the kill"] = f"{elected + peers.until_idle(leader):.1f}"
    results["memory of the largest peer then, MB"] = f"{peers.megabytes('VmRSS'):.0f}"
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("counts", nargs="*", type=int, default=[10_000, 100_000])
    arguments = parser.parse_args()
    print(f"generating {max(arguments.counts)} certificates", file=sys.stderr)
    entries, network = certificates(max(arguments.counts)), Network(len(MEMBERS), per_link=False)
    for count in arguments.counts:
        with tempfile.TemporaryDirectory() as one, tempfile.TemporaryDirectory() as other:
            peers, baseline = (Peers(arguments.program, Path(directory), network) for directory in (one, other))
            try:
                baseline.load(entries[:1])
                for what, result in measure(peers, baseline, entries[:count]).items():
                    print(f"{count} certificates: {what}: {result}", flush=True)
            finally:
                for cluster in (peers, baseline):
                    for member in list(cluster.processes):
                        cluster.kill(member)
    network.shut_down()


if __name__ == "__main__":
    main()
