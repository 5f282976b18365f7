"""The guide to three Docker hosts, as typed, with real engines."""

from __future__ import annotations

import http.client
import itertools
import json
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from .. import manual, setups
from ..common import ROOT, require, say, wait
from ..engine import Engine, pack_proxy
from ..host import ETC, Host
from ..machine import PUBLIC
from ..registry import VICTIMS, drill
from ..sites import CA_FILE
from ..web import TIMEOUT_SECONDS, Request
from ..world import CURRENT, World, join_commands

GUIDE, COMPOSE_FILE = "DOCKER-HOSTS.md", "shop/compose.yml"
PROXY_FILE = "pontoon/compose.yaml"
UP = f"docker compose -f {PROXY_FILE} up -d"
# ann:test
CREDENTIALS = {"Authorization": "Basic YW5uOnRlc3Q="}
GUARD = """\
      traefik.http.routers.shop.middlewares: staff
      traefik.http.middlewares.staff.basicauth.users: 'ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M='
"""
ENGINES: dict[Host, Engine] = {}


def block(heading: str, language: str) -> str:
    return manual.code_blocks(GUIDE, heading, language)[0]


def prints(host: Host, command: str, expected: str) -> bool:
    pattern = ".*".join(map(re.escape, expected.split("…")))
    return bool(re.fullmatch(pattern, host.attempt(command).stdout))


def follow(world: World, heading: str, on: Host | None = None) -> None:
    """Runs the commands of a section. One whose output is shown is repeated until it prints that."""
    invitations: list[str] = []
    for prompt, command, expected in re.findall(r"(\S+)# (.*)\n((?:(?!\S+# ).*\n)*)", block(heading, "console")):
        for host in [on] if on else world.hosts if prompt == "each" else [world.hosts[int(prompt[-1]) - 1]]:
            if expected:
                wait(f"`{command}` prints {expected!r}", partial(prints, host, command, expected))
            if command == "systemctl restart pontoon":
                host.systemctl("restart")
            elif copy := re.fullmatch(r"scp -rp (\S+) edge-(\d):", command):
                host.copy(copy[1], world.hosts[int(copy[2]) - 1])
            elif alias := re.fullmatch(r"alias pontoon='(.*)'", command):
                host.write("/usr/local/bin/pontoon", f'#!/bin/sh\nexec {alias[1]} "$@"\n')
                host.prepare("chmod +x /usr/local/bin/pontoon")
            elif command.startswith("pontoon cluster init"):
                invitations = join_commands(host.run(command))
                # The sites of all drills run beside the containers.
                setups.add_sources(world, host)
                resolver = {"acme": {**setups.RESOLVER, "caCertificates": [CA_FILE]}}
                host.configure("certificatesResolvers", letsencrypt=resolver)
            else:
                host.run(invitations.pop() if command == "pontoon join TOKEN" else command)


def start_engines(world: World) -> None:
    for host in world.hosts:
        engine = ENGINES[host] = Engine(host)
        for image, text in [("example/shop:1", "shop 1"), ("example/shop:2", "shop 2"), ("private", "private")]:
            engine.build(image, text)
        host.write(COMPOSE_FILE, block("Start a site", "yaml"))
        host.write("pebble.pem", world.authority.pebble.root)
        host.environment["CURL_CA_BUNDLE"] = "/root/pebble.pem"


def with_package(world: World) -> None:
    start_engines(world)
    follow(world, "With the package instead")
    world.use_token(world.hosts[0].read(f"{ETC}/admin.token").strip())
    setups.open_sites(world)


def with_image(world: World) -> None:
    # The Compose file runs unchanged, and has no providers for the sites of the other drills.
    world.sites.clear()
    start_engines(world)
    load, first = pack_proxy(CURRENT), world.hosts[0]
    for host in world.hosts:
        host.prepare(load)
    first.write(PROXY_FILE, (ROOT / "deploy/docker/three-hosts.yaml").read_text())
    variables = block("Create the cluster", "ini")
    first.write("pontoon/.env", f"{variables}ACME_CA_SERVER={world.authority.pebble.directory}\n")
    world.authority.validate_at(world.hosts[-1].public)


def visit(world: World, host: Host, site: str = "shop", *, anonymous: bool = False) -> str:
    request = Request(f"https://{site}.example/", {} if anonymous else CREDENTIALS, trust=world.authority.pebble.trust)
    response = request.send(host.public)
    return response.body.strip() if response.status == 200 else f"{response.status} {response.body.strip()}"


