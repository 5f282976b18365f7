"""Reloads and upgrades, while clients of every protocol stay connected."""

from __future__ import annotations

import json
import re
from collections.abc import Callable

from .. import setups, streams
from ..common import require, wait
from ..host import DATA, ROUTES, STARTUP, Host
from ..machine import PRIVATE
from ..registry import drill
from ..services import ENDPOINT, UPSTREAM
from ..sites import CA_FILE
from ..web import Request, Response, serve
from ..world import CURRENT, World

COLLECTOR = f"{PRIVATE}.100"
SECURE = {"address": ":443", "http": {"tls": {}}}


def reload(world: World, section: str, **options: object) -> None:
    for host in world.hosts:
        setups.configure(host, section, **options)
    require(section in world.hosts[0].run("pontoon reload --all"), f"the reload has not applied `{section}`")


def everywhere(world: World, what: str, holds: Callable[[Host], object]) -> None:
    wait(what, lambda: all(map(holds, world.hosts)))


def listens(host: Host, protocol: str, port: int) -> bool:
    return bool(host.prepare(f"ss --no-header --listening --{protocol} sport = :{port}"))


def connect(world: World, owner: Host) -> streams.Clients:
    streams.start_upstreams()
    # For a debug build on a busy machine.
    reload(world, "upgrade", startTimeout="80s")
    reload(world, "entryPoints", websecure={**SECURE, "http3": {}}, **streams.ENTRY_POINTS)
    # Otherwise it would end the gRPC stream after a minute, as in Traefik.
    reload(world, "entryPoints", web={"address": ":80", "transport": {"respondingTimeouts": {"readTimeout": "0s"}}})
    for host in world.hosts:
        host.write(f"{ROUTES}/streams.yml", json.dumps(streams.routes(owner.name)))
    page = Request("http://streams.test/page")
    everywhere(world, "the streams have routes", lambda host: page.send(host.public).status == 200)
    return streams.Clients(streams.ALL, [host.public for host in world.hosts])


def change_entry_points(world: World) -> None:
    extra = {"address": ":8443", "http": {"tls": {}}}
    reload(world, "entryPoints", extra={**extra, "http3": {}}, syslog={"address": ":514/udp"})
    ports = [("tcp", 8443), ("udp", 8443), ("udp", 514)]
    everywhere(world, "the new ports are open", lambda host: all(listens(host, *port) for port in ports))
    reload(world, "entryPoints", extra=extra)
    everywhere(world, "HTTP/3 is off", lambda host: not listens(host, "udp", 8443))
    reload(world, "entryPoints", extra=None, syslog=None)
    everywhere(world, "the ports are closed", lambda host: not any(listens(host, *port) for port in ports))


def change_timeouts_and_trust(world: World) -> None:
    changed = {
        "transport": {"respondingTimeouts": {"readTimeout": "0s", "idleTimeout": "100s"}},
        "forwardedHeaders": {"trustedIPs": ["192.0.2.0/24"]},
    }
    reload(world, "entryPoints", web={"address": ":80", **changed}, websecure={**SECURE, "http3": {}, **changed})
    everywhere(world, "the network is trusted", lambda host: "192.0.2.0/24" in host.get("/api/entrypoints").body)
    reload(world, "serversTransport", forwardingTimeouts={"dialTimeout": "7s"})


def change_observability(world: World) -> None:
    for host in world.hosts:
        host.edit(r"^log:.*\n(?: .*\n)*", "")
    reload(world, "log", level="WARN")
    reload(world, "log", level="INFO")
    reload(world, "accessLog", filePath=f"{DATA}/access.log")
    everywhere(world, "requests are logged", lambda host: "/page" in host.read(f"{DATA}/access.log"))
    reload(world, "metrics", prometheus={"addRoutersLabels": True})
    reload(world, "metrics", prometheus={"buckets": [0.123]})
    everywhere(world, "metrics have the new bucket", lambda host: 'le="0.123"' in host.get("/metrics").body)
    senders: set[str] = set()

    def collect(request: Request) -> Response:
        senders.add(request.source)
        return Response(200, "")

    serve(COLLECTOR, collect)
    reload(world, "tracing", sampleRate=0.2, otlp={"http": {"endpoint": f"http://{COLLECTOR}/v1/traces"}})
    everywhere(world, "traces arrive", lambda host: host.private in senders)


