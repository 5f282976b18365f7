"""The installations that drills begin with, each made as the manual says."""

from __future__ import annotations

import json
import re

from .common import ROOT
from .host import DATA, ETC, SECRET, STARTUP, Host
from .services import AUTHORITY, ENDPOINT, REDIS
from .sites import CA_FILE, Source, api_sites
from .world import PREVIOUS, World, join_commands

PROVIDERS = {
    "http": {"endpoint": f"http://{ENDPOINT}/", "pollInterval": "1s"},
    "redis": {"endpoints": [f"{REDIS}:6379"]},
}
# A debug build on a busy machine takes minutes for the default RSA key.
RESOLVER = {"email": "you@example.com", "keyType": "EC256", "tlsChallenge": {}, "caServer": f"https://{AUTHORITY}/dir"}
PREVIOUS_STARTUP = ROOT / "tests/fixtures/starter/0.4.0.yml"
# It lacks the section `cluster`, which Traefik rejects.
TRAEFIK_STARTUP = ROOT / "tests/fixtures/starter/0.3.0.yml"
BOUNCER = {"moduleName": "github.com/maxlerebourg/crowdsec-bouncer-traefik-plugin", "version": "v1.7.1"}


def tutorial(world: World) -> None:
    """`cluster init` and `join`. Only the first machine is given any files."""
    for host, command in zip(world.hosts[1:], found(world)):
        world.join(host, command)
    open_sites(world)


def previous_release(world: World) -> None:
    install_previous_package(world)
    tutorial(world)


def install_previous_package(world: World) -> None:
    """Installs the binary together with its own starter configuration, since it rejects newer options."""
    for host in world.hosts:
        host.install(PREVIOUS)
        host.write(STARTUP, PREVIOUS_STARTUP.read_text())


def by_hand(world: World) -> None:
    """Configuration management gives each machine all files, with all machines as `initialPeers`."""
    write_by_hand(world)
    for host in world.hosts:
        host.configure("cluster", initialPeers={peer.name: f"{peer.private}:7300" for peer in world.hosts})
    world.start(world.hosts)
    open_sites(world)


def independent_traefiks(world: World) -> None:
    for host in world.hosts:
        host.write(STARTUP, TRAEFIK_STARTUP.read_text())
        add_sources(world, host)
        add_local_port(host)
        append(host, {"global": {"checkNewVersion": False, "sendAnonymousUsage": False}})
        host.ready_path = "/ping"
    world.start(world.hosts)
    world.wait_served()


def found(world: World) -> list[str]:
    """Starts the first machine, and returns the commands for the others."""
    first = world.hosts[0]
    commands = join_commands(first.run(f"pontoon cluster init --advertise {first.private}"))
    world.use_token(first.read(f"{ETC}/admin.token").strip())
    add_sources(world, first)
    add_extensions(first)
    first.start()
    return commands


def write_by_hand(world: World) -> None:
    """Files that name no other peer. Nothing is started."""
    secret = world.hosts[0].prepare("pontoon cluster secret")
    printed = world.hosts[0].prepare("pontoon token admin --role admin")
    world.use_token(re.findall(r"pontoon_\S+", printed)[0])
    for host in world.hosts:
        add_sources(world, host)
        add_extensions(host)
        add_local_port(host)
        host.write(SECRET, secret)
        host.write(f"{ETC}/tokens", re.findall(r"admin admin sha256:\w+", printed)[0] + "\n")
        host.configure("api", tokenFile=f"{ETC}/tokens")
        host.configure("cluster", name=host.name, dataDir=DATA, secretFile=SECRET)


def open_sites(world: World) -> None:
    """Adds the sites of the API. From here on, visitors count every failure."""
    hosts = world.running()
    for host in hosts:
        host.wait_ready()
    world.wait_members(hosts)
    world.authority.validate_at(hosts[-1].public)
    world.sites.update({site.name: site for site in api_sites()})
    world.publish(Source.API)
    world.sites["login"].credentials = world.log_in(hosts[0])
    world.wait_served()


def add_sources(world: World, host: Host) -> None:
    host.configure("providers", **PROVIDERS)
    world.deploy_all(host)
    world.publish(Source.HTTP)
    world.publish(Source.REDIS)


def add_extensions(host: Host) -> None:
    configure(host, "certificatesResolvers", letsencrypt={"acme": {**RESOLVER, "caCertificates": [CA_FILE]}})
    append(host, {"experimental": {"plugins": {"bouncer": BOUNCER}}})


def add_local_port(host: Host) -> None:
    host.configure("entryPoints", traefik={"address": "127.0.0.1:8080"})
    append(host, {"ping": {"entryPoint": "traefik"}})


def configure(host: Host, section: str, **options: object) -> None:
    """Sets options in a section that the startup configuration may not have yet."""
    if f"{section}:" in host.read(STARTUP).splitlines():
        host.configure(section, **options)
    else:
        append(host, {section: options})


def append(host: Host, sections: dict[str, dict[str, object]]) -> None:
    for section, options in sections.items():
        lines = "".join(f"  {name}: {json.dumps(value)}\n" for name, value in options.items())
        host.write(STARTUP, f"{host.read(STARTUP)}\n{section}:\n{lines}")
