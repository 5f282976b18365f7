"""Servers whose failures leave state in a fixture: a CA, and the sources of providers."""

from __future__ import annotations

import http.server
import itertools
import json
import re
import ssl
import threading
import time
from pathlib import Path
from urllib.parse import urlsplit

import mocks


class Source(http.server.ThreadingHTTPServer):
    """Serves JSON by path, for the HTTP provider or as a Docker engine. Other paths get 503."""

    def __init__(self, address: tuple[str, int], responses: dict[str, object]) -> None:
        super().__init__(address, SourceHandler)
        self.responses = responses
        self.events: list[object] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()


class RefusingCa(http.server.ThreadingHTTPServer):
    """Refuses each request, which unlike an outage counts against the name. Needs openssl."""

    def __init__(self, address: tuple[str, int], certificate: Path, key: Path) -> None:
        super().__init__(address, CaHandler)
        self.is_silent = False
        new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 200000 -subj /CN=ACME"
        extensions = f"-addext subjectAltName=IP:{address[0]} -addext basicConstraints=CA:FALSE"
        mocks.openssl(*new.split(), *extensions.split(), "-out", certificate, "-keyout", key)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(http.server.BaseHTTPRequestHandler):
    def respond(self, status: int, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class SourceHandler(Handler):
    server: Source

    def do_GET(self) -> None:
        path = re.sub(r"^/v[\d.]+/", "/", urlsplit(self.path).path)
        if path == "/events":
            self.stream_events()
            return
        response = self.server.responses.get(path)
        self.respond(503 if response is None else 200, response)

    def stream_events(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        for sent in itertools.count():
            while sent == len(self.server.events):
                time.sleep(0.05)
            self.wfile.write(json.dumps(self.server.events[sent]).encode() + b"\n")


class CaHandler(Handler):
    server: RefusingCa

    def do_GET(self) -> None:
        if self.server.is_silent:
            threading.Event().wait()
        self.respond(400, {"type": "urn:ietf:params:acme:error:rejectedIdentifier"})
