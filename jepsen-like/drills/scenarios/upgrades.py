"""From the previous release to this one, and back."""

from __future__ import annotations

from pathlib import Path

from .. import setups
from ..common import require, wait
from ..host import Host
from ..registry import drill
from ..world import CURRENT, PREVIOUS, World


def switch(host: Host, binary: Path, hold_level: int | None = None) -> None:
    host.stop()
    host.install(binary)
    host.configure("cluster", holdLevel=hold_level)
    host.start()


def wait_own_level(world: World) -> None:
    """It is the previous release's level too, unless this release adds replicated state."""

    def has_it(host: Host) -> bool:
        status = host.status()
        return {peer.get("level", 0) for peer in status.get("peers", [])} == {status.get("level")}

    wait("the cluster has the feature level of its peers", lambda: all(map(has_it, world.hosts)))


@drill("Rolling upgrade", setup=setups.previous_release)
def rolling_upgrade(world: World, victim: Host) -> None:
    for host in world.starting_with(victim):
        switch(host, CURRENT)
        world.edit("api", "files", "http")
        world.elect(host)
        world.edit("api", "files", "redis")
    wait_own_level(world)


@drill(setup=setups.previous_release)
def upgrade_abandoned_midway(world: World, victim: Host) -> None:
    switch(victim, CURRENT)
    world.elect(victim)
    world.edit("api", "files")
    switch(victim, PREVIOUS)


@drill("Keeping the way back", setup=setups.previous_release)
def held_upgrade_rolled_back(world: World, victim: Host) -> None:
    level = victim.status()["level"]
    for host in world.starting_with(victim):
        switch(host, CURRENT, level)
    world.edit("api", "files", "http")
    world.watch()
    require(victim.status()["level"] == level, "the feature level rose although it is held")
    for host in world.starting_with(victim):
        switch(host, PREVIOUS)


@drill("Keeping the way back", setup=setups.previous_release)
def held_upgrade_completed(world: World, victim: Host) -> None:
    level = victim.status()["level"]
    for hold_level in [level, None]:
        for host in world.starting_with(victim):
            switch(host, CURRENT, hold_level)
    wait_own_level(world)


@drill(setup=setups.previous_release)
def data_lost_after_upgrade(world: World, victim: Host) -> None:
    """With the change that the upgrade notes advise for the founder."""
    world.hosts[0].configure("cluster", initialPeers=None, join=[f"{host.private}:7300" for host in world.hosts])
    for host in world.hosts:
        switch(host, CURRENT)
    victim.lose_data()
    victim.start()
