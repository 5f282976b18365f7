"""The process under test: one peer with all routes."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
import subprocess
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from kit.cluster import admin_token
from kit.peer import Peer

from .client import Reply, close_idle, send
from .mocks import PLUGIN
from .routes import Place, Route, configuration
from .samples import ADAPTERS, MAINTENANCE, PROXIES, REVISIONS, Json

DEADLINE_SECONDS = 240
WRITES_AT_ONCE = 32


class SetupError(Exception):
    """The routes cannot be tested."""


class Proxy(Peer):
    def __init__(self, binary: Path, directory: Path, routes: Sequence[Route], placeholders: dict[str, str]) -> None:
        self.binary, self.directory, self.routes, self.placeholders = binary, directory, routes, placeholders
        self.ports: dict[str, int] = {}
        self.token = admin_token(binary, directory / "tokens")
        super().__init__(directory, self.startup())
        (directory / "dynamic").mkdir()
        # Each router that enters maintenance causes a compilation, so the other routes come later.
        self.generation = 0
        self.write([route for route in routes if MAINTENANCE in route.samples], 0)
        self.launch(binary, {**os.environ, "PONTOON_CORES": "1", "no_proxy": "*"})

    def run(self, *arguments: str) -> str:
        return subprocess.run([self.binary, *arguments], cwd=self.directory, capture_output=True, text=True).stdout

    def startup(self) -> Json:
        entry_points: Json = {"traefik": {"address": "127.0.0.1:0"}}
        for route in self.routes:
            names = [f"{name}@file" for name in route.at(Place.ENTRY_POINT)]
            entry_points[route.entry_point] = {
                "address": "127.0.0.1:0",
                "forwardedHeaders": {"trustedIPs": PROXIES},
                "transport": {"respondingTimeouts": {"idleTimeout": "24h", "readTimeout": "24h"}},
                **({"http": {"middlewares": names}} if names else {}),
            }
        # An older binary may not know the others.
        names_in_use = {sample.name for route in self.routes for sample in route.samples}
        used = [it for it in ADAPTERS if it.name in names_in_use]
        plugins: Json = {it.name: {"moduleName": f"github.com/{it.module}", "version": "v1.0.0"} for it in used}
        plugins["wasm"] = {
            "source": "plugin.wasm",
            "hash": hashlib.sha256(PLUGIN).hexdigest(),
            "settings": {"timeout": "1m"},
        }
        return {
            "entryPoints": entry_points,
            "api": {"insecure": True, "writable": True, "tokenFile": "tokens"},
            "providers": {"providersThrottleDuration": "20ms", "file": {"directory": "dynamic"}},
            "geoIP": {"databases": ["countries.mmdb"]},
            "experimental": {"plugins": plugins},
        }

    def write(self, routes: Sequence[Route], revision: int) -> None:
        self.generation += 1
        http = configuration(routes, revision)
        marker = {"rule": f"Host(`generation{self.generation}`)", "entryPoints": ["web"], "service": "notice"}
        http["routers"]["marker"] = marker
        text = json.dumps({"http": http}, indent=0)
        for name, value in {**REVISIONS[revision], **self.placeholders}.items():
            text = text.replace(f"<{name}>", value)
        (self.directory / "next").write_text(text)
        (self.directory / "next").rename(self.directory / "dynamic/routes.yml")

    async def until(self, what: str, condition: Callable[[], Awaitable[bool]]) -> None:
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not await condition():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise SetupError(f"waited in vain for {what}:\n{self.log()[-3000:]}")
            await asyncio.sleep(0.1)

    async def wait_for_configuration(self) -> None:
        async def is_active() -> bool:
            if not self.ready_file.exists():
                return False
            self.ports = {name: int(address.split(":")[-1]) for name, address in self.addresses().items()}
            return (
                await send(self.ports["web"], "127.0.0.1", "GET", "/", {"host": f"generation{self.generation}"})
            ).status == 200

        await self.until("the configuration", is_active)

    async def api(self, method: str, path: str, body: str = "") -> Reply:
        headers = {"host": "127.0.0.1", "authorization": f"Bearer {self.token}", "content-type": "application/json"}
        reply = await send(self.ports["traefik"], "127.0.0.1", method, f"/api/{path}", headers, body)
        close_idle(self.ports["traefik"])
        if not 200 <= reply.status < 300:
            raise SetupError(f"{method} /api/{path}: {reply}")
        return reply

    async def begin_maintenance(self) -> None:
        routers = [
            route.name if place == Place.ROUTER else f"{route.name}-parent"
            for route in self.routes
            for sample, place in route.links
            if sample is MAINTENANCE
        ]
        notice = json.dumps(MAINTENANCE.options)
        for first in range(0, len(routers), WRITES_AT_ONCE):
            batch = routers[first : first + WRITES_AT_ONCE]
            await asyncio.gather(*(self.api("PUT", f"maintenance/{router}@file", notice) for router in batch))

    def findings(self) -> dict[str, str]:
        """What `pontoon check` says about routes, by their names."""
        found: dict[str, str] = {}
        while True:
            abridged = []
            for finding in json.loads(self.run("check", "--json", "pontoon.yml"))["findings"]:
                if finding["severity"] == "error":
                    raise SetupError(f"a sample is invalid: {finding['message']}")
                routers, _, reason = finding["message"].partition(": ")
                found.update(dict.fromkeys(re.findall(r"\br\d{6,}", routers), reason))
                if routers.startswith("routers ") and routers.endswith(" more"):
                    abridged += re.findall(r"`(\S+)@file`", reason)[:1]
            if not abridged:
                return found
            # A finding names only its first routers, so the other candidates are checked again.
            others = (route for route in self.routes if route.name not in found)
            self.write([route for route in others if any(it.name in abridged for it in route.samples)], 1)
