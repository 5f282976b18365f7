"""Failures and maintenance behind an ECMP router, in IPv4 and IPv6 at once."""

from __future__ import annotations

import signal
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from .. import setups
from ..anycast import ADDRESSES, Anycast, blocks
from ..common import require, wait
from ..host import ETC, Host
from ..registry import drill
from ..services import UPSTREAM
from ..world import CURRENT, World

# Several times what the peers and the service need to act on a fault.
STABLE_SECONDS = 10
DOWNLOAD_ROUTES = f"""http:
  routers: {{download: {{rule: Host(`download.test`), entryPoints: [web], service: download}}}}
  services: {{download: {{loadBalancer: {{servers: [{{url: "http://{UPSTREAM}:81"}}]}}}}}}
"""


class EndlessResponse(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        with suppress(OSError):
            self.request.recv(4096)
            self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            while True:
                self.request.sendall(bytes(100))
                time.sleep(0.1)


class Download:
    def __init__(self, stream: socket.socket) -> None:
        # None while data arrives.
        self.end: OSError | None = None
        stream.sendall(b"GET / HTTP/1.1\r\nHost: download.test\r\n\r\n")
        require(b" 200 " in stream.recv(4096), "the download does not begin")
        threading.Thread(target=self._read, args=[stream], daemon=True).start()

    def _read(self, stream: socket.socket) -> None:
        try:
            while stream.recv(4096):
                pass
            self.end = ConnectionError("closed")
        except OSError as error:
            self.end = error


def start_downloads(anycast: Anycast, host: Host) -> list[Download]:
    server = socketserver.ThreadingTCPServer((UPSTREAM, 81), EndlessResponse)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    host.write("download.yml", DOWNLOAD_ROUTES)
    host.run("pontoon apply download.yml --name download")
    return [Download(anycast.connect_through(host, address)) for address in ADDRESSES]


@contextmanager
def unvisited(world: World, *hosts: Host) -> Iterator[None]:
    """These machines need not serve at their own addresses during the block."""
    for host in hosts:
        host.is_visited = False
    yield
    world.wait_served()
    for host in hosts:
        host.is_visited = True


def lose_power(world: World, anycast: Anycast, victim: Host, reason: str) -> None:
    """Behind a switch: the router sees no link go down, and gets no last packet."""
    with unvisited(world, victim):
        start = time.monotonic()
        with victim.out_of_vlan("public"), victim.out_of_vlan("private"):
            anycast.services[victim].power_off()
            wait(f"the router says `{reason}`", lambda: reason in anycast.session_errors(), pause_max=0.2)
            anycast.wait_withdrawn(victim, start)
        with anycast.losing_no_visitor():
            anycast.services[victim].boot()
            anycast.wait_return(victim)


def drain(world: World, anycast: Anycast, victim: Host) -> None:
    leave, come_back = blocks("Maintenance")[0].replace("edge-2", victim.name).splitlines()
    with anycast.losing_no_visitor():
        world.other(victim).run(leave)
        anycast.wait_routes(*world.others(victim))
        anycast.wait_served()
        world.other(victim).run(come_back)
        anycast.wait_return(victim)


def set_up(world: World, router_has_bfd: bool = True) -> Anycast:
    """The guide restarts every peer, so the leader is elected again."""
    leader = world.leader()
    anycast = Anycast(world, router_has_bfd)
    world.elect(leader)
    return anycast


@drill(chain=False)
def anycast_drain_and_power_loss(world: World, victim: Host) -> None:
    anycast = set_up(world)
    drain(world, anycast, victim)
    lose_power(world, anycast, victim, "BFD session down")


@drill(chain=False)
def anycast_power_loss_without_bfd(world: World, victim: Host) -> None:
    lose_power(world, set_up(world, router_has_bfd=False), victim, "Hold timer expired")


@drill(chain=False)
def anycast_frozen_process(world: World, victim: Host) -> None:
    anycast = set_up(world)
    assert victim.process
    with unvisited(world, victim):
        victim.process.send_signal(signal.SIGSTOP)
        anycast.wait_withdrawn(victim, time.monotonic())
        victim.process.send_signal(signal.SIGCONT)
        anycast.wait_return(victim)


@drill(chain=False)
def anycast_private_network_lost(world: World, victim: Host) -> None:
    """The servers are on that network too."""
    anycast = set_up(world)
    with unvisited(world, victim):
        with victim.out_of_vlan("private"):
            anycast.wait_withdrawn(victim, time.monotonic())
            with anycast.keeping_routes(), anycast.losing_no_visitor():
                time.sleep(STABLE_SECONDS)
        anycast.wait_return(victim)


@drill(chain=False)
def anycast_all_unfit_alike(world: World, victim: Host) -> None:
    """First the check commands of all peers fail, and then all lose their private network."""
    for host in world.hosts:
        host.write("check", f"#!/bin/sh\n[ ! -e {ETC}/unfit ]\n")
        host.prepare(f"install check {ETC}/check")
        host.configure("cluster", fitness={"check": f"{ETC}/check"})
    anycast = set_up(world)

    def require_routes_stay(grade: str) -> None:
        wait(f"all peers are {grade}", lambda: all(grade in host.get("/ready/fit").body for host in world.hosts))
        anycast.wait_routes(*world.hosts)
        with anycast.keeping_routes():
            time.sleep(STABLE_SECONDS)

    with anycast.losing_no_visitor():
        for host in world.hosts:
            host.write(f"{ETC}/unfit", "")
        require_routes_stay("failing")
        for host in world.hosts:
            host.path(f"{ETC}/unfit").unlink()
        wait("all peers are fit", lambda: all(host.get("/ready/fit").body == "fit\n" for host in world.hosts))
    with unvisited(world, *world.hosts):
        with ExitStack() as faults:
            for host in world.hosts:
                faults.enter_context(host.out_of_vlan("private"))
            require_routes_stay("degraded")
        anycast.wait_return(victim)


@drill(chain=False)
def anycast_rolling_restart(world: World, victim: Host) -> None:
    """The downloads of a peer that stops must end instead of hanging."""
    anycast = set_up(world)
    downloads = start_downloads(anycast, victim)
    with anycast.losing_no_visitor():
        for host in world.starting_with(victim):
            host.restart()
            anycast.wait_return(host)
    ends = [download.end for download in downloads]
    require(all(isinstance(end, ConnectionResetError) for end in ends), f"the downloads were not reset: {ends}")


@drill(setup=setups.previous_release)
def anycast_rolling_upgrade(world: World, victim: Host) -> None:
    anycast = set_up(world)
    downloads = start_downloads(anycast, victim)
    with anycast.keeping_routes(), anycast.losing_no_visitor():
        for host in world.starting_with(victim):
            host.install(CURRENT)
            host.upgrade()
            host.wait_ready()
            anycast.wait_served()
    ends = [download.end for download in downloads]
    require(not any(ends), f"a download has ended: {ends}")
