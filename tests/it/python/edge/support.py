"""Servers and clients for the tests of bans, files and built-in plugins."""

import base64
import contextlib
import gzip
import hashlib
import http.client
import json
import os
import socket
import subprocess
import threading
import time
from types import SimpleNamespace

from kit import harness, ports, processes
from kit.caps import uncapped
from kit.web import JSON, Server

eventually, free_port, listens = harness.eventually, ports.free_port, ports.listens
start_program = processes.start_program
PAGE = b"<html><head><title>app</title></head><body>hello world</body></html>"
# Requests from 127.0.0.1 can name any client. Those from other loopback addresses cannot.
ENTRY_POINTS = {
    "web": {"address": "127.0.0.1:0", "forwardedHeaders": {"trustedIPs": ["127.0.0.1/32"]}},
    "traefik": {"address": "127.0.0.1:0"},
}
proceed = threading.Semaphore(0)


def application(call):
    out = call.handler.wfile
    if call.headers["Upgrade"]:
        key = (call.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").encode()
        accept = base64.b64encode(hashlib.sha1(key).digest())
        out.write(
            b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %s\r\n\r\n" % accept
        )
        while frame := call.handler.rfile.read(11):
            out.write(b"\x81\x05" + frame[6:])
        return None
    if call.path == "/events":
        out.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")
        for part in [b"data: one\n\ndata: wor", b"ld\n\n"]:
            out.write(part)
            proceed.acquire(timeout=20)
        return None
    if call.path.startswith("/status/"):
        return int(call.path[8:]), b"from the application", [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]
    if call.path == "/page":
        headers = [
            ("Content-Type", call.query.get("type", "text/html")),
            ("ETag", '"1"'),
            ("Location", "http://inner/x"),
        ]
        if "gzip" in (call.headers["Accept-Encoding"] or ""):
            return 200, gzip.compress(PAGE), [*headers, ("Content-Encoding", "gzip")]
        return 200, PAGE, headers
    headers = {name.lower(): ", ".join(call.headers.get_all(name)) for name in call.headers}
    return 200, {"target": call.target, "headers": headers, "body": call.body.decode()}, JSON


app = Server(application)
APP = harness.plain(app)


def request(address, target="/", client=None, headers=(), method="GET", body=None, source="127.0.0.1"):
    """`client` is what a trusted proxy would report; `source` is the address that the connection comes from."""
    # Without a quorum, a login's refresh takes 30 s to fail.
    connection = http.client.HTTPConnection(address, timeout=30 + uncapped(30), source_address=(source, 0))
    forwarded = {"X-Forwarded-For": client, "X-Real-Ip": client.split(",")[0]} if client else {}
    with contextlib.closing(connection):
        connection.request(method, target, body, {"Host": "app.test", **forwarded, **dict(headers)})
        response = connection.getresponse()
        body = response.read()
    is_json = body and response.headers["Content-Type"] == "application/json"
    return SimpleNamespace(
        status=response.status, headers=response.headers, body=body, json=json.loads(body) if is_json else None
    )


def declare(**modules):
    return {
        "plugins": {
            name: {"moduleName": f"github.com/{module}", "version": "v1.0.0"} for name, module in modules.items()
        }
    }


class Case(harness.Case):
    STARTUP = {"entryPoints": ENTRY_POINTS}

    def write(self, http, **more):
        """Replaces the file provider's configuration, and waits until all running peers have it."""
        Case.serial += 1
        marker = {
            "rule": f"Path(`/ready{Case.serial}`)",
            "service": "noop@internal",
            "entryPoints": ["traefik"],
            "priority": 2**63 - 1001,
        }
        (self.root / "next").write_text(
            json.dumps({"http": {**http, "routers": {**http["routers"], f"ready{Case.serial}": marker}}, **more})
        )
        (self.root / "next").rename(self.root / "dynamic" / "all.yml")
        for peer in self.running():
            eventually(lambda peer=peer: request(peer.api, f"/api/http/routers/ready{Case.serial}@file").status == 200)

    def route(self, *middlewares, service=APP, services=(), **more):
        """Everything to `service`, through middlewares with new names, which it returns."""
        named = {f"m{Case.serial}-{place}": options for place, options in enumerate(middlewares)}
        router = {
            "entryPoints": ["web"],
            "rule": "PathPrefix(`/`)",
            "service": "main",
            **({"middlewares": list(named)} if named else {}),
        }
        self.write(
            {
                "routers": {"all": router},
                "services": {"main": service, **dict(services)},
                **({"middlewares": named} if named else {}),
            },
            **more,
        )
        return [f"{name}@file" for name in named]

    def set_clock(self, peer, offset):
        """Restarts `peer` with its clock wrong by `offset`, such as `-2h`, until the test ends."""

        def restart(environment):
            peer.kill()
            peer.environment = environment
            self.start(peer)

        self.addCleanup(restart, self.ENVIRONMENT)
        restart({**self.ENVIRONMENT, **processes.wrong_clock(offset)})
        eventually(lambda: "clock" in request(peer.api, "/api/problems").body.decode())

    def running(self):
        return [peer for peer in self.peers if peer.process.poll() is None]

    def leader(self):
        def status():
            return json.loads(request(self.running()[0].api, "/api/cluster").body)

        name = eventually(
            lambda: (name := status().get("leader")) in [peer.home.name for peer in self.running()] and name
        )
        return next(peer for peer in self.peers if peer.home.name == name)

    def get(self, *arguments, peer=0, **more):
        return request(self.peers[peer].web, *arguments, **more)

    def statuses(self, *arguments, **more):
        return [request(peer.web, *arguments, **more).status for peer in self.running()]

    def everywhere(self, status, *arguments, **more):
        eventually(lambda: set(self.statuses(*arguments, **more)) == {status})

    def errors(self, kind, name):
        return " ".join(self.api("GET", f"http/{kind}/{name}").json.get("error", []))

    def problem(self, words, provoke=lambda: None):
        eventually(lambda: (provoke(), words in self.api("GET", "problems").raw.decode())[1])

    def fails(self, words, *command):
        ran = subprocess.run(
            [harness.PROGRAM, *command, "--api", f"http://{self.peers[0].api}"],
            env={**os.environ, "PONTOON_TOKEN": self.token},
            capture_output=True,
            text=True,
        )
        self.assertNotEqual(ran.returncode, 0, ran.stdout)
        self.assertIn(words, ran.stderr)

    @contextlib.contextmanager
    def stream(self, target, headers):
        with socket.create_connection(self.peers[0].web.split(":"), timeout=10) as connection:
            lines = "".join(f"{name}: {value}\r\n" for name, value in {"Host": "app.test", **headers}.items())
            connection.sendall(f"GET {target} HTTP/1.1\r\n{lines}\r\n".encode())

            def read_until(end):
                received = b""
                while end not in received:
                    received += (part := connection.recv(4096))
                    self.assertTrue(part, received)
                return received

            yield connection.sendall, read_until

    def assert_streams(self, headers=(), second=b"world", pause=0):
        """A WebSocket echoes, and an event arrives before the server sends the next."""
        upgrade = {
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
        }
        with self.stream("/socket", {**upgrade, **dict(headers)}) as (send, read_until):
            self.assertIn(b" 101 ", read_until(b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="))
            for text in [b"hello", b"world"]:
                time.sleep(pause)
                send(b"\x81\x85\0\0\0\0" + text)
                read_until(b"\x81\x05" + text)
        with self.stream("/events", {"Accept": "text/event-stream, text/html", **dict(headers)}) as (_, read_until):
            read_until(b"data: one\n\n")
            proceed.release()
            read_until(second[-2:] + b"\n\n")
            proceed.release()
