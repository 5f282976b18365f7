#!/usr/bin/env python3
"""Measures the service `files` beside nginx, and what 100,000 bans cost in CPU and memory.

The servers take turns on one core, and wrk runs on another. Needs wrk and nginx.

    python3 tests/bench/edge.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import importlib
import ipaddress
import json
import os
import random
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

# It has no type annotations, so the type checker must not follow the import.
proxybench: Any = importlib.import_module("proxybench")

BANS = 100_000
SECRET = os.urandom(32).hex()
SETTLE_SECONDS = 15
FILES = {"1 kB": (1024, 64), "1 MB": (1 << 20, 16)}
NGINX = """
worker_processes 1; user root; error_log {dir}/error.log crit; pid {dir}/nginx.pid;
events { multi_accept on; }
http {
    access_log off; keepalive_requests 1000000000; sendfile on; tcp_nopush on; %s
    server { listen 127.0.0.1:{http}; root %s; }
}
"""
# Clients differ, so that a lookup misses the processor's caches. Their addresses are odd, and banned ones even.
CLIENTS = """
local requests, at = {}, 0
init = function()
  local r = math.random
  for n = 1, 50000 do
    local address = string.format("%d.%d.%d.%d", r(11, 99), r(0, 255), r(0, 255), 2 * r(0, 127) + 1)
    requests[n] = wrk.format("GET", "/", {["X-Forwarded-For"] = address})
  end
end
request = function() at = at % #requests + 1; return requests[at] end
"""


def configuration(service: dict[str, Any], middlewares: list[str], api_port: int) -> str:
    web = {"address": "127.0.0.1:{http}", "forwardedHeaders": {"trustedIPs": ["127.0.0.1"]}}
    router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "all", "middlewares": middlewares}
    peer = "127.0.0.1:{h2c}"
    peers = {"one": peer}
    everything = {
        "entryPoints": {"web": web, "traefik": {"address": f"127.0.0.1:{api_port}"}},
        "api": {"insecure": True, "writable": True},
        "cluster": {"name": "one", "address": peer, "dataDir": "{dir}/data", "secret": SECRET, "initialPeers": peers},
        "providers": {"file": {"filename": "{dir}/config.yml"}},
        "http": {
            "routers": {"all": router},
            "services": {"all": service},
            "middlewares": {"ban": {"ban": {"status": ["401"]}}},
        },
    }
    return json.dumps(everything, indent=1)


def servers(setup: argparse.Namespace, templates: dict[str, str]) -> list[Any]:
    setup.proxy, setup.config = [], []
    for name, text in templates.items():
        path = Path(setup.workdir, f"{name}.yml")
        path.write_text(text)
        nginx, pontoon = "nginx -p {dir} -c {config} -g 'daemon off;'", f"{setup.pontoon} --configFile={{config}}"
        setup.proxy.append(f"{name}={nginx if name.startswith('nginx') else pontoon}")
        setup.config.append(f"{name}={path}")
    return list(proxybench.make_proxies(setup, []))


def compare(title: str, all_servers: list[Any], setup: argparse.Namespace) -> None:
    """Prints the CPU per request of each server for the workload `title`, and how it differs from the first."""
    rounds = []
    for _ in range(setup.rounds):
        results = proxybench.measure_interleaved(title, all_servers, setup)
        if any(result["errors"] for result in results):
            raise SystemExit(f"{title}: {results}")
        rounds.append([result["cpu_us"] for result in results])
    for place, server in enumerate(all_servers):
        own = statistics.median(figures[place] for figures in rounds)
        more = [figures[place] - figures[0] for figures in rounds]
        spread = f"{statistics.median(more):+.2f} µs ({min(more):+.2f} to {max(more):+.2f})"
        print(f"{title}: {server.name}: {own:.2f} µs" + (f"; {spread}" if place else ""), flush=True)


def files(setup: argparse.Namespace) -> None:
    root = Path(setup.workdir, "root")
    root.mkdir()
    (root / "index.html").write_text("ready")
    templates = {
        "nginx": NGINX % ("", root),
        "nginx-with-open_file_cache": NGINX % ("open_file_cache max=100;", root),
        "Pontoon": configuration({"files": {"root": str(root)}}, [], 0),
    }
    all_servers = servers(setup, templates)
    for title, (size, connections) in FILES.items():
        (root / f"{size}.bin").write_bytes(os.urandom(size))
        proxybench.W[title] = ("wrk", "http", f"/{size}.bin", connections, {}, title)
        compare(title, all_servers, setup)


def memory_mb(server: Any) -> float:
    """Without the pages of the binary, which depend on the code that has run."""
    time.sleep(SETTLE_SECONDS)
    status = dict(line.split(":") for line in Path(f"/proc/{server.p.pid}/status").read_text().splitlines())
    return int(status["RssAnon"].split()[0]) * 1.024e-3


def fill(server: Any, setup: argparse.Namespace, api_port: int) -> None:
    numbers = random.Random(1).sample(range(11 << 24, 100 << 24, 2), BANS)
    listed = Path(setup.workdir, "addresses")
    listed.write_text("".join(f"{ipaddress.ip_address(number)}\n" for number in numbers))
    try:
        server.start()
        empty = memory_mb(server)
        create = [setup.pontoon, "token", "create", "bench", "--role", "write", "--pid", str(server.p.pid)]
        token = subprocess.check_output(create, text=True).strip()
        add = [setup.pontoon, "ban", "add", "--file", str(listed), "--api", f"http://127.0.0.1:{api_port}"]
        subprocess.run(add, check=True, env={**os.environ, "PONTOON_TOKEN": token}, stdout=subprocess.DEVNULL)
        added = memory_mb(server)
        server.stop()
        server.start()
        restarted = memory_mb(server)
    finally:
        server.stop()
    print(f"{BANS:,} bans: {added - empty:.1f} MB once added, {restarted - empty:.1f} MB after a restart", flush=True)


def bans(setup: argparse.Namespace) -> None:
    service, api_port = {"respond": {"body": "ok"}}, setup.base_port - 1
    templates = {
        "without-ban": configuration(service, [], 0),
        "empty-list": configuration(service, ["ban"], 0),
        "full-list": configuration(service, ["ban"], api_port),
    }
    all_servers = servers(setup, templates)
    fill(all_servers[-1], setup, api_port)
    script = Path(setup.workdir, "clients.lua")
    script.write_text(CLIENTS)
    proxybench.W["bans"] = ("wrk", "http", "/", 64, {}, "bans")
    proxybench.head_arguments = lambda workload: ["-s", str(script)] if workload == "bans" else []
    compare("bans", all_servers, setup)


def main() -> None:
    parts = {"files": files, "bans": bans}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the Pontoon binary")
    parser.add_argument("--only", choices=parts, help="run one part")
    parser.add_argument("--rounds", type=int, default=7)
    setup = parser.parse_args()
    setup.pontoon = setup.pontoon.resolve()
    proxybench.own_netns()
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cores[-1]})
    setup.threads, setup.duration, setup.base_port, setup.backend_port = 1, 2, 21000, 0
    setup.proxy_cpus, setup.load_cpus = {cores[0]}, {cores[-1]}
    with tempfile.TemporaryDirectory(prefix="pontoon-edge-") as setup.workdir:
        proxybench.make_cert(setup)
        for name, part in parts.items():
            if setup.only in (None, name):
                part(setup)


if __name__ == "__main__":
    main()