def wait_replicas(world: World, hosts: Sequence[Host], version: int, count: int) -> None:
    """Each host knows `count` replicas. It uses its own, and those of other hosts only if it has none."""

    def are_served(host: Host) -> bool:
        responses = {visit(world, host) for _ in range(12)}
        require(not any("private" in it for it in responses), f"{host.name} serves a private container")
        # A container responds with its short ID.
        own = {f"shop {version} {it}" for it in host.prepare("docker ps -qf name=shop-web").split()}
        known = [it for it in host.attempt("pontoon server list").stdout.splitlines() if "shop@docker " in it]
        are_all = len(responses) == count and all(it.startswith(f"shop {version}") for it in responses)
        return len(known) == count and (responses == own if own else are_all)

    for host in hosts:
        wait(f"{host.name} serves {count} replicas of version {version}", partial(are_served, host))


@contextmanager
def traffic(world: World, event: str, hosts: Sequence[Host]) -> Iterator[None]:
    """No request may fail, and no anonymous one may reach version 2, which has a guard."""
    done = threading.Event()

    def visit_until_done(host: Host) -> list[tuple[str, float]]:
        visits = []
        while not done.wait(0.05):
            start = time.monotonic()
            visits.append((visit(world, host), time.monotonic() - start))
            anonymous = visit(world, host, anonymous=True)
            require(not anonymous.startswith("shop 2"), f"{event}: {host.name} lost the guard")
        return visits

    with ThreadPoolExecutor(2 * len(hosts)) as pool:
        clients = [pool.submit(visit_until_done, host) for host in [*hosts, *hosts]]
        try:
            time.sleep(1)
            yield
        finally:
            done.set()
    visits = [it for client in clients for it in client.result()]
    world.visitors.visits += len(visits)
    failures = Counter(response for response, _ in visits if not response.startswith("shop"))
    slowest = max(seconds for _, seconds in visits)
    say(f"{event}: {sum(failures.values())} of {len(visits)} requests failed; the slowest took {slowest:.1f} s")
    require(not failures, f"{event}: {dict(failures)}")


@contextmanager
def browsers(world: World) -> Iterator[None]:
    """Each keeps one connection to a host. Its release must change from 1 to 2 once, and never back."""
    done = threading.Event()

    def browse(host: Host) -> list[str]:
        releases = []
        with closing(http.client.HTTPConnection("shop.example")) as connection:
            stream = socket.create_connection((host.public, 443), TIMEOUT_SECONDS)
            connection.sock = world.authority.pebble.trust.wrap_socket(stream, server_hostname="shop.example")
            # A connection that the proxy closes must not be replaced unnoticed.
            connection.auto_open = False
            while not done.wait(0.02):
                connection.request("GET", "/", headers=CREDENTIALS)
                releases.append(" ".join(connection.getresponse().read().decode().split()[:2]))
        return releases

    with ThreadPoolExecutor(len(world.hosts)) as pool:
        clients = [pool.submit(browse, host) for host in world.hosts]
        try:
            yield
        finally:
            done.set()
    for host, client in zip(world.hosts, clients):
        changes = [release for release, _ in itertools.groupby(client.result())]
        say(f"{len(client.result())} requests on one connection to {host.name} got {changes}")
        require(changes == ["shop 1", "shop 2"], f"a connection to {host.name} has mixed releases: {changes}")


def address_of(host: Host, name: str) -> str:
    template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    return host.prepare(f"docker inspect -f '{template}' $(docker ps -qf name={name})")


def one_container(world: World) -> None:
    """The other hosts have a container without labels at the same address."""
    first, *others = world.hosts
    for host in others:
        host.run("docker run -d --name private --network proxy private")
    follow(world, "Start a site")
    require({address_of(it, "private") for it in others} == {address_of(first, "shop")}, "the addresses differ")
    wait_replicas(world, world.hosts, 1, 1)


def restart_engine(world: World, host: Host) -> None:
    with traffic(world, "a restart of the engine with live-restore", world.hosts):
        ENGINES[host].stop_daemon()
        time.sleep(3)
        ENGINES[host].start_daemon()
        time.sleep(3)


