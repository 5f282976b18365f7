"""The part of soak.py that uses the cache, logins and bans, and has slow clients. Each step checks its responses."""

from __future__ import annotations

import contextlib
import http.client
import socket
import time
from typing import Any

from kit import oidc
from kit.web import JSON, Call, Reply, Responder

SLOW_CLIENTS = 10
# More than the socket buffers hold. At 200 kB/s, a download lasts through four reloads.
SLOW_BYTES, SLOW_READ_BYTES, SLOW_PAUSE_SECONDS = 8_000_000, 20_000, 0.1
# The cache overflows within three minutes.
CACHE_BYTES, PAGE_BYTES, PURGE_EVERY = 8 << 20, 60_000, 10
FORBIDDEN_QUERY = "q=%3Cscript%3Ealert(1)%3C/script%3E"


def identity_provider(call: Call) -> Reply:
    issuer = f"http://{call.headers['Host']}"
    return 200, oidc.respond(issuer, call.body.decode(), email="ann@example.com", groups=["staff"]), JSON


def configuration() -> dict[str, Any]:
    """Starts the identity provider, and returns routers and middlewares."""
    issuer = Responder(identity_provider).url
    client = {"issuer": issuer, "clientId": oidc.CLIENT_ID, "clientSecret": oidc.CLIENT_SECRET}
    middlewares = {
        "cache": {"plugin": {"httpCache": {"defaultTtl": "1h", "store": {"memory": {"limit": str(CACHE_BYTES)}}}}},
        "login": {"plugin": {"oidc": {**client, "redirectUrl": "/callback", "logoutUrl": "/logout"}}},
        "ban": {"ban": {"status": ["403"], "maxFailures": 2, "window": "1m", "duration": "1m"}},
    }
    chains = {"cache": ["firewall", "cache"], "login": ["limit", "login"], "ban": ["ban", "firewall"]}
    routers = {
        name: {"rule": f"Host(`{name}.test`)", "service": "backend", "middlewares": chain}
        for name, chain in chains.items()
    }
    return {"routers": routers, "middlewares": middlewares}


class UnexpectedResponseError(Exception):
    pass


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise UnexpectedResponseError(f"{what}: {found!r} instead of {wanted!r}")


def get(peer: Any, host: str, target: str, cookie: str = "", source: str = "127.0.0.1") -> tuple[Any, bytes]:
    connection = http.client.HTTPConnection("127.0.0.1", peer.web, timeout=30, source_address=(source, 0))
    with contextlib.closing(connection):
        headers = {"Host": host, "User-Agent": "soak", "Accept": "text/html", **({"Cookie": cookie} if cookie else {})}
        connection.request("GET", target, headers=headers)
        response = connection.getresponse()
        return response, response.read()


def use_cache(peer: Any, number: int) -> None:
    target = f"/b/{PAGE_BYTES + number}"

    def is_hit() -> bool:
        response, body = get(peer, "cache.test", target)
        expect("bytes of a cached page", body.count(b"x"), PAGE_BYTES + number)
        status = response.headers["Cache-Status"]
        return "hit" in status or "collapsed" in status

    expect("hits", [is_hit(), is_hit()], [False, True])
    if number % PURGE_EVERY == 0:
        expect("purge", peer.call("POST", "/api/cache/purge?wait=all", {"urls": [target]})[0], 200)
        expect("hit after a purge", is_hit(), False)


def log_in(peer: Any) -> str:
    redirect, _ = get(peer, "login.test", "/")
    state = redirect.headers["Set-Cookie"].split(";")[0]
    done, _ = get(peer, "login.test", oidc.callback(redirect.headers["Location"]), state)
    return str(done.headers["Set-Cookie"].split(";")[0])


def use_login(peer: Any, _number: int) -> None:
    cookie = log_in(peer)
    statuses = [get(peer, "login.test", target, cookie)[0].status for target in ("/", "/logout", "/")]
    expect("before, at and after the logout", statuses, [200, 200, 302])


def get_banned(peer: Any, number: int) -> None:
    source, forbidden = f"127.1.{number // 250 % 250}.{number % 250 + 1}", f"/?{FORBIDDEN_QUERY}"
    statuses = [get(peer, "ban.test", target, source=source)[0].status for target in ("/", forbidden, forbidden, "/")]
    expect("before, at and after two failures", statuses, [200, 403, 403, 403])


def download_slowly(peer: Any, host: str) -> None:
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        client.settimeout(30)
        client.connect(("127.0.0.1", peer.web))
        client.sendall(f"GET /b/{SLOW_BYTES} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: soak\r\n\r\n".encode())
        with http.client.HTTPResponse(client) as response:
            response.begin()
            received = 0
            while piece := response.read(SLOW_READ_BYTES):
                received += piece.count(b"x")
                time.sleep(SLOW_PAUSE_SECONDS)
    expect("bytes of a slow download", received, SLOW_BYTES)
