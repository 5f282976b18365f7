"""Adding, replacing, moving and removing peers."""

from __future__ import annotations

from .. import setups
from ..common import require, wait
from ..host import DATA, ETC, SECRET, Host
from ..machine import PRIVATE
from ..registry import drill
from ..visitors import SESSIONS_UNAVAILABLE
from ..world import World

WITHOUT_TOKEN = "env -u PONTOON_TOKEN"


def wait_tolerance(host: Host, failures: int) -> None:
    wait(f"the cluster tolerates {failures} failures", lambda: host.status().get("faultTolerance") == failures)
    require(f"tolerates {failures} more" in host.run("pontoon cluster status"), "the status omits the tolerance")


@drill("add a peer", "Creating a cluster")
def add_peer(world: World, victim: Host) -> None:
    """The new machine has only what `join` brings, and then leads."""
    world.name_spare()
    world.spare.run(world.invitation(victim))
    world.spare.start()
    world.wait_members(world.machines)
    victim.run(f"pontoon cluster transfer {world.spare.name}")
    world.watch()
    world.retire_spare()


@drill("add a peer")
def add_learner(world: World, victim: Host) -> None:
    world.name_spare()
    world.join(world.spare, f"{world.invitation(victim)} --learner")
    world.spare.wait_ready()
    world.watch()
    world.wait_members(learners=[world.spare])
    world.retire_spare()


@drill()
def join_token_is_used_once(world: World, victim: Host) -> None:
    spare, expired, command = world.spare, world.invitation(victim, "--ttl 1s"), world.invitation(victim)
    world.name_spare()
    world.watch(3)
    spare.fails(expired, "expired.*pontoon cluster token")
    spare.fails(f"{command} --name {victim.name}", "choose another --name")
    # A mount point cannot be replaced, so this join fails after it has presented the token.
    spare.run(f"touch {SECRET}; mount --bind -o ro {SECRET} {SECRET}")
    spare.fails(command, "secret")
    spare.run(f"umount {SECRET}")
    world.join(spare, command)
    world.wait_members(world.machines)
    world.retire_spare()
    spare.fails(f"{command} --name another", "already been used.*pontoon cluster token")


@drill("stop a peer from voting")
def demote_and_promote(world: World, victim: Host) -> None:
    victim.run(f"pontoon cluster demote {victim.name}")
    world.wait_members(world.others(victim), [victim])
    world.edit("api", "files")
    victim.lose_data()
    victim.start()
    world.watch()
    require((victim.name, "learner") in victim.roles(), "the demotion was lost with the disk")
    victim.run(f"pontoon cluster promote {victim.name}")


@drill("replace a machine")
def reinstall_machine(world: World, victim: Host) -> None:
    member = world.other(victim)
    victim.reinstall()
    world.leader()
    world.join(victim, world.invitation(member))
    world.wait_members()
    member.kill()
    world.edit("api")
    member.start()


@drill("replace a machine", chain=False)
def replace_under_another_name(world: World, victim: Host) -> None:
    victim.reinstall()
    lost, leader = victim.name, world.leader()
    leader.wait_problem(f"remove {lost}")
    command = f"{world.invitation(leader)} --name edge-new"
    victim.fails(command, f"pontoon cluster remove {lost}")
    leader.run(f"pontoon cluster remove {lost}")
    victim.rename("edge-new")
    world.join(victim, command)


@drill("replace a machine")
def replace_with_another_host_name(world: World, victim: Host) -> None:
    name = victim.name
    victim.reinstall()
    victim.rename("debian")
    world.join(victim, world.invitation(world.leader()))
    victim.rename(name)


@drill("replace a machine")
def replace_at_another_address(world: World, victim: Host) -> None:
    victim.reinstall()
    victim.move_to(next_address(victim))
    world.join(victim, world.invitation(world.leader()))


@drill()
def status_counts_failures(world: World, victim: Host) -> None:
    member, last = world.others(victim)
    wait_tolerance(member, 1)
    victim.kill()
    world.leader()
    wait_tolerance(member, 0)
    member.fails(f"pontoon cluster remove {last.name}", "quorum|reachable|majority")
    victim.start()
    wait_tolerance(member, 1)


