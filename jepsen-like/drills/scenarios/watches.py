"""`pontoon apply --watch` under the visitors' traffic: bad changes are rolled back, and good ones stay."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from ..common import require, wait
from ..host import Host
from ..registry import drill
from ..services import UPSTREAM
from ..sites import Site, Source, document
from ..world import World

PAUSE_SECONDS = 0.3
WRONG_PORT = (UPSTREAM, f"{UPSTREAM}:81")
MISTYPED_HOST = ("shop.test", "shop.text")


def stage(host: Host, site: Site, old: str = "", new: str = "") -> str:
    """Writes the file of a site, perhaps with a mistake, and returns the command that applies it."""
    host.write(f"git/{site.name}/site.yml", json.dumps(document([site])).replace(old, new))
    return f"pontoon apply git/{site.name} --name {site.name}"


def wait_served(world: World, site: Site) -> None:
    def is_served() -> bool:
        return all(world.visitors.visit(host, site) == site.content for host in world.running())

    wait(f"all machines serve {site.content}", is_served)


@contextmanager
def visited(world: World, site: Site, host: Host) -> Iterator[Site]:
    """A set whose visitors all come to one machine. They go on when the site fails."""
    host.run(stage(host, site))
    wait_served(world, site)
    stop = threading.Event()

    def loop() -> None:
        while not stop.wait(PAUSE_SECONDS):
            world.visitors.visit(host, site)

    threading.Thread(target=loop, daemon=True).start()
    world.watch(3)
    yield site
    stop.set()
    host.run(f"pontoon sets delete {site.name}")


@drill()
def bad_changes_rolled_back(world: World, victim: Host) -> None:
    with visited(world, Site("shop", Source.API), world.other(victim)) as shop:
        for mistake, evidence in [(WRONG_PORT, "502"), (MISTYPED_HOST, "no router matches")]:
            command = f"{stage(victim, shop, *mistake)} --watch 60s"
            victim.fails(command, f"(?s)rolled back.*router shop@cluster fails.*{evidence}")
            wait_served(world, shop)
            victim.wait_problem("the set shop was rolled back")
    victim.wait_resolved("was rolled back")


@drill()
def rollback_without_the_leader(world: World, victim: Host) -> None:
    """The command and the leader die as soon as the change is stored."""
    survivor = world.other(victim)
    with visited(world, Site("shop", Source.API), survivor) as shop:
        for mistake in [WRONG_PORT, MISTYPED_HOST]:
            world.elect(victim)
            command = f"{stage(victim, shop, *mistake)} --watch 60s --wait-all"
            victim.run(
                f": > out; {command} > out 2>&1 & until grep -q watching out; do kill -0 $!; sleep .1; done; kill -9 $!"
            )
            victim.kill()
            require(": running: " in survivor.run("pontoon sets show shop"), "the watch has ended before the leader")
            wait("the rollback", lambda: "rolled back" in survivor.prepare("pontoon sets show shop"))
            wait_served(world, shop)
            survivor.run("pontoon sets show shop")
            victim.start()


@drill()
def good_change_beside_an_outage(world: World, victim: Host) -> None:
    other = world.other(victim)
    with (
        visited(world, Site("shop", Source.API), other) as shop,
        visited(world, Site("blog", Source.API), other) as blog,
    ):
        shop.version += 1
        outage = f"sleep 2; {stage(victim, blog, *WRONG_PORT)}"
        output = victim.run(f"({outage}) & {stage(victim, shop)} --watch 15s --probe http://shop.test/")
        require(": passed: " in output, "the watch has not passed")
        require(world.visitors.visit(other, blog).startswith("502"), "the blog has no outage")
        wait_served(world, shop)
