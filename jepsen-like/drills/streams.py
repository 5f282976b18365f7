"""Clients that notice a cut or refused connection: long-lived ones of each protocol, and a flow of new ones."""

from __future__ import annotations

import socket
import socketserver
import ssl
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from .common import require, say, wait
from .services import UPSTREAM, Document
from .web import Request

TCP_PORT, UDP_PORT = 5432, 5353
ENTRY_POINTS = {"tcp": {"address": f":{TCP_PORT}"}, "udp": {"address": f":{UDP_PORT}/udp"}}
STREAM_PORT, GRPC_PORT = 7001, 7002
GRPC = ["/usr/bin/python3", "-I", str(Path(__file__).with_name("grpc_stream.py"))]
# Below QUIC's idle timeout, after which a client that hangs would give up by itself.
STALL_SECONDS = 15
PAUSE_SECONDS = 0.1
CHUNK_BYTES = 4096

# Yields after each exchange with the proxy at an address, and raises an exception if one fails.
Client = Callable[[str], Iterator[None]]


class Upstream(socketserver.StreamRequestHandler):
    """Sends an endless download, or echoes lines."""

    def handle(self) -> None:
        with suppress(OSError):
            first = self.rfile.readline()
            while first.startswith(b"GET") and self.rfile.readline().strip():
                pass
            if b"/download" in first:
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
                while True:
                    self.wfile.write(bytes(CHUNK_BYTES))
                    time.sleep(2 * PAUSE_SECONDS)
            switch = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n"
            self.wfile.write(switch if first.startswith(b"GET") else first)
            for line in self.rfile:
                self.wfile.write(line)


class DatagramEcho(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.packet)


def start_upstreams() -> None:
    address = (UPSTREAM, STREAM_PORT)
    for server in [socketserver.ThreadingTCPServer(address, Upstream), socketserver.UDPServer(address, DatagramEcho)]:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    grpc = subprocess.Popen([*GRPC, "serve", f"{UPSTREAM}:{GRPC_PORT}"], stdout=subprocess.PIPE)
    require(grpc.stdout and grpc.stdout.readline(), "this drill needs the package python3-grpcio")


def routes(owner: str) -> Document:
    """The other peers reach the server of `/relayed` through `owner`."""
    stream = f"{UPSTREAM}:{STREAM_PORT}"
    servers: Document = {
        "socket": {"url": f"http://{stream}"},
        "relayed": {"url": f"http://{stream}", "owner": {"peers": [owner]}},
        "download": {"url": f"http://{stream}"},
        "drill": {"url": f"h2c://{UPSTREAM}:{GRPC_PORT}"},
        "page": {"url": f"http://{UPSTREAM}"},
    }
    web = {"entryPoints": ["web", "websecure"]}
    echo = {"services": {"echo": {"loadBalancer": {"servers": [{"address": stream}]}}}}
    return {
        "http": {
            "routers": {name: {"rule": f"PathPrefix(`/{name}`)", "service": name, **web} for name in servers},
            "services": {name: {"loadBalancer": {"servers": [server]}} for name, server in servers.items()},
        },
        "tcp": {"routers": {"echo": {"entryPoints": ["tcp"], "rule": "HostSNI(`*`)", "service": "echo"}}, **echo},
        "udp": {"routers": {"echo": {"entryPoints": ["udp"], "service": "echo"}}, **echo},
    }


