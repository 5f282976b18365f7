"""A backup is complete and current, or it fails. A restore never undoes a revocation."""

from __future__ import annotations

import re

from ..common import require, wait
from ..host import DATA, Host
from ..registry import drill
from ..sites import Intruder, Site, Source
from ..world import World


def edit_and_restore(world: World, host: Host, backup: str) -> None:
    version = world.sites["api"].version
    world.edit("api")
    host.run(f"pontoon cluster restore {backup} --dry-run")
    host.fails(f"pontoon cluster restore {backup}", "force")
    world.watch(2)
    world.expect("api", version)
    host.run(f"pontoon cluster restore {backup} --force")
    world.wait_served()


@drill()
def restore_leaves_other_sources_current(world: World, victim: Host) -> None:
    victim.run("pontoon cluster backup edge.backup")
    world.edit("files", "http", "redis")
    edit_and_restore(world, victim, "edge.backup")


@drill("What a restore changes")
def restore_keeps_revocations(world: World, victim: Host) -> None:
    token = re.findall(r"pontoon_\S+", victim.run("pontoon token create leaked --role admin"))[0]
    key = {"X-Api-Key": max(victim.run("pontoon ai key create leaked").split(), key=len)}
    keyed, login = Site("key", Source.API, guard={"plugin": {"api-key": {}}}, credentials=key), world.sites["login"]
    world.add(keyed)
    session = world.log_in(victim)
    require(world.visitors.request(victim, login, session).status == 200, "the new session is not admitted")
    victim.run(f"pontoon cluster backup edge.backup --token {token}")
    keyed.accepted = frozenset()
    victim.run("pontoon token revoke leaked; pontoon ai key revoke leaked")
    world.visitors.request(victim, login, session, "/logout")
    keyed.intruders.append(Intruder("a revoked key", key))
    login.intruders.append(Intruder("a user who has logged out", session))
    world.watch(0)
    victim.run("pontoon cluster restore edge.backup --force")
    world.watch()
    for host in world.hosts:
        require(host.get("/api/cluster/backup", token).status == 401, f"{host.name} accepts a revoked token")
    world.delete("key")


@drill()
def empty_peer_refuses_backup(world: World, victim: Host) -> None:
    victim.run("pontoon cluster backup edge.backup; cp edge.backup good.backup")
    victim.lose_data()
    with world.isolated(victim):
        victim.launch()
        wait("the API listens", lambda: victim.get("/ready").status)
        victim.fails("pontoon cluster backup edge.backup", "member|join|cluster")
    victim.run("cmp edge.backup good.backup")


@drill()
def backup_without_quorum(world: World, victim: Host) -> None:
    with world.isolated(victim):
        victim.wait_problem("quorum")
        for command in ["backup", "inspect"]:
            require("stale" in victim.run(f"pontoon cluster {command} edge.backup"), f"`{command}` does not warn")
    world.leader()
    edit_and_restore(world, victim, "edge.backup")


@drill()
def offline_backup(world: World, victim: Host) -> None:
    victim.stop()
    victim.run(f"pontoon cluster backup edge.backup --dataDir {DATA}")
    victim.start()
    edit_and_restore(world, victim, "edge.backup")


@drill(chain=False)
def scheduled_backups(world: World, victim: Host) -> None:
    directory = "/var/backups/pontoon"
    victim.run(f"rmdir {directory}")
    victim.configure("cluster", backups={"directory": directory, "interval": "2s", "keep": 2})
    victim.restart()
    victim.wait_problem("Check `cluster.backups.directory`")
    victim.run(f"install -d -m 700 -o pontoon {directory}")
    seen: set[str] = set()

    def has_rotated() -> bool:
        present = {path.name for path in victim.path(directory).glob("[!.]*.backup")}
        seen.update(present)
        return len(seen) > 3 and len(present) == 2

    wait("old backups make room for new ones", has_rotated)
    victim.run(f'cp "$(ls -t {directory}/*.backup | head -1)" edge.backup')
    edit_and_restore(world, victim, "edge.backup")
