"""No stored document can kill the cluster."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

from ..common import DEADLINE_SECONDS, require, wait
from ..host import Host
from ..registry import drill
from ..services import Document
from ..sites import Source, document
from ..world import World

MEMORY_MARGIN_BYTES = 20 * 2**20


def provider_routes(world: World) -> Document:
    return document([world.sites["http"]])


def memory_bytes(host: Host) -> int:
    assert host.process
    return sum(map(int, re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{host.process.pid}/status").read_text()))) * 1024


@drill("The configuration is too large")
def services_nested_too_deeply(world: World, victim: Host) -> None:
    routes, inner = provider_routes(world), "http"
    for depth in range(2000):
        name = f"nested-{depth:04}"
        routes["http"]["services"][name] = {"weighted": {"services": [{"name": inner}]}}
        if depth % 20 == 0:
            routes["http"]["routers"][name] = {"rule": f"Host(`{name}.test`)", "service": name}
        inner = name
    with world.endpoint.responding(200, json.dumps(routes)):
        wait("the nested services are rejected", lambda: "nested-" in victim.problems())
        victim.kill()
        victim.start()
        world.watch()


@drill("A peer does not serve the current", chain=False)
def document_exhausts_memory(world: World, victim: Host) -> None:
    """The victim has a memory limit that the document exceeds, and must come back while it is still stored."""
    limit, routes = memory_bytes(victim) + MEMORY_MARGIN_BYTES, provider_routes(world)
    for number in range(40):
        rule = rf"HostRegexp(`^[\pL0-9-]{{1,20}}\.customer-{number}\.test$`)"
        routes["http"]["routers"][f"customer-{number}"] = {"rule": rule, "service": "http", "entryPoints": ["web"]}
    world.endpoint.document = routes
    kills, deadline = 0, time.monotonic() + 3 * DEADLINE_SECONDS
    while not kills or victim.serving is not victim.process:
        require(kills < 5 and time.monotonic() < deadline, f"{victim.name} has not recovered, after {kills} kills")
        if memory_bytes(victim) > limit:
            kills += 1
            victim.kill()
            victim.launch()
        time.sleep(0.02)
    victim.wait_problem("compil")
    world.watch()
    world.publish(Source.HTTP)
