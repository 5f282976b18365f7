"""Failures and maintenance behind address records."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from ..host import Host
from ..records import TTL_SECONDS, Records, commands, from_the_guide
from ..registry import drill
from ..world import World

# Longer than a peer waits before it withdraws another one, or restores itself.
STABLE_SECONDS = 15


@contextmanager
def without_power(*hosts: Host) -> Iterator[None]:
    """No last packet leaves the machines."""
    with ExitStack() as faults:
        for host in hosts:
            faults.enter_context(host.out_of_vlan("public"))
            faults.enter_context(host.out_of_vlan("private"))
            host.kill()
        yield


def drain(world: World, records: Records, victim: Host) -> None:
    leave, come_back = (line.replace("edge-2", victim.name) for line in commands("Maintenance"))
    with records.losing_no_visitor():
        world.other(victim).run(leave)
        records.wait_published(*world.others(victim))
        # Unbound counts whole seconds, and a visit may have begun.
        time.sleep(TTL_SECONDS + 2)
        victim.restart()
        world.other(victim).run(come_back)
        records.wait_published(*world.hosts)


@drill(setup=from_the_guide)
def records_drain_and_power_loss(world: World, victim: Host) -> None:
    records, leader = Records(world), world.leader()
    drain(world, records, victim)
    world.elect(leader)
    with records.impairing(victim):
        start = time.monotonic()
        with without_power(victim):
            records.wait_withdrawn(victim, start)
            world.other(victim).wait_problem(f"records omit {victim.public} of {victim.name}")
        victim.start()


@drill(setup=from_the_guide)
def records_frozen_process(world: World, victim: Host) -> None:
    records = Records(world)
    assert victim.process
    with records.impairing(victim):
        victim.process.send_signal(signal.SIGSTOP)
        records.wait_withdrawn(victim, time.monotonic())
        victim.process.send_signal(signal.SIGCONT)


@drill(setup=from_the_guide)
def records_private_network_lost(world: World, victim: Host) -> None:
    """The servers are on that network too, so the victim must not restore its address."""
    records = Records(world)
    with records.impairing(victim), victim.out_of_vlan("private"):
        records.wait_withdrawn(victim, time.monotonic())
        with records.unchanged(), records.losing_no_visitor():
            time.sleep(STABLE_SECONDS)


@drill(setup=from_the_guide)
def records_peer_cut_off(world: World, victim: Host) -> None:
    """It can still serve, but sees that the others do too. So the two sides do not undo each other's writes."""
    records = Records(world)
    with records.losing_no_visitor(), records.impairing(victim), world.isolated(victim):
        records.wait_published(*world.others(victim))
        with records.unchanged():
            time.sleep(STABLE_SECONDS)


@drill(setup=from_the_guide)
def records_last_survivor(world: World, victim: Host) -> None:
    """The only machine that returns is the one that was withdrawn."""
    records, others = Records(world), world.others(victim)
    with records.impairing(*world.hosts):
        with without_power(victim):
            records.wait_published(*others)
        with without_power(*others):
            victim.start()
            records.wait_published(*world.hosts)
            with records.unchanged():
                time.sleep(STABLE_SECONDS)
        world.start(others)


@drill(setup=from_the_guide)
def records_rolling_upgrade_and_restart(world: World, victim: Host) -> None:
    records = Records(world)
    with records.unchanged():
        for host in world.starting_with(victim):
            host.restart()
            records.wait_served()
        with records.losing_no_visitor():
            for host in world.starting_with(victim):
                host.upgrade()
                host.wait_ready()
        time.sleep(STABLE_SECONDS)
