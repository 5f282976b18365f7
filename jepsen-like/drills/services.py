"""What runs outside the machines. Each service has its own address, so that a machine can lose one of them."""

from __future__ import annotations

import base64
import hmac
import json
import os
import signal
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import parse_qs

from .common import WORK, require, say, shell, wait
from .machine import PRIVATE, PUBLIC, link_of
from .web import Request, Response, serve

UPSTREAM, ENDPOINT, REDIS, CROWDSEC = (f"{PRIVATE}.{number}" for number in range(101, 105))
AUTHORITY, ISSUER, BANNED_CLIENT = (f"{PUBLIC}.{number}" for number in range(101, 104))
CLIENT_ID, CLIENT_SECRET = "drill", "a-secret-that-protects-nothing-at-all"

Document = dict[str, Any]


def start_services() -> None:
    """Adds all addresses, and starts the services that have no state."""
    addresses = [UPSTREAM, ENDPOINT, REDIS, CROWDSEC, AUTHORITY, ISSUER, BANNED_CLIENT]
    shell("\n".join(f"ip address add {address}/24 dev {link_of(address)}" for address in addresses))
    serve(UPSTREAM, lambda request: Response(200, request.url))
    serve(ISSUER, identity_provider)
    serve(CROWDSEC, local_api)


def spawn(*command: str, **variables: str) -> subprocess.Popen[bytes]:
    with open(f"{command[0]}.log", "ab") as log:
        return subprocess.Popen(command, cwd=WORK, env={**os.environ, **variables}, stdout=log, stderr=log)


def identity_provider(request: Request) -> Response:
    """OpenID Connect that logs anybody in. The authorization code is the login's nonce."""

    def encode(part: bytes) -> str:
        return base64.urlsafe_b64encode(part).decode().rstrip("=")

    issuer = f"http://{ISSUER}"
    if not request.body:
        urls = {name: f"{issuer}/{name}" for name in ["authorization_endpoint", "token_endpoint", "jwks_uri"]}
        return Response(200, json.dumps({"issuer": issuer, "id_token_signing_alg_values_supported": ["HS256"], **urls}))
    code, now = parse_qs(request.body)["code"][0], int(time.time())
    claims = {"iss": issuer, "aud": CLIENT_ID, "sub": code, "nonce": code, "iat": now, "exp": now + 86400}
    signed = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "HS256"}, claims])
    signature = encode(hmac.digest(CLIENT_SECRET.encode(), signed.encode(), "sha256"))
    return Response(200, json.dumps({"access_token": "any", "expires_in": 86400, "id_token": f"{signed}.{signature}"}))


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
        addresses = {"listenAddress": f"{AUTHORITY}:{port}", "managementListenAddress": management}
        options = {**addresses, "certificate": "site.pem", "privateKey": "site.key", "httpPort": 80, "tlsPort": 443}
        (WORK / f"pebble-{port}.json").write_text(json.dumps({"pebble": options}))
        variables = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
        self._process = spawn("pebble", f"-config=pebble-{port}.json", "-dnsserver=127.0.0.1:8053", **variables)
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
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365"
        shell(f"""cd {WORK}
            {request} -subj /CN=drills -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign
            {request} -subj /CN=files.test -keyout site.key -out site.pem -CA ca.pem -CAkey ca.key \
                -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:files.test,IP:{AUTHORITY}""")
        self.trust = ssl.create_default_context(cafile=WORK / "ca.pem")
        spawn("pebble-challtestsrv", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01=")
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
        self._process = spawn("redis-server", *options)
        wait("Redis listens", lambda: "PONG" in self.call("PING"))

    def kill(self) -> None:
        say("Redis is killed")
        self._process.kill()
        self._process.wait()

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
