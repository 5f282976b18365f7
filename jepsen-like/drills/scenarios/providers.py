"""Absence is not deletion, and a leader that cannot do a duty hands over."""

from __future__ import annotations

import time
from contextlib import ExitStack

from .. import setups
from ..common import wait
from ..host import Host
from ..registry import drill
from ..services import AUTHORITY, BANNED_CLIENT, CROWDSEC, ENDPOINT, REDIS
from ..sites import ACME, NOT_FOUND, Intruder, Site, Source
from ..world import World


def crash_meanwhile(world: World, victim: Host) -> None:
    world.watch()
    victim.kill()
    victim.start()
    world.watch()


def edit_without(world: World, victim: Host, name: str) -> None:
    started = time.monotonic()
    world.edit(name, at=world.others(victim))
    world.handover_seconds = max(world.handover_seconds, time.monotonic() - started)


@drill(traefik=True)
def http_error_page(world: World, victim: Host) -> None:
    for body in ["null", "<html><body>Down for maintenance</body></html>"]:
        with world.endpoint.responding(200, body):
            world.watch(3)
    with world.endpoint.responding(200, '{"error": "database is starting"}'):
        crash_meanwhile(world, victim)


@drill(traefik=True)
def http_denied(world: World, victim: Host) -> None:
    with world.endpoint.responding(403, "{}"):
        crash_meanwhile(world, victim)


@drill(traefik=True)
def http_empty_after_restart(world: World, victim: Host) -> None:
    with world.endpoint.responding(503, "restarting"), world.endpoint.responding(200, "{}"):
        crash_meanwhile(world, victim)


@drill("fails or is empty only", traefik=True)
def http_fails_for_one_peer(world: World, victim: Host) -> None:
    with world.endpoint.responding(502, "bad gateway", only_for=victim.private):
        edit_without(world, victim, "http")


@drill(traefik=True)
def http_silent_for_one_peer(world: World, victim: Host) -> None:
    with victim.cut_from(ENDPOINT):
        edit_without(world, victim, "http")


@drill(traefik=True)
def http_empty_for_new_leader(world: World, victim: Host) -> None:
    world.elect(world.other(victim))
    with world.endpoint.responding(200, "{}", only_for=victim.private):
        world.elect(victim)
        world.watch()
        edit_without(world, victim, "http")


@drill()
def http_turns_empty_for_leader(world: World, victim: Host) -> None:
    """It looks like a deliberate deletion, which lasts until the handover."""
    world.elect(victim)
    # For its first 15 s, a leader suspects an empty source anyway.
    world.watch(16)
    with world.tolerating("http", NOT_FOUND, *world.hosts), world.endpoint.responding(200, "", only_for=victim.private):
        wait(f"{victim.name} hands over", lambda: world.leader() is not victim)
        world.wait_served("http")


@drill("is unreachable or silent", traefik=True)
def sources_silent(world: World, victim: Host) -> None:
    with ExitStack() as cuts:
        for host in world.hosts:
            cuts.enter_context(host.cut_from(ENDPOINT, REDIS))
        world.watch()
        crash_meanwhile(world, victim)


@drill("lacks more than half", traefik=True)
def redis_down_then_empty(world: World, victim: Host) -> None:
    world.redis.kill()
    crash_meanwhile(world, victim)
    world.redis.start()
    world.watch(15)
    world.publish(Source.REDIS)


@drill(traefik=True)
def redis_denied(world: World, victim: Host) -> None:
    world.redis.call("ACL SETUSER default -@read -@pubsub", "CLIENT KILL TYPE pubsub", "CLIENT KILL TYPE normal")
    crash_meanwhile(world, victim)
    world.redis.call("ACL SETUSER default +@all")


@drill(traefik=True)
def redis_silent_for_one_peer(world: World, victim: Host) -> None:
    with victim.cut_from(REDIS):
        edit_without(world, victim, "redis")


@drill("deletes routes while", traefik=True)
def deliberate_deletion(world: World, victim: Host) -> None:
    """It applies long before the grace period would end, even if no route is left."""
    world.elect(victim)
    world.add(Site("extra", Source.REDIS))
    world.delete("extra")
    world.edit("http")
    world.delete("http")
    world.add(Site("http", Source.HTTP))


@drill(chain=False)
def grace_period_ends(world: World, victim: Host) -> None:
    for host in world.hosts:
        host.configure("providers", deletionGracePeriod="45s")
        host.restart()
    world.elect(victim)
    world.edit("redis")
    world.redis.kill()
    world.redis.start()
    victim.wait_problem("deletionGracePeriod")
    world.watch()
    world.delete("redis")
    world.add(Site("redis", Source.REDIS))


@drill("A provider is removed", chain=False)
def provider_removed(world: World, victim: Host) -> None:
    for host in world.others(victim):
        host.configure("providers", redis=None)
        host.restart()
    world.elect(world.other(victim))
    world.watch(10)
    world.expect("redis", 0)
    victim.configure("providers", redis=None)
    victim.restart()
    wait("the provider's site is gone", lambda: world.visitors.visit(victim, world.sites["redis"]) == NOT_FOUND, 240)
    world.delete("redis")


@drill()
def provider_missing_on_one_peer(world: World, victim: Host) -> None:
    victim.configure("providers", redis=None)
    victim.restart()
    world.elect(victim)
    edit_without(world, victim, "redis")
    victim.configure("providers", **setups.PROVIDERS)
    victim.restart()


@drill()
def ca_unreachable_for_one_peer(world: World, victim: Host) -> None:
    site = Site(f"new-{time.monotonic_ns()}", Source.API, ACME)
    with victim.cut_from(AUTHORITY):
        world.add(site)
    world.delete(site.name)


@drill()
def crowdsec_unreachable_for_one_peer(world: World, victim: Host) -> None:
    server = {"crowdsecLapiHost": CROWDSEC, "crowdsecLapiKey": "key", "updateIntervalSeconds": 2}
    guard = {"plugin": {"bouncer": {"enabled": True, "crowdsecMode": "stream", **server}}}
    world.add(Site("bouncer", Source.API, guard=guard, intruders=[Intruder("a banned client", address=BANNED_CLIENT)]))
    with victim.cut_from(CROWDSEC):
        # An independent proxy would reject its visitors for the whole outage.
        with world.tolerating("bouncer", "403 ", victim):
            world.leader(world.others(victim))
        world.watch(15)
    world.delete("bouncer")
