#!/usr/bin/env python3
"""Measures CPU per request in a typical deployment, beside HAProxy and nginx doing the same work.

deployed_configs.py describes that work. Pontoon runs without io_uring, as in a container. The proxies
take turns on one core; clients and upstreams run on another. The requests of a row go to one of the hosts.
Needs nginx 1.25.1 or newer, Traefik for the row of HTTP/3, and from Debian: haproxy wrk nghttp2-client
nghttp2-server ngtcp2-client openssl gcc libssl-dev.
HTTP/1.1 and HTTP/2 are also measured through relay.c, which parses no headers, to show what no tuning can save.

    python3 tests/bench/deployed.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import importlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import deployed_configs as configs

# It has no type annotations, so the type checker must not follow the import.
proxybench: Any = importlib.import_module("proxybench")

PATH = "/b/1024"
NGINX = "nginx -e stderr -p {dir} -c {config} -g 'daemon off;'"
BARE = "without-log-and-headers"
RELAY = "relay"
PEERS = ["HAProxy", "nginx"]
BROWSER_HTTP2 = [line for line in proxybench.BROWSER if not line.startswith("Connection:")]
GRPC_HEADERS = [":authority: grpc.example", "content-type: application/grpc", "te: trailers"]
GRPC_MESSAGE = b"\0" + (1024).to_bytes(4, "big") + b"x" * 1024
HTTP3_REQUESTS = 10_000
WORKLOADS: dict[str, tuple[Any, ...]] = {
    "http1": ("wrk", "https", PATH, 64, {"head": proxybench.BROWSER}, "HTTP/1.1"),
    "http2": ("h2load", "https", PATH, 10, {"m": 32, "head": BROWSER_HTTP2}, "HTTP/2"),
    "upstream-tls": ("wrk", "https", PATH, 64, {"head": [*proxybench.BROWSER, "Host: tls.example"]}, "upstream TLS"),
    "grpc": ("h2load", "https", "/bench.Call", 10, {"m": 32, "head": GRPC_HEADERS}, "unary gRPC"),
}


def make_proxies(setup: argparse.Namespace, specs: dict[str, tuple[str, str]]) -> list[Any]:
    """`specs` has the template and the command of each."""
    setup.proxy, setup.config = [], []
    proxies = proxybench.make_proxies(setup, [(name, *spec, {"file": "config.yml"}) for name, spec in specs.items()])
    setup.base_port += 10 * len(proxies)
    return list(proxies)


def command_of(binary: Path) -> str:
    return f"env PONTOON_IO_URING=false {binary.resolve()} --configFile={{config}}"


def build_relay(setup: argparse.Namespace) -> str:
    """Returns its command."""
    source, binary = Path(__file__).with_name("relay.c"), Path(setup.workdir, "relay.bin")
    subprocess.run(["cc", "-O2", "-o", binary, source, "-lssl", "-lcrypto"], check=True)
    return f"{binary} {{http}} {{https}} {{backend}} {{cert}} {{key}} {log_of(setup, RELAY)}"


def log_of(setup: argparse.Namespace, name: str) -> str:
    return f"{setup.workdir}/{name}/log" if name == "HAProxy" else f"{setup.workdir}/{name}.log"


def spawn(stack: ExitStack, port: int, *command: str) -> None:
    process = stack.enter_context(subprocess.Popen([*command, str(port)]))
    stack.callback(process.kill)
    proxybench.wait_port(port, process)


@contextmanager
def testbed(setup: argparse.Namespace) -> Iterator[ExitStack]:
    """Provides a network namespace, a directory, a certificate and the plain upstream."""
    proxybench.own_netns()
    proxybench.W.update(WORKLOADS)
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cores[-1]})
    setup.threads, setup.duration, setup.base_port, setup.backend_port = 1, 2, 21000, 20999
    setup.all_cpus, setup.proxy_cpus, setup.load_cpus = cores, {cores[0]}, {cores[-1]}
    with tempfile.TemporaryDirectory(prefix="pontoon-deployed-") as setup.workdir, ExitStack() as stack:
        Path(setup.workdir).chmod(0o755)
        proxybench.make_cert(setup)
        spawn(stack, setup.backend_port, proxybench.make_backend(setup))
        yield stack


def start_tls_upstream(setup: argparse.Namespace, stack: ExitStack) -> None:
    [upstream] = make_proxies(setup, {"upstream": (configs.tls_upstream(), NGINX)})
    upstream.a = argparse.Namespace(threads=1, proxy_cpus=setup.load_cpus)
    stack.callback(upstream.stop)
    upstream.start()


def start_grpc_upstream(setup: argparse.Namespace, stack: ExitStack) -> None:
    message, types = Path(setup.workdir, "bench.Call"), Path(setup.workdir, "mime.types")
    message.write_bytes(GRPC_MESSAGE)
    types.write_text("application/grpc Call\n")
    WORKLOADS["grpc"][4]["arguments"] = ["-d", str(message)]
    options = ["--no-tls", "--address=127.0.0.1", "--trailer=grpc-status: 0", f"--mime-types-file={types}"]
    spawn(stack, configs.GRPC_PORT, "nghttpd", *options, f"--htdocs={setup.workdir}")


def check_log(setup: argparse.Namespace, name: str, requests: int) -> None:
    """Fails unless the proxy has logged its successes with all fields, and empties the log."""
    log = Path(log_of(setup, name))
    lines = [line for line in log.read_bytes().splitlines() if b'DownstreamStatus":200' in line.replace(b':"', b":")]
    log.write_bytes(b"")
    # nginx loses its last buffer at SIGTERM.
    if len(lines) < requests - 100 or {field[0] for field in configs.LOG_FIELDS} - json.loads(lines[-1]).keys():
        raise SystemExit(f"{name} has logged {len(lines)} of {requests} requests, the last as {lines[-1:]}")


def measure(
    setup: argparse.Namespace, workload: str, proxies: list[Any], without_log: tuple[str, ...] = (BARE, RELAY)
) -> dict[str, float]:
    results = proxybench.measure_interleaved(workload, proxies, setup)
    for proxy, result in zip(proxies, results):
        if result["errors"]:
            raise SystemExit(f"{workload}, {proxy.name}: {result}")
        if proxy.name not in without_log:
            check_log(setup, proxy.name, result["requests"])
    return {proxy.name: result["cpu_us"] for proxy, result in zip(proxies, results)}


def measure_http3(setup: argparse.Namespace, proxy: Any) -> float:
    """The client has one connection, and cannot add a browser's headers."""
    port = str(proxy.v["https"])
    client = ["gtlsclient", "-q", "--exit-on-all-streams-close", f"-n{HTTP3_REQUESTS}", "127.0.0.1", port]
    try:
        proxy.start()
        time.sleep(1)
        before = proxy.cpu()
        subprocess.run([*client, f"https://localhost:{port}{PATH}"], check=True, capture_output=True, timeout=120)
        used = proxy.cpu() - before
    finally:
        proxy.stop()
    check_log(setup, proxy.name, HTTP3_REQUESTS)
    return float(used / 1e3 / HTTP3_REQUESTS)


