"""The commands of docs/guides/DISASTER-RECOVERY.md, read from that page."""

from __future__ import annotations

import json

from .. import artifacts, setups
from ..common import require, wait
from ..host import DATA, ETC, Host
from ..manual import follow
from ..registry import drill
from ..services import AUTHORITY
from ..world import World


def take_precautions(host: Host) -> None:
    follow("Before anything happens", {"edge-1": host})


@drill("A lost machine")
def lost_machine(world: World, victim: Host) -> None:
    victim.reinstall()
    world.edit("api", "files")
    follow("A lost machine", {"edge-1": world.other(victim), "edge-3": victim})


@drill("A lost majority", "Recovering a lost quorum")
def lost_majority(world: World, victim: Host) -> None:
    """The victim survives. One of the others is rebuilt, and one still has its files."""
    kept, rebuilt = world.others(victim)
    kept.kill()
    rebuilt.reinstall()
    victim.wait_problem("quorum")
    follow("A lost majority", {"edge-1": victim})
    world.edit("api")
    follow("A lost majority", {"edge-1": victim, "edge-2": kept}, block=1)
    follow("A lost machine", {"edge-1": victim, "edge-3": rebuilt})


@drill()
def majority_loses_data(world: World, victim: Host) -> None:
    for host in world.others(victim):
        host.lose_data()
    for host in world.others(victim):
        host.launch()
    world.other(victim).wait_message("pontoon cluster recover")
    world.watch()
    follow("A lost majority", {"edge-1": victim})


@drill()
def old_data_after_recovery(world: World, victim: Host) -> None:
    """The survivor was behind, and a peer with a newer write returns."""
    ahead, rebuilt = world.others(victim)
    version = world.sites["api"].version
    victim.stop()
    world.edit("api")
    ahead.stop()
    rebuilt.reinstall()
    world.expect("api", version)
    follow("A lost majority", {"edge-1": victim})
    ahead.launch()
    ahead.wait_message("pontoon cluster join")
    ahead.fails("pontoon cluster join", "empty data directory")
    follow("A lost majority", {"edge-1": victim, "edge-2": ahead}, block=1)
    follow("A lost machine", {"edge-1": victim, "edge-3": rebuilt})


@drill("A lost cluster", "Before anything happens")
def lost_cluster(world: World, victim: Host) -> None:
    artifacts.add_sites(world, victim)
    victim.run("pontoon token create deployer")
    take_precautions(victim)
    for path in [ETC, "edge.backup"]:
        victim.copy(path, world.spare)
    # Without the CA, the certificate can only come from the backup.
    with victim.cut_from(AUTHORITY), world.outage():
        for host in world.hosts:
            host.reinstall()
        for path in [ETC, "edge.backup"]:
            world.spare.copy(path, victim)
        require("deployer" in follow("A lost cluster", {"edge-1": victim}), "the restore does not list its tokens")
        world.sites["login"].credentials = world.log_in(victim)
    for host in world.others(victim):
        follow("A lost machine", {"edge-1": victim, "edge-3": host})
    world.watch()
    world.spare.reinstall()
    victim.run("pontoon token revoke deployer")
    world.delete("country")
    world.delete("firewall")


@drill()
def all_data_lost(world: World, victim: Host) -> None:
    """The machines keep their files, and wait for the operator instead of serving an empty cluster."""
    take_precautions(victim)
    for host in world.hosts:
        host.lose_data()
    for host in world.hosts:
        host.launch()
    victim.wait_message("pontoon cluster found")
    world.watch()
    with world.outage():
        follow("A lost cluster", {"edge-1": victim})
        for host in world.others(victim):
            follow("A lost majority", {"edge-1": victim, "edge-2": host}, block=1)
        world.sites["login"].credentials = world.log_in(victim)


@drill("A bad change")
def bad_change(world: World, victim: Host) -> None:
    take_precautions(victim)
    changes = json.loads(victim.get("/api/config/history?source=cluster", victim.environment["PONTOON_TOKEN"]).body)
    revision = str(changes[0]["revision"])
    for block in range(2):
        with world.outage("api"):
            victim.run("pontoon config delete http/routers/api --wait-all")
            follow("A bad change", {"edge-1": victim}, block, REVISION=revision)
        world.watch(2)


@drill("Damaged data", setup=setups.write_by_hand)
def only_peer_damaged(world: World, victim: Host) -> None:
    victim.configure("cluster", initialPeers={victim.name: f"{victim.private}:7300"})
    victim.start()
    setups.open_sites(world)
    victim.stop()
    victim.run(f"truncate --size=0 {DATA}/written")
    victim.launch()
    wait("the peer refuses to start", lambda: not victim.is_running())
    victim.wait_message("pontoon cluster recover")
    require(not any(victim.path(DATA).glob("damaged-*")), "the only peer has given up its files")
    follow("A lost majority", {"edge-1": victim})
    for host in world.others(victim):
        host.reinstall()
        follow("A lost machine", {"edge-1": victim, "edge-3": host})
