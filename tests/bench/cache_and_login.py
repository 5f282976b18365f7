#!/usr/bin/env python3
"""Measures cache hits beside Varnish and nginx, the cache's memory when it overflows, and what a valid login costs.

The servers take turns on one core, and wrk runs on another. Needs wrk, nginx and varnishd.

    python3 tests/bench/cache_and_login.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import base64
import contextlib
import hmac
import http.client
import http.server
import json
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import edge
from edge import proxybench

HITS = {"hit of 1 kB": 1024, "hit of 100 kB": 102_400}
LIMIT = 256 << 20
OVERFLOWS = {"1 kB": [1024], "100 kB": [102_400], "1 kB to 1 MB": [1024, 3000, 9000, 17_000, 40_000, 150_000, 1 << 20]}
UPSTREAM = {"loadBalancer": {"servers": [{"url": "http://127.0.0.1:{backend}"}]}}
NGINX = """
worker_processes 1; user root; error_log {dir}/error.log crit; pid {dir}/nginx.pid;
events { multi_accept on; }
http {
    access_log off; keepalive_requests 1000000000; sendfile on; tcp_nopush on; %s
    client_body_temp_path {dir}/body; proxy_temp_path {dir}/proxy; fastcgi_temp_path {dir}/fastcgi;
    uwsgi_temp_path {dir}/uwsgi; scgi_temp_path {dir}/scgi;
    proxy_cache_path {dir}/cache keys_zone=all:10m use_temp_path=off;
    server {
        listen 127.0.0.1:{http};
        location / { proxy_pass http://127.0.0.1:{backend}; proxy_cache all; proxy_cache_valid 5m; }
    }
}
"""
VARNISH = 'vcl 4.1; backend default { .host = "127.0.0.1"; .port = "{backend}"; }'
DISTINCT = """
local sizes, count = {%s}, 0
request = function()
  count = count + 1
  return wrk.format("GET", "/b/" .. sizes[count %% #sizes + 1] .. "?" .. os.time() .. "-" .. count)
end
"""
SECRET = "a-secret-that-protects-nothing-at-all"


@contextlib.contextmanager
def upstream(setup: argparse.Namespace) -> Iterator[None]:
    with subprocess.Popen([proxybench.make_backend(setup), str(setup.backend_port)]) as process:
        try:
            proxybench.wait_port(setup.backend_port, process)
            yield
        finally:
            process.kill()


def cached() -> str:
    options = {"defaultTtl": "5m", "store": {"memory": {"limit": str(LIMIT)}}}
    return edge.configuration(UPSTREAM, {"plugin": {"httpCache": options}})


def get(server: Any, target: str, headers: dict[str, str]) -> http.client.HTTPResponse:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.v["http"])) as connection:
        connection.request("GET", target, headers=headers)
        return connection.getresponse()


def hits(setup: argparse.Namespace) -> None:
    templates = {
        "Pontoon": cached(),
        "nginx": NGINX % "",
        "nginx-with-open_file_cache": NGINX % "open_file_cache max=100;",
        "Varnish": VARNISH,
    }
    servers = edge.servers(setup, templates)
    with upstream(setup):
        for title, size in HITS.items():
            proxybench.W[title] = ("wrk", "http", f"/b/{size}", 64, {}, title)
            edge.compare(title, servers, setup)


def memory(setup: argparse.Namespace) -> None:
    (server,) = edge.servers(setup, {"Pontoon": cached()})
    for title, sizes in OVERFLOWS.items():
        edge.use_script(setup, "distinct", DISTINCT % ", ".join(map(str, sizes)), 16)
        # A response of 1 kB takes twice that with its headers and its place in the cache.
        needed, sent, peak = 10 * LIMIT / max(2048, sum(sizes) / len(sizes)), 0, 0.0
        with upstream(setup):
            try:
                server.start()
                empty = edge.resident_mb(server)
                while sent < needed:
                    sent += proxybench.load("distinct", server, 2, setup)["requests"]
                    peak = max(peak, edge.resident_mb(server) - empty)
            finally:
                server.stop()
        print(f"memory with {sent:,} responses of {title}: at most {peak * 1e6 / LIMIT:.2f} of the limit", flush=True)


class Provider(http.server.BaseHTTPRequestHandler):
    """Logs anybody in as a new user. Its code is the login's nonce, and it signs with the client's secret."""

    def reply(self, document: dict[str, Any]) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

    def issuer(self) -> str:
        return f"http://{self.headers['Host']}"

    def do_GET(self) -> None:
        endpoints = dict.fromkeys(["authorization_endpoint", "token_endpoint", "jwks_uri"], self.issuer())
        self.reply({"issuer": self.issuer(), "id_token_signing_alg_values_supported": ["HS256"], **endpoints})

    def do_POST(self) -> None:
        def encode(data: bytes) -> str:
            return base64.urlsafe_b64encode(data).decode().rstrip("=")

        form, now = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode())), int(time.time())
        claims = {"iss": self.issuer(), "aud": "bench", "nonce": form["code"], "iat": now, "exp": now + 3600}
        user = {"sub": form["code"], "email": "ann@example.com", "groups": ["staff"]}
        signed = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "HS256"}, claims | user])
        signature = encode(hmac.digest(SECRET.encode(), signed.encode(), "sha256"))
        self.reply({"access_token": "any", "id_token": f"{signed}.{signature}"})


def log_in(server: Any) -> str:
    """Returns the cookie. The session outlives the process."""
    try:
        server.start()
        redirect = get(server, "/", {"Accept": "text/html"})
        asked = dict(parse_qsl(urlsplit(redirect.headers["Location"]).query))
        state = {"Cookie": redirect.headers["Set-Cookie"].split(";")[0]}
        done = get(server, f"/callback?code={asked['nonce']}&state={asked['state']}", state)
        return str(done.headers["Set-Cookie"]).split(";")[0]
    finally:
        server.stop()


def login(setup: argparse.Namespace) -> None:
    provider = http.server.HTTPServer(("127.0.0.1", 0), Provider)
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    options = {
        "issuer": f"http://127.0.0.1:{provider.server_port}",
        "clientId": "bench",
        "clientSecret": SECRET,
        "redirectUrl": "/callback",
        "claims": "Contains(`groups`, `staff`)",
        "forwardHeaders": {"X-User": "sub", "X-Email": "email"},
    }
    guards: dict[str, Any] = {"without-login": None, "with-login": {"plugin": {"oidc": options}}}
    templates = {name: edge.configuration(UPSTREAM, guard, cluster=edge.CLUSTER) for name, guard in guards.items()}
    servers = edge.servers(setup, templates)
    with upstream(setup):
        edge.use_script(setup, "login", f'wrk.headers["Cookie"] = "theme=dark; {log_in(servers[-1])}"', 64)
        edge.compare("login", servers, setup)


if __name__ == "__main__":
    edge.run({"hits": hits, "memory": memory, "login": login}, __doc__)
