"""An HTTP/1.1 server with faults that a scenario can switch on."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import re
import time
from collections import Counter
from typing import cast

from .client import LOGGED_OUT, NEW_SESSION, content_length, is_last
from .network import drop_packets

PORT = 8000
HEALTH_PATH = "/health"
FATAL_PATH = "/fatal"
# Always gives 500.
BROKEN_PATH = "/broken"
# A path that begins this way gives 503 the first time.
BUSY_PREFIX = "/busy"
# How long the proxy does not know that an idle connection is closed. Real networks have a shorter window, which would
# take thousands of requests to measure.
CLOSE_DELAY_SECONDS = 0.1
RESTART_SECONDS = 3
COLD_RESPONSE_SECONDS = 0.6


class Server:
    """Responds with the request's path. HEALTH_PATH succeeds unless the database is down, and is not counted.

    A session is valid only at the server that has started it, also after a restart.
    """

    def __init__(self, address: str) -> None:
        self.address = address
        # By path.
        self.received: Counter[str] = Counter()
        self.status = 200
        # Without it, every path gives 500.
        self.has_database = True
        self.response_seconds = 0.01
        self.concurrency_max = math.inf
        self.requests_per_connection = math.inf
        self.keep_alive_seconds: float | None = None
        self._listener: asyncio.Server | None = None
        self._connections: set[asyncio.StreamWriter] = set()
        self._busy: set[asyncio.StreamWriter] = set()
        self._is_black_hole = False
        self._started = self._warm_up_seconds = 0.0
        self._cold_worker = asyncio.Lock()

    async def start(self, warm_up_seconds: float = 0) -> None:
        self._started, self._warm_up_seconds = time.monotonic(), warm_up_seconds
        self._listener = await asyncio.start_server(self._serve, self.address, PORT, backlog=1024)

    def stop(self) -> None:
        """Shuts down gracefully: requests in progress still get their response."""
        if self._listener:
            self._listener.close()
        self._listener = None
        for connection in self._connections - self._busy:
            connection.close()

    def kill(self) -> None:
        self.stop()
        for connection in self._busy:
            connection.transport.abort()

    def become_black_hole(self) -> None:
        self._is_black_hole = True
        listeners = cast(asyncio.Server, self._listener).sockets
        connected = [each.get_extra_info("socket") for each in self._connections if not each.is_closing()]
        for target in [*listeners, *connected]:
            drop_packets(target)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(writer)
        with contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            for count in itertools.count(1):
                head = await self._read_head(reader, is_first=count == 1)
                self._busy.add(writer)
                await reader.readexactly(content_length(head))
                path = head.decode().split(" ", 2)[1]
                status, fields = await self._respond(path, head)
                if self._is_black_hole:
                    await asyncio.Event().wait()
                if writer.is_closing():
                    break
                closes = is_last(head) or not self._listener or count >= self.requests_per_connection
                fields += f"Content-Length: {len(path)}\r\n" + ("Connection: close\r\n" if closes else "")
                writer.write(f"HTTP/1.1 {status} Status\r\n{fields}\r\n{path}".encode())
                self._busy.discard(writer)
                if closes:
                    break
        self._busy.discard(writer)
        self._connections.discard(writer)
        writer.close()

    async def _read_head(self, reader: asyncio.StreamReader, is_first: bool) -> bytes:
        try:
            async with asyncio.timeout(None if is_first else self.keep_alive_seconds):
                return await reader.readuntil(b"\r\n\r\n")
        except TimeoutError:
            await asyncio.sleep(CLOSE_DELAY_SECONDS)
            raise

    async def _respond(self, path: str, head: bytes) -> tuple[int, str]:
        """Returns the status, and header lines."""
        if path == HEALTH_PATH:
            return 200 if self.has_database else 500, ""
        self.received[path] += 1
        if not self.has_database:
            return 500, ""
        session = re.search(r"\bsession=([^;\r]+)", head.decode())
        if session and session[1] not in (NEW_SESSION, self.address):
            return int(LOGGED_OUT), f"Set-Cookie: session={NEW_SESSION}\r\n"
        status = await self._process(path)
        logs_in = session and session[1] == NEW_SESSION and status == 200
        return status, f"Set-Cookie: session={self.address}\r\n" if logs_in else ""

    async def _process(self, path: str) -> int:
        if path == BROKEN_PATH:
            return 500
        if path.startswith(BUSY_PREFIX) and self.received[path] == 1:
            return 503
        if path == FATAL_PATH and self._listener:
            self.kill()
            await asyncio.sleep(RESTART_SECONDS)
            await self.start()
        if len(self._busy) > self.concurrency_max:
            return 503
        if self._warm_up_seconds:
            async with self._cold_worker:
                remaining = 1 - (time.monotonic() - self._started) / self._warm_up_seconds
                await asyncio.sleep(COLD_RESPONSE_SECONDS * max(remaining, 0))
        status = self.status
        if status == 200:
            await asyncio.sleep(self.response_seconds)
        return status
