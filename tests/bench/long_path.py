#!/usr/bin/env python3
"""Times uploads and downloads over HTTP/2 and HTTP/3 on a long path, beside Caddy and Traefik at their defaults.

Each transfer has a new connection and a path of its own, and its content is verified. The times include the handshake.
Loss is random in both directions, with the same seeds for each proxy. A run takes about three minutes.
Needs root, caddy, cc, curl, gtlsclient (ngtcp2-client), ip (iproute2), nginx, openssl and traefik.

    python3 tests/bench/long_path.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path

import presence_lab

HOST, SERVER, ORIGIN_PORT = "localhost", IPv4Address("10.0.0.1"), 8000
PATH_NUMBERS = itertools.count(1)
TIMEOUT_SECONDS = 120
ORIGIN = f"""
user root; error_log stderr; pid nginx.pid; daemon off;
events {{}}
http {{
    access_log off; sendfile on; client_max_body_size 0;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    server {{ listen 127.0.0.1:{ORIGIN_PORT}; root .; dav_methods PUT; }}
}}
"""
CADDYFILE = """{
    admin off
    auto_https off
}
https://:%d {
    tls cert.pem key.pem
    reverse_proxy 127.0.0.1:%d
}
"""


@dataclass(frozen=True)
class Workload:
    kilobytes: int
    loss_percent: int
    rounds: int
    # Transfers at once. Those with loss vary more and need little CPU.
    concurrency: int


WORKLOADS = {
    "small": Workload(kilobytes=200, loss_percent=0, rounds=3, concurrency=3),
    "large": Workload(kilobytes=30_000, loss_percent=0, rounds=3, concurrency=2),
    "lossy": Workload(kilobytes=2_000, loss_percent=1, rounds=20, concurrency=60),
}


@contextmanager
def running(*command: object) -> Iterator[None]:
    environment = os.environ | dict.fromkeys(["HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"], str(Path.cwd()))
    with (
        Path("log").open("a") as log,
        subprocess.Popen(list(map(str, command)), stdout=log, stderr=log, env=environment) as process,
    ):
        try:
            yield
        finally:
            process.terminate()


def curl(port: int) -> str:
    return f"curl -sSfk --noproxy * --http2 --resolve {HOST}:{port}:{SERVER}"


def start_servers(stack: ExitStack, pontoon: Path) -> dict[str, int]:
    """Returns the port of each proxy."""
    presence_lab.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem"
        f" -subj /CN={HOST} -addext subjectAltName=DNS:{HOST}"
    )
    ports = {"Pontoon": 8001, "Caddy": 8002, "Traefik": 8003}
    routes = {
        "http": {
            "routers": {"all": {"rule": "PathPrefix(`/`)", "service": "origin", "tls": {}}},
            "services": {"origin": {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{ORIGIN_PORT}"}]}}},
        },
        "tls": {"certificates": [{"certFile": "cert.pem", "keyFile": "key.pem"}]},
    }
    Path("routes").mkdir()
    Path("routes/all.yml").write_text(json.dumps(routes))
    Path("nginx.conf").write_text(ORIGIN)
    Path("Caddyfile").write_text(CADDYFILE % (ports["Caddy"], ORIGIN_PORT))
    stack.enter_context(running("nginx", "-p", Path.cwd(), "-c", "nginx.conf"))
    stack.enter_context(running("caddy", "run"))
    for name, program in [("Pontoon", pontoon), ("Traefik", "traefik")]:
        entry_point = [f"--entryPoints.web.address=:{ports[name]}", "--entryPoints.web.http3=true"]
        options = ["--providers.file.directory=routes", "--global.checkNewVersion=false"]
        stack.enter_context(running(program, *entry_point, *options))
    for name, port in ports.items():
        probe = f"{curl(port)} --retry 30 --retry-delay 1 --retry-all-errors https://{HOST}:{port}/cert.pem"
        if subprocess.run(probe.split(), capture_output=True, check=False).returncode:
            raise SystemExit(f"{name} does not serve:\n{Path('log').read_text()}")
    return ports


@contextmanager
def network_path(setup: argparse.Namespace, loss_percent: int, seed: int) -> Iterator[str]:
    """Yields the prefix that runs a command at the far end."""
    # A new address each time, since the kernel remembers how earlier connections fared.
    number = next(PATH_NUMBERS)
    device, client = f"path{number}", SERVER + number
    command = f"./delay_line {device} {setup.round_trip} {setup.bandwidth} {setup.queue} {loss_percent} {seed}"
    with subprocess.Popen(command.split(), stdout=subprocess.PIPE) as line:
        try:
            if not (line.stdout and line.stdout.readline()):
                raise SystemExit("the delay line did not start")
            far = f"nsenter --net --target {line.pid}"
            for prefix, local, remote in [("", SERVER, client), (far, client, SERVER)]:
                script = (
                    f"link set {device} addrgenmode none\nlink set {device} txqueuelen 10000 up\n"
                    f"address add {local} dev {device}\nroute add {remote} dev {device} congctl {setup.tcp}\n"
                )
                subprocess.run([*prefix.split(), "ip", "-batch", "-"], input=script, text=True, check=True)
            yield far
        finally:
            line.terminate()


def client_command(transfer: str, port: int, directory: str) -> str:
    """The command that copies the file `content` into `directory` through a proxy."""
    source, target = f"https://{HOST}:{port}/content", f"https://{HOST}:{port}/{directory}/content"
    quic = f"gtlsclient -q --exit-on-all-streams-close {SERVER} {port}"
    return {
        "h2-download": f"{curl(port)} -o {directory}/content {source}",
        "h2-upload": f"{curl(port)} -T content {target}",
        "h3-download": f"{quic} --download={directory} {source}",
        "h3-upload": f"{quic} -m PUT -d content {target}",
    }[transfer]


def measure(setup: argparse.Namespace, workload: Workload, transfer: str, port: int, seed: int) -> float:
    with tempfile.TemporaryDirectory(dir=".") as directory, network_path(setup, workload.loss_percent, seed) as far:
        command = f"{far} {client_command(transfer, port, Path(directory).name)}"
        start = time.monotonic()
        client = subprocess.run(command.split(), capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        seconds = time.monotonic() - start
        if client.returncode or subprocess.call(["cmp", "content", f"{directory}/content"]):
            raise SystemExit(f"the transfer failed: {command}\n{client.stderr}")
        return seconds


def compare(setup: argparse.Namespace, workload: Workload, transfer: str, ports: dict[str, int]) -> None:
    Path("content").write_bytes(os.urandom(workload.kilobytes * 1000))
    with ThreadPoolExecutor(workload.concurrency) as pool:
        rounds = [
            {name: pool.submit(measure, setup, workload, transfer, port, seed + 1) for name, port in ports.items()}
            for seed in range(setup.rounds or workload.rounds)
        ]
    times = {name: [results[name].result() for results in rounds] for name in ports}
    medians = {name: statistics.median(seconds) for name, seconds in times.items()}
    cells = [f"{name} {medians[name]:.2f} ({min(times[name]):.2f}-{max(times[name]):.2f})" for name in ports]
    ratio = medians.pop("Pontoon") / min(medians.values())
    title = f"{transfer}, {workload.kilobytes} kB, {workload.loss_percent} % loss"
    print(f"{title:32}", *cells, f"ratio {ratio:.2f}", sep="  ", flush=True)


def main() -> None:
    transfers = ["h2-download", "h2-upload", "h3-download", "h3-upload"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the binary")
    parser.add_argument("--transfers", nargs="+", choices=transfers, default=transfers, help="default: all")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="default: all")
    parser.add_argument("--rounds", type=int, help="default: 3, and 20 with loss")
    parser.add_argument("--round-trip", type=float, default=100, help="in ms (default: 100)")
    parser.add_argument("--bandwidth", type=float, default=100, help="in Mbit/s (default: 100)")
    parser.add_argument("--queue", type=float, default=100, help="the bottleneck's buffer in ms (default: 100)")
    parser.add_argument("--tcp", default="cubic", help="the kernel's congestion control (default: cubic)")
    setup = parser.parse_args()
    presence_lab.isolate()
    pontoon, source = setup.pontoon.resolve(), Path(__file__).resolve().with_name("delay_line.c")
    presence_lab.run("ip link set lo up")
    presence_lab.run(f"ip address add {SERVER} dev lo")
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        os.chdir(directory)
        subprocess.run(["cc", "-O2", "-o", "delay_line", source], check=True)
        ports = start_servers(stack, pontoon)
        print("Seconds: median (range). The ratio is Pontoon's time to that of the faster of the others.")
        for workload, transfer in itertools.product(setup.workloads, setup.transfers):
            compare(setup, WORKLOADS[workload], transfer, ports)


if __name__ == "__main__":
    main()
