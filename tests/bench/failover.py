#!/usr/bin/env python3
"""Compares three Pontoon peers with three etcd members under the same faults, and prints one table.

Each scenario starts a new cluster of each product, one after the other, with real fsync and the
same relays on loopback. Needs Linux, and etcd 3.4 (Debian's package etcd-server).
The exit status is 1 if a measurement could not be completed.

    cargo build --release
    python3 tests/bench/failover.py target/release/pontoon
"""

from __future__ import annotations

import argparse
import itertools
import random
import secrets
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from failover_clusters import MEMBERS, Cluster, Etcd, Pontoon, wait
from failover_network import Network
from kit.waits import Failure

WRITE_SECONDS = 5.0
RECOVERY_SECONDS = 60.0
KILL_PROBE_SECONDS = 0.02
STOP_PROBE_SECONDS = 0.01
LOAD_WRITES_PER_SECOND = 200
FLAPS = 4
FLAP_SECONDS = 3.0
STATE_VALUES = 40
STATE_VALUE_BYTES = 500_000
LINK_BYTES_PER_SECOND = 40e6 / 8
SNAPSHOT_EVERY = 1000
# etcd keeps 5,000 entries before its last snapshot, and Pontoon 1,000.
WRITES_WHILE_DOWN = 5000 + 2 * SNAPSHOT_EVERY
ROUND_TRIP_SECONDS = 0.16
LATENCY_WRITES_PER_REPETITION = 4


class Writer:
    """Starts writes at a fixed interval, whether or not earlier ones have ended, and records their outcomes."""

    def __init__(self, cluster: Cluster, members: Sequence[int], interval: float) -> None:
        self.cluster, self.members, self.interval = cluster, members, interval
        # When each acknowledged write started and ended.
        self.acknowledged: list[tuple[float, float]] = []
        self.failed = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def first_after(self, moment: float) -> float:
        """Waits for a write that started after `moment` to be acknowledged, and returns when that was."""
        wait(lambda: any(start > moment for start, _ in self.acknowledged), RECOVERY_SECONDS, "no write")
        return min(end for start, end in self.acknowledged if start > moment)

    def _run(self) -> None:
        begin = time.monotonic()
        with ThreadPoolExecutor(int(WRITE_SECONDS / self.interval)) as pool:
            for number in itertools.count():
                if self._stop.wait(begin + number * self.interval - time.monotonic()):
                    return
                pool.submit(self._write, number)

    def _write(self, number: int) -> None:
        start, member = time.monotonic(), self.members[number % len(self.members)]
        if self.cluster.write(member, f"key-{number % 16}", secrets.token_hex(8), WRITE_SECONDS):
            self.acknowledged.append((start, time.monotonic()))
        else:
            self.failed += 1


def spread(seconds: Sequence[float]) -> str:
    return f"{statistics.median(seconds) * 1000:,.0f} ms (max {max(seconds) * 1000:,.0f})"


def kill_leader(cluster: Cluster) -> float:
    leader, followers = cluster.settle()
    # Not in step with heartbeats, and late enough for a restarted member to have reconnected.
    time.sleep(1 + random.random())
    killed = time.monotonic()
    cluster.kill(leader)
    with Writer(cluster, followers, KILL_PROBE_SECONDS) as writer:
        took = writer.first_after(killed) - killed
    cluster.start(leader)
    return took


def kill_idle(cluster: Cluster, repetitions: int) -> list[str]:
    return [spread([kill_leader(cluster) for _ in range(repetitions)])]


def kill_loaded(cluster: Cluster, repetitions: int) -> list[str]:
    with Writer(cluster, MEMBERS, 1 / LOAD_WRITES_PER_SECOND):
        return kill_idle(cluster, repetitions)


def flap(cluster: Cluster, _repetitions: int) -> list[str]:
    _, followers = cluster.settle()
    before = cluster.term()
    for cut in [True, False] * FLAPS:
        for link in cluster.network.around(followers[0]):
            link.cut = cut
        time.sleep(FLAP_SECONDS)
    cluster.settle()
    return [str(cluster.term() - before)]


def catch_up(cluster: Cluster, _repetitions: int) -> list[str]:
    leader, (absent, _) = cluster.settle()
    cluster.kill(absent)

    def write(key: str, value: str) -> None:
        wait(lambda: cluster.write(leader, key, value, WRITE_SECONDS), RECOVERY_SECONDS, "no write")

    # The small writes come first, because a write to a large document costs more.
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: write(f"key-{number % 16}", str(number)), range(WRITES_WHILE_DOWN)))
    for number in range(STATE_VALUES):
        write(f"large-{number}", secrets.token_urlsafe(STATE_VALUE_BYTES * 3 // 4))
    # So that the newest snapshot has the large values.
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: write(f"key-{number % 16}", f"-{number}"), range(SNAPSHOT_EVERY)))
    write("last", "1")
    cluster.settle()
    links = cluster.network.around(absent)
    for link in links:
        link.bytes_per_second, link.bytes_sent = LINK_BYTES_PER_SECOND, 0
    term, start = cluster.term(), time.monotonic()
    cluster.start(absent)
    wait(lambda: cluster.has(absent, "last"), RECOVERY_SECONDS, "not caught up")
    took, sent = time.monotonic() - start, sum(link.bytes_sent for link in links)
    return [f"{took:.1f} s", f"{sent / 1e6:.1f} MB; {cluster.term() - term}"]


