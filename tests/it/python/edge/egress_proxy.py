"""A mock egress proxy. It connects nowhere, but responds itself as every server under `egress.test`."""

from __future__ import annotations

import base64
import contextlib
import datetime
import http.client
import json
import select
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

LOGIN = "egress:s%40me"
Response = tuple[int, object, dict[str, str]]


def basic(login: bytes) -> str:
    return "Basic " + base64.b64encode(login).decode()


def write_certificates(directory: Path) -> None:
    """Writes `cas/ca.pem`, and `server.pem` with its chain and key."""
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "server")}
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)

    def issue(name: str, *extensions: x509.ExtensionType) -> bytes:
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={it}") for it in ("ca", name))
        builder = x509.CertificateBuilder(issuer, subject, keys[name].public_key(), len(name), now - day, now + day)
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(keys["ca"], hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    responder = x509.AccessDescription(x509.OID_OCSP, x509.UniformResourceIdentifier("http://ocsp.egress.test"))
    names = x509.SubjectAlternativeName([x509.DNSName("*.egress.test"), x509.DNSName("localhost")])
    ca = issue("ca", x509.BasicConstraints(ca=True, path_length=None))
    server = issue("server", names, x509.AuthorityInformationAccess([responder]))
    key = keys["server"].private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (directory / "cas").mkdir()
    (directory / "cas/ca.pem").write_bytes(ca)
    (directory / "server.pem").write_bytes(server + ca + key)


@dataclass
class Request:
    # The first label of the server's name; `direct` if the client took the proxy for the server.
    server: str
    target: str
    headers: http.client.HTTPMessage


class EgressProxy(socketserver.ThreadingTCPServer):
    """Speaks HTTP, HTTPS and SOCKS5 on one port, and requires `LOGIN`."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, certificate: Path) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.port = self.server_address[1]
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(certificate)
        self.requests: list[Request] = []
        self.respond: Callable[[Request], Response] = lambda _: (200, {}, {})
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Connection(socketserver.BaseRequestHandler):
    server: EgressProxy

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            self.serve(self.request, "")

    def serve(self, client: socket.socket, tunnel: str) -> None:
        first = client.recv(1, socket.MSG_PEEK)
        if first == b"\x16":
            # Relayed, because an `SSLSocket` can neither peek nor carry a second layer of TLS.
            secure = self.server.tls.wrap_socket(client, server_side=True)
            near, far = socket.socketpair()
            threading.Thread(target=relay, args=(secure, far), daemon=True).start()
            with near:
                self.serve(near, tunnel)
        elif first == b"\5":
            self.socks(client)
        elif first:
            self.http(client, tunnel)

    def socks(self, client: socket.socket) -> None:
        with client.makefile("rb") as reader:
            reader.read(reader.read(2)[1])
            client.sendall(b"\5\2")
            login = reader.read(reader.read(2)[1]), reader.read(reader.read(1)[0])
            if login != (b"egress", b"s@me"):
                return client.sendall(b"\1\1")
            client.sendall(b"\1\0")
            name = reader.read(reader.read(5)[4] + 2)[:-2]
        client.sendall(b"\5\0\0\1" + bytes(6))
        return self.serve(client, name.decode())

    def http(self, client: socket.socket, tunnel: str) -> None:
        with client.makefile("rb") as reader:
            method, target, _ = reader.readline().decode().split()
            headers = http.client.parse_headers(reader)
            reader.read(int(headers.get("Content-Length", 0)))
        is_for_proxy = not tunnel and not target.startswith("/")
        # A server must never see the proxy's credentials.
        if headers["Proxy-Authorization"] != (basic(b"egress:s@me") if is_for_proxy else None):
            return reply(client, 407, {}, {})
        if method == "CONNECT":
            if target.startswith("forbidden."):
                return reply(client, 403, {}, {})
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            return self.serve(client, target)
        name = target.removeprefix("http://") if is_for_proxy else tunnel or "direct"
        request = Request(name.split(".")[0], target, headers)
        self.server.requests.append(request)
        return reply(client, *self.server.respond(request))


def reply(client: socket.socket, status: int, value: object, headers: dict[str, str]) -> None:
    body = json.dumps(value)
    lines = "".join(f"{name}: {text}\r\n" for name, text in headers.items())
    head = f"HTTP/1.1 {status} X\r\n{lines}Connection: close\r\nContent-Length: {len(body)}\r\n\r\n"
    client.sendall((head + body).encode())


def relay(one: socket.socket, other: socket.socket) -> None:
    with one, other, contextlib.suppress(OSError):
        while True:
            source = select.select([one, other], [], [])[0][0]
            if not (data := source.recv(1 << 16)):
                return
            (other if source is one else one).sendall(data)
