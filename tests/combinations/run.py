"""Starts the mocks and the proxy, performs the script on all routes, and applies the rules."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import json
from collections.abc import Iterator
from pathlib import Path

from . import mocks, registry
from .client import Browser, close_idle
from .people import STRANGER, USERS
from .proxy import Proxy, SetupError
from .routes import Route, alone
from .rules import Judge, Transcripts, Violation
from .samples import SAMPLES
from .script import AFTER, BEFORE, TOPICS, Step

CONCURRENCY = 12
BAN = alone(SAMPLES["ban"])


def with_references(routes: list[Route]) -> dict[Route, frozenset[str]]:
    """Adds the routes that the rules compare with. Returns the topics whose steps each route gets."""
    topics: dict[Route, frozenset[str]] = {}
    for route in routes:
        guards = [sample.credential or sample.reads for sample in route.samples if sample.credential or sample.reads]
        own = route.topics | {*guards, "guards" if len(guards) + ("cache" in route.topics) > 1 else ""}
        for each in (route, route.without_cache()):
            topics[each] = topics.get(each, own) | own
    for route in [*routes, BAN]:
        topics.update(dict.fromkeys([Route((), route.services), *map(alone, route.samples)], TOPICS))
    return topics


@functools.cache
def steps(topics: frozenset[str], revision: int) -> list[Step]:
    return [step for step in (BEFORE, AFTER)[revision] if topics.issuperset(step.topics.split())]


async def ban_stranger(proxy: Proxy) -> None:
    browser = Browser(BAN, proxy.ports[BAN.entry_point], STRANGER)

    async def is_banned() -> bool:
        return (await browser.perform(Step("the stranger fails", STRANGER, "418"))).status == 403

    await proxy.until("the stranger's ban", is_banned)


async def record(proxy: Proxy, topics: dict[Route, frozenset[str]]) -> Transcripts:
    transcripts: Transcripts = {route: {} for route in topics}
    ports = {route: proxy.ports[route.entry_point] for route in topics}
    browsers = {route: {it: Browser(route, ports[route], it) for it in (*USERS, STRANGER)} for route in topics}

    async def visit(queue: Iterator[Route], revision: int) -> None:
        for route in queue:
            replies, visitors = transcripts[route], browsers[route]
            for step in steps(topics[route], revision):
                replies[step] = await visitors[step.person].perform(step)

    for revision in (0, 1):
        proxy.write(proxy.routes, revision)
        await proxy.wait_for_configuration()
        await ban_stranger(proxy)
        # One entry point at a time, which bounds the open connections.
        for port, queue in itertools.groupby(sorted(topics, key=ports.__getitem__), ports.__getitem__):
            await asyncio.gather(*(visit(queue, revision) for _ in range(CONCURRENCY)))
            close_idle(port)
    return transcripts


async def run(
    binary: Path, directory: Path, routes: list[Route], checks_registry: bool
) -> tuple[Transcripts, list[Violation]]:
    topics = with_references(routes)
    with contextlib.closing(Proxy(binary, directory, list(topics), await mocks.start(directory))) as proxy:
        await proxy.wait_for_configuration()
        if checks_registry and (
            missing := registry.without_sample(json.loads((await proxy.api("GET", "schema")).body))
        ):
            raise SetupError(f"add a sample to samples.py or services.py for: {', '.join(missing)}")
        await proxy.begin_maintenance()
        transcripts = await record(proxy, topics)
    findings = proxy.findings()
    judged = (Judge(route, transcripts).violations(findings.get(route.name, "")) for route in topics)
    return transcripts, list(itertools.chain.from_iterable(judged))
