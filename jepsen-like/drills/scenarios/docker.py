"""The guide to three Docker hosts, as typed, with real engines."""

from __future__ import annotations

import re
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from .. import manual, setups
from ..common import require, say, wait
from ..engine import Engine
from ..host import ETC, Host
from ..registry import drill
from ..web import Request
from ..world import World, join_commands

GUIDE, COMPOSE_FILE = "DOCKER-HOSTS.md", "shop/compose.yml"
# ann:test
CREDENTIALS = {"Authorization": "Basic YW5uOnRlc3Q="}
GUARD = """\
      traefik.http.routers.shop.middlewares: staff
      traefik.http.middlewares.staff.basicauth.users: 'ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M='
"""
ENGINES: dict[Host, Engine] = {}


def block(heading: str, language: str) -> str:
    return str(re.findall(rf"```{language}\n(.*?)```", manual.sections(GUIDE)[heading], re.DOTALL)[0])


def prints(host: Host, command: str, expected: str) -> bool:
    pattern = ".*".join(map(re.escape, expected.split("…")))
    return bool(re.fullmatch(pattern, host.attempt(command).stdout))


def follow(world: World, heading: str, on: Host | None = None) -> None:
    """Runs the commands of a section. One whose output is shown is repeated until it prints that."""
    invitations: list[str] = []
    for number, line, expected in re.findall(r"edge-(\d)# (.*)\n((?:(?!edge-\d#).*\n)*)", block(heading, "console")):
        host = on or world.hosts[int(number) - 1]
        command = line.replace("docker compose", ENGINES[host].compose)
        if expected:
            wait(f"`{command}` prints {expected!r}", partial(prints, host, command, expected))
        if command == "systemctl restart pontoon":
            host.systemctl("restart")
        elif command.startswith("pontoon cluster init"):
            invitations = join_commands(host.run(command))
            # The sites of all drills run beside the containers.
            setups.add_sources(world, host)
            setups.add_extensions(host)
        else:
            host.run(invitations.pop() if command == "pontoon join TOKEN" else command)


def docker_hosts(world: World) -> None:
    for host in world.hosts:
        engine = ENGINES[host] = Engine(host)
        for image, text in [("example/shop:1", "shop 1"), ("example/shop:2", "shop 2"), ("private", "private")]:
            engine.build(image, text)
        host.write(COMPOSE_FILE, block("Start a site", "yaml"))
    follow(world, "Create the cluster")
    world.use_token(world.hosts[0].read(f"{ETC}/admin.token").strip())
    setups.open_sites(world)


def visit(host: Host, *, anonymous: bool = False) -> str:
    response = Request("http://shop.example/", {} if anonymous else CREDENTIALS).send(host.public)
    return response.body.strip() if response.status == 200 else f"{response.status} {response.body.strip()}"


def wait_replicas(hosts: Sequence[Host], version: int, count: int) -> None:
    def are_served(host: Host) -> bool:
        responses = {visit(host) for _ in range(12)}
        require(not any("private" in it for it in responses), f"{host.name} serves a private container")
        return len(responses) == count and all(it.startswith(f"shop {version}") for it in responses)

    for host in hosts:
        wait(f"{host.name} serves {count} replicas of version {version}", partial(are_served, host))


@contextmanager
def traffic(event: str, hosts: Sequence[Host]) -> Iterator[None]:
    """No request may fail, and no anonymous one may reach version 2, which has a guard."""
    done = threading.Event()

    def visit_until_done(host: Host) -> list[tuple[str, float]]:
        visits = []
        while not done.wait(0.05):
            start = time.monotonic()
            visits.append((visit(host), time.monotonic() - start))
            require(not visit(host, anonymous=True).startswith("shop 2"), f"{event}: {host.name} lost the guard")
        return visits

    with ThreadPoolExecutor(2 * len(hosts)) as pool:
        clients = [pool.submit(visit_until_done, host) for host in [*hosts, *hosts]]
        try:
            time.sleep(1)
            yield
        finally:
            done.set()
    visits = [it for client in clients for it in client.result()]
    failures = Counter(response for response, _ in visits if not response.startswith("shop"))
    slowest = max(seconds for _, seconds in visits)
    say(f"{event}: {sum(failures.values())} of {len(visits)} requests failed; the slowest took {slowest:.1f} s")
    require(not failures, f"{event}: {dict(failures)}")


def address_of(host: Host, name: str) -> str:
    template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    return host.prepare(f"docker inspect -f '{template}' $(docker ps -qf name={name})")


def one_container(world: World) -> None:
    """The other hosts have a container without labels at the same address."""
    first, *others = world.hosts
    for host in others:
        host.run("docker network create private; docker run -d --name private --network private private")
    follow(world, "Start a site")
    require({address_of(it, "private") for it in others} == {address_of(first, "shop")}, "the addresses differ")
    wait_replicas(world.hosts, 1, 1)
    with traffic("a restart of the engine with live-restore", world.hosts):
        ENGINES[first].stop_daemon()
        time.sleep(3)
        ENGINES[first].start_daemon()
        time.sleep(3)
    for host in others:
        host.run("docker rm -f private; docker network rm private")


def lose_host(world: World, victim: Host) -> None:
    survivors = world.others(victim)
    with traffic("the loss and return of a host", survivors):
        # The links go first, so that no connection is closed.
        with victim.unplugged("private"):
            victim.kill()
            ENGINES[victim].cut_power()
            wait_replicas(survivors, 1, 2)
            service = "/api/http/services/shop@docker"
            wait("its server leaves", lambda: victim.name not in survivors[0].get(service).body)
        ENGINES[victim].boot()
        victim.start()
        wait_replicas(world.hosts, 1, 3)


def reuse_address_without_quorum(world: World, victim: Host) -> None:
    with world.outage():
        for host in world.others(victim):
            host.kill()
        wait_replicas([victim], 2, 1)
        address = address_of(victim, "shop")
        victim.run("docker rm -f $(docker ps -q); docker run -d --name private --network shop_default private")
        require(address_of(victim, "private") == address, "the address was not reused")
        wait("the private container responds", lambda: victim.succeeds(f"curl -s {address.strip()}:8080"))
        responses = {visit(victim) for _ in range(10)}
        require(all(it.startswith("50") for it in responses), f"a frozen plan leads to {responses}")
        world.start(world.others(victim))
    wait_replicas(world.hosts, 2, 2)


@drill(setup=docker_hosts)
def three_docker_hosts(world: World, victim: Host) -> None:
    try:
        one_container(world)
        follow(world, "Add replicas")
        wait_replicas(world.hosts, 1, 3)
        lose_host(world, victim)
        with traffic("a rolling deploy that adds a guard", world.hosts):
            for host in world.starting_with(victim):
                host.write(COMPOSE_FILE, host.read(COMPOSE_FILE) + GUARD)
                follow(world, "Deploy a new version", on=host)
            wait_replicas(world.hosts, 2, 3)
        reuse_address_without_quorum(world, victim)
    finally:
        for engine in ENGINES.values():
            engine.remove_containers()
