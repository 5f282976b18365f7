"""Idle peers exchange little, and each still learns what changes on the others."""

import contextlib
import json
import select
import socket
import socketserver
import threading
import time
import unittest

from kit.needs import needs
from mixed import WithPreviousPeer
from support import ENTRY_POINTS, Case, eventually, free_port, request

NAMES = ["edge-1", "edge-2", "edge-3"]


class Gate(socketserver.ThreadingTCPServer):
    """Stands in front of a peer port. It counts bytes, and while it is closed its peer can call but not be called."""

    daemon_threads, allow_reuse_address, request_queue_size = True, True, 128

    def __init__(self, host):
        super().__init__((host, 7300), None)
        self.target, self.bytes, self.is_open = (host, 7301), 0, True
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, near, _):
        with contextlib.suppress(OSError), socket.create_connection(self.target) as far:
            other = {near: far, far: near}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                source = select.select(other, [], [])[0][0]
                if not (data := source.recv(65536)) or not self.is_open:
                    return
                self.bytes += len(data)
                other[source].sendall(data)


class Gated(Case):
    PEERS = 3
    STARTUP = {"entryPoints": ENTRY_POINTS, "metrics": {"prometheus": {}}}
    ENVIRONMENT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "3"}
    gates = None

    @classmethod
    def start(cls, *peers):
        cls.gates = cls.gates or [cls.put_behind_gate(peer) for peer in peers]
        super().start(*peers)

    @classmethod
    def put_behind_gate(cls, peer):
        startup = json.loads((peer.home / "pontoon.yml").read_text())
        host = startup["cluster"]["address"].split(":")[0]
        startup["cluster"] |= {"advertise": f"{host}:7300", "address": f"{host}:7301"}
        startup["api"]["tokenFile"] = "tokens"
        (peer.home / "tokens").write_text((cls.root / "tokens").read_text())
        (peer.home / "pontoon.yml").write_text(json.dumps(startup))
        return Gate(host)

    def setUp(self):
        self.route()

    def wait_until_quiet(self):
        def is_quiet():
            before, start = sum(gate.bytes for gate in self.gates), time.monotonic()
            time.sleep(4)
            # Heartbeats and reports take 7 kB a second. A busy machine sends fewer.
            return sum(gate.bytes for gate in self.gates) - before < 9000 * (time.monotonic() - start)

        eventually(is_quiet, 90)

    def wait_for_fitness(self, observers, names, drained=None):
        def seen(peer):
            return {row["peer"]: row["drained"] for row in self.api("GET", "cluster", peer=peer).json["fitness"]}

        eventually(lambda: all(seen(peer) == {name: name == drained for name in names} for peer in observers))

    def drain(self, name):
        eventually(lambda: self.api("POST", f"cluster/drain?name={name}").status == 200, 60)

    def wait_for_metric(self, observer, series):
        """Unlike the API, metrics ask no other peer."""

        def is_counted():
            lines = request(self.peers[observer].api, "/metrics").body.decode().splitlines()
            return any(line.startswith(series) and float(line.split()[-1]) > 0 for line in lines)

        eventually(is_counted, 60)

    def assert_changes_spread(self, changed, observer):
        with (self.peers[changed].home / "tokens").open("a") as file:
            file.write(f"\nnew write sha256:{0:064}")
        eventually(lambda: f"{NAMES[changed]} accepts other API tokens" in self.peers[observer].log(), 60)
        self.drain(NAMES[changed])
        self.wait_for_fitness(range(3), NAMES, drained=NAMES[changed])
        self.wait_for_metric(observer, 'pontoon_problems{kind="peer_drained"}')

    def copied_errors(self):
        """The failed requests of edge-3, as edge-1 remembers them; None without a copy."""
        time.sleep(3)
        self.gates[2].is_open = False
        series = self.api("GET", "traffic?of=peer&points=60").json.get("edge-3")
        self.gates[2].is_open = True
        return series and sum(series["errors"])


@needs("open gates, and peers that are not drained", stage="it", alone=True)
class Three(Gated):
    def test_quiet_peers_learn_of_changes_and_of_a_death(self):
        self.wait_until_quiet()
        self.wait_for_fitness(range(3), NAMES)
        self.assert_changes_spread(changed=2, observer=0)
        self.peers[2].kill()
        self.wait_for_fitness([0, 1], NAMES[:2])

    def test_a_peer_that_cannot_be_called_stays_alive_and_informed(self):
        self.wait_until_quiet()
        self.gates[2].is_open = False
        eventually(lambda: not self.api("GET", "cluster").json["peers"][2]["reachable"])
        self.drain("edge-2")
        self.wait_for_fitness(range(3), NAMES, drained="edge-2")

    def test_requests_after_a_quiet_time_reach_the_copies_and_metrics_of_others(self):
        self.route(service={"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{free_port()}"}]}})
        eventually(lambda: self.copied_errors() == 0, 90)
        self.wait_until_quiet()
        for _ in range(60):
            self.assertGreaterEqual(self.get(peer=2).status, 502)
        self.wait_for_metric(0, ('pontoon_problems{kind="server_failing"}', 'pontoon_problems{kind="site_failing"}'))
        eventually(self.copied_errors, 90)


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Mixed(WithPreviousPeer, Gated):
    def test_changes_of_the_previous_release_spread(self):
        self.assert_changes_spread(changed=self.OLD, observer=1)

    def test_changes_reach_the_previous_release(self):
        self.assert_changes_spread(changed=1, observer=self.OLD)


if __name__ == "__main__":
    unittest.main()
