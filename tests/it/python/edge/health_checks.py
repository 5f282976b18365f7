"""When health checks run, how many at once, and on which peer; and that probes between peers reach no server."""

import re
import resource
import socket
import threading
import time
import unittest
from itertools import pairwise

from kit.needs import needs
from mixed import WithPreviousPeer
from support import Case, Server, eventually, request

KINDS = {
    "http": {"path": "/health"},
    "grpc": {"mode": "grpc"},
    "tcp": {"send": "GET /health HTTP/1.0\r\n\r\n", "expect": "HTTP/1.1 200"},
}


class Origin(Server):
    def __init__(self):
        self.status = 200
        super().__init__(lambda _: (self.status, b"", []))


class Listener:
    """Never responds. It closes each connection at once, unless it `hangs`."""

    def __init__(self, hangs=False):
        self.socket = socket.create_server(("127.0.0.1", 0), backlog=512)
        self.host = f"127.0.0.1:{self.socket.getsockname()[1]}"
        self.times, self.held = [], []
        threading.Thread(target=self.accept, args=[hangs], daemon=True).start()

    def accept(self, hangs):
        while True:
            connection = self.socket.accept()[0]
            self.times.append(time.monotonic())
            if hangs:
                self.held.append(connection)
            else:
                connection.close()

    def established(self):
        return sum(one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\1" for one in self.held)


def checked(kind, host, interval, owner=None, **options):
    server = {"address": host} if kind == "tcp" else {"url": f"http://{host}"}
    if owner:
        server["owner"] = {"peers": [owner]}
    return {"servers": [server], "healthCheck": {**KINDS[kind], "interval": interval, "timeout": "1h"}, **options}


class Checks(Case):
    STARTUP = {**Case.STARTUP, "metrics": {"prometheus": {}}}

    def check(self, balancers):
        """The names of TCP services begin with `tcp`."""
        http, tcp = ({"routers": {}, "services": {}} for _ in range(2))
        for name, balancer in balancers.items():
            is_tcp = name.startswith("tcp")
            section, rule = (tcp, "ClientIP(`127.0.0.9`)") if is_tcp else (http, f"Path(`/{name}`)")
            section["routers"][name] = {"rule": rule, "service": name, "entryPoints": ["web"]}
            section["services"][name] = {"loadBalancer": balancer}
        self.write(http, **({"tcp": tcp} if tcp["routers"] else {}))

    def wait_for(self, state, *names):
        def states(peer, name):
            path = f"/api/{'tcp' if name.startswith('tcp') else 'http'}/services/{name}@file"
            return list(request(peer.api, path).json["serverStatus"].values())

        eventually(lambda: all(states(peer, name) == [state] for peer in self.peers for name in names))

    def wait_for_result(self, name):
        path = f"/api/servers?service={name}@file"
        eventually(lambda: all("check" in request(peer.api, path).json[0] for peer in self.peers))


class Alone(Checks):
    def test_probes_of_each_kind_spread_over_their_interval(self):
        listeners = {kind: Listener() for kind in KINDS}
        self.check({f"{kind}{n}": checked(kind, one.host, "3s") for kind, one in listeners.items() for n in range(30)})
        # Failing servers are probed more often during their first interval.
        settled = time.monotonic() + 4

        def is_spread(times):
            times = [at for at in times if at > settled]
            last = [at for at in times if at > times[-1] - 6]
            return last and last[-1] - last[0] > 3 and max(after - at for at, after in pairwise(last)) < 2

        eventually(lambda: all(is_spread(one.times) for one in listeners.values()), 60)


class FewFiles(Checks):
    def test_hanging_servers_are_bounded_and_starve_no_other_check(self):
        # This allows 32 slow probes of new servers.
        resource.prlimit(self.peers[0].process.pid, resource.RLIMIT_NOFILE, (512, 512))
        origin, silent = Origin(), Listener(hangs=True)
        site = {"site": checked("http", origin.host, "200ms")}
        self.check(site)
        self.wait_for_result("site")
        self.check({**site, **{f"{kind}{n}": checked(kind, silent.host, "1s") for kind in KINDS for n in range(30)}})
        eventually(lambda: len(silent.held) > 32)
        eventually(lambda: time.monotonic() > silent.times[-1] + 1 and silent.established() == 32)
        for origin.status, state in [(500, "DOWN"), (200, "UP")]:
            self.wait_for(state, "site")


class Owners(Checks):
    PEERS = 3

    def relayed(self):
        metrics = request(self.peers[0].api, "/metrics").body.decode()
        return sum(map(float, re.findall(r"(?m)^pontoon_relay_connections_total\S* (\S+)", metrics)))

    def test_only_the_owner_keeps_probing_whatever_the_verdict_and_after_its_restart(self):
        def only_the_owner_probes():
            relayed, probes = self.relayed(), len(origin.calls)
            eventually(lambda: len(origin.calls) >= probes + 8)
            return self.relayed() == relayed > 0

        origin = Origin()
        self.check({kind: checked(kind, origin.host, "250ms", "edge-1") for kind in KINDS})
        for origin.status, state in [(200, "UP"), (500, "DOWN")]:
            self.wait_for(state, "http", "tcp")
            eventually(only_the_owner_probes)
        self.peers[0].kill()
        origin.status = 200
        self.start(self.peers[0])
        self.everywhere(200, "/http")
        self.wait_for("UP", "http", "tcp")
        eventually(only_the_owner_probes)

    def test_a_verdict_reaches_the_other_peers_before_their_next_probe_and_only_for_its_service(self):
        origin = Origin()
        balancer = checked("http", origin.host, "1h", "edge-1", passiveHealthCheck={"failureWindow": "1h"})
        self.check({"site": balancer, "other": balancer})
        for name in ["site", "other"]:
            self.wait_for_result(name)
        self.wait_for("UP", "site", "other")
        origin.status = 500
        # Failed requests make the owner probe early.
        eventually(lambda: self.get("/site").status == 503)
        self.wait_for("DOWN", "site")
        self.wait_for("UP", "other")


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Mixed(WithPreviousPeer, Checks):
    def test_all_peers_judge_the_servers_of_an_old_and_a_new_owner(self):
        origin, owners = Origin(), ["edge-1", "edge-2"]
        self.check({owner: checked("http", origin.host, "250ms", owner) for owner in owners})
        eventually(lambda: len(origin.calls) > 20)
        for origin.status, state in [(200, "UP"), (500, "DOWN"), (200, "UP")]:
            self.wait_for(state, *owners)


class Fitness(Case):
    STARTUP = {**Case.STARTUP, "cluster": {"dataDir": "data", "publicAddresses": ["127.0.0.1"]}}

    def test_a_probe_that_arrives_after_a_tcp_router_has_connected_is_not_passed_on(self):
        server, probe = Listener(hangs=True), b"\0pontoon-probe\n"
        router = {"rule": "HostSNI(`*`)", "service": "raw", "entryPoints": ["web"]}
        service = {"loadBalancer": {"servers": [{"address": server.host}]}}
        self.write({"routers": {}}, tcp={"routers": {"raw": router}, "services": {"raw": service}})

        def connect():
            client = self.enterContext(socket.create_connection(self.peers[0].web.split(":"), 30))
            upstream = self.enterContext(eventually(lambda: server.held).pop())
            upstream.settimeout(30)
            return client, upstream

        client, upstream = connect()
        client.sendall(probe)
        self.assertEqual(upstream.recv(100), b"")
        self.assertIn(client.recv(100), [b"\0yes", b"\0not"])
        client, upstream = connect()
        for data in [b"hello", probe]:
            client.sendall(data)
            self.assertEqual(upstream.recv(100), data)


if __name__ == "__main__":
    unittest.main()
