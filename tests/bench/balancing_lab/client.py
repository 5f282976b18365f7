"""An open-loop HTTP/1.1 client: requests leave on schedule, however slow the responses are. It never retries."""

from __future__ import annotations

import asyncio
import re
import time
from typing import NamedTuple

TIMEOUT_SECONDS = 3
# With this value of the cookie `session`, a request logs in.
NEW_SESSION = "new"
LOGGED_OUT = "401"


class Request(NamedTuple):
    method: str
    path: str
    # A user keeps cookies, and logs in with the first request and after each lost login.
    user: int | None = None


# Requests, each with its time in seconds from the start.
Schedule = list[tuple[float, Request]]


class Outcome(NamedTuple):
    request: Request
    error: str | None
    # Both count from the time at which the request was due.
    latency_seconds: float
    send_delay_seconds: float


def content_length(head: bytes) -> int:
    match = re.search(rb"\r\ncontent-length: *(\d+)", head.lower())
    return int(match[1]) if match else 0


def is_last(head: bytes) -> bool:
    """Whether the connection closes after the message with this head."""
    return b"\r\nconnection: close" in head.lower() or b" HTTP/1.0\r\n" in head


class Client:
    def __init__(self, address: str, port: int) -> None:
        self._target = address, port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._cookies: dict[int, dict[str, str]] = {}

    async def run(self, schedule: Schedule, start: float) -> list[Outcome]:
        tasks = []
        for offset, request in sorted(schedule, key=lambda entry: entry[0]):
            if (wait := start + offset - time.monotonic()) > 0:
                await asyncio.sleep(wait)
            tasks.append(asyncio.create_task(self._measure(start + offset, request)))
        return await asyncio.gather(*tasks)

    async def _measure(self, due: float, request: Request) -> Outcome:
        delay = time.monotonic() - due
        error = await self.send(request)
        return Outcome(request, error, time.monotonic() - due, delay)

    async def send(self, request: Request) -> str | None:
        """Returns why the request failed, if it did."""
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                return await self._exchange(request)
        except TimeoutError:
            return "timeout"
        except (OSError, asyncio.IncompleteReadError):
            return "connection error"

    def close(self) -> None:
        for _, writer in self._idle:
            writer.close()

    async def _connection(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while self._idle:
            reader, writer = self._idle.pop()
            if not reader.at_eof() and not writer.is_closing():
                return reader, writer
            writer.close()
        return await asyncio.open_connection(*self._target)

    async def _exchange(self, request: Request) -> str | None:
        reader, writer = await self._connection()
        is_reusable = False
        try:
            ending = "Content-Length: 2\r\n\r\n{}" if request.method == "POST" else "\r\n"
            cookies = {} if request.user is None else self._cookies.setdefault(request.user, {"session": NEW_SESSION})
            pairs = "; ".join(f"{name}={value}" for name, value in cookies.items())
            fields = "Host: app.test\r\n" + (f"Cookie: {pairs}\r\n" if pairs else "")
            writer.write(f"{request.method} {request.path} HTTP/1.1\r\n{fields}{ending}".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            cookies.update(re.findall(r"(?i)\r\nset-cookie: *([^=]+)=([^;\r]*)", head.decode()))
            if (status := head.split()[1].decode()) != "200":
                return status
            if await reader.readexactly(content_length(head)) != request.path.encode():
                return "wrong body"
            is_reusable = not is_last(head)
            return None
        finally:
            if is_reusable:
                self._idle.append((reader, writer))
            else:
                writer.close()