def far_latency(cluster: Cluster, repetitions: int) -> list[str]:
    cluster.network.common.delay = ROUND_TRIP_SECONDS / 2
    # Time to measure the new distance.
    time.sleep(3)
    leader, followers = cluster.settle()

    def timed(member: int) -> float:
        time.sleep(random.random() * ROUND_TRIP_SECONDS)
        start = time.monotonic()
        if not cluster.write(member, "key", secrets.token_hex(8), WRITE_SECONDS):
            raise Failure("a write failed")
        return time.monotonic() - start

    count = repetitions * LATENCY_WRITES_PER_REPETITION
    return [spread([timed(member) for _ in range(count)]) for member in (leader, followers[0])]


def planned_stop(cluster: Cluster, repetitions: int) -> list[str]:
    pauses, failed = [], 0
    for _ in range(repetitions):
        leader, followers = cluster.settle()
        with Writer(cluster, followers, STOP_PROBE_SECONDS) as writer:
            time.sleep(1 + random.random())
            asked = time.monotonic()
            cluster.stop(leader)
            resumed = writer.first_after(time.monotonic())
        ends = sorted(end for _, end in writer.acknowledged if end <= resumed)
        pauses.append(max(end - before for before, end in zip([asked, *ends], ends) if end > asked))
        failed += writer.failed
        cluster.start(leader)
    return [spread(pauses), str(failed)]


@dataclass
class Scenario:
    """`measure` returns one figure for each of `rows`."""

    measure: Callable[[Cluster, int], list[str]]
    rows: list[str]
    per_link: bool = False
    snapshot_every: int | None = None


SCENARIOS = {
    "kill-idle": Scenario(kill_idle, ["next write after `kill -9` of the leader, idle"]),
    "kill-loaded": Scenario(
        kill_loaded, [f"next write after `kill -9` of the leader, at {LOAD_WRITES_PER_SECOND} writes/s"]
    ),
    "flap": Scenario(
        flap, [f"terms used by a follower that is cut off {FLAPS} times for {FLAP_SECONDS:.0f} s"], per_link=True
    ),
    "catch-up": Scenario(
        catch_up,
        ["catch-up of 20 MB over 40 Mbit/s, from the follower's start", "data sent for that; terms used"],
        per_link=True,
        snapshot_every=SNAPSHOT_EVERY,
    ),
    "latency": Scenario(
        far_latency, [f"write at 160 ms of round trip, through {role}" for role in ("the leader", "a follower")]
    ),
    "stop": Scenario(
        planned_stop, ["longest pause of writes at SIGTERM of the leader", "writes that failed during those stops"]
    ),
}


@contextmanager
def running(product: type[Cluster], program: str, scenario: Scenario) -> Iterator[Cluster]:
    """Starts a cluster. If the scenario fails, its logs are kept."""
    directory = Path(tempfile.mkdtemp(prefix="pontoon-failover-"))
    network = Network(len(MEMBERS), per_link=scenario.per_link)
    cluster = product(program, directory, network, scenario.snapshot_every)
    keep = False
    try:
        for member in MEMBERS:
            cluster.start(member)
        cluster.settle()
        yield cluster
    except Failure:
        keep = True
        print(f"  logs are in {directory}", file=sys.stderr)
        raise
    finally:
        for member in list(cluster.processes):
            cluster.kill(member)
        network.shut_down()
        if not keep:
            shutil.rmtree(directory)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pontoon", help="the Pontoon binary")
    parser.add_argument("--etcd", default="/usr/bin/etcd", help="the etcd binary (default: %(default)s)")
    parser.add_argument("--repetitions", type=int, default=10, help="of each kill and stop (default: %(default)s)")
    parser.add_argument("--only", action="append", choices=SCENARIOS, help="run this scenario; may be repeated")
    arguments = parser.parse_args()
    if arguments.repetitions < 1:
        parser.error("--repetitions must be at least 1")
    for program in (arguments.pontoon, arguments.etcd):
        if not shutil.which(program):
            parser.error(f"`{program}` is not an executable file")
    return arguments


def main() -> int:
    arguments = parse()
    # Relays and writers share the interpreter, whose default would add up to 5 ms to each hop.
    sys.setswitchinterval(0.0005)
    # So that the members are killed, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    products: list[tuple[type[Cluster], str]] = [(Pontoon, arguments.pontoon), (Etcd, arguments.etcd)]
    lines, status = [], 0
    for name in arguments.only or SCENARIOS:
        scenario, columns = SCENARIOS[name], []
        for product, program in products:
            print(f"{name}: {product.__name__}", file=sys.stderr, flush=True)
            try:
                with running(product, program, scenario) as cluster:
                    columns.append(scenario.measure(cluster, arguments.repetitions))
            except Failure as error:
                columns.append([f"failed: {error}"] * len(scenario.rows))
                status = 1
        lines += [f"| {' | '.join(cells)} |" for cells in zip(scenario.rows, *columns)]
    version = subprocess.check_output([arguments.etcd, "--version"], text=True).splitlines()[0].split()[-1]
    print(f"| | Pontoon | etcd {version} |\n|---|---:|---:|", *lines, sep="\n")
    print(
        f"\nBoth products run with their default timings; etcd has `--pre-vote`. Times are medians of"
        f" {arguments.repetitions} kills or stops, or of {arguments.repetitions * LATENCY_WRITES_PER_REPETITION}"
        f" writes.\nA write is started through a follower every {KILL_PROBE_SECONDS * 1000:.0f} ms after a kill, and"
        f" every {STOP_PROBE_SECONDS * 1000:.0f} ms around a stop. For the catch-up, both take a snapshot every"
        f" {SNAPSHOT_EVERY:,} entries."
    )
    return status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
