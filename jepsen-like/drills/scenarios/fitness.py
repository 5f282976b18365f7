"""Fitness where the evidence is thin: two peers, a blind prober, a peer that has not joined."""

from __future__ import annotations

import time

from ..common import require, wait
from ..host import Host
from ..registry import drill
from ..steering import ON_SEGMENT, Steering, held_by, on_segment, resolve
from ..world import World


def wait_fitness(host: Host, status: int, text: str) -> None:
    def responds() -> bool:
        response = host.get("/ready/fit")
        return response.status == status and response.body.strip() == text

    wait(f"/ready/fit of {host.name} returns {status} {text}", responds)


@drill(setup=on_segment)
def leader_without_public_link(world: World, victim: Host) -> None:
    steering = Steering(world, ON_SEGMENT)
    world.elect(victim)
    with steering.impairing(victim), victim.unplugged("public"):
        start = time.monotonic()
        world.leader(world.others(victim))
        world.recovery_seconds["a new leader"] = time.monotonic() - start
        wait_fitness(victim, 503, "down (link)")
        victim.wait_problem("public has no carrier")
        victim.run("pontoon cluster status")


@drill(setup=on_segment)
def public_address_deleted(world: World, victim: Host) -> None:
    """The route to the segment goes with the address, so the floating address must move too."""
    steering = Steering(world, ON_SEGMENT)
    with steering.impairing(victim):
        victim.run(f"ip address delete {victim.public}/24 dev public")
        steering.measure()
        wait_fitness(victim, 503, "down (address)")
        victim.run(f"ip address add {victim.public}/24 dev public")


@drill(setup=on_segment)
def one_of_two_out_of_vlan(world: World, victim: Host) -> None:
    """The two fail each other's probes, so only their visitors show which one is broken."""
    steering, stopped = Steering(world, ON_SEGMENT), world.other(victim)
    with steering.impairing(victim, stopped):
        stopped.stop()
        steering.wait_served(5)
        with victim.out_of_vlan("public"):
            steering.measure()
        stopped.start()
    steering.require_exclusive()


@drill(setup=on_segment)
def prober_without_outgoing_connections(world: World, victim: Host) -> None:
    steering = Steering(world, ON_SEGMENT)
    rule = "iif lo ipproto tcp dport 80-443 to {} prohibit"
    rules = [rule.format(address) for address in ON_SEGMENT + [host.public for host in world.hosts]]
    victim.run("; ".join(f"ip rule add {it}" for it in rules))
    steering.wait_served(10)
    victim.run("; ".join(f"ip rule delete {it}" for it in rules))
    require(not steering.moves, f"addresses have moved {steering.moves} times")
    require(len(steering.answers) == 1, f"DNS answers have changed: {steering.answers}")


@drill(setup=on_segment)
def reinstalled_peer_attracts_nobody(world: World, victim: Host) -> None:
    steering = Steering(world, ON_SEGMENT)
    with steering.impairing(victim), world.isolated(victim):
        victim.lose_data()
        victim.launch()
        wait_fitness(victim, 503, "unready (readiness)")
        steering.wait_served(10)
        require(victim.public not in resolve(victim.public), f"{victim.name} names itself")
        require(not held_by(victim), f"{victim.name} holds an address")


@drill("take a running peer out of traffic", setup=on_segment)
def drain_peer(world: World, victim: Host) -> None:
    steering, (second, last) = Steering(world, ON_SEGMENT), world.others(victim)
    with steering.impairing(victim):
        for host in [victim, second]:
            last.run(f"pontoon cluster drain {host.name}")
        last.fails(f"pontoon cluster drain {last.name}", "is the last peer")
        wait(f"{last.name} has all clients", lambda: resolve() == {last.public} and held_by(last) == ON_SEGMENT)
        steering.wait_served(2)
        steering.answers.clear()
        moves = steering.moves
        victim.restart()
        wait_fitness(victim, 503, "drained (drain)")
        steering.wait_served(10)
        require(steering.moves == moves, "a restart of a drained peer has moved an address")
        require(len(steering.answers) == 1, f"DNS answers have changed: {steering.answers}")
        for host in [victim, second]:
            host.run(f"pontoon cluster undrain {host.name}")
    steering.require_exclusive()
