"""Peers that are set up wrongly, and the remedies that their messages advise."""

from __future__ import annotations

from .. import setups
from ..common import require
from ..host import DATA, ETC, SECRET, Host
from ..registry import drill
from ..world import World


@drill("Peers differ in entry points")
def entry_points_differ(world: World, victim: Host) -> None:
    victim.configure("entryPoints", extra={"address": ":8000"})
    victim.restart()
    world.elect(victim)
    world.other(victim).wait_problem("same `entryPoints`")
    victim.configure("entryPoints", extra=None)
    victim.restart()
    world.other(victim).wait_resolved("entryPoints")


@drill("Peers differ in entry points")
def token_files_differ(world: World, victim: Host) -> None:
    path = f"{ETC}/tokens"
    victim.write(path, f"{victim.read(path)}extra read sha256:{'0' * 64}\n")
    world.other(victim).wait_problem("same `api.tokenFile`")
    world.other(victim).copy(path, victim)
    world.other(victim).wait_resolved("tokenFile")


@drill("A peer `has a different cluster secret`")
def secret_differs(world: World, victim: Host) -> None:
    victim.lose_data()
    victim.run(f"pontoon cluster secret > {SECRET}")
    victim.launch()
    world.other(victim).wait_problem("same `cluster.secretFile`, and restart")
    world.other(victim).copy(SECRET, victim)
    victim.restart()


@drill()
def secret_replaced_in_one_step(world: World, victim: Host) -> None:
    old, new = victim.read(SECRET), victim.prepare("pontoon cluster secret")
    victim.stop()
    victim.write(SECRET, new)
    victim.launch()
    victim.wait_message("add that secret as another line")
    victim.write(SECRET, old + new)
    victim.restart()
    victim.write(SECRET, old)
    victim.restart()


@drill("A running peer is cloned")
def peer_cloned(world: World, victim: Host) -> None:
    clone, leader = world.spare, world.leader()
    victim.stop()
    victim.copy(ETC, clone)
    victim.copy(DATA, clone)
    victim.start()
    world.elect(leader)
    clone.configure("cluster", advertise=f"{clone.private}:7300", initialPeers=None, join=[f"{victim.private}:7300"])
    clone.launch()
    clone.wait_message("empty data directory and a unique name")
    world.edit("api")
    world.watch(10)
    require(not clone.is_ready(), "the clone is ready")
    clone.lose_data()
    clone.configure("cluster", name=world.name_spare())
    clone.start()
    world.wait_members([*world.hosts, clone])
    world.retire_spare()


@drill("Another cluster with the same secret", chain=False)
def other_cluster_at_the_address(world: World, victim: Host) -> None:
    stranger, address = world.spare, victim.private
    stranger.run(f"pontoon cluster init --advertise {address}")
    victim.copy(SECRET, stranger)
    victim.kill()
    victim.move_to(stranger.private)
    stranger.move_to(address)
    stranger.is_visited = False
    stranger.launch()
    world.leader().wait_message("(another|different|other) cluster")
    world.edit("api", "http")
    stranger.kill()
    stranger.move_to(victim.private)
    victim.move_to(address)
    victim.start()


@drill("A new cluster is waiting", setup=setups.write_by_hand)
def initial_peer_missing(world: World, victim: Host) -> None:
    for host in world.hosts:
        host.configure("cluster", initialPeers={peer.name: f"{peer.private}:7300" for peer in world.hosts})
    for host in world.others(victim):
        host.launch()
        host.wait_message(victim.name)
        host.wait_unready()
    victim.start()
    setups.open_sites(world)


@drill(setup=setups.write_by_hand)
def initial_peers_differ(world: World, victim: Host) -> None:
    peers = {peer.name: f"{peer.private}:7300" for peer in world.hosts}
    for host in world.hosts:
        extra = {world.spare.name: f"{world.spare.private}:7300"} if host is victim else {}
        host.configure("cluster", initialPeers={**peers, **extra})
        host.launch()
    victim.wait_message("use the same list on all peers")
    victim.configure("cluster", initialPeers=peers)
    victim.restart()
    setups.open_sites(world)


@drill("The leader changes constantly")
def election_timeout_too_short(world: World, victim: Host) -> None:
    victim.configure("cluster", electionTimeout="100ms", heartbeatInterval="20ms")
    victim.restart()
    world.edit("api", "http")
    victim.configure("cluster", electionTimeout=None, heartbeatInterval=None)
    victim.restart()


@drill(setup=setups.write_by_hand)
def handwritten_founder_loses_data(world: World, victim: Host) -> None:
    """A file that lists only the machine itself founds a second cluster, which must withdraw."""
    victim.configure("cluster", initialPeers={victim.name: f"{victim.private}:7300"})
    for host in world.others(victim):
        host.configure("cluster", advertise=f"{host.private}:7300", join=[f"{victim.private}:7300"])
    world.start(world.hosts)
    setups.open_sites(world)
    victim.lose_data()
    victim.is_visited = False
    victim.launch()
    victim.wait_message("replace `cluster.initialPeers` by `join.*`cluster.advertise`.*empty its data directory")
    victim.wait_unready()
    victim.lose_data()
    victim.is_visited = True
    member = f"{world.other(victim).private}:7300"
    victim.configure("cluster", initialPeers=None, join=[member], advertise=f"{victim.private}:7300")
    victim.start()


@drill()
def second_cluster_joins_the_first(world: World, victim: Host) -> None:
    """`init` was run on the new machine, instead of `join`."""
    spare, member = world.spare, f"{victim.private}:7300"
    world.name_spare()
    spare.run(f"pontoon cluster init --advertise {spare.private}")
    for path in [SECRET, f"{ETC}/tokens"]:
        victim.copy(path, spare)
    setups.add_sources(world, spare)
    setups.add_extensions(spare)
    spare.is_visited = False
    spare.start()
    spare.fails(f"pontoon cluster join {member}", "`cluster.join`.*empty data directory")
    spare.lose_data()
    spare.is_visited = True
    spare.configure("cluster", initialPeers=None, join=[member])
    spare.start()
    world.wait_members(world.machines)
    world.retire_spare()


@drill()
def advertised_address_is_wrong(world: World, victim: Host) -> None:
    victim.stop()
    victim.configure("cluster", advertise=f"{victim.private}:7301", address=f"{victim.private}:7300")
    victim.launch()
    victim.wait_message("Check `cluster.advertise`")
    victim.configure("cluster", advertise=f"{victim.private}:7300", address=None)
    victim.restart()
    # The followers have noted the wrong address too, and must call the right one again.
    world.elect(victim)
    for host in world.hosts:
        world.edit("api", at=[host])
