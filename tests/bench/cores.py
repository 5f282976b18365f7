#!/usr/bin/env python3
"""Shows what several cores cost in the deployment of deployed.py.

lines   counts the cache lines that requests move between two cores, with shared_lines.c
cpu     compares the CPU per request with one worker and with two
reuse   counts the connections that 32 workers open to the upstream

Needs x86-64, and from Debian: valgrind pkgconf wrk nghttp2-client openssl gcc.

    python3 tests/bench/cores.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import os
import re
import ssl
import subprocess
from pathlib import Path
from typing import Any

import deployed
import deployed_configs as configs
from deployed import proxybench

CLIENTS = 8
# A balancer gives each core its own turns only once it is busy.
WARM_UP_REQUESTS = 20_000
COUNTED_REQUESTS = 4000
# Lines that move less often than this for each request are only summed. Most are in the access log's buffers.
LISTED_SHARE_MIN = 0.1
MANY_WORKERS = 32


def make_proxy(setup: argparse.Namespace, name: str, workers: int) -> Any:
    template = configs.pontoon(log=deployed.log_of(setup, name))
    [proxy] = deployed.make_proxies(setup, {name: (template, deployed.command_of(setup.pontoon))})
    proxy.a = argparse.Namespace(threads=workers, proxy_cpus=setup.all_cpus, load_cpus=setup.all_cpus)
    return proxy


def build_tool(directory: Path) -> None:
    def ask(*options: str) -> list[str]:
        return subprocess.check_output(["pkg-config", *options, "valgrind"], text=True).split()

    platform = ["-DVGA_amd64", "-DVGO_linux", "-DVGP_amd64_linux", "-fno-stack-protector", "-fno-builtin", "-fno-pie"]
    [address] = ask("--variable=valt_load_address")
    linking = ["-static", "-nodefaultlibs", "-nostartfiles", "-u_start", f"-Wl,-Ttext-segment={address}"]
    source, tool = Path(__file__).with_name("shared_lines.c"), directory / "shared_lines-amd64-linux"
    libraries = [*ask("--cflags", "--libs"), "-lgcc-sup-amd64-linux"]
    subprocess.run(["cc", "-O2", *platform, *linking, "-o", tool, source, *libraries], check=True)
    for file in Path("/usr/libexec/valgrind").iterdir():
        (directory / file.name).symlink_to(file)


def send_in_turn(clients: list[http.client.HTTPSConnection], requests: int) -> None:
    headers = dict(line.split(": ") for line in proxybench.BROWSER)
    for client in itertools.islice(itertools.cycle(clients), requests):
        client.request("GET", deployed.PATH, headers=headers)
        response = client.getresponse()
        if (response.status, len(response.read())) != (200, 1024):
            raise SystemExit(f"wrong response: {response.status}")


def lines(setup: argparse.Namespace) -> None:
    """Clients on both cores take turns, so a line that each request writes moves about every second request."""
    tools, proxy = Path(setup.workdir, "valgrind"), make_proxy(setup, "counted", 2)
    tools.mkdir()
    build_tool(tools)
    findings, switch = tools / "findings", Path(proxy.dir, "count")
    valgrind = ["valgrind", "--tool=shared_lines", "--num-callers=3", f"--log-file={findings}"]
    variables = {**os.environ, "VALGRIND_LIB": str(tools), "PONTOON_CORES": "2", "PONTOON_IO_URING": "false"}
    context = ssl.create_default_context(cafile=setup.cert)
    clients = [
        http.client.HTTPSConnection("localhost", proxy.v["https"], context=context, source_address=(f"127.0.0.{n}", 0))
        for n in range(2, 2 + CLIENTS)
    ]
    os.sched_setaffinity(0, setup.all_cpus)
    command = [*valgrind, str(setup.pontoon.resolve()), f"--configFile={proxy.v['config']}"]
    with subprocess.Popen(command, cwd=proxy.dir, env=variables, stdout=subprocess.DEVNULL) as process:
        try:
            proxybench.wait_port(proxy.v["https"], process, 300)
            proxybench.wait_route(proxy.v["http"])
            send_in_turn(clients, WARM_UP_REQUESTS)
            switch.touch()
            send_in_turn(clients, COUNTED_REQUESTS)
            switch.unlink()
        finally:
            process.terminate()
    text = findings.read_text()
    found = re.findall(r"moves: (\d+)\n((?:.* (?:at|by) 0x.*\n)+)", text)
    shares = [(int(moves) / COUNTED_REQUESTS, stack) for moves, stack in found]
    listed = sorted((line for line in shares if line[0] >= LISTED_SHARE_MIN), reverse=True)
    for share, stack in listed:
        print(f"{share:.2f}", " < ".join(re.findall(r"0x\w+: (.*) \(", stack)))
    contended = sum(share for share, _ in listed)
    others = int(re.findall(r"total: (\d+)", text)[0]) / COUNTED_REQUESTS - contended
    print(f"moves per request: {contended:.1f} of these {len(listed)} lines, {others:.1f} of all others", flush=True)


def cpu(setup: argparse.Namespace) -> None:
    """On a machine with two cores, clients and upstream share them with the workers."""
    proxies = [make_proxy(setup, "two-workers", 2), make_proxy(setup, "one-worker", 1)]
    for workload in ("http1", "http2"):
        rounds = [deployed.measure(setup, workload, proxies) for _ in range(setup.rounds)]
        deployed.report(deployed.WORKLOADS[workload][-1], rounds, {"one worker": ["one-worker"]})


def accepted_connections() -> int:
    """Counts for the whole network namespace."""
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line[:4] == "Tcp:")
    return int(values[names.index("PassiveOpens")])


def reuse(setup: argparse.Namespace) -> None:
    for workload, workers in itertools.product(("http1", "http2"), (1, MANY_WORKERS)):
        proxy = make_proxy(setup, "reusing", workers)
        _, _, _, clients, _, title = deployed.WORKLOADS[workload]
        try:
            proxy.start()
            before = accepted_connections()
            requests = proxybench.load(workload, proxy, 10, setup)["requests"]
            opened = accepted_connections() - before - clients
        finally:
            proxy.stop()
        print(f"{title}, workers: {workers}: {opened:,} upstream connections for {requests:,} requests", flush=True)


def main() -> None:
    parts = {"cpu": cpu, "reuse": reuse, "lines": lines}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the Pontoon binary")
    parser.add_argument("--only", choices=parts, help="run one part")
    parser.add_argument("--rounds", type=int, default=5)
    setup = parser.parse_args()
    with deployed.testbed(setup):
        for name, part in parts.items():
            if setup.only in (None, name):
                part(setup)


if __name__ == "__main__":
    main()
