#!/usr/bin/env python3
"""Runs the traffic from which deploy/optimise builds its profile. It measures nothing.

A build must not be trained on a workload that the manual reports, so no benchmark shares this configuration or these
requests. Needs from Debian: gcc nghttp2-client openssl.

    python3 tests/bench/training.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import importlib
import json
import os
import random
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import training_model

# They have no type annotations, so the type checker must not follow the imports.
peers: Any = importlib.import_module("peers")
proxybench: Any = importlib.import_module("proxybench")

MIDDLEWARES: dict[str, Any] = {
    "ban": {"ban": {"status": ["401"]}},
    "limit": {"rateLimit": {"average": 600_000_000, "period": "1m", "burst": 5_000_000}},
    "headers": {"headers": {"stsSeconds": 86400, "customRequestHeaders": {"X-Edge": "one"}}},
    "strip": {"stripPrefix": {"prefixes": ["/api"]}},
    "known": {"ipAllowList": {"sourceRange": ["127.0.0.0/8"]}},
    "compress": {"compress": {}},
}
CHAINS = {"plain": [], "shop": ["limit", "headers", "compress"], "admin": ["ban", "known", "strip"]}
IDLE_ROUTERS = 2500
HEADERS = [
    "user-agent: Mozilla/5.0 (Android 15; Mobile; rv:140.0) Gecko/140.0 Firefox/140.0",
    "accept: application/json, text/plain",
    "accept-encoding: gzip, deflate",
    "cookie: theme=dark; cart=3f9a1c77e0",
    "priority: u=4",
]
# Requests, and the other arguments of h2load: a single client, a busy site, and clients that make two requests each.
CLIENTS = [(1500, ["-c1"]), (6000, ["-c24"]), (200, ["-c100"])]
PROTOCOLS = [("http", ["--h1"]), ("https", ["--h1"]), ("https", ["-m6"])]


def routes(home: Path, upstream: int, model: str) -> dict[str, Any]:
    server = f"http://127.0.0.1:{upstream}"
    routers: dict[str, Any] = {}
    services: dict[str, Any] = {"app": {"loadBalancer": {"servers": [{"url": server}]}}}
    for name in (*CHAINS, *(f"idle{number}" for number in range(IDLE_ROUTERS))):
        chain = CHAINS.get(name, [])
        routers[name] = {"rule": f"Host(`{name}.test`) && PathPrefix(`/`)", "service": "app", "middlewares": chain}
        routers[f"{name}-tls"] = {**routers[name], "tls": {}}
    for name in ("whole", "burst"):
        services[name] = {"ai": {"targets": [{"model": name, "baseUrl": model, "token": "none"}]}}
        routers[name] = {"rule": f"Host(`{name}.test`)", "service": name}
    return {
        "http": {"routers": routers, "services": services, "middlewares": MIDDLEWARES},
        "tls": {"certificates": [{"certFile": f"{home}/cert.pem", "keyFile": f"{home}/key.pem"}]},
    }


def send(host: str, requests: int, arguments: list[str]) -> None:
    headers = [f"--header={it}" for it in (f":authority: {host}.test", *HEADERS)]
    output = subprocess.check_output(["h2load", f"-n{requests}", *headers, *arguments], text=True, timeout=300)
    if f" {requests} 2xx" not in output:
        raise SystemExit(f"requests to {host}.test failed:\n{output}")


def visit(home: Path, port: int) -> None:
    # A slow build listens before it has compiled so many routers.
    web = peers.Web(port)
    peers.until(lambda: web.status("plain.test") == 200, 300, "the routes")
    sizes = random.Random(1)
    paths = [f"/b/{int(sizes.lognormvariate(7.5, 1.8))}" for _ in range(97)]
    for scheme, protocol in PROTOCOLS:
        for host in CHAINS:
            for requests, clients in CLIENTS:
                send(host, requests, [*protocol, *clients, *(f"{scheme}://127.0.0.1:{port}{it}" for it in paths)])
    messages = [{"role": role, "content": "Summarize the ticket. " * 30} for role in ("user", "assistant", "user")]
    for host, requests in (("whole", 3000), ("burst", 60)):
        (home / "prompt").write_text(json.dumps({"model": host, "messages": messages, "stream": host == "burst"}))
        arguments = ["--h1", "-c3", f"--data={home}/prompt", "--header=content-type: application/json"]
        send(host, requests, [*arguments, f"http://127.0.0.1:{port}/v1/chat/completions"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    binary = str(parser.parse_args().binary.resolve())
    for log_format, io_uring in (("common", "false"), ("json", "true")):
        print(f"training with the log format {log_format}", flush=True)
        os.environ["PONTOON_IO_URING"] = io_uring
        with tempfile.TemporaryDirectory(prefix="pontoon-training-") as directory, ExitStack() as stack:
            home, upstream = Path(directory), peers.Backend(directory)
            stack.callback(upstream.end)
            proxybench.make_cert(argparse.Namespace(workdir=directory))
            model = stack.enter_context(training_model.serve())
            (home / "routes.json").write_text(json.dumps(routes(home, upstream.port, model)))
            startup = f"providers: {{file: {{filename: {home}/routes.json}}}}\naccessLog: {{format: {log_format}}}\n"
            peer = peers.alone(binary, directory, startup)
            stack.callback(peer.end)
            peer.start()
            visit(home, peer.web)
        if status := peer.process.returncode:
            raise SystemExit(f"the proxy has exited with {status}, so it may not have written its counts")


if __name__ == "__main__":
    main()