def add_replicas(world: World) -> None:
    for host in world.hosts[1:]:
        host.run("docker rm -f private")
    follow(world, "Add replicas")
    wait_replicas(world, world.hosts, 1, 3)


def lose_host(world: World, victim: Host) -> None:
    survivors, has_package = world.others(victim), victim.is_running()
    with traffic(world, "the loss and return of a host", survivors):
        # The links go first, so that no connection is closed.
        with victim.unplugged("private"):
            victim.kill()
            ENGINES[victim].cut_power()
            wait_replicas(world, survivors, 1, 2)
            servers = "pontoon server list | grep 'shop@docker '"
            wait("its server leaves", lambda: f"#{victim.name}" not in survivors[0].prepare(servers))
        ENGINES[victim].boot()
        if has_package:
            victim.start()
        wait_replicas(world, world.hosts, 1, 3)


def deploy(world: World, victim: Host) -> None:
    with browsers(world), traffic(world, "a rolling deploy that adds a guard", world.hosts):
        for host in world.starting_with(victim):
            host.write(COMPOSE_FILE, host.read(COMPOSE_FILE) + GUARD)
            follow(world, "Deploy a new version", on=host)
        wait_replicas(world, world.hosts, 2, 3)


def redeploy(world: World, victim: Host) -> None:
    """Only the image changes, so the labels do not tell the releases apart."""
    for host in world.hosts:
        host.run(f"sed -i s/shop:2/shop:1/ {COMPOSE_FILE}; docker compose -f {COMPOSE_FILE} up -d --wait")
    wait_replicas(world, world.hosts, 1, 3)
    with browsers(world), traffic(world, "a rolling deploy of another image", world.hosts):
        for host in world.starting_with(victim):
            follow(world, "Deploy a new version", on=host)
        wait_replicas(world, world.hosts, 2, 3)


def reuse_address_without_quorum(world: World, victim: Host) -> None:
    with world.outage():
        for host in world.others(victim):
            host.kill()
        wait_replicas(world, [victim], 2, 1)
        address = address_of(victim, "shop")
        victim.run("docker rm -f shop-web-1; docker run -d --name private --network proxy private")
        require(address_of(victim, "private") == address, "the address was not reused")
        wait("the private container responds", lambda: victim.succeeds(f"curl -s {address.strip()}:8080"))
        responses = {visit(world, victim) for _ in range(10)}
        require(all(it.startswith("50") for it in responses), f"a reused address leads to {responses}")
        world.start(world.others(victim))
    wait_replicas(world, world.hosts, 2, 2)


def wait_healthy(world: World) -> None:
    """By the image's health check, and by the cluster's own diagnosis."""
    for host in world.hosts:
        command = "docker inspect -f '{{.State.Health.Status}}' pontoon"
        wait(f"the proxy of {host.name} is healthy", partial(prints, host, command, "healthy\n"))
        wait(f"{host.name} lists no problem", partial(host.succeeds, "pontoon problems"))


def start_site(host: Host, name: str, labels: dict[str, str], command: list[str]) -> None:
    labels = {
        "traefik.enable": "true",
        f"traefik.http.routers.{name}.rule": f"Host(`{name}.example`)",
        f"traefik.http.services.{name}.loadbalancer.server.port": "8080",
        **labels,
    }
    service = {"image": "private", "container_name": name, "command": command, "labels": labels}
    networks = {"default": {"name": "proxy", "external": True}}
    host.write(f"{name}/compose.yml", json.dumps({"services": {name: service}, "networks": networks}))
    host.run(f"docker compose -f {name}/compose.yml up -d")


def forward_auth(world: World, owner: Host) -> None:
    """One host has the login server. On another, an unrelated container has its name, and accepts everybody."""
    second, third = world.others(owner)
    third.run("docker run -d --name login --network proxy private")
    middleware = {"traefik.http.middlewares.sso.forwardauth.address": "http://login:8080/"}
    start_site(owner, "login", middleware, ["sh", "-c", "echo /:ann:test > /etc/httpd.conf; exec serve login"])

    def is_served(host: Host, site: str) -> bool:
        anonymous = visit(world, host, site, anonymous=True)
        require(not anonymous.startswith(site), f"{host.name} shows {site}.example to a stranger")
        return anonymous.startswith("401") and visit(world, host, site).startswith(site)

    for home, site in [(owner, "wiki"), (second, "blog")]:
        start_site(home, site, {f"traefik.http.routers.{site}.middlewares": "sso"}, ["serve", site])
        for host in world.hosts:
            wait(f"{host.name} asks the login server about {site}.example", partial(is_served, host, site))


