#!/usr/bin/env -S python3 -B
"""Has a release write data directories and a backup with every kind of record and document.

usage: tests/compatibility/fixture.py BINARY ARCHIVE

Needs openssl and libfaketime. tests/fixtures/cluster/README.md describes the archive.
"""

from __future__ import annotations

import base64
import hashlib
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import mocks

# Some records expire after two minutes, so they are written in the future.
CLOCK_OFFSET_SECONDS = int(datetime(2200, 1, 1, 12, tzinfo=timezone.utc).timestamp() - time.time())
# Sessions, decisions and join tokens depend on these addresses, so the tests use the same ones.
HOST = "127.0.0.93"
SERVER_PORTS = [25911, 25912, 25913]
CA_PORT = 25914
PEERS = {f"edge-{number}": f"{HOST}:{25920 + number}" for number in (1, 2, 3)}
URLS = [f"http://{HOST}:{port}" for port in SERVER_PORTS]
# `Kind::ALL` in cluster/state/records.rs, as of format 3.
RECORD_KINDS = 11
CHAT = json.dumps({"model": "a", "max_tokens": 1, "messages": [{"role": "user", "content": "a"}]})
QUOTA = {"totalTokenLimit": {"limit": 1000, "period": "720h"}, "sourceCriterion": {"global": True}}
OIDC = {"issuer": URLS[0], "clientId": mocks.CLIENT_ID, "redirectUrl": "/callback", "session": {"refresh": False}}
CROWDSEC = {
    "enabled": True,
    "crowdsecMode": "stream",
    "crowdsecLapiHost": URLS[0].removeprefix("http://"),
    "crowdsecLapiKey": "a",
    "updateMaxFailure": -1,
}
# Each is on a router for NAME.test.
MIDDLEWARES = {
    "bans": {"ban": {}},
    "crowdsec": {"plugin": {"bouncer": CROWDSEC}},
    "login": {"plugin": {"oidc": OIDC}},
    "keys": {"plugin": {"api-key": {"group": "default"}}},
    "quota-share": {"plugin": {"ai-quota": {**QUOTA, "onNoQuorum": "share"}}},
    "quota-deny": {"plugin": {"ai-quota": {**QUOTA, "onNoQuorum": "deny"}}},
    "firewall": {"plugin": {"coraza": {"mode": "block"}}},
    "country": {"geoIP": {"allowCountries": ["DE"]}},
    "network": {"geoIP": {"denyASNs": [64496]}},
}
# The tests compare the responses to these; those to the second list only where nothing was restored.
READS = ["config", "bans", "maintenance", "tokens", "ai/keys"]
READS_NOT_RESTORED = ["logins", *(f"config/history?source={source}" for source in ("cluster", "servers", "members"))]


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    text: str

    def cookies(self) -> str:
        lines = self.headers.get_all("Set-Cookie", [])
        return "; ".join(line.split(";")[0] for line in lines if "Max-Age=0" not in line)


class Peer:
    """A process of the release, in a numbered directory below the current one."""

    def __init__(self, binary: str, number: int) -> None:
        self.binary, self.home = binary, Path(str(number))
        self.home.mkdir()
        (self.home / "pontoon.yml").write_text(json.dumps(startup(number), indent=1))
        with open(self.home / "out", "w") as log:
            self.process = subprocess.Popen(
                [binary, "--configFile=pontoon.yml"],
                cwd=self.home,
                env={**shifted_clock(), "PONTOON_READY_FILE": "ready"},
                stdout=log,
                stderr=log,
            )

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def address(self, entry_point: str) -> str:
        wait("the ready file", (self.home / "ready").exists)
        return dict(line.split() for line in (self.home / "ready").read_text().splitlines())[entry_point]

    def send(self, entry_point: str, method: str, path: str, body: str | None, headers: dict[str, str]) -> Response:
        with closing(http.client.HTTPConnection(self.address(entry_point), timeout=60)) as connection:
            connection.request(method, path, body, {"Content-Type": "application/json", **headers})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read().decode())

    def request(self, name: str, path: str = "/", body: str | None = None, **headers: str) -> Response:
        return self.send("web", "POST" if body else "GET", path, body, {"Host": f"{name}.test", **headers})

    def api(self, path: str, method: str = "GET", body: object = None) -> Any:
        token = {"Authorization": f"Bearer {Path('admin.token').read_text()}"}
        response = self.send("traefik", method, f"/api/{path}", json.dumps(body) if body else None, token)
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
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    return {"LD_PRELOAD": str(library), "FAKETIME": f"+{CLOCK_OFFSET_SECONDS}", "DONT_FAKE_MONOTONIC": "1"}