def report(title: str, rounds: list[dict[str, float]], references: dict[str, list[str]]) -> None:
    """Prints the medians, and the ratio of the first proxy to the best of each group of references."""
    cells = [f"{name} {statistics.median(one[name] for one in rounds):.1f} µs" for name in rounds[0]]
    for label, names in references.items():
        ratios = [next(iter(one.values())) / min(one[name] for name in names) for one in rounds]
        cells.append(f"to {label} {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    print(f"| {title} | " + " | ".join(cells) + " |", flush=True)


def compare(setup: argparse.Namespace, workload: str) -> None:
    hosts = Path(setup.workdir, "hosts.map")
    hosts.write_text(configs.haproxy_map())
    binaries = {"Pontoon": setup.pontoon, **({"baseline": setup.baseline} if setup.baseline else {})}
    specs = {name: (configs.pontoon(log=log_of(setup, name)), command_of(path)) for name, path in binaries.items()}
    references = {"baseline": ["baseline"]} if setup.baseline else {}
    if not setup.alone:
        specs[BARE] = (configs.pontoon(log=None, headers=False), command_of(setup.pontoon))
        specs["HAProxy"] = (configs.haproxy(str(hosts)), "haproxy -db -f {config}")
        specs["nginx"] = (configs.nginx(log_of(setup, "nginx")), NGINX)
        references |= {"the better peer": PEERS, BARE: [BARE]}
        if workload in ("http1", "http2"):
            specs[RELAY] = ("", build_relay(setup))
    proxies = make_proxies(setup, specs)
    rounds = [measure(setup, workload, proxies) for _ in range(setup.rounds)]
    report(WORKLOADS[workload][-1], rounds, references)
    if RELAY in specs:
        from_relay = [{name: one[name] for name in [RELAY, *PEERS]} for one in rounds]
        report("the relay alone", from_relay, {"the better peer": PEERS})


def compare_http3(setup: argparse.Namespace) -> None:
    """Debian's HAProxy and conda-forge's nginx are built without HTTP/3."""
    peers = {} if setup.alone else {"Traefik": "traefik --configFile={config}"}
    commands = {"Pontoon": command_of(setup.pontoon), **peers}
    specs = {name: (configs.pontoon(log=log_of(setup, name), http3=True), line) for name, line in commands.items()}
    proxies = make_proxies(setup, specs)
    rounds = [{proxy.name: measure_http3(setup, proxy) for proxy in proxies} for _ in range(setup.rounds)]
    report("HTTP/3", rounds, {name: [name] for name in peers})


def main() -> None:
    rows = [*WORKLOADS, "http3"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the Pontoon binary")
    parser.add_argument("--baseline", type=Path, help="another build of Pontoon to compare with")
    parser.add_argument("--alone", action="store_true", help="leave out the other products")
    parser.add_argument("--rows", nargs="+", choices=rows, default=rows)
    parser.add_argument("--rounds", type=int, default=5)
    setup = parser.parse_args()
    with testbed(setup) as stack:
        for row in setup.rows:
            print(f"measuring {row}", file=sys.stderr)
            if start := {"upstream-tls": start_tls_upstream, "grpc": start_grpc_upstream}.get(row):
                start(setup, stack)
            if row == "http3":
                compare_http3(setup)
            else:
                compare(setup, row)


if __name__ == "__main__":
    main()
