"""A small HTTP client and server."""

from __future__ import annotations

import http.client
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from urllib.parse import urlsplit

TIMEOUT_SECONDS = 30


@dataclass
class Response:
    # 0 if there was none; the body then has the error.
    status: int
    body: str
    headers: list[tuple[str, str]] = field(default_factory=list)

    def values(self, header: str) -> list[str]:
        return [value for name, value in self.headers if name.lower() == header]


@dataclass
class Request:
    url: str
    headers: dict[str, str] = field(default_factory=dict)
    body: str | None = None
    trust: ssl.SSLContext | None = None
    source: str = ""
    timeout: float = TIMEOUT_SECONDS

    def send(self, address: str, stream: socket.socket | None = None) -> Response:
        """Uses a new connection to `address`, whatever the host of the URL is."""
        url = urlsplit(self.url)
        with closing(http.client.HTTPConnection(url.netloc)) as connection:
            try:
                connection.sock = stream = stream or socket.socket()
                stream.settimeout(self.timeout)
                if self.source:
                    stream.bind((self.source, 0))
                stream.connect((address, url.port or (443 if self.trust else 80)))
                if self.trust:
                    connection.sock = self.trust.wrap_socket(stream, server_hostname=url.hostname)
                target = f"{url.path}?{url.query}".rstrip("?")
                connection.request("GET" if self.body is None else "POST", target, self.body, self.headers)
                response = connection.getresponse()
                return Response(response.status, response.read().decode(errors="replace"), response.getheaders())
            except (OSError, http.client.HTTPException) as error:
                return Response(0, repr(error))


def serve(address: str, respond: Callable[[Request], Response]) -> None:
    """Serves port 80 until the drill ends."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle(self) -> None:
            # Drills kill the clients.
            with suppress(ConnectionError):
                super().handle()

        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode(errors="replace")
            response = respond(Request(self.path, body=body, source=self.client_address[0]))
            self.send_response_only(response.status)
            self.send_header("Content-Length", str(len(response.body.encode())))
            self.end_headers()
            self.wfile.write(response.body.encode())

        do_POST = do_GET

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 64

    threading.Thread(target=Server((address, 80), Handler).serve_forever, args=[60], daemon=True).start()
