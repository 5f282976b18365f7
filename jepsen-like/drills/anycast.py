"""Anycast as its guide sets it up: BIRD on each machine, this namespace as the ECMP router, and visitors behind it."""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from kit import namespaces
from kit.processes import shell, spawn

from . import manual
from .anycast_services import Services
from .common import WORK, require, say, wait
from .host import Host
from .machine import PUBLIC
from .web import Request
from .world import World

IPV4, IPV6 = ADDRESSES = "192.0.2.80", "2001:db8:80::80"
ROUTER, PUBLIC6 = f"{PUBLIC}.100", "2001:db8:100:"
BIRD_CONF = "/etc/bird/bird.conf"
VISIT_PAUSE_SECONDS = 0.1
# Long enough for a busy machine, and for a lost SYN to be repeated.
VISIT_TIMEOUT_SECONDS = 10
# How late the drill may learn that a route has changed.
NOTICE_SECONDS = 0.5


def blocks(heading: str, language: str = "sh") -> list[str]:
    return manual.code_blocks("ANYCAST.md", heading, language)


def public6(host: Host) -> str:
    return f"{PUBLIC6}:1{host.public[-1]}"


def translate(text: str, host: Host | None = None) -> str:
    """Puts the drill's addresses in the place of the guide's. With `host`, the first peer's stand for its own."""
    if host:
        text = text.replace(f"{PUBLIC}.11", f"{PUBLIC}.1{host.public[-1]}").replace(f"{PUBLIC6}:11", public6(host))
    return re.sub(rf"{PUBLIC}\.1(\d?)\b", lambda found: f"{PUBLIC}.{found[1]}" if found[1] else ROUTER, text)


def next_hops(address: str) -> set[str]:
    family = "-6" if address == IPV6 else "-4"
    return set(re.findall(r"via (\S+)", shell(f"ip {family} route show {address}")))


@dataclass(frozen=True)
class Visit:
    address: str
    start: float
    end: float
    # Empty if it was served.
    failure: str


