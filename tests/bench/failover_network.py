"""Relays on loopback that delay, rate-limit or cut the links between the members of a cluster (failover.py)."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CHUNK_BYTES = 64 << 10
# Chunks in flight in one direction of a connection.
WINDOW = 64
# A rate-limited link may catch up for so many seconds, which makes up for timers that fire late.
CREDIT_SECONDS = 0.02
POLL_SECONDS = 0.01


@dataclass
class Link:
    """One direction between two members, shared by all their connections."""

    delay: float = 0.0
    bytes_per_second: float | None = None
    # As with lost packets, data waits and connections stay open.
    cut: bool = False
    bytes_sent: int = 0
    busy_until: float = 0.0


def owner(client_port: int, server_port: int, processes: dict[int, int]) -> int | None:
    """Returns the member whose process has the loopback connection between the two ports."""
    # The table is read in pieces, so a socket may be missing while others come and go.
    for _ in range(5):
        for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
            fields = line.split()
            if not (fields[1].endswith(f":{client_port:04X}") and fields[2].endswith(f":{server_port:04X}")):
                continue
            for member, process in processes.items():
                with suppress(OSError):
                    for name in os.listdir(f"/proc/{process}/fd"):
                        with suppress(OSError):
                            if os.readlink(f"/proc/{process}/fd/{name}") == f"socket:[{fields[9]}]":
                                return member
    return None


class Network:
    """One relay in front of each member.

    Finding out who opened a connection takes milliseconds, so it is done only with `per_link`.
    Otherwise all connections use the link `common`.
    """

    def __init__(self, members: int, *, per_link: bool) -> None:
        self.per_link = per_link
        self.common = Link()
        self.links = {(one, other): Link() for one in range(members) for other in range(members)}
        self.processes: dict[int, int] = {}
        self._servers: dict[int, asyncio.Server] = {}
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def around(self, member: int) -> list[Link]:
        """Returns the links from and to a member."""
        return [link for ends, link in self.links.items() if member in ends]

    def open(self, member: int, relay_port: int, member_port: int) -> None:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(OSError, asyncio.CancelledError):
                await self._relay(member, member_port, reader, writer)
            writer.close()

        async def listen() -> None:
            self._servers[member] = await asyncio.start_server(accept, "127.0.0.1", relay_port)

        self._run(listen())

    def close(self, member: int) -> None:
        """Refuses new connections to a member, as the kernel does for a process that has exited."""

        async def close() -> None:
            if server := self._servers.pop(member, None):
                server.close()

        self._run(close())

    def shut_down(self) -> None:
        async def cancel() -> None:
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        for member in list(self._servers):
            self.close(member)
        self._run(cancel())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _relay(self, member: int, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there = back = self.common
        if self.per_link:
            ports = (writer.get_extra_info("peername")[1], writer.get_extra_info("sockname")[1])
            caller = await self._loop.run_in_executor(None, owner, *ports, dict(self.processes))
            if caller is None:
                return
            there, back = self.links[caller, member], self.links[member, caller]
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        pumps = [
            asyncio.create_task(self._pump(reader, far_writer, there)),
            asyncio.create_task(self._pump(far_reader, writer, back)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            far_writer.close()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, link: Link) -> None:
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(WINDOW)
        receiver = asyncio.create_task(self._receive(reader, in_flight, link))
        try:
            with suppress(OSError):
                while True:
                    due, data = await in_flight.get()
                    await asyncio.sleep(due - self._loop.time())
                    while link.cut:
                        await asyncio.sleep(POLL_SECONDS)
                    if not data:
                        return
                    link.bytes_sent += len(data)
                    writer.write(data)
                    await writer.drain()
        finally:
            receiver.cancel()

    async def _receive(
        self, reader: asyncio.StreamReader, in_flight: asyncio.Queue[tuple[float, bytes]], link: Link
    ) -> None:
        with suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                if link.bytes_per_second:
                    start = max(link.busy_until, self._loop.time() - CREDIT_SECONDS)
                    link.busy_until = start + len(data) / link.bytes_per_second
                    await asyncio.sleep(link.busy_until - self._loop.time())
                await in_flight.put((self._loop.time() + link.delay, data))
        await in_flight.put((self._loop.time() + link.delay, b""))
