"""Half-broken machines, from which DNS answers and floating addresses must lead visitors away."""

from __future__ import annotations

import time
from contextlib import AbstractContextManager, closing
from http.client import HTTPConnection

from kit.processes import shell

from ..common import require, wait
from ..host import Host
from ..registry import drill
from ..services import UPSTREAM
from ..steering import (
    ON_SEGMENT,
    ROUTED,
    STABLE_SECONDS,
    Steering,
    held_by,
    in_cloud,
    on_segment,
    previous_on_segment,
    resolve,
    write_hook,
)
from ..world import CURRENT, World


def survive(world: World, victim: Host, fault: AbstractContextManager[None]) -> None:
    steering = Steering(world, ON_SEGMENT)
    with steering.impairing(victim), fault:
        steering.measure()
    steering.require_exclusive()


@drill(setup=on_segment)
def public_link_down(world: World, victim: Host) -> None:
    survive(world, victim, victim.unplugged("public"))


@drill(setup=on_segment)
def private_link_down(world: World, victim: Host) -> None:
    """Resolvers still reach the victim, which must name the others, also after a restart."""
    steering, others = Steering(world, ON_SEGMENT), {host.public for host in world.others(victim)}
    with steering.impairing(victim), victim.unplugged("private"):
        steering.measure()
        victim.kill()
        victim.start()
        wait(f"{victim.name} names only the other machines", lambda: resolve(victim.public) == others)
        steering.wait_served(10)
    steering.require_exclusive()


@drill(setup=on_segment)
def no_route_to_servers(world: World, victim: Host) -> None:
    """The victim relays, so it keeps its share of the visitors."""
    steering = Steering(world, ON_SEGMENT)
    with steering.impairing(victim), victim.cut_from(UPSTREAM):
        steering.measure()
        steering.wait_spread()
    steering.require_exclusive()


@drill(setup=on_segment)
def no_route_to_servers_without_relay(world: World, victim: Host) -> None:
    victim.configure("cluster", relayFallback=False)
    victim.restart()
    survive(world, victim, victim.cut_from(UPSTREAM))


@drill(setup=on_segment)
def port_out_of_vlan(world: World, victim: Host) -> None:
    survive(world, victim, victim.out_of_vlan("public"))


@drill(setup=on_segment)
def peer_accepts_nothing(world: World, victim: Host) -> None:
    survive(world, victim, victim.not_accepting())


@drill(setup=on_segment)
def flapping_link(world: World, victim: Host) -> None:
    steering = Steering(world, ON_SEGMENT)
    with steering.impairing(victim):
        start, moves = time.monotonic(), steering.moves
        for _ in range(5):
            with victim.unplugged("public"):
                time.sleep(3)
            time.sleep(7)
        require(steering.moves == moves + 1, f"five failures of a link made {steering.moves - moves} moves")
        for path, since in steering.wait_served(1).items():
            world.recovery_seconds[path] = max(since - start, 0)
    steering.require_exclusive()


@drill(setup=on_segment)
def all_servers_down(world: World, victim: Host) -> None:
    """Nothing moves, although the peers notice the failure and the recovery at different times."""
    steering = Steering(world, ON_SEGMENT)
    with steering.impairing(*world.starting_with(victim)):
        shell(f"ip address delete {UPSTREAM}/24 dev private")
        time.sleep(STABLE_SECONDS)
        require(not any(visitor.served_since for visitor in steering.floating), "the servers are not down")
        shell(f"ip address add {UPSTREAM}/24 dev private")
        steering.measure()
    require(not steering.moves, f"addresses have moved {steering.moves} times")
    require(len(steering.answers) == 1, f"DNS answers have changed: {steering.answers}")


@drill(setup=in_cloud)
def failing_hook(world: World, victim: Host) -> None:
    """The first choice for the address of a dead machine has an expired key. Its own address stays attached."""
    steering, successor = Steering(world, ROUTED), world.other(victim)
    attached = held_by(successor)
    with steering.impairing(victim):
        write_hook(successor, "exit 1")
        victim.kill()
        steering.measure()
        successor.wait_problem("move-address up` failed")
        require(attached[0] in held_by(successor), "a failed repetition of `up` has moved an address")
        write_hook(successor)
        victim.start()


@drill(setup=in_cloud)
def late_cloud_call(world: World, victim: Host) -> None:
    """A former holder's request reaches the cloud after its successor's."""
    steering = Steering(world, ROUTED)
    shell(f"ip route replace {held_by(victim)[0]} via {world.spare.public}")
    steering.measure()


@drill(setup=in_cloud)
def planned_moves_in_cloud(world: World, victim: Host) -> None:
    """A restart, and a drain while the cloud's API is down. A move only breaks the visit that is in flight."""
    steering = Steering(world, ROUTED)
    for host in world.hosts:
        write_hook(host, "sleep 5")
    before = sum(visitor.failures for visitor in steering.floating)
    with steering.impairing(victim):
        victim.restart()
    for host in world.hosts:
        write_hook(host, "exit 1")
    victim.run(f"pontoon cluster drain {victim.name}")
    time.sleep(45)
    victim.run(f"pontoon cluster undrain {victim.name}")
    failures = sum(visitor.failures for visitor in steering.floating) - before
    require(failures <= 2, f"{failures} visits have failed in two moves")


@drill(setup=on_segment)
def upgrade_keeps_floating_addresses(world: World, victim: Host) -> None:
    steering = Steering(world, ON_SEGMENT)
    for host in [*world.starting_with(victim), victim]:
        with closing(HTTPConnection(held_by(host)[0], timeout=30)) as upload:
            upload.request("POST", "/", headers={"Host": "steered.test", "Content-Length": "1"})
            host.upgrade()
            time.sleep(5)
            upload.send(b"x")
            require(upload.getresponse().status == 200, "an upload to the floating address has failed")
        require(not steering.moves, f"addresses have moved {steering.moves} times")
    require(len(steering.answers) == 1, f"DNS answers have changed: {steering.answers}")


@drill(setup=previous_on_segment)
def mixed_releases_share_addresses(world: World, victim: Host) -> None:
    """Peers of the previous release take the address of one that is unfit, and give theirs to one that is fit."""
    steering = Steering(world, ON_SEGMENT)
    *upgraded, old = world.starting_with(victim)
    for host in upgraded:
        with steering.impairing(host):
            host.stop()
            host.install(CURRENT)
            host.configure("cluster", fitness={"check": "/usr/local/bin/check"})
            host.prepare("ln -s /bin/true /usr/local/bin/check")
            host.start()
        with steering.impairing(host):
            host.run("ln -sf /bin/false /usr/local/bin/check")
            wait_without_address(host)
            steering.wait_served(5)
            host.run("ln -sf /bin/true /usr/local/bin/check")
    for host in [old, victim]:
        with steering.impairing(host), world.isolated(host):
            wait_without_address(host)
            steering.wait_served(5)
    require(steering.moves, "no move was observed")
    steering.require_exclusive()


def wait_without_address(host: Host) -> None:
    wait(f"{host.name} holds no address", lambda: not held_by(host))
