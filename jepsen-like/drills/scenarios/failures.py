"""Processes, links, disks and clocks that fail."""

from __future__ import annotations

import itertools
import json
from contextlib import ExitStack
from pathlib import Path

from .. import setups
from ..common import require, wait
from ..host import DATA, Host
from ..registry import drill
from ..world import World


@drill("A peer dies")
def peer_dies(world: World, victim: Host) -> None:
    victim.kill()
    world.edit("api", "http")
    victim.start()


@drill()
def rolling_restart(world: World, victim: Host) -> None:
    for host in world.starting_with(victim):
        host.restart()


@drill("Restart")
def power_failure(world: World, victim: Host) -> None:
    for host in world.hosts:
        host.kill()
    victim.start()
    world.watch()
    world.start(world.others(victim))


@drill("Restart", chain=False)
def power_failure_after_large_writes(world: World, victim: Host) -> None:
    """The database keeps large pages in files of their own, which need their own sync."""
    victim.stop()
    victim.use_real_disk()
    victim.start()

    def has_large_page() -> bool:
        publish_padding(world, 900_000)
        world.wait_served("http")
        return any(victim.path(f"{DATA}/log/blobs").iterdir())

    wait("the database writes a large page", has_large_page)
    # A commit is marked on disk with the next write at the latest.
    world.edit("api", at=[victim])
    victim.cut_power()
    with world.behind(victim), world.isolated(victim):
        victim.launch()
        world.wait_served("http", at=[victim])


@drill("A follower is cut off", "Most voters cannot reach the leader")
def cut_off(world: World, victim: Host) -> None:
    with world.isolated(victim):
        world.edit("api", "http", at=world.others(victim))
        world.watch()
        require(victim.is_ready(), "an isolated peer must stay ready")


@drill()
def one_link_cut(world: World, victim: Host) -> None:
    far, middle = world.others(victim)
    with world.behind(victim, far), victim.cut_from(far.private):
        world.edit("api", "http", at=[middle])
        world.watch()


@drill("Most voters cannot reach the leader")
def disk_hangs(world: World, victim: Host) -> None:
    with world.behind(victim), victim.hung_disk():
        world.edit("api", "http", at=world.others(victim))
        victim.wait_unready()


@drill("The quorum is lost", "Half of the voters or more are down")
def quorum_lost(world: World, victim: Host) -> None:
    for host in world.others(victim):
        host.kill()
    victim.wait_problem("Bring .* back")
    victim.fails("pontoon cluster status", "quorum")
    victim.fails("pontoon config delete http/routers/api", "quorum|leader")
    require(victim.is_ready(), "a peer without a quorum must stay ready")
    world.edit("http", "redis", at=[victim])
    for host in world.others(victim):
        host.start()
        world.edit("api")


@drill("Peers cannot reach each other")
def peer_port_blocked(world: World, victim: Host) -> None:
    with world.isolated(victim), world.isolated(world.other(victim)):
        victim.wait_problem("quorum")
        victim.restart()
        world.watch()
        require(all(host.is_ready() for host in world.hosts), "peers without a quorum must stay ready")


@drill("A peer loses its `dataDir`")
def data_lost(world: World, victim: Host) -> None:
    victim.lose_data()
    victim.start()


@drill("By hand", setup=setups.by_hand)
def data_lost_with_initial_peers(world: World, victim: Host) -> None:
    data_lost(world, victim)


@drill("A peer loses its `dataDir`")
def data_lost_while_cut_off(world: World, victim: Host) -> None:
    victim.lose_data()
    with world.isolated(victim):
        victim.launch()
        victim.wait_unready()
        world.watch(10)
        require(not victim.is_ready(), "an empty peer is ready without its cluster")


@drill("Damaged or outdated")
def data_damaged(world: World, victim: Host) -> None:
    copy = victim.path(f"{DATA}/last-known")
    wait("the peer has a copy of its documents", lambda: copy.exists() and copy.stat().st_size)
    victim.stop()
    victim.run(f"find {DATA} -type f -size +1 ! -name last-known -exec truncate --size=100 {{}} +")
    with world.behind(victim), world.isolated(victim):
        victim.launch()
        world.wait_served("files", "password", "api", "http", "redis", at=[victim])
        victim.wait_unready()
        victim.wait_message("damaged|corrupt")
        require(not any(victim.path(DATA).glob("damaged-*")), "a peer without a leader has given up its files")
    world.wait_members()
    victim.wait_problem("damaged-")
    victim.run(f"rm -r {DATA}/damaged-*")
    victim.wait_resolved("damaged-")


