"""Visitors who do not choose a machine: they come through Unbound, or through a floating address."""

from __future__ import annotations

import re
import shutil
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from kit.processes import shell, spawn

from . import setups
from .common import WORK, require, say, wait
from .host import ETC, Host
from .machine import PUBLIC
from .sites import Site, Source
from .web import Request, Response, serve
from .world import World

ZONE = "edge.test"
# One for each machine, so that every victim holds one.
ON_SEGMENT = [f"{PUBLIC}.{number}" for number in (10, 11, 12)]
ROUTED = [f"203.0.113.{number}" for number in (10, 11, 12)]
CLOUD = f"{PUBLIC}.110"
HOOK = f"{ETC}/move-address"
CALL_SECONDS = 1
# Longer than a first attempt to give an address back.
STABLE_SECONDS = 20


def on_segment(world: World) -> None:
    install(world, [{"address": address, "interface": "public"} for address in ON_SEGMENT])


def previous_on_segment(world: World) -> None:
    setups.install_previous_package(world)
    for host in world.hosts:
        # The starter configuration of 0.4.0 has no API, and this setup does not run `cluster init`, which adds one.
        setups.configure(host, "api", insecure=True, writable=True)
    on_segment(world)


def in_cloud(world: World) -> None:
    """A router sends each address to the machine whose hook has called last."""
    shell(f"ip address add {CLOUD}/24 dev public; cd /proc/sys/net/ipv4; echo 1 > ip_forward")
    shell("cd /proc/sys/net/ipv4/conf; echo 0 | tee all/send_redirects public/send_redirects")
    serve(CLOUD, move_address)
    for host in world.hosts:
        host.prepare(f"ip route add 203.0.113.0/24 via {CLOUD}")
        write_hook(host)
    install(world, [{"address": it, "interface": "public", "hook": HOOK, "requireQuorum": True} for it in ROUTED])


def move_address(request: Request) -> Response:
    _, action, address = request.url.split("/")
    route = f"{address} via {request.source}"
    shell(f"ip route replace {route}" if action == "up" else f"ip route delete {route} || true")
    return Response(200, "")


def write_hook(host: Host, first: str = f"sleep {CALL_SECONDS}") -> None:
    """The call is made by a child of the hook."""
    host.write("hook", f'#!/bin/sh\n({first}; curl -sf "http://{CLOUD}/$1/$2") || exit 1\n')
    host.prepare(f"install hook {HOOK}.new; mv {HOOK}.new {HOOK}")


def install(world: World, floating: list[dict[str, object]]) -> None:
    require(shutil.which("unbound") and shutil.which("curl"), "this drill needs unbound and curl")
    check = {"path": "/", "interval": "1s", "timeout": "1s"}
    world.sites["steered"] = Site("steered", Source.FILES, health_check=check)
    setups.write_by_hand(world)
    for host in world.hosts:
        host.environment["CAPABILITIES"] = ",+net_admin,+net_raw"
        host.configure("cluster", initialPeers={peer.name: f"{peer.private}:7300" for peer in world.hosts})
        host.configure("cluster", publicAddresses=[host.public], dns={"zone": ZONE, "ttl": "1s"})
        host.configure("cluster", floatingAddresses=floating)
    world.start(world.hosts)
    setups.open_sites(world)
    start_unbound(ZONE, [host.public for host in world.hosts])


def start_unbound(zone: str, name_servers: list[str]) -> None:
    server = 'username: ""\nchroot: ""\npidfile: ""\nuse-syslog: no\nmodule-config: iterator\n'
    server += "local-zone: test. nodefault"
    stubs = "".join(f"stub-addr: {address}\n" for address in name_servers)
    (WORK / "unbound.conf").write_text(f"server:\n{server}\nstub-zone:\nname: {zone}\n{stubs}")
    spawn(["unbound", "-d", "-c", WORK / "unbound.conf"], "unbound.log", WORK)


