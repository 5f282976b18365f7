"""Runs scenarios for all candidates side by side. Each trial has its own proxy process, servers and DNS name."""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from kit.processes import kill, spawn

from . import server
from .client import Client, Outcome, Request
from .network import NAME_SERVER, NameServer, Record
from .proxies import Proxy, Setup
from .scenarios import Scenario

PROXY_PORT = 9000
STARTUP_SECONDS_MAX = 30


class ProxyError(Exception):
    """A proxy did not start, or has exited."""


@dataclass(frozen=True)
class Candidate:
    proxy: Proxy
    program: str
    # None stands for the defaults.
    strategy: str | None

    def __str__(self) -> str:
        return f"{self.proxy.title}, {self.strategy or 'defaults'}"


@dataclass(frozen=True)
class Result:
    outcomes: list[Outcome]
    received: Counter[str]


class Trial:
    def __init__(self, candidate: Candidate, scenario: Scenario, subnet: str, directory: Path) -> None:
        self.candidate, self.scenario = candidate, scenario
        self.directory = directory / f"{candidate.proxy.title}-{(candidate.strategy or 'defaults').split()[0]}"
        self.log = directory / f"{self.directory.name}.log"
        self.address = f"{subnet}.100"
        self.servers = [server.Server(f"{subnet}.{n + 1}") for n in range(scenario.servers)]
        named = [each.address for each in self.servers[: scenario.named_servers]]
        self.record = Record(f"app-{subnet.replace('.', '-')}.test", named)
        self.client = Client(self.address, PROXY_PORT)

    async def start(self, cleanup: contextlib.ExitStack) -> None:
        for each in self.servers:
            each.keep_alive_seconds = self.scenario.keep_alive_seconds
            await each.start()
            cleanup.callback(each.kill)
        proxy, strategy = self.candidate.proxy, self.candidate.strategy
        hosts = [self.record.name] if self.scenario.named_servers else [each.address for each in self.servers]
        setup = Setup(
            file=self.directory / proxy.file_name,
            listen=f"{self.address}:{PROXY_PORT}",
            servers=[f"{host}:{server.PORT}" for host in hosts],
            site=self.scenario.site,
            tuning=self.scenario.tuning if strategy else None,
            strategy=strategy,
        )
        self.directory.mkdir(parents=True, exist_ok=True)
        setup.file.write_text(proxy.configure(setup))
        # The log is outside the directory, which the file providers watch. An empty environment has no HTTP_PROXY.
        self.log.unlink(missing_ok=True)
        self.process = spawn([self.candidate.program, *proxy.arguments, setup.file], self.log, self.directory, {})
        cleanup.callback(kill, self.process)
        cleanup.callback(self.client.close)

    async def wait_until_ready(self) -> None:
        deadline = time.monotonic() + STARTUP_SECONDS_MAX
        while error := await self.client.send(Request("GET", server.HEALTH_PATH)):
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise self._error(f"did not start ({error})")
            await asyncio.sleep(0.05)

    async def measure(self, seed: int, start: float) -> Result:
        schedule = self.scenario.traffic(random.Random(seed))
        await asyncio.sleep(start - time.monotonic())
        fault = asyncio.ensure_future(self.scenario.fault(self.servers, self.record))
        outcomes = await self.client.run(schedule, start)
        await fault
        if self.process.poll() is not None:
            raise self._error(f"exited with {self.process.returncode}")
        return Result(outcomes, sum((each.received for each in self.servers), Counter()))

    def _error(self, reason: str) -> ProxyError:
        return ProxyError(f"{self.candidate}: {reason}\n{self.log.read_text()[-2000:]}")


async def run(
    scenarios: dict[str, Scenario], candidates: list[Candidate], seed: int, network: str, directory: Path
) -> dict[tuple[str, Candidate], Result]:
    """`network` is the first half of an IPv4 address. It must be new, as a black hole's sockets outlive their run."""
    pairs = [(name, each) for name in scenarios for each in candidates if scenarios[name].tuning or not each.strategy]
    by_pair = {
        (name, each): Trial(each, scenarios[name], f"{network}.{n}", directory / f"{name}-{seed}")
        for n, (name, each) in enumerate(pairs)
    }
    trials = random.Random(seed).sample(list(by_pair.values()), len(pairs))
    names = NameServer([trial.record for trial in trials])
    with contextlib.ExitStack() as cleanup:
        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: names, (NAME_SERVER, 53))
        cleanup.callback(transport.close)
        for trial in trials:
            await trial.start(cleanup)
            await trial.wait_until_ready()
        # The starts are spread over a second, so that the trials' requests do not wait for each other.
        start = time.monotonic() + 0.5
        runs = [trial.measure(seed, start + n / len(trials)) for n, trial in enumerate(trials)]
        results = dict(zip(trials, await asyncio.gather(*runs)))
        return {pair: results[trial] for pair, trial in by_pair.items()}