def deploy_without_quorum(world: World, victim: Host) -> None:
    for host in world.others(victim):
        host.run("docker kill pontoon")
    victim.run(f"docker compose -f {COMPOSE_FILE} up -d --force-recreate --scale web=2")
    wait_replicas(world, [victim], 2, 2)
    for host in world.others(victim):
        host.run(UP)
    wait_replicas(world, world.hosts, 2, 4)


def join_in_container(world: World, host: Host) -> None:
    host.prepare(pack_proxy(CURRENT))
    for flags in ["", f"--advertise {host.private}:7301"]:
        # The configuration names files in /etc/pontoon, which only root can create.
        output = host.run(f"docker run --rm --user 0 {world.invitation(world.other(host))} {flags}")
        require(("bridge network" in output) != bool(flags), f"`join {flags}` in a container says: {output}")


def use_host_network(world: World, host: Host) -> None:
    """With a floating address and the DNS responder, as the guide to failover says. Each error must name the remedy."""
    floating, start = f"{PUBLIC}.50", f"docker compose -f {PROXY_FILE} run --rm pontoon"

    def insert(before: str, *lines: str) -> None:
        host.write(PROXY_FILE, host.read(PROXY_FILE).replace(before, "\n".join([*lines, before])))

    host.run("docker stop pontoon")
    host.write(PROXY_FILE, re.sub(r"    (networks|ports|cap_drop):.*\n", "", host.read(PROXY_FILE)))
    insert("    command:", "    network_mode: host", "    cap_add: [NET_ADMIN, NET_RAW]")
    host.fails(start, 'cannot listen on .*user: "0"')
    options = [f"floatingAddresses[0].address={floating}", "floatingAddresses[0].interface=public"]
    options += [f"publicAddresses={host.public}", "dns.zone=edge.example", "dns.nameServers=ns.example"]
    insert("      - --cluster.name", *(f"      - --cluster.{it}" for it in options))
    host.fails(start, 'CAP_NET_ADMIN .*user: "0"')
    insert("    command:", '    user: "0"')
    host.run(UP)
    wait_replicas(world, world.hosts, 2, 4)
    wait("the floating address redirects", lambda: Request("http://shop.example/").send(floating).status == 301)
    # The records' TTL and a request that never ends together outlast Docker's default timeout.
    stream = socket.create_connection((host.public, 443))
    with world.authority.trust.wrap_socket(stream, server_hostname="shop.example") as client:
        client.sendall(b"GET / HTTP/1.1\r\n")
        started = time.monotonic()
        code = host.run("docker stop pontoon > /dev/null; docker wait pontoon")
    require(code == "0\n", f"the proxy's container stopped with {code}")
    require(time.monotonic() - started > 10, "the stop did not need `stop_grace_period`")


@drill(setup=with_image)
def three_docker_hosts(world: World, victim: Host) -> None:
    try:
        follow(world, "Create the cluster")
        wait_healthy(world)
        leader = world.hosts[dict(VICTIMS.values())[world.hosts.index(victim)]]
        wait(f"{leader.name} leads", lambda: leader.succeeds(f"pontoon cluster transfer {leader.name}"))
        one_container(world)
        add_replicas(world)
        lose_host(world, victim)
        deploy(world, victim)
        redeploy(world, victim)
        forward_auth(world, victim)
        deploy_without_quorum(world, victim)
        wait_healthy(world)
        use_host_network(world, victim)
    finally:
        for host in world.hosts:
            Path(f"{host.name}.log").write_text(host.attempt("docker logs pontoon; pontoon problems").stdout)
        for engine in ENGINES.values():
            engine.remove_containers()


@drill(setup=with_package)
def three_docker_hosts_with_package(world: World, victim: Host) -> None:
    try:
        one_container(world)
        restart_engine(world, world.hosts[0])
        add_replicas(world)
        lose_host(world, victim)
        deploy(world, victim)
        reuse_address_without_quorum(world, victim)
        join_in_container(world, victim)
    finally:
        for engine in ENGINES.values():
            engine.remove_containers()