def resolve(server: str = "127.0.0.1", name: str = f"www.{ZONE}") -> set[str]:
    """By default through Unbound. The timeout is that of the C library."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in f"{name}.".split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as client, suppress(OSError):
        client.settimeout(5)
        client.sendto(struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack(">2H", 1, 1), (server, 53))
        records = re.findall(rb"\xc0\x0c\x00\x01\x00\x01....\x00\x04(....)", client.recv(512), re.DOTALL)
        return set(map(socket.inet_ntoa, records))
    return set()


def is_served(address: str) -> bool:
    return Request("http://steered.test/", timeout=1).send(address).body == "/steered/1/"


def held_by(host: Host) -> list[str]:
    output = host.prepare("ip -oneline address")
    return [address for address in ON_SEGMENT + ROUTED if f" {address}/" in output]


class Visitor:
    """Makes five visits a second, each on a new connection."""

    def __init__(self, name: str, visit: Callable[[], bool]) -> None:
        self.failures = 0
        # When the current series of successful visits began.
        self.served_since: float | None = None
        threading.Thread(target=self._run, args=[name, visit], daemon=True).start()

    def _run(self, name: str, visit: Callable[[], bool]) -> None:
        while True:
            succeeded = visit()
            self.failures += not succeeded
            if succeeded != (self.served_since is not None):
                say(f"visitors through {name} are {'served' if succeeded else 'NOT served'}")
                self.served_since = time.monotonic() if succeeded else None
            time.sleep(0.2)


class Steering:
    def __init__(self, world: World, addresses: list[str]) -> None:
        self._world = world
        # Each answer that the resolver has given.
        self.answers: set[frozenset[str]] = set()
        self.moves = 0
        self.overlaps: list[str] = []
        self.wait_spread()
        threading.Thread(target=self._watch_addresses, args=[addresses], daemon=True).start()
        self.floating = [Visitor(address, partial(is_served, address)) for address in addresses]
        self._paths = {"DNS": [Visitor("DNS", self._visit_by_name)], "floating addresses": self.floating}
        # Peers only trust probes that have passed before.
        self.wait_served(5)
        require(not self.moves, "addresses move without a fault: is this machine too busy for the heartbeats?")

    def _visit_by_name(self) -> bool:
        """A client may pick any address of the answer, so all must work."""
        addresses = resolve()
        self.answers.add(frozenset(addresses))
        return bool(addresses) and all(map(is_served, addresses))

    def _watch_addresses(self, addresses: list[str]) -> None:
        """One socket reports the changes and renewals of all machines, in the kernel's order."""
        holders: dict[str, set[str]] = {}
        monitor = subprocess.Popen(["ip", "-o", "monitor", "address", "all-nsid"], stdout=subprocess.PIPE, text=True)
        for line in monitor.stdout or ():
            event = re.match(r"\[nsid (\d+)\](Deleted)?.* inet ([^/]+)/32", line)
            if event and event[3] in addresses:
                current = holders.setdefault(event[3], {event[1]})
                if event[2]:
                    current.discard(event[1])
                elif event[1] not in current:
                    say(f"{event[3]} moves")
                    self.moves += 1
                    self.overlaps += [line] if current else []
                    current.add(event[1])

    def wait_spread(self) -> None:
        hosts = self._world.hosts
        wait("DNS names all machines", lambda: resolve() == {host.public for host in hosts}, 400)
        wait("each machine holds one address", lambda: all(len(held_by(host)) == 1 for host in hosts), 400)

    def wait_served(self, seconds: float) -> dict[str, float]:
        """Waits until no visit has failed for `seconds`. Returns since when each path has worked."""
        time.sleep(seconds)

        def stable() -> dict[str, float] | None:
            now = time.monotonic()
            since = {path: max(it.served_since or now for it in group) for path, group in self._paths.items()}
            return since if max(since.values()) + seconds <= now else None

        return wait(f"all visitors are served for {seconds} s", stable)

    def measure(self) -> None:
        """Reports the time from now until visitors are served again."""
        start = time.monotonic()
        for path, since in self.wait_served(STABLE_SECONDS).items():
            self._world.recovery_seconds[path] = max(since - start, self._world.recovery_seconds.get(path, 0))

    @contextmanager
    def impairing(self, *hosts: Host) -> Iterator[None]:
        """These machines need not serve during the block. Afterwards they must get their share back."""
        for host in hosts:
            host.is_visited = False
        yield
        self.wait_spread()
        self.wait_served(2)
        self._world.wait_served()
        for host in hosts:
            host.is_visited = True

    def require_exclusive(self) -> None:
        require(not self.overlaps, f"an address had two holders: {self.overlaps}")
