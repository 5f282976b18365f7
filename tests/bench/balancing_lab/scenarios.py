"""The faults, the traffic during each, and the settings that suit it."""

import random
from asyncio import sleep
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from .client import Request, Schedule
from .network import Lookups, Record
from .proxies import Site, Tuning
from .server import FATAL_PATH, Server

SECONDS = 10
REQUESTS = 300
POST_SHARE = 0.2
FAULT_AT_SECONDS = 2


def steady(generator: random.Random) -> Schedule:
    """Random arrivals, because regular ones would fall in step with round robin and health checks."""
    methods = ["POST" if number < REQUESTS * POST_SHARE else "GET" for number in range(REQUESTS)]
    return sorted((generator.uniform(0, SECONDS), Request(method, f"/{n}")) for n, method in enumerate(methods))


def bursts(generator: random.Random) -> Schedule:
    return [(number * SECONDS // REQUESTS, request) for number, (_, request) in enumerate(steady(generator))]


def with_fatal_request(generator: random.Random) -> Schedule:
    return [*steady(generator)[:-1], (FAULT_AT_SECONDS, Request("GET", FATAL_PATH))]


async def no_fault(servers: list[Server], record: Record) -> None:
    pass


async def rolling_deploy(servers: list[Server], record: Record) -> None:
    for server in servers:
        await sleep(1.5)
        server.stop()
        await sleep(1.5)
        await server.start()


async def black_hole(servers: list[Server], record: Record) -> None:
    await sleep(FAULT_AT_SECONDS)
    servers[0].become_black_hole()


async def slow_server(servers: list[Server], record: Record) -> None:
    await sleep(FAULT_AT_SECONDS)
    servers[0].response_seconds = 2


async def failing_server(servers: list[Server], record: Record) -> None:
    await sleep(FAULT_AT_SECONDS)
    servers[0].status = 503


async def changed_name(servers: list[Server], record: Record) -> None:
    await sleep(FAULT_AT_SECONDS)
    record.addresses = [servers[1].address]
    await sleep(4)
    servers[0].status = 503


async def resolver_outage(servers: list[Server], record: Record) -> None:
    servers[0].requests_per_connection = 20
    await sleep(FAULT_AT_SECONDS)
    record.lookups = Lookups.FAIL
    await sleep(4)
    record.lookups = Lookups.TIME_OUT


async def limited_server(servers: list[Server], record: Record) -> None:
    servers[0].concurrency_max = 10
    servers[0].response_seconds = 0.1


async def cold_server(servers: list[Server], record: Record) -> None:
    servers[0].stop()
    await sleep(FAULT_AT_SECONDS)
    await servers[0].start(warm_up_seconds=7)


@dataclass(frozen=True)
class Scenario:
    description: str
    fault: Callable[[list[Server], Record], Awaitable[None]]
    # Without it, each proxy runs only once.
    tuning: Tuning | None = None
    traffic: Callable[[random.Random], Schedule] = steady
    servers: int = 3
    # Unless this is 0, the proxy is given one name, which starts with the addresses of so many servers.
    named_servers: int = 0
    site: Site = field(default_factory=Site)
    keep_alive_seconds: float | None = None


SCENARIOS = {
    "rolling-deploy": Scenario(
        "each server in turn shuts down gracefully for 1.5 s", rolling_deploy, Tuning(reuses_connections=False)
    ),
    "black-hole": Scenario(
        "all packets to one server are dropped",
        black_hole,
        Tuning(ejects=True, response_timeout_ms=500, reuses_connections=False),
    ),
    "slow-server": Scenario("one server takes 2 s instead of 10 ms", slow_server, Tuning()),
    "503-server": Scenario(
        "one server gives 503, but passes its health check", failing_server, Tuning(probes=False, ejects=True)
    ),
    "fatal-request": Scenario(
        "one GET crashes each server that it reaches for 3 s",
        no_fault,
        Tuning(resends=False, reuses_connections=False),
        with_fatal_request,
    ),
    "changed-name": Scenario(
        "the only server's name moves, with a TTL of 1 s; 4 s later the old address gives 503",
        changed_name,
        Tuning(probes=False, resolves=True, reuses_connections=False),
        servers=2,
        named_servers=1,
    ),
    "resolver-outage": Scenario(
        "SERVFAIL for 4 s, then silence; the only server closes connections after 20 requests",
        resolver_outage,
        Tuning(probes=False, resolves=True),
        servers=1,
        named_servers=1,
    ),
    "limited-server": Scenario(
        "bursts of 30 requests; the only server takes 100 ms, and gives 503 beyond ten at once",
        limited_server,
        Tuning(probes=False, concurrency_max=10, requests_per_second_max=70),
        bursts,
        servers=1,
    ),
    "cold-server": Scenario(
        "one server is down for 2 s, then for 7 s takes one request at a time, at first in 600 ms",
        cold_server,
        Tuning(slow_start=True),
    ),
}
CONTROL = {"no-fault": Scenario("checks the benchmark itself; runs only if it is named", no_fault, Tuning())}
