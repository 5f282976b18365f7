#!/usr/bin/env python3
"""Measures the CPU for a call through Pontoon's AI gateway and through LiteLLM's proxy, in one run.

Both check a key, and Pontoon also a quota.
Each gateway runs on one core, and everything else on another. Needs wrk, and `pip install 'litellm[proxy]'`.

    python3 tests/bench/ai_gateways.py target/release/pontoon litellm
"""

from __future__ import annotations

import argparse
import functools
import importlib
import os
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import Any

# It has no type annotations, so the type checker must not follow the import.
proxybench: Any = importlib.import_module("proxybench")

# With their connections: few, since a call that is unfinished at the end of a round costs CPU but is not counted.
WORKLOADS = {"ai": 4, "aiburst": 1}
ROUNDS = 3
SECONDS = 8
STARTUP_SECONDS = 120


def cpu_us(proxy: Any, workload: str, setup: argparse.Namespace) -> float:
    before = proxy.cpu()
    result = proxybench.load(workload, proxy, SECONDS, setup)
    if result["errors"] or not result["requests"]:
        raise SystemExit(f"{proxy.name}, {workload}: {result}")
    return float((proxy.cpu() - before) / 1e3 / result["requests"])


def measure(proxy: Any, setup: argparse.Namespace) -> None:
    proxy.start()
    try:
        for workload in WORKLOADS:
            _warm_up, *figures = (cpu_us(proxy, workload, setup) for _ in range(ROUNDS + 1))
            print(f"{proxy.name}: {proxybench.W[workload][5]}: {statistics.median(figures):,.0f} µs", flush=True)
        print(f"{proxy.name}: memory: {proxybench.pss_kb(proxy.pids)[1] / 1000:,.0f} MB", flush=True)
    finally:
        proxy.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the Pontoon binary")
    parser.add_argument("litellm", help="the command that runs LiteLLM's proxy")
    setup = parser.parse_args()
    proxybench.own_netns()
    proxybench.wait_port = functools.partial(proxybench.wait_port, t=STARTUP_SECONDS)
    for workload, connections in WORKLOADS.items():
        # LiteLLM takes only the usual path; both gateways choose the upstream by the model.
        tool, port, _path, _connections, *rest = proxybench.W[workload]
        proxybench.W[workload] = (tool, port, "/v1/chat/completions", connections, *rest)
    key = f"sk-{os.urandom(32).hex()}"
    os.environ.update(LITELLM_LOCAL_MODEL_COST_MAP="True", LITELLM_MASTER_KEY=key, BUDGET="1")
    proxybench.head_arguments = lambda _workload: ["-H", f"x-litellm-api-key: Bearer {key}"]
    cores, here = sorted(os.sched_getaffinity(0)), Path(__file__).parent
    os.sched_setaffinity(0, {cores[-1]})
    setup.threads, setup.base_port, setup.backend_port = 1, 21000, 20999
    setup.proxy_cpus, setup.load_cpus = {cores[0]}, {cores[-1]}
    setup.proxy = [
        f"Pontoon={setup.pontoon.resolve()} --configFile={{config}}",
        f"LiteLLM={setup.litellm} --config {{config}} --host 127.0.0.1 --port {{http}}",
    ]
    setup.config = [f"Pontoon={here / 'ai.yml'}", f"LiteLLM={here / 'litellm.yml'}"]
    with tempfile.TemporaryDirectory(prefix="pontoon-gateways-") as setup.workdir:
        proxybench.make_cert(setup)
        backend = subprocess.Popen([proxybench.make_backend(setup), str(setup.backend_port)])
        try:
            proxybench.wait_port(setup.backend_port, backend)
            for proxy in proxybench.make_proxies(setup, []):
                measure(proxy, setup)
        finally:
            backend.kill()


if __name__ == "__main__":
    main()
