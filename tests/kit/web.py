"""HTTP servers that are defined by one function. For servers that fail below HTTP, see `server.Mock`."""

from __future__ import annotations

import http.server
import json
import ssl
import sys
import threading
from collections.abc import Callable, Iterable
from types import SimpleNamespace as Call
from typing import Any
from urllib.parse import parse_qsl, urlsplit

__all__ = ["JSON", "Call", "Reply", "Responder", "Server"]

JSON = [("Content-Type", "application/json")]
# The status, the body as bytes or as a value for JSON, and the headers.
Reply = tuple[int, object, Iterable[tuple[str, object]]]


class Responder(http.server.ThreadingHTTPServer):
    """Calls `respond`, which returns None if it has written the response itself. Adds only `Content-Length`."""

    request_queue_size = 128
    protocol = "HTTP/1.1"

    def __init__(
        self,
        respond: Callable[[Call], Reply | None],
        address: tuple[str, int] = ("127.0.0.1", 0),
        tls: ssl.SSLContext | None = None,
    ) -> None:
        super().__init__(address, Handler)
        self.reply_to, self._tls = respond, tls
        self.host = f"{address[0]}:{self.server_port}"
        self.url = f"{'https' if tls else 'http'}://{self.host}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        if not self._tls:
            return super().finish_request(request, client_address)
        with self._tls.wrap_socket(request, server_side=True) as stream:
            super().finish_request(stream, client_address)

    def send_status(self, handler: Handler, status: int) -> None:
        handler.send_response_only(status)

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(request, client_address)


class Server(Responder):
    """An upstream: it records its calls, and sends `Date` and `Server`."""

    def __init__(self, respond: Callable[[Call], Reply | None]) -> None:
        calls: list[Call] = []
        self.calls = calls

        def record(call: Call) -> Reply | None:
            calls.append(call)
            return respond(call)

        super().__init__(record)

    def send_status(self, handler: Handler, status: int) -> None:
        handler.send_response(status)

    def handle_error(self, *_: object) -> None:
        """Tests send broken requests on purpose."""


class Handler(http.server.BaseHTTPRequestHandler):
    server: Responder
    disable_nagle_algorithm = True

    def setup(self) -> None:
        self.protocol_version = self.server.protocol
        super().setup()

    def serve(self) -> None:
        url = urlsplit(self.path)
        call = Call(method=self.command, target=self.path, path=url.path, headers=self.headers, handler=self)
        call.query, call.body = dict(parse_qsl(url.query)), self.rfile.read(int(self.headers["Content-Length"] or 0))
        if not (reply := self.server.reply_to(call)):
            self.close_connection = True
            return
        status, value, headers = reply
        body = value if isinstance(value, bytes) else json.dumps(value).encode()
        self.server.send_status(self, status)
        for name, text in [*headers, ("Content-Length", len(body))]:
            self.send_header(name, str(text))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_POST = do_HEAD = do_PUT = do_PATCH = do_DELETE = serve

    def log_message(self, format: str, *args: object) -> None:
        pass