class Anycast:
    def __init__(self, world: World, router_has_bfd: bool = True) -> None:
        require(shutil.which("bird") and shutil.which("curl"), "this drill needs bird2 and curl")
        self._world = world
        self._visits: list[Visit] = []
        # When the router has changed its route to a shared address.
        self._changes: list[float] = []
        self._outside = ThreadPoolExecutor(1)
        self.services = {host: Services(host) for host in world.hosts}
        self._connect_visitors()
        self._start_router(router_has_bfd)
        for host in world.hosts:
            self._set_up(host)
        self.wait_routes(*world.hosts)
        for host in world.hosts:
            self._check(host, router_has_bfd)
        threading.Thread(target=self._watch_routes, daemon=True).start()
        for address in ADDRESSES:
            threading.Thread(target=self._visit, args=[address], daemon=True).start()
        self.wait_served()

    def _connect_visitors(self) -> None:
        shell("echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad", f"ip address add {PUBLIC6}:1/64 dev public nodad")
        network = self._outside.submit(namespaces.enter_new).result()
        namespaces.add_bridge("outside", "203.0.113.1", mac="02:00:00:00:01:02")
        shell("ip address add 2001:db8:200::1/64 dev outside nodad")
        namespaces.plug("outside", "visitors", network, "203.0.113.2")
        # A veth link hands the sender's own flow hash to the router, and TCP would change that at each timeout.
        inside = """ip address add 2001:db8:200::2/64 dev eth0 nodad
            ip route add default via 203.0.113.1; ip route add default via 2001:db8:200::1
            [ ! -e /proc/sys/net/core/txrehash ] || echo 0 > /proc/sys/net/core/txrehash"""
        self._outside.submit(shell, inside).result()
        for host in self._world.hosts:
            host.prepare(f"ip address add {public6(host)}/64 dev public nodad")
            host.prepare(f"ip route add default via {ROUTER}; ip route add default via {PUBLIC6}:1")

    def _start_router(self, has_bfd: bool) -> None:
        shell(*blocks("Set up the router"))
        configuration = translate(blocks("Set up the router", "text")[0])
        if not has_bfd:
            configuration = configuration.replace("protocol bfd {}", "").replace("bfd on;", "")
        (WORK / "router.conf").write_text(f"log stderr all;\n{configuration}debug protocols {{ states }};\n")
        spawn(["bird", "-f", "-c", WORK / "router.conf", "-s", WORK / "router.ctl"], "router.log")

    def _set_up(self, host: Host) -> None:
        files, start, _ = blocks("Set up each peer")
        self.services[host].follow(files)
        host.write(BIRD_CONF, translate(host.read(BIRD_CONF), host))
        (own,) = re.findall(r"publicAddresses: .*", translate(blocks("Set up each peer", "yaml")[0], host))
        host.configure("cluster", publicAddresses=None)
        host.edit(r"^cluster:\n", f"cluster:\n  {own}\n")
        # The proxy cannot start unless the addresses are there before it is ready.
        host.configure("entryPoints", shared4={"address": f"{IPV4}:8443"}, shared6={"address": f"[{IPV6}]:8443"})
        self.services[host].follow(start)

    def _check(self, host: Host, has_bfd: bool) -> None:
        (script,) = blocks("Check it")
        expected = rf"(?s)^fit\n.*{IPV4}/32 {IPV6}/128.*\n{IPV4}/32 .*\n{IPV6}/128 "
        expected += r".* Up .* Up " if has_bfd else ""
        wait(f"the checks pass on {host.name}", lambda: re.search(expected, host.attempt(script).stdout))

    def _watch_routes(self) -> None:
        monitor = subprocess.Popen(["ip", "-o", "monitor", "route"], stdout=subprocess.PIPE, text=True)
        for line in monitor.stdout or ():
            if any(address in line for address in ADDRESSES):
                self._changes.append(time.monotonic())

    def visitor_socket(self, address: str) -> socket.socket:
        return self._outside.submit(socket.socket, socket.AF_INET6 if address == IPV6 else socket.AF_INET).result()

    def _visit(self, address: str) -> None:
        """Each visit uses a new connection, and is never repeated."""

        def visit() -> None:
            start = time.monotonic()
            request = Request("http://http.test/", timeout=VISIT_TIMEOUT_SECONDS)
            response = request.send(address, self.visitor_socket(address))
            failure = "" if response.body.startswith("/http/") else f"{response.status} {response.body[:80]}"
            self._visits.append(Visit(address, start, time.monotonic(), failure))

        while True:
            threading.Thread(target=visit, daemon=True).start()
            time.sleep(VISIT_PAUSE_SECONDS)

    def connect_through(self, host: Host, address: str) -> socket.socket:
        """A visitor's connection that the router has sent to this machine."""

        def attempt() -> socket.socket | None:
            stream = self.visitor_socket(address)
            stream.settimeout(VISIT_TIMEOUT_SECONDS)
            is_connected = stream.connect_ex((address, 80)) == 0
            if is_connected and host.prepare(f"ss -Htn sport = :80 dport = :{stream.getsockname()[1]}"):
                return stream
            stream.close()
            return None

        return wait(f"a connection to {address} reaches {host.name}", attempt, pause_max=0.05)

    def wait_routes(self, *hosts: Host) -> None:
        wanted = {IPV4: {host.public for host in hosts}, IPV6: set(map(public6, hosts))}
        names = ", ".join(host.name for host in hosts)
        wait(f"the routes lead to {names}", lambda: {it: next_hops(it) for it in ADDRESSES} == wanted, pause_max=0.2)
        say(f"the routes lead to {names}")

    def wait_served(self, count: int = 20) -> None:
        """Waits until so many visits in a row, all begun from now on, have succeeded at each address."""
        start = time.monotonic()

        def is_served(address: str) -> bool:
            last = [it for it in self._visits if it.address == address and it.start > start][-count:]
            return len(last) == count and not any(visit.failure for visit in last)

        for address in ADDRESSES:
            wait(f"visitors of {address} are served", partial(is_served, address))

    def wait_withdrawn(self, host: Host, since: float) -> None:
        """Reports how long the router has kept the machine's routes. From then on, no visit may fail."""
        self.wait_routes(*self._world.others(host))
        with self.losing_no_visitor():
            seconds = self._changes[-1] - since
            self._world.recovery_seconds["anycast"] = max(seconds, self._world.recovery_seconds.get("anycast", 0))
            say(f"the router has dropped {host.name} after {seconds:.1f} s")

    def wait_return(self, host: Host) -> None:
        self.wait_routes(*self._world.hosts)
        for address in ADDRESSES:
            self.connect_through(host, address).close()
        self.wait_served()

    def session_errors(self) -> str:
        """Why the router's sessions have ended."""
        return shell(f"birdc -s {WORK}/router.ctl show protocols")

    @contextmanager
    def losing_no_visitor(self) -> Iterator[None]:
        """Only a request that is in flight while a route changes may fail, and only by a reset, as the guide says."""
        start = time.monotonic()
        yield
        self.wait_served()
        visits = [visit for visit in self._visits if visit.start > start]
        failed = [visit for visit in visits if visit.failure]
        lost = [visit for visit in failed if not self._was_moved(visit)]
        say(f"of {len(visits)} visits, {len(failed) - len(lost)} were reset by a change of route, and {len(lost)} lost")
        require(not lost, f"{len(lost)} visits have failed: {lost[:3]}")

    def _was_moved(self, visit: Visit) -> bool:
        is_reset = re.match(r"0 (ConnectionReset|BrokenPipe)Error", visit.failure)
        return bool(is_reset) and any(visit.start < time < visit.end + NOTICE_SECONDS for time in self._changes)

    @contextmanager
    def keeping_routes(self) -> Iterator[None]:
        changes = len(self._changes)
        yield
        require(len(self._changes) == changes, "a route has changed")
