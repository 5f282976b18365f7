#!/usr/bin/env python3
"""Measures requests at full load while `pontoon tail` is closed, open, and open with a reader that has stopped.

The proxy runs on one core, and everything else on another. Needs wrk.

    python3 tests/bench/watching.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import importlib
import os
import re
import signal
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

# It has no type annotations, so the type checker must not follow the import.
proxybench: Any = importlib.import_module("proxybench")

API = "127.0.0.1:20998"
ROUNDS = 3
SECONDS = 3
SETTLE_SECONDS = 2
MODES = ("closed", "open", "stopped")


def measure(proxy: Any, mode: str, setup: argparse.Namespace) -> list[float]:
    """Returns the rate, the p99 in ms, and the numbers of requests, of lines shown and of lines dropped."""
    command = [setup.pontoon, "tail", "-n", "0", "--api", f"http://{API}"]
    with tempfile.TemporaryFile("w+") as shown, tempfile.TemporaryFile("w+") as notices:
        tail = subprocess.Popen(["true"] if mode == "closed" else command, stdout=shown, stderr=notices)
        time.sleep(SETTLE_SECONDS)
        if mode == "stopped":
            tail.send_signal(signal.SIGSTOP)
        result = proxybench.load("w1", proxy, SECONDS, setup)
        tail.send_signal(signal.SIGCONT)
        time.sleep(SETTLE_SECONDS)
        tail.terminate()
        tail.wait()
        if result["errors"]:
            raise SystemExit(f"{mode}: {result}")
        shown.seek(0)
        notices.seek(0)
        dropped = sum(map(int, re.findall(r"dropped (\d+)", notices.read())))
        lines = sum("/b/100" in line for line in shown)
    return [result["requests"] / result["seconds"], result["p99"] * 1e3, result["requests"], lines, dropped]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pontoon", type=Path, help="the Pontoon binary")
    setup = parser.parse_args()
    setup.pontoon = setup.pontoon.resolve()
    proxybench.own_netns()
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cores[-1]})
    setup.threads, setup.base_port, setup.backend_port = 1, 21000, 20999
    setup.proxy_cpus, setup.load_cpus = {cores[0]}, {cores[-1]}
    with tempfile.TemporaryDirectory(prefix="pontoon-watching-") as setup.workdir:
        template = Path(setup.workdir, "template.yml")
        usual = Path(__file__).with_name("pontoon.yml").read_text()
        template.write_text(usual.replace("127.0.0.1:0", API) + "api: {insecure: true}\n")
        setup.proxy, setup.config = [f"Pontoon={setup.pontoon} --configFile={{config}}"], [f"Pontoon={template}"]
        proxybench.make_cert(setup)
        backend = subprocess.Popen([proxybench.make_backend(setup), str(setup.backend_port)])
        (proxy,) = proxybench.make_proxies(setup, [])
        try:
            proxybench.wait_port(setup.backend_port, backend)
            proxy.start()
            rounds = [[measure(proxy, mode, setup) for mode in MODES] for _ in range(ROUNDS)]
        finally:
            proxy.stop()
            backend.kill()
    for mode, samples in zip(MODES, zip(*rounds, strict=True), strict=True):
        rates, delays, *counts = zip(*samples, strict=True)
        requests, lines, dropped = map(sum, counts)
        print(
            f"tail {mode}: {statistics.median(rates):,.0f} requests/s, p99 {statistics.median(delays):.2f} ms; "
            f"of {requests:,} requests, {lines:,} shown and {dropped:,} reported as dropped"
        )


if __name__ == "__main__":
    main()
