"""Only an edit changes what is served: not a restart, an election, a lagging deploy or a lost mount."""

from __future__ import annotations

from ..host import ROUTES, Host
from ..registry import drill
from ..sites import KEY, USERS, Site, Source
from ..world import World

REMEDY = "pontoon cluster publish-files"


def lead_and_restart(world: World, victim: Host) -> None:
    """Gives the victim every occasion to publish its files."""
    world.watch()
    world.elect(victim)
    world.watch()
    victim.kill()
    victim.start()
    world.elect(victim)
    world.watch()


@drill()
def file_edited_on_one_peer(world: World, victim: Host) -> None:
    for _ in range(2):
        world.edit("files", at=[victim])
        world.wait_served()
    victim.kill()
    world.leader()
    world.watch()
    victim.start()
    world.deploy(*world.hosts)


@drill()
def file_edited_while_stopped(world: World, victim: Host) -> None:
    victim.stop()
    world.expect("files")
    world.deploy(victim)
    victim.start()
    world.wait_served()
    world.deploy(*world.hosts)


@drill()
def file_edited_without_quorum(world: World, victim: Host) -> None:
    for host in world.others(victim):
        host.kill()
    world.expect("files")
    world.deploy(victim)
    world.wait_served("files", at=[victim])
    world.start(world.others(victim))
    world.wait_served()
    world.deploy(*world.hosts)


@drill()
def file_added_and_deleted(world: World, victim: Host) -> None:
    world.add(Site("extra", Source.FILES))
    world.watch()
    world.expect("extra", 0)
    world.deploy(victim)
    world.wait_served()
    world.delete("extra")


@drill("Route files")
def deploy_lags(world: World, victim: Host) -> None:
    """The victim gets the first of two deploys only after the second is active."""
    path = f"{ROUTES}/files.yml"
    world.edit("files", at=world.others(victim))
    first = world.other(victim).read(path)
    world.edit("files", at=world.others(victim))
    world.wait_served()
    victim.write(path, first)
    lead_and_restart(world, victim)
    victim.wait_problem(REMEDY)
    world.deploy(victim)
    victim.wait_resolved(REMEDY)


@drill("A new leader has outdated files")
def deploy_missed_while_down(world: World, victim: Host) -> None:
    victim.kill()
    world.edit("files")
    victim.start()
    lead_and_restart(world, victim)
    world.deploy(victim)


@drill("A file differs between peers")
def publish_files(world: World, victim: Host) -> None:
    version = world.sites["files"].version
    world.edit("files", at=world.others(victim))
    world.wait_served()
    victim.wait_problem(REMEDY)
    world.expect("files", version)
    victim.run(f"env -u PONTOON_TOKEN {REMEDY}")
    world.wait_served()
    world.watch()
    world.deploy(*world.hosts)
    victim.wait_resolved(REMEDY)


@drill()
def mount_vanishes(world: World, victim: Host) -> None:
    victim.run(f"mount -t tmpfs -o mode=755 empty {ROUTES}")
    lead_and_restart(world, victim)
    victim.wait_problem(REMEDY)
    victim.run(f"umount {ROUTES}")
    victim.wait_resolved(REMEDY)


@drill()
def directory_emptied(world: World, victim: Host) -> None:
    victim.run(f"rm {ROUTES}/*")
    lead_and_restart(world, victim)
    world.deploy(victim)


@drill("A new leader cannot read")
def file_unreadable(world: World, victim: Host) -> None:
    victim.run(f"chmod 0 {ROUTES}/password.yml")
    lead_and_restart(world, victim)
    victim.run(f"chmod 644 {ROUTES}/password.yml")


@drill()
def file_has_syntax_error(world: World, victim: Host) -> None:
    victim.write(f"{ROUTES}/password.yml", "http: {routers: [")
    lead_and_restart(world, victim)
    world.deploy(victim)


@drill("A new leader cannot read")
def named_files_missing(world: World, victim: Host) -> None:
    victim.run(f"rm {KEY} {USERS}")
    lead_and_restart(world, victim)
    world.deploy_all(victim)
