"""Address records as their guide sets them up: Knot holds the zone, and visitors ask Unbound."""

from __future__ import annotations

import base64
import os
import re
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager

from kit.processes import shell, spawn

from . import manual, setups
from .common import WORK, require, say, wait
from .host import ETC, Host
from .machine import PUBLIC
from .sites import Site, Source
from .steering import Visitor, is_served, resolve, start_unbound
from .world import World, join_commands

ZONE, NAME_SERVER = "example.com", f"{PUBLIC}.53"
NAMES = [ZONE, f"www.{ZONE}"]
TTL_SECONDS = 2
ZONE_FILE = f"""$TTL {TTL_SECONDS}
@ SOA ns admin 1 60 60 60 1
@ NS ns
ns A {NAME_SERVER}
@ A {PUBLIC}.1
* A {PUBLIC}.1
"""


def block(heading: str, language: str, number: int = 0) -> str:
    return manual.code_blocks("ADDRESS-RECORDS.md", heading, language)[number]


def commands(heading: str, number: int = 0) -> list[str]:
    return re.findall(r"(?m)^edge-\d# (.*)", block(heading, "console", number))


def with_key(text: str, key: str) -> str:
    return re.sub(r"\bKEY\b", key, text)


def start_knot(key: str) -> None:
    shell(f"ip address add {NAME_SERVER}/24 dev public")
    (WORK / f"{ZONE}.zone").write_text(ZONE_FILE)
    own = f"server:\n  rundir: {WORK}\n  listen: {NAME_SERVER}\ndatabase:\n  storage: {WORK}\n"
    own += f"template:\n  - id: default\n    storage: {WORK}\n"
    (WORK / "knot.conf").write_text(own + with_key(block("Your own name server", "yaml"), key))
    spawn(["knotd", "-c", WORK / "knot.conf"], "knot.log", WORK)
    wait("Knot serves the zone", lambda: resolve(NAME_SERVER, ZONE))


def from_the_guide(world: World) -> None:
    require(all(map(shutil.which, ["knotd", "kdig", "unbound"])), "this drill needs knot, knot-dnsutils and unbound")
    key, first = base64.b64encode(os.urandom(32)).decode(), world.hosts[0]
    start_knot(key)
    check = {"path": "/", "interval": "1s", "timeout": "1s"}
    world.sites["steered"] = Site("steered", Source.FILES, health_check=check)
    invitations = join_commands(first.run(with_key("\n".join(commands("Your own name server")), key)))
    world.use_token(first.read(f"{ETC}/admin.token").strip())
    setups.add_sources(world, first)
    setups.add_extensions(first)
    first.start()
    for host, line, invitation in zip(world.hosts[1:], commands("A new cluster", 1), invitations):
        world.join(host, line.replace("pontoon join TOKEN", invitation))
    setups.open_sites(world)
    start_unbound(ZONE, [NAME_SERVER])
    (status,) = commands("A new cluster", 2)
    expected = block("A new cluster", "console", 2).partition("\n")[2]
    wait("the status is that of the guide", lambda: world.hosts[2].attempt(status).stdout == expected)


def serial() -> str:
    return shell(f"kdig +short @{NAME_SERVER} {ZONE} SOA")


class Records:
    def __init__(self, world: World) -> None:
        self._world = world
        self._has_been_empty = False
        self.wait_published(*world.hosts)
        self._visitor = Visitor("address records", self._visit)
        self.wait_served()

    def _visit(self) -> bool:
        """A client may pick any address of the answer, so all must work."""
        self._has_been_empty |= not all(resolve(NAME_SERVER, name) for name in NAMES)
        addresses = resolve(name=NAMES[1])
        return bool(addresses) and all(map(is_served, addresses))

    def wait_published(self, *hosts: Host) -> None:
        expected = {host.public for host in hosts}
        what = f"the records name {', '.join(host.name for host in hosts)}"
        wait(what, lambda: all(resolve(NAME_SERVER, name) == expected for name in NAMES), 200, pause_max=0.1)
        say(what)
        require(not self._has_been_empty, "a name has had no address")

    def wait_served(self) -> float:
        """Waits until no visit has failed for longer than the TTL. Returns since when that is so."""

        def stable() -> float | None:
            since = self._visitor.served_since
            return since if since and since + TTL_SECONDS + 1 <= time.monotonic() else None

        time.sleep(TTL_SECONDS + 1)
        return wait("visitors are served", stable)

    def wait_withdrawn(self, victim: Host, start: float) -> None:
        """Reports the times since `start`."""
        self.wait_published(*self._world.others(victim))
        self._world.recovery_seconds["the provider's records"] = time.monotonic() - start
        self._world.recovery_seconds["Unbound"] = max(self.wait_served() - start, 0)

    @contextmanager
    def impairing(self, *hosts: Host) -> Iterator[None]:
        """These machines need not serve during the block. Afterwards they must return to the records."""
        for host in hosts:
            host.is_visited = False
        yield
        self.wait_published(*self._world.hosts)
        self.wait_served()
        self._world.wait_served()
        for host in hosts:
            host.is_visited = True

    @contextmanager
    def losing_no_visitor(self) -> Iterator[None]:
        before = self._visitor.failures
        yield
        self.wait_served()
        require(self._visitor.failures == before, f"{self._visitor.failures - before} visits have failed")

    @contextmanager
    def unchanged(self) -> Iterator[None]:
        before = serial()
        yield
        require(serial() == before, "the zone has changed")
