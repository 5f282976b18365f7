"""Scenarios of a quiet site, where connections and cooldowns expire between requests, and users have sessions."""

import itertools
import random
from asyncio import sleep
from functools import partial

from .client import Request, Schedule
from .network import Record
from .proxies import Site
from .scenarios import Scenario, no_fault
from .server import BROKEN_PATH, BUSY_PREFIX, Server

REQUESTS = 40
INTERVAL_SECONDS = 3
# With this, about a third of the pauses end while a keep-alive of INTERVAL_SECONDS is closing the connection.
JITTER_SECONDS = 0.15
USERS = 6
# Long enough for a request of each user.
ROUND_SECONDS = USERS * INTERVAL_SECONDS
# Longer than the interval of the probes, so that each outage is noticed.
OUTAGE_SECONDS = 12


def spaced(generator: random.Random, requests: list[Request]) -> Schedule:
    pauses = (INTERVAL_SECONDS + generator.uniform(-JITTER_SECONDS, JITTER_SECONDS) for _ in requests)
    return list(zip(itertools.accumulate(pauses), requests))


def anonymous(generator: random.Random, method: str = "GET") -> Schedule:
    return spaced(generator, [Request(method, f"/{n}") for n in range(REQUESTS)])


def users_in_turn(generator: random.Random, users: int = USERS) -> Schedule:
    return spaced(generator, [Request("GET", f"/{n}", n % users) for n in range(REQUESTS)])


def with_busy_pages(generator: random.Random) -> Schedule:
    paths = [f"{BUSY_PREFIX}/{n}" if n >= USERS and n % 5 == 0 else f"/{n}" for n in range(REQUESTS)]
    return spaced(generator, [Request("GET", path, n % USERS) for n, path in enumerate(paths)])


def with_broken_page(generator: random.Random) -> Schedule:
    # User 0 comes last, so the others follow the broken page while its server may be ejected.
    visits = [Request("GET", f"/{user}", user) for user in reversed(range(USERS))]
    cycle = itertools.cycle(visits + [Request("GET", BROKEN_PATH, 0)] * 4)
    return spaced(generator, list(itertools.islice(cycle, REQUESTS)))


async def dead_second_server(servers: list[Server], record: Record) -> None:
    servers[1].become_black_hole()


async def temporary_503(servers: list[Server], record: Record) -> None:
    await sleep(2 * ROUND_SECONDS + INTERVAL_SECONDS / 2)
    servers[0].status = 503
    await sleep(2 * ROUND_SECONDS)
    servers[0].status = 200


async def temporary_stop(servers: list[Server], record: Record) -> None:
    await sleep(2 * ROUND_SECONDS + INTERVAL_SECONDS / 2)
    servers[0].stop()
    await sleep(2 * ROUND_SECONDS)
    await servers[0].start()


async def shared_outages(servers: list[Server], record: Record) -> None:
    for _ in range(3):
        for seconds, has_database in [(ROUND_SECONDS + INTERVAL_SECONDS, False), (OUTAGE_SECONDS, True)]:
            await sleep(seconds)
            for server in servers:
                server.has_database = has_database


# The keep-alive is gunicorn's default.
scenario = partial(Scenario, fault=no_fault, servers=2, keep_alive_seconds=2)
SCENARIOS = {
    "keep-alive-get": scenario(
        "quiet: a user's GETs come at about the keep-alive timeout of two healthy servers",
        traffic=partial(users_in_turn, users=1),
        site=Site(sticky=True),
        keep_alive_seconds=INTERVAL_SECONDS,
    ),
    "keep-alive-post": scenario(
        "quiet: POSTs come at about the keep-alive timeout of the only server",
        traffic=partial(anonymous, method="POST"),
        servers=1,
        keep_alive_seconds=INTERVAL_SECONDS,
    ),
    "dead-address": scenario(
        "quiet: the only server's name has a second address, which drops all packets",
        fault=dead_second_server,
        traffic=anonymous,
        named_servers=2,
    ),
    "dead-server": scenario("quiet: one of two servers drops all packets", fault=dead_second_server, traffic=anonymous),
    "single-503": scenario(
        "quiet: six users on two servers; every fifth page gives 503 once",
        traffic=with_busy_pages,
        site=Site(sticky=True, retries=True),
    ),
    "broken-page": scenario(
        "quiet: six users on two servers; one keeps loading a page that gives 500, four times in a row",
        traffic=with_broken_page,
        site=Site(sticky=True, checks_passively=True),
    ),
    "lasting-503": scenario(
        "quiet: six users on two servers, one of which gives 503 for 36 s",
        fault=temporary_503,
        traffic=users_in_turn,
        site=Site(sticky=True, retries=True),
    ),
    "stopped-server": scenario(
        "quiet: six users on two servers, one of which refuses connections for 36 s",
        fault=temporary_stop,
        traffic=users_in_turn,
        site=Site(sticky=True, retries=True),
    ),
    "shared-outage": scenario(
        "quiet: six users on two servers, which both give 500 three times for 12 s; probes every 10 s",
        fault=shared_outages,
        traffic=users_in_turn,
        site=Site(sticky=True, probes=True),
    ),
}
