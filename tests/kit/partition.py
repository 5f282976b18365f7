"""Cuts one peer off from the others, without root: peers reach each other through relays of the test."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from pathlib import Path

Connection = tuple[socket.socket, socket.socket]


class Relays:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        # Each with the address of the peer that it leads to.
        self.connections: dict[Connection, str] = {}
        self.isolated: tuple[str, int] | None = None

    def add(self, target: str) -> str:
        """Returns the address to advertise for the peer port `target`."""
        listener = socket.create_server((target.split(":")[0], 0))
        threading.Thread(target=self._accept, args=(listener, target), daemon=True).start()
        return "{}:{}".format(*listener.getsockname())

    def cut(self, target: str, pid: int) -> None:
        """Closes the connections to this peer port and from this process, now and until `heal`."""
        with self.lock:
            self.isolated = target, pid
            for connection, destination in self.connections.items():
                if self._is_cut(connection[0], destination):
                    _shut_down(connection)

    def heal(self) -> None:
        self.isolated = None

    def _is_cut(self, caller: socket.socket, target: str) -> bool:
        isolated = self.isolated
        return isolated is not None and (target == isolated[0] or _comes_from(caller, isolated[1]))

    def _accept(self, listener: socket.socket, target: str) -> None:
        while True:
            threading.Thread(target=self._relay, args=(listener.accept()[0], target), daemon=True).start()

    def _relay(self, caller: socket.socket, target: str) -> None:
        host, port = target.split(":")
        with caller, contextlib.suppress(OSError), socket.create_connection((host, int(port))) as callee:
            with self.lock:
                if self._is_cut(caller, target):
                    return
                self.connections[caller, callee] = target
            back = threading.Thread(target=_copy, args=(callee, caller), daemon=True)
            back.start()
            _copy(caller, callee)
            back.join()
            with self.lock:
                del self.connections[caller, callee]


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            sink.sendall(data)
    _shut_down((source, sink))


def _shut_down(connection: Connection) -> None:
    for end in connection:
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


def _comes_from(caller: socket.socket, pid: int) -> bool:
    """Also true if the caller is gone."""
    try:
        ports = [f":{address[1]:04X}" for address in (caller.getpeername(), caller.getsockname())]
    except OSError:
        return True
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(ports[0]) and row[2].endswith(ports[1])}
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(OSError):
            if os.readlink(descriptor) in sockets:
                return True
    return not sockets