@drill("retire a peer")
def retire_peer(world: World, victim: Host) -> None:
    with victim.exiting():
        victim.run("pontoon cluster leave")
    world.wait_members(world.others(victim))
    world.edit("api", "files")
    victim.reinstall()
    world.join(victim, world.invitation(world.other(victim)))


def remove(world: World, victim: Host) -> None:
    victim.kill()
    command, leader = f"pontoon cluster remove {victim.name}", world.leader()
    leader.wait_problem(command)
    leader.run(command)
    world.wait_members(world.others(victim))


@drill("remove a dead peer")
def removed_peer_returns(world: World, victim: Host) -> None:
    remove(world, victim)
    victim.launch()
    victim.wait_problem("pontoon cluster join")
    victim.wait_unready()
    world.wait_served("files", "password", "api", "http", at=[victim])
    login = world.sites["login"]
    wait("sessions are rejected", lambda: world.visitors.visit(victim, login) == SESSIONS_UNAVAILABLE)
    victim.run(f"{WITHOUT_TOKEN} pontoon cluster join")
    wait(f"{victim.name} is ready", victim.is_ready, pause_max=0.01)
    require(world.visitors.visit(victim, login) == login.content, "a ready peer rejects sessions")


@drill("remove a dead peer")
def removed_peer_returns_empty(world: World, victim: Host) -> None:
    remove(world, victim)
    victim.lose_data()
    victim.launch()
    world.watch(10)
    require(not victim.is_ready() and len(world.other(victim).roles()) == 2, "the removal was lost with the disk")
    victim.wait_message("pontoon cluster join")
    victim.run(f"{WITHOUT_TOKEN} pontoon cluster join {world.other(victim).private}:7300")


@drill("move leadership")
def transfer_leadership(world: World, victim: Host) -> None:
    for host in [*world.others(victim), victim]:
        victim.run(f"pontoon cluster transfer {host.name}")
        world.watch(3)
    victim.run("pontoon cluster transfer")
    world.leader(world.others(victim))


def next_address(host: Host) -> str:
    return f"{PRIVATE}.{(int(host.private.rpartition('.')[2]) + 10) % 100}"


@drill("change an address")
def change_address(world: World, victim: Host) -> None:
    victim.stop()
    victim.move_to(next_address(victim))
    victim.configure("cluster", advertise=f"{victim.private}:7300")
    victim.start()


@drill("change an address")
def change_all_addresses(world: World, victim: Host) -> None:
    for host in world.hosts:
        host.kill()
        host.move_to(next_address(host))
    for host in world.hosts:
        members = [f"{other.private}:7300" for other in world.others(host)]
        host.configure("cluster", advertise=f"{host.private}:7300", initialPeers=None, join=members)
    world.start(world.starting_with(victim))


@drill("Starting with one peer", setup=setups.write_by_hand)
def grow_from_one_peer(world: World, victim: Host) -> None:
    victim.configure("cluster", name=None, secretFile=None)
    victim.start()
    setups.open_sites(world)
    victim.configure("cluster", advertise=f"{victim.private}:7300")
    victim.restart()
    for host in world.others(victim):
        host.write(SECRET, victim.read(f"{DATA}/secret"))
        host.configure("cluster", advertise=f"{host.private}:7300", join=[f"{victim.private}:7300"])
        host.start()
    world.wait_members()
    victim.configure("cluster", join=[f"{host.private}:7300" for host in world.others(victim)])
    victim.restart()


@drill("Rotating the secret")
def rotate_secret(world: World, victim: Host) -> None:
    old, new = victim.read(SECRET), victim.prepare("pontoon cluster secret")
    invitation = world.invitation(victim)
    for lines in [old + new, new + old, new]:
        for host in world.starting_with(victim):
            host.write(SECRET, lines)
            host.restart()
    world.spare.fails(invitation, "token|secret")
    require(not world.spare.path(f"{ETC}/tokens").exists(), "a token of the old secret has fetched files")
