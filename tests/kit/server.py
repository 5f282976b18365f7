"""A TCP server that can fail in every way that a provider's source does."""

import contextlib
import enum
import http.client
import json
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, urlsplit

Json = dict[str, Any]


class Fault(enum.Enum):
    NONE = enum.auto()
    UNREACHABLE = enum.auto()
    ERROR_PAGE = enum.auto()
    NOT_FOUND = enum.auto()
    DENIED = enum.auto()
    SILENT = enum.auto()


class Connection:
    def __init__(self, stream: socket.socket) -> None:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream, self.reader = stream, stream.makefile("rb")
        # Once silent, it stays so, as after a firewall has lost its state.
        self.is_silent = False

    def read(self, size: int) -> bytes:
        data = self.reader.read(size)
        if len(data) < size:
            raise ConnectionError
        return data

    def line(self) -> str:
        return (self.read(1) + self.reader.readline()).decode().strip()

    def send(self, data: bytes) -> None:
        if not self.is_silent:
            with contextlib.suppress(OSError):
                self.stream.sendall(data)

    def respond(self, status: int, body: object, headers: str = "") -> None:
        text = json.dumps(body)
        self.send(f"HTTP/1.1 {status} Mock\r\n{headers}Content-Length: {len(text)}\r\n\r\n{text}".encode())

    def stream_events(self, events: Iterator[Json]) -> None:
        self.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for event in events:
            line = json.dumps(event).encode() + b"\n"
            self.send(b"%x\r\n%s\r\n" % (len(line), line))
        self.send(b"0\r\n\r\n")

    def close(self) -> None:
        if not self.is_silent:
            with contextlib.suppress(OSError):
                self.stream.shutdown(socket.SHUT_RDWR)


@dataclass
class Request:
    path: str
    query: dict[str, str]
    headers: http.client.HTTPMessage
    body: bytes


class Mock:
    """Speaks HTTP, unless `converse` is overridden."""

    def __init__(self) -> None:
        self.fault, self.requests = Fault.NONE, 0
        self.connections: list[Connection] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"http://{self.address}"
        threading.Thread(target=self.accept, daemon=True).start()

    def set_fault(self, fault: Fault) -> None:
        self.fault = fault
        for connection in self.connections.copy():
            connection.is_silent |= fault is Fault.SILENT
            if fault is not Fault.NONE:
                connection.close()

    def accept(self) -> None:
        while True:
            connection = Connection(self.listener.accept()[0])
            self.connections.append(connection)
            connection.is_silent |= self.fault is Fault.SILENT
            threading.Thread(target=self.serve, args=[connection], daemon=True).start()

    def serve(self, connection: Connection) -> None:
        with connection.stream, connection.reader, contextlib.suppress(OSError):
            if self.fault is Fault.ERROR_PAGE:
                connection.stream.recv(65536)
                connection.respond(200, {"error": "database is starting"}, "Connection: close\r\n")
            elif self.fault is not Fault.UNREACHABLE:
                self.converse(connection)
            if self.fault is not Fault.UNREACHABLE:
                # Closing with unread data would reset the connection before the client has the response.
                connection.stream.shutdown(socket.SHUT_WR)
                connection.reader.read()

    def converse(self, connection: Connection) -> None:
        while True:
            url = urlsplit(connection.line().split()[1])
            headers = http.client.parse_headers(connection.reader)
            body = connection.read(int(headers.get("Content-Length", "0")))
            self.requests += 1
            if status := {Fault.DENIED: 403, Fault.NOT_FOUND: 404}.get(self.fault):
                connection.respond(status, {"message": http.client.responses[status]})
            else:
                self.handle(Request(url.path, dict(parse_qsl(url.query)), headers, body), connection)

    def handle(self, request: Request, connection: Connection) -> None:
        connection.respond(200, request.path)


APP = Mock()


class Source(Mock):
    """Describes sites that lead to `APP`."""

    # The key below `providers`, and the name in `NAME@provider` if that is not the key in lower case.
    OPTION, NAME = "", ""

    def __init__(self) -> None:
        self.name = self.NAME or self.OPTION.lower()
        self.sites, self.version = ["one", "two"], 100
        self.history = {self.version: self.sites}
        self.changed = threading.Condition()
        super().__init__()

    def options(self) -> Json:
        return {"endpoint": self.url}

    def host(self, site: str) -> str:
        return f"{site}.{self.name}.test"

    def rule(self, site: str) -> str:
        return f"Host(`{self.host(site)}`)"

    def set_sites(self, *sites: str) -> None:
        with self.changed:
            self.history[self.version + 1] = self.sites = list(sites)
            self.version += 1
            self.changed.notify_all()

    def restart(self, *sites: str) -> None:
        """Loses its data and its connections, too quickly for a new connection to fail."""
        with self.changed:
            for connection in self.connections.copy():
                connection.close()
            self.history, self.version = {}, 1
            self.set_sites(*sites)

    def wait(self, version: int, seconds: float | None = None) -> bool:
        with self.changed:
            return self.changed.wait_for(lambda: self.version != version, seconds)

    def changes(self, version: int, seconds: float | None = None) -> Iterator[tuple[set[str], set[str]]]:
        """The sites that each later version adds and deletes."""
        while self.wait(version, seconds) and version in self.history:
            old, new = set(self.history[version]), set(self.history[version + 1])
            yield new - old, old - new
            version += 1