def run(binary: str, line: str) -> str:
    return subprocess.check_output([binary, *line.split()], env=shifted_clock(), text=True).strip()


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"{Path('1/out').read_text()}\ntimed out waiting for {what}")
        time.sleep(0.05)


def startup(number: int) -> object:
    name, address = f"edge-{number}", {"address": "127.0.0.1:0"}
    acme: dict[str, object] = {"caServer": f"https://{HOST}:{CA_PORT}/dir", "keyType": "EC256", "tlsChallenge": {}}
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
        "providers": {"file": {"filename": "../dynamic.yml"}, "rest": {"insecure": True}},
        "certificatesResolvers": {"le": {"acme": acme}},
        "experimental": {"plugins": {"bouncer": bouncer}},
        "cluster": {
            "name": name,
            "address": PEERS[name],
            "dataDir": "data",
            "secretFile": "../cluster.secret",
            "initialPeers": PEERS,
            # So that each kind is read from a snapshot on one peer, and from the log on another.
            "snapshotThreshold": 3 if number == 1 else 10_000,
        },
    }


def router(name: str, service: str = "app@cluster", **more: object) -> dict[str, object]:
    return {name: {"entryPoints": ["web"], "rule": f"Host(`{name}.test`)", "service": service, **more}}


def write_files(binary: str) -> None:
    Path("cluster.secret").write_text(run(binary, "cluster secret"))
    Path("dynamic.yml").write_text(json.dumps({"http": {"routers": router("file")}}))
    with open("tokens", "w") as tokens:
        for role in ("admin", "write", "read"):
            token, line = (line.split(": ")[1] for line in run(binary, f"token {role} --role {role}").splitlines())
            Path(f"{role}.token").write_text(token)
            print(line, file=tokens)


def configure(peer: Peer) -> None:
    for command, file, content in [
        ("waf", "rules.tar.gz", mocks.rule_set()),
        ("geoip", "country.mmdb", mocks.geoip_database({"country": {"iso_code": "DE"}})),
        ("geoip", "asn.mmdb", mocks.geoip_database({"autonomous_system_number": 64496})),
    ]:
        Path(file).write_bytes(content)
        peer.command(f"{command} install {file}")
    routers = router("shop", "shop") | router("closed") | router("secure", entryPoints=["secure"], tls={})
    for name in MIDDLEWARES:
        routers |= router(name, "model" if name.startswith("quota") else "app", middlewares=[name])
    sticky = {"learn": {"header": "X-Session", "ttl": "24h"}}
    services = {
        "app": {"loadBalancer": {"servers": [{"url": URLS[0]}]}},
        "shop": {"loadBalancer": {"servers": [{"url": url} for url in URLS], "sticky": sticky}},
        "model": {"ai": {"targets": [{"baseUrl": URLS[0], "price": {"input": 1, "output": 1}}]}},
    }
    peer.api("config?wait=all", "PUT", {"http": {"routers": routers, "services": services, "middlewares": MIDDLEWARES}})
    peer.api("providers/rest", "PUT", {"http": {"routers": router("rest")}})


def use(peer: Peer) -> dict[str, object]:
    """Does what operators and clients do, and returns what they keep."""
    sessions = {f"s{n}": peer.request("shop", "/", None, **{"X-Session": f"s{n}"}).text for n in range(12)}
    peer.command(f"server drain shop@cluster {URLS[2]}")
    peer.command("ban add 203.0.113.7 2001:db8::/48 --reason scraper")
    peer.command("maintenance on closed --message later")
    for name in ("quota-share", "quota-deny"):
        assert [peer.request(name, "/v1/chat/completions", CHAT).status for _ in range(2)] == [200, 429]
    redirect = peer.request("login", Accept="text/html")
    cookie = peer.request("login", mocks.callback(redirect.headers["Location"]), Cookie=redirect.cookies()).cookies()
    assert peer.request("login", Cookie=cookie).status == 200
    join_token = peer.api("cluster/token", "POST")["token"]
    run(peer.binary, f"join {join_token} --name edge-4 --advertise {HOST}:25924 --dir ../4 --data-dir ../4/data")
    return {
        "sessions": sessions,
        "cookie": cookie,
        "joinToken": join_token,
        "apiToken": peer.api("tokens", "POST", {"name": "deploy", "role": "write"})["token"],
        "aiKey": peer.api("ai/keys", "POST", {"name": "search"})["key"],
    }


