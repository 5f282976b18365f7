"""The peers that write a fixture: their addresses, clock and configuration, and clients for them."""

from __future__ import annotations

import http.client
import json
import re
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import mocks
from kit import waits
from kit.peer import Peer as Launcher
from kit.processes import wrong_clock

# Some records expire after two minutes, so they are written in the future.
CLOCK_OFFSET_SECONDS = int(datetime(2200, 1, 1, 12, tzinfo=timezone.utc).timestamp() - time.time())
# Sessions, decisions and join tokens depend on these addresses, so the tests use the same ones.
HOST = "127.0.0.95"
SERVER_PORTS = [25911, 25912, 25913]
CA_PORT = 25914
FILES_PORT = 25915
ROUTES_PORT = 25916
CLOSED_PORT = 25918
# Each peer has an engine of its own.
ENGINE_PORTS = {number: 25930 + number for number in (1, 2, 3, 6)}
PEERS = {f"edge-{number}": f"{HOST}:{25920 + number}" for number in (1, 2, 3)}
URLS = [f"http://{HOST}:{port}" for port in SERVER_PORTS]
OIDC = {"issuer": URLS[0], "clientId": mocks.CLIENT_ID, "redirectUrl": "/callback", "session": {"refresh": False}}
CROWDSEC = {
    "enabled": True,
    "crowdsecMode": "stream",
    "crowdsecLapiHost": URLS[0].removeprefix("http://"),
    "crowdsecLapiKey": "a",
    "updateMaxFailure": -1,
}


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    text: str

    def cookies(self) -> str:
        lines = self.headers.get_all("Set-Cookie", [])
        return "; ".join(line.split(";")[0] for line in lines if "Max-Age=0" not in line)


class Peer(Launcher):
    """A process of the release, in a numbered directory below the current one."""

    def __init__(self, binary: str, number: int) -> None:
        super().__init__(Path(str(number)), json.dumps(startup(number), indent=1))
        self.binary = binary
        self.start()

    def start(self) -> None:
        self.launch(self.binary, shifted_clock())

    def address(self, entry_point: str) -> str:
        self.wait(60)
        return self.addresses()[entry_point]

    def send(self, entry_point: str, method: str, path: str, body: str | None, headers: dict[str, str]) -> Response:
        with closing(http.client.HTTPConnection(self.address(entry_point), timeout=60)) as connection:
            connection.request(method, path, body, {"Content-Type": "application/json", **headers})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read().decode())

    def request(self, name: str, path: str = "/", body: str | None = None, **headers: str) -> Response:
        return self.send("web", "POST" if body else "GET", path, body, {"Host": f"{name}.test", **headers})

    def api(self, path: str, method: str = "GET", body: object = None, token: str = "") -> Any:
        headers = {"Authorization": f"Bearer {token or Path('admin.token').read_text()}"}
        response = self.send("traefik", method, f"/api/{path}", json.dumps(body) if body else None, headers)
        assert response.status < 300, f"{method} {path}: {response.text}"
        return json.loads(response.text)

    def command(self, line: str) -> str:
        return run(self.binary, f"{line} --api http://{self.address('traefik')} --token-file admin.token")

    def records(self) -> dict[str, int]:
        metrics = self.send("traefik", "GET", "/metrics", None, {}).text
        return {kind: int(count) for kind, count in re.findall(r'pontoon_records\{kind="(\w+)"\} (\d+)', metrics)}

    def handshake(self, name: str) -> None:
        host, port = self.address("secure").split(":")
        with suppress(OSError), socket.create_connection((host, int(port))) as connection:
            ssl.create_default_context().wrap_socket(connection, server_hostname=name).close()


def shifted_clock() -> dict[str, str]:
    return wrong_clock(f"+{CLOCK_OFFSET_SECONDS}")


def run(binary: str, line: str) -> str:
    return subprocess.check_output([binary, *line.split()], env=shifted_clock(), text=True).strip()


def wait(what: str, condition: Callable[[], object]) -> None:
    try:
        waits.wait(what, condition, 60)
    except waits.Failure as failure:
        sys.exit(f"{Path('1/log').read_text()}\n{failure}")


def startup(number: int) -> object:
    name, address = f"edge-{number}", {"address": "127.0.0.1:0"}
    acme: dict[str, object] = {"caServer": f"https://{HOST}:{CA_PORT}/dir", "keyType": "EC256", "tlsChallenge": {}}
    unreachable = {**acme, "caServer": f"https://{HOST}:{CLOSED_PORT}/dir"}
    acme["caCertificates"] = ["../refusing-ca.pem"]
    # In hours: no renewal becomes due as the years pass.
    acme |= {"certificatesDuration": 2_000_000, "onDemand": {"allowList": True}}
    bouncer = {"moduleName": "github.com/maxlerebourg/crowdsec-bouncer-traefik-plugin", "version": "v1.7.1"}
    web = {**address, "forwardedHeaders": {"trustedIPs": ["127.0.0.1/32"]}}
    return {
        "entryPoints": {"web": web, "secure": address, "traefik": address},
        "ping": {},
        "log": {"level": "INFO"},
        "metrics": {"prometheus": {}},
        "api": {"insecure": True, "writable": True, "tokenFile": "../tokens"},
        "providers": {
            "file": {"filename": "../dynamic.yml"},
            "rest": {"insecure": True},
            "http": {"endpoint": f"http://{HOST}:{ROUTES_PORT}/routes", "pollInterval": "500ms"},
            "docker": {"endpoint": f"tcp://{HOST}:{ENGINE_PORTS[number]}", "runsOn": "eachPeer"},
            "deletionGracePeriod": "1h",
        },
        "certificatesResolvers": {"le": {"acme": acme}, "unreachable": {"acme": unreachable}},
        "experimental": {"plugins": {"bouncer": bouncer}},
        "cluster": {
            "name": name,
            "address": f"{HOST}:{25920 + number}",
            "dataDir": "data",
            "secretFile": "../cluster.secret",
            **({"initialPeers": PEERS} if name in PEERS else {"join": list(PEERS.values())}),
            # So that each kind is read from a snapshot on one peer, and from the log on another.
            "snapshotThreshold": 3 if number == 1 else 10_000,
        },
    }


def router(name: str, service: str = "app@cluster", **more: object) -> dict[str, object]:
    return {name: {"entryPoints": ["web"], "rule": f"Host(`{name}.test`)", "service": service, **more}}
