#!/usr/bin/env python3
"""Measures how soon clients find a live peer: floating addresses beside keepalived, and DNS through unbound.

Needs root, keepalived, unbound and dig. Each fault hits all processes of the holder's machine. keepalived has its
default interval of 1 s, and moves an address of its own in front of the same proxies.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from kit.namespaces import isolate
from presence_lab import ADDRESSES, IPV4, IPV6, PEERS, ZONE, Lab, resolve, run, serving, wait

VRRP = "192.0.2.20"
TTL_SECONDS = 2
# Lets restarted peers promise again, and addresses spread, before the next fault.
SETTLE_SECONDS = 9
OPTIONS = f"""publicAddresses: [{{address}}]
  dns: {{zone: {ZONE}, ttl: {TTL_SECONDS}s}}
  floatingAddresses: [{{address: {IPV4}, interface: eth0}}, {{address: '{IPV6}', interface: eth0}}]"""
KEEPALIVED = f"""vrrp_instance edge {{
  state BACKUP
  nopreempt
  interface eth0
  virtual_router_id 1
  virtual_ipaddress {{
    {VRRP}/32
  }}
}}
"""
SIGNALS = {"kill -9": signal.SIGKILL, "freeze": signal.SIGSTOP}


def start(lab: Lab, peer: str) -> None:
    lab.start(peer)
    run(f"ip -n {peer} address flush to {VRRP}")
    ids = tempfile.mkdtemp(dir=lab.directory)
    lab.spawn(peer, f"keepalived -n -P -f {lab.directory}/keepalived.conf -p {ids}/main -r {ids}/vrrp".split())


def measure(lab: Lab, peer: str, fault: str, is_over: Callable[[], bool]) -> float:
    """Returns the seconds from the fault until `is_over`, and repairs the fault."""
    if fault in SIGNALS:
        lab.signal(peer, SIGNALS[fault])
    else:
        lab.link(peer, "down")
    began = time.monotonic()
    wait(f"recovery from {fault}", is_over)
    seconds = time.monotonic() - began
    lab.link(peer, "up")
    lab.signal(peer, signal.SIGCONT)
    if fault == "kill -9":
        start(lab, peer)
    lab.wait_ready()
    time.sleep(SETTLE_SECONDS)
    return seconds


def reconnect(lab: Lab, address: str, fault: str) -> float:
    holder = wait("a holder", lambda: serving(address))
    return measure(lab, holder, fault, lambda: serving(address) not in {None, holder})


def leave_answers(lab: Lab, peer: str) -> float:
    rest = set(ADDRESSES.values()) - {ADDRESSES[peer]}
    wait("all peers in the answer", lambda: resolve() == set(ADDRESSES.values()))
    return measure(lab, peer, "kill -9", lambda: resolve() == rest)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("rounds", type=int, nargs="?", default=5, help="default: %(default)s")
    options = parser.parse_args()
    isolate()
    lab = Lab(str(options.program.resolve()), Path(tempfile.mkdtemp(dir="/run")), OPTIONS)
    (lab.directory / "keepalived.conf").write_text(KEEPALIVED)
    for peer in PEERS:
        start(lab, peer)
    lab.wait_ready()
    lab.start_unbound()
    time.sleep(SETTLE_SECONDS)
    results: dict[str, list[float]] = defaultdict(list)
    for number in range(options.rounds):
        for fault in [*SIGNALS, "cut link"]:
            for name, address in [("Pontoon IPv4", IPV4), ("Pontoon IPv6", IPV6), ("keepalived", VRRP)]:
                results[f"{fault}, {name}"].append(reconnect(lab, address, fault))
        results[f"kill -9, unbound, TTL {TTL_SECONDS} s"].append(leave_answers(lab, PEERS[number % len(PEERS)]))
    for name, seconds in results.items():
        print(f"{name:28} median {statistics.median(seconds):.2f} s, slowest {max(seconds):.2f} s")
    print(f"times with two holders of Pontoon's addresses: {len(lab.overlaps)}")


if __name__ == "__main__":
    main()