def change_sources(world: World) -> None:
    reload(world, "certificatesResolvers", second={"acme": {**setups.RESOLVER, "caCertificates": [CA_FILE]}})
    http = {"endpoint": f"http://{ENDPOINT}/", "pollInterval": "2s"}
    reload(world, "providers", http=http, providersThrottleDuration="1s")
    world.edit("http", "files")


def fail_to_reload(world: World) -> None:
    host = world.hosts[0]
    valid = host.read(STARTUP)
    host.configure("entryPoints", busy={"address": f"{host.private}:7300"})
    host.fails("pontoon reload", "cannot listen")
    host.write(STARTUP, "entryPoints: [")
    host.fails("pontoon reload", "nothing was changed")
    host.write(STARTUP, valid)


def install_copy(host: Host) -> None:
    """Another path, so that the process shows which file it runs."""
    host.prepare(f"touch /var/pontoon; mount --bind {CURRENT} /var/pontoon; ln -sf /var/pontoon /usr/local/bin/pontoon")


def processes(host: Host) -> list[str]:
    """The executables of the proxies on this machine."""
    script = "for pid in $(pgrep --exact --ns $$ --nslist net pontoon); do readlink /proc/$pid/exe || true; done"
    return host.prepare(script).split()


@drill("Upgrading without a restart", chain=False)
def options_and_binary_change(world: World, victim: Host) -> None:
    clients = connect(world, victim)
    for step in [change_entry_points, change_timeouts_and_trust, change_observability, change_sources, fail_to_reload]:
        step(world)
        clients.require_working()
    for host in world.starting_with(victim):
        install_copy(host)
        host.upgrade()
        clients.require_working()
    world.edit("api", "files")
    # Longer than `graceTimeOut`, and than an old process waits for news from its successor.
    world.watch(15)
    clients.close()
    everywhere(world, "only the new binary runs", lambda host: processes(host) == ["/var/pontoon"])
    everywhere(world, "the options agree", lambda host: not re.search("startup_|restart_", host.problems()))


@drill("If the new binary fails", chain=False)
def new_binary_fails(world: World, victim: Host) -> None:
    """It fails after it has opened the store. A second upgrade follows while the first process still drains."""
    clients = connect(world, victim)
    victim.configure("entryPoints", foreign={"address": f"{UPSTREAM}:81"})
    install_copy(victim)
    victim.upgrade(status=1)
    require("/var/pontoon" not in processes(victim), "the new binary still runs")
    world.elect(victim)
    world.edit("api", "files", "http", "redis")
    victim.configure("entryPoints", foreign=None)
    victim.upgrade()
    world.watch(15)
    clients.close()
    wait("only the new binary runs", lambda: processes(victim) == ["/var/pontoon"])


@drill(setup=setups.previous_release, chain=False)
def takeover_from_previous_release(world: World, victim: Host) -> None:
    """The first attempt has a mistake in the startup file, and is refused."""
    clients = connect(world, victim)
    valid = victim.read(STARTUP)
    victim.configure("entryPoints", web={"address": ":80", "http": {"middlewares": ["mistyped@file"]}})
    victim.install(CURRENT)
    victim.upgrade(status=1)
    victim.write(STARTUP, valid)
    for host in world.starting_with(victim):
        host.install(CURRENT)
        host.upgrade()
        clients.require_working()
        host.run("pontoon reload --all")
    world.edit("api", "files")
    clients.close()
    everywhere(world, "only the new binary runs", lambda host: processes(host) == [str(CURRENT)])
