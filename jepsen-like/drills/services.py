"""What runs outside the machines. Each service has its own address, so that a machine can lose one of them."""

from __future__ import annotations

import json
import signal
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kit import ca, oidc
from kit.processes import kill, shell, spawn

from .common import WORK, require, say, wait
from .machine import PRIVATE, PUBLIC, link_of
from .web import Request, Response, serve

UPSTREAM, ENDPOINT, REDIS, CROWDSEC = (f"{PRIVATE}.{number}" for number in range(101, 105))
AUTHORITY, ISSUER, BANNED_CLIENT = (f"{PUBLIC}.{number}" for number in range(101, 104))

Document = dict[str, Any]


def start_services() -> None:
    """Adds all addresses, and starts the services that have no state."""
    addresses = [UPSTREAM, ENDPOINT, REDIS, CROWDSEC, AUTHORITY, ISSUER, BANNED_CLIENT]
    shell("\n".join(f"ip address add {address}/24 dev {link_of(address)}" for address in addresses))
    serve(UPSTREAM, lambda request: Response(200, request.url))
    serve(ISSUER, lambda request: Response(200, json.dumps(oidc.respond(f"http://{ISSUER}", request.body or ""))))
    serve(CROWDSEC, local_api)


def local_api(request: Request) -> Response:
    """CrowdSec's Local API, with one ban."""
    bans = [{"id": 1, "origin": "cscli", "type": "ban", "scope": "Ip", "value": BANNED_CLIENT, "duration": "4h"}]
    if "/stream" in request.url:
        return Response(200, json.dumps({"new": bans if "startup=true" in request.url else None, "deleted": None}))
    return Response(200, json.dumps(bans if BANNED_CLIENT in request.url else None))


class Pebble:
    """An ACME server with a root of its own, which it adds to the visitors' trust store."""

    def __init__(self, port: int, visitors: ssl.SSLContext) -> None:
        self.directory, management = f"https://{AUTHORITY}:{port}/dir", f"{AUTHORITY}:{15000 + port}"
        address, log = f"{AUTHORITY}:{port}", Path("pebble.log")
        self._process = ca.start_pebble(WORK / "site.pem", address, log, management, PEBBLE_AUTHZREUSE="0")
        request = Request(f"https://{management}/roots/0", trust=visitors)
        wait("Pebble listens", lambda: request.send(AUTHORITY).status == 200)
        self.root = root = request.send(AUTHORITY).body
        visitors.load_verify_locations(cadata=root)
        # Accepts only the certificates of this one.
        self.trust = ssl.create_default_context(cadata=root)

    @contextmanager
    def hanging(self) -> Iterator[None]:
        say(f"{self.directory} hangs")
        self._process.send_signal(signal.SIGSTOP)
        yield
        say(f"{self.directory} continues")
        self._process.send_signal(signal.SIGCONT)


class Authority:
    """A private CA with the certificate `site.pem`, and Pebble, which validates over the public link."""

    def __init__(self) -> None:
        request = f"openssl {ca.NEW_CERTIFICATE} -days 365"
        shell(f"""cd {WORK}
            {request} -subj /CN=drills -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign
            {request} -subj /CN=files.test -keyout site.key -out site.pem -CA ca.pem -CAkey ca.key \
                -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:files.test,IP:{AUTHORITY}""")
        self.trust = ssl.create_default_context(cafile=WORK / "ca.pem")
        spawn(ca.NAME_SERVER, "pebble-challtestsrv.log")
        self.pebble = Pebble(443, self.trust)

    def validate_at(self, address: str) -> None:
        request = Request("http://127.0.0.1:8055/set-default-ipv4", body=json.dumps({"ip": address}))
        wait("the CA's resolver listens", lambda: request.send("127.0.0.1").status == 200)


class Endpoint:
    """The source of `providers.http`."""

    def __init__(self) -> None:
        self.document: Document = {}
        self._fault: Response | None = None
        self._only_for = ""
        self._faulty_polls = 0
        serve(ENDPOINT, self._respond)

    def _respond(self, request: Request) -> Response:
        fault = self._fault
        if fault and self._only_for in ("", request.source):
            self._faulty_polls += 1
            return fault
        return Response(200, json.dumps(self.document))

    @contextmanager
    def responding(self, status: int, body: str, only_for: str = "") -> Iterator[None]:
        say(f"the HTTP provider responds with {status} {body!r} to {only_for or 'all'}")
        before, polls = (self._fault, self._only_for), self._faulty_polls
        self._only_for, self._fault = only_for, Response(status, body)
        wait("the HTTP provider is polled", lambda: only_for or self._faulty_polls >= polls + 2)
        yield
        self._fault, self._only_for = before


class Redis:
    """The source of `providers.redis`, without persistence."""

    def __init__(self) -> None:
        self.start()

    def start(self) -> None:
        self._keys: dict[str, str] = {}
        options = ["--bind", REDIS, "--save", "", "--protected-mode", "no", "--notify-keyspace-events", "KEA"]
        self._process = spawn(["redis-server", *options], "redis-server.log", WORK)
        wait("Redis listens", lambda: "PONG" in self.call("PING"))

    def kill(self) -> None:
        say("Redis is killed")
        kill(self._process)

    def call(self, *commands: str) -> str:
        client = ["redis-cli", "-h", REDIS]
        return subprocess.run(client, input="\n".join(commands), capture_output=True, text=True, check=False).stdout

    def store(self, document: Document) -> None:
        keys = dict(flatten("traefik", document))
        commands = [f"DEL {key}" for key in self._keys if key not in keys]
        commands += [f"SET {key} '{value}'" for key, value in keys.items() if self._keys.get(key) != value]
        output = self.call("MULTI", *commands, "EXEC")
        require(output.count("QUEUED") == len(commands), f"Redis rejects the routes: {output}")
        self._keys = keys


def flatten(key: str, value: object) -> Iterator[tuple[str, str]]:
    if isinstance(value, (dict, list)):
        for name, member in value.items() if isinstance(value, dict) else enumerate(value):
            yield from flatten(f"{key}/{name}", member)
    else:
        yield key, str(value)