@drill("Damaged or outdated")
def all_data_damaged(world: World, victim: Host) -> None:
    """The copy of the last known documents is damaged too."""
    victim.stop()
    victim.run(f"find {DATA} -type f -size +1 -exec truncate --size=100 {{}} +")
    victim.start()
    world.wait_members()
    victim.wait_problem("damaged-")
    victim.run(f"rm -r {DATA}/damaged-*")


def publish_padding(world: World, size: int) -> None:
    world.expect("http")
    world.publish(world.sites["http"].source)
    prefix = world.sites["http"].content + "x" * size
    world.endpoint.document["http"]["middlewares"]["padding"] = {"addPrefix": {"prefix": prefix}}


def write_until_full(world: World, host: Host, disks: int = 1) -> None:
    """The writes grow, because an older database first reuses the free segments in its file, of 8 MiB each."""
    sizes = (min(2**step, 900_000) for step in itertools.count(8))

    def has_noticed() -> bool:
        publish_padding(world, next(sizes))
        problems = json.loads(host.problems() or "[]")
        return len({it["object"]["name"] for it in problems if "free space" in it.get("detail", "")}) >= disks

    wait(f"{host.name} reports {disks} full disk(s)", has_noticed)


@drill("The disk is full")
def disk_full(world: World, victim: Host) -> None:
    with world.behind(victim), victim.full_disk():
        write_until_full(world, victim)
        world.edit("api", at=world.others(victim))
        victim.kill()
        victim.launch()
        world.wait_served("files", "password", "redis", at=[victim])


@drill("The disk is full")
def disk_full_during_large_write(world: World, victim: Host) -> None:
    """A start allocates the rest of the database's segment, so the first write to fail is a large one."""
    victim.restart()
    with world.behind(victim), victim.full_disk():
        write_until_full(world, victim)


@drill("The disk is full")
def disk_read_only(world: World, victim: Host) -> None:
    victim.stop()
    with world.behind(victim):
        victim.run("mount -o remount,ro /var")
        victim.launch()
        world.wait_served("files", "password", "api", "http", "redis", at=[victim])
        world.edit("api", at=world.others(victim))
        victim.run("mount -o remount,rw /var")


@drill("The disk is full")
def disk_read_only_after_large_writes(world: World, victim: Host) -> None:
    """The database keeps large pages in files of their own."""
    disk_full_during_large_write(world, victim)
    disk_read_only(world, victim)


@drill("The disk is full")
def all_disks_full(world: World, victim: Host) -> None:
    with world.behind(*world.hosts), ExitStack() as disks:
        for host in world.starting_with(victim):
            disks.enter_context(host.full_disk())
        # Once a majority has failed, no more writes reach the last disk.
        write_until_full(world, world.leader(), disks=2)
        for _ in range(10):
            require(any(host.is_ready() for host in world.hosts), "a load balancer would find no ready peer")
            world.watch(1)
        world.wait_served("login")


@drill("A clock is more than")
def clock_jumps(world: World, victim: Host) -> None:
    leader, library = world.leader(), next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    victim.stop()
    victim.write("/etc/faketimerc", "+0\n")
    victim.start(f"LD_PRELOAD={library}", "FAKETIME_CACHE_DURATION=1", "DONT_FAKE_MONOTONIC=1")
    world.elect(leader)
    victim.write("/etc/faketimerc", "+2h\n")
    victim.wait_problem("clock")
    world.leader(world.others(victim))
    world.edit("api", "http")
    victim.restart()


@drill("A majority was restored from old copies")
def majority_restored_from_copies(world: World, victim: Host) -> None:
    others, version = world.others(victim), world.sites["api"].version
    for host in others:
        host.stop()
        host.run(f"cp -a {DATA} copy")
        host.start()
    world.edit("api")
    with world.behind(victim):
        with world.isolated(victim):
            for host in others:
                host.lose_data()
                host.run(f"mv copy {DATA}")
            world.expect("api", version)
            world.start(others)
            world.edit("http", at=others)
        victim.wait_message("config get --local.*empty data directory")
        victim.run("pontoon config get --local > saved.json")
        data_lost(world, victim)
    world.expect("api", version + 1)
    victim.run("pontoon config put saved.json")