def import_certificate(peer: Peer) -> str:
    """Imports an account, and a certificate with its chain. Returns the certificate's SHA-256."""
    new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 200000"
    mocks.openssl(*f"{new} -subj /CN=CA -keyout ../ca.key -out ../ca.pem".split())
    names = "-subj /CN=secure.test -addext subjectAltName=DNS:secure.test"
    leaf = mocks.openssl(*f"{new} {names} -CA ../ca.pem -CAkey ../ca.key -keyout ../leaf.key".split())
    certificate = {
        "domain": {"main": "secure.test"},
        "certificate": base64.b64encode(leaf + Path("../ca.pem").read_bytes()).decode(),
        "key": base64.b64encode(Path("../leaf.key").read_bytes()).decode(),
        "Store": "default",
    }
    account = {
        "Email": "ann@example.com",
        "Registration": {"uri": f"https://{HOST}:{CA_PORT}/account/1"},
        "PrivateKey": "".join(mocks.openssl("genrsa", "-traditional", "2048").decode().splitlines()[1:-1]),
    }
    peer.api("certificates/import", "POST", {"le": {"Account": account, "Certificates": [certificate]}})
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(leaf.decode())).hexdigest()


def interrupt_acme(peer: Peer, stack: ExitStack) -> None:
    """Leaves a renewal failed, and an order and a revocation waiting for the CA."""

    def revoke() -> None:
        with suppress(OSError):
            peer.api("certificates/secure.test/revoke", "POST")

    # Bound but not listening, it refuses connections.
    ca = stack.enter_context(socket.socket())
    ca.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    ca.bind((HOST, CA_PORT))
    peer.command("certificate allow le allowed.test requested.test secure.test")
    peer.api("config?wait=all", "PATCH", {"http": {"routers": {"secure": {"tls": {"certResolver": "le"}}}}})
    peer.command("certificate renew secure.test")
    wait("a failed renewal", lambda: "lastError" in peer.api("resolvers/le/names/secure.test"))
    ca.listen()
    threading.Thread(target=peer.handshake, args=["requested.test"], daemon=True).start()
    threading.Thread(target=revoke, daemon=True).start()
    wait("a requested name", lambda: peer.api("resolvers/le/names/requested.test")["state"] != "none")


def write_data(binary: str, stack: ExitStack) -> None:
    for port in SERVER_PORTS:
        mocks.Server((HOST, port), Path(".."), CLOCK_OFFSET_SECONDS)
    write_files(binary)
    peers = [stack.enter_context(closing(Peer(binary, number))) for number in (1, 2, 3)]
    peer = peers[0]
    wait("records to be available", lambda: all(one.api("cluster").get("level", 0) >= 4 for one in peers))
    if peer.api("cluster")["leader"] != "edge-1":
        peer.command("cluster transfer edge-1")
    configure(peer)
    peer.command("cluster demote edge-3")
    wait("a history of members", lambda: peer.api("config/history?source=members"))
    peer.command("cluster promote edge-3")
    expected = use(peer) | {"served": import_certificate(peer)}
    # Budgets and usage are stored every 5 s, and the API does not show when.
    time.sleep(11)
    # The third peer misses what follows.
    peers[2].process.terminate()
    peers[2].process.wait()
    peer.api("cache/purge", "POST", {"tags": ["product"]})
    interrupt_acme(peer, stack)
    wait("every kind of record", lambda: len(peer.records()) == RECORD_KINDS)
    # These writes push the last records into the first peer's snapshot.
    for number in range(8):
        peer.api("config", "PATCH", {"http": {"routers": router("last", priority=number + 1)}})
    peer.command("cluster backup backup")
    expected |= {
        "records": peer.records(),
        "export": peer.api("certificates/export"),
        "usage": peer.api("ai/usage?from=2000-01-01&to=2200-01-01")["rows"],
        "api": {path: peer.api(path) for path in READS},
        "apiNotRestored": {path: peer.api(path) for path in READS_NOT_RESTORED},
    }
    assert all(expected.values()) and all(peer.api(path) for path in READS + READS_NOT_RESTORED), "a list is empty"
    # Before the CA's socket closes, which would end what waits for it.
    for one in peers:
        one.close()
    Path("expected.json").write_text(json.dumps(expected, indent=1))


def main(binary: str, archive: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "fixture").mkdir()
        os.chdir(Path(directory, "fixture"))
        with ExitStack() as stack:
            write_data(binary, stack)
        options = ["--exclude=out", "--exclude=ready", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
        subprocess.run(["tar", *options, "-C", directory, "-czf", archive, "fixture"], check=True)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(os.path.abspath(sys.argv[1]), os.path.abspath(sys.argv[2]))