def echoes(connection: socket.socket, upgrade: str = "") -> Iterator[None]:
    # A WebSocket frame, which also ends a line.
    message = b"\x81\x85\0\0\0\0ping\n"
    with connection, connection.makefile("rb") as lines:
        if upgrade:
            headers = "Host: streams.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a2V5"
            connection.sendall(f"GET {upgrade} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
            status = lines.readline()
            require(b" 101 " in status, f"the response is {status!r}")
            while lines.readline().strip():
                pass
        while True:
            connection.sendall(message)
            require(lines.readline() == message, "it was cut")
            yield


def websocket(address: str) -> Iterator[None]:
    return echoes(socket.create_connection((address, 80), STALL_SECONDS), "/socket")


def relayed_websocket(address: str) -> Iterator[None]:
    return echoes(socket.create_connection((address, 80), STALL_SECONDS), "/relayed")


def secure_websocket(address: str) -> Iterator[None]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return echoes(context.wrap_socket(socket.create_connection((address, 443), STALL_SECONDS)), "/socket")


def tcp_session(address: str) -> Iterator[None]:
    return echoes(socket.create_connection((address, TCP_PORT), STALL_SECONDS))


def udp_session(address: str) -> Iterator[None]:
    connection = socket.socket(type=socket.SOCK_DGRAM)
    connection.settimeout(STALL_SECONDS)
    connection.connect((address, UDP_PORT))
    return echoes(connection)


def download(address: str) -> Iterator[None]:
    with closing(HTTPConnection(address, timeout=STALL_SECONDS)) as connection:
        connection.request("GET", "/download")
        with connection.getresponse() as response:
            while True:
                require(response.read(CHUNK_BYTES) == bytes(CHUNK_BYTES), "it was cut")
                yield


def grpc_stream(address: str) -> Iterator[None]:
    with subprocess.Popen([*GRPC, "call", f"{address}:80"], 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
        assert client.stdin and client.stdout
        while True:
            client.stdin.write(b"ping\n")
            require(client.stdout.readline() == b"ping\n", "it was cut")
            yield


def new_connections(address: str) -> Iterator[None]:
    while True:
        response = Request("http://streams.test/page").send(address)
        require(response.status == 200, f"{response.status} {response.body}")
        yield next(tcp_session(address))


def new_relayed_connections(address: str) -> Iterator[None]:
    while True:
        yield next(relayed_websocket(address))


def http3_download(address: str) -> Iterator[None]:
    """It may have to reconnect, but must neither hang nor be refused."""
    command = ["gtlsclient", "--no-quic-dump", "--exit-on-all-streams-close", address, "443"]
    while True:
        output, writer = socket.socketpair()
        with writer:
            client = subprocess.Popen([*command, "https://localhost/download"], stderr=writer.fileno())
        output.settimeout(STALL_SECONDS)
        progress, is_served = time.monotonic(), False
        try:
            while text := output.recv(1 << 20):
                require(b"CONNECTION_REFUSED" not in text, "it was refused")
                if b" body " in text:
                    progress, is_served = time.monotonic(), True
                    yield
                require(time.monotonic() < progress + STALL_SECONDS, "it hangs")
        finally:
            output.close()
            client.kill()
            client.wait()
        require(is_served, "a new connection got no response")
        say(f"the HTTP/3 client of {address} reconnects")


LONG_LIVED: list[Client] = [websocket, secure_websocket, relayed_websocket, tcp_session, download, grpc_stream]
ALL: list[Client] = [*LONG_LIVED, udp_session, http3_download, new_connections, new_relayed_connections]


class Clients:
    def __init__(self, clients: list[Client], addresses: list[str]) -> None:
        self._exchanges: Counter[str] = Counter()
        self._failures: list[str] = []
        self._closed = threading.Event()
        for client in clients:
            for address in addresses:
                name = f"{client.__name__} at {address}"
                self._exchanges[name] = 0
                threading.Thread(target=self._run, args=[name, client, address], daemon=True).start()
        self.require_working()

    def _run(self, name: str, client: Client, address: str) -> None:
        try:
            for _ in client(address):
                self._exchanges[name] += 1
                if self._closed.wait(PAUSE_SECONDS):
                    return
        except Exception as error:
            say(f"CLIENT: {name}: {error!r}")
            self._failures.append(f"{name}: {error!r}")

    def require_working(self) -> None:
        """Waits until each client has completed an exchange that began after this call."""
        before = self._exchanges.copy()

        def have_advanced() -> bool:
            require(not self._failures, "; ".join(self._failures))
            return all(self._exchanges[name] > count + 1 for name, count in before.items())

        wait("all clients make progress", have_advanced)

    def close(self) -> None:
        self.require_working()
        self._closed.set()
        say(f"{len(self._exchanges)} clients made {sum(self._exchanges.values())} exchanges, and none failed")
