"""Peers that each have a mock of a Docker engine. The drill `three-docker-hosts` has real ones."""

import contextlib
import itertools
import json
import socket
import subprocess
import threading
import unittest

from case import Case
from kit import docker, harness
from kit.server import Fault, Mock
from kit.sources import WEB_PORT, Docker

TCP_PORT, UDP_PORT = 7381, 7382
GUARD = {"http.routers.web.middlewares": "guard", "http.middlewares.guard.ipallowlist.sourcerange": "192.0.2.0/24"}
STREAMS = {
    "tcp.routers.web.rule": "HostSNI(`*`)",
    "tcp.routers.web.entrypoints": "tcp",
    "udp.routers.web.entrypoints": "udp",
}
CLOCK = itertools.count(1)


class App(Mock):
    """Responds with its name, over HTTP and UDP."""

    def __init__(self, name):
        self.name, self.udp = name, socket.socket(type=socket.SOCK_DGRAM)
        self.udp.bind(("127.0.0.1", 0))
        super().__init__()
        threading.Thread(target=self.reply, daemon=True).start()

    def reply(self):
        while True:
            self.udp.sendto(self.name.encode(), self.udp.recvfrom(100)[1])

    def handle(self, request, connection):
        connection.respond(200, {"name": self.name}, "Connection: close\r\n")


class Engine(Docker):
    """Its sites are the IDs of its containers."""

    def __init__(self):
        self.containers = {}
        super().__init__()
        self.set_sites()

    def run(self, name, site, labels=None, network="bridge", project=None):
        app = App(name)
        labels = {"http.routers.web.rule": f"Host(`{site}`)", "http.routers.web.entrypoints": "web", **(labels or {})}
        for protocol in {key.split(".")[0] for key in labels}:
            port = app.udp.getsockname()[1] if protocol == "udp" else app.port
            labels[f"{protocol}.services.web.loadbalancer.server.port"] = str(port)
        labels = {f"traefik.{key}": value for key, value in labels.items()}
        self.containers[name] = docker.container(name, labels, "127.0.0.1", network, next(CLOCK))
        if project:
            compose = {"com.docker.compose.project": project, "com.docker.compose.service": "app"}
            self.containers[name]["Labels"] |= compose
        self.set_sites(*self.containers)
        return app

    def remove(self, name):
        del self.containers[name]
        self.set_sites(*self.containers)

    def resources(self):
        return docker.resources(self.containers.values(), [{"Name": it, "Driver": it} for it in ["bridge", "overlay"]])


class Hosts(Case):
    def prepare(self, runs_on, routes=None, **providers):
        engines = [Engine() for _ in range(3)]
        if routes:
            (self.root / "routes.yml").write_text(json.dumps({"http": {"routers": routes}}))
            providers["file"] = {"filename": str(self.root / "routes.yml")}
        for number, engine in enumerate(engines, 1):
            ports = {"web": WEB_PORT, "tcp": TCP_PORT, "udp": f"{UDP_PORT}/udp"}
            entry_points = {name: {"address": f"{self.network}.{number}:{port}"} for name, port in ports.items()}
            self.add_peer(
                providers={"docker": {"endpoint": engine.url, "runsOn": runs_on}, **providers},
                entryPoints={**entry_points, "traefik": {"address": "127.0.0.1:0"}},
            )
        return engines

    def visit(self, peer, site):
        """The name of the container, or else the status. The sites `tcp` and `udp` are those entry points."""
        address = f"{self.network}.{self.peers.index(peer) + 1}"
        if site not in ("tcp", "udp"):
            response = harness.call(peer.web, "GET", "/", None, {"Host": site})
            return response.json["name"] if response.status == 200 else response.status
        kind, port = (socket.SOCK_DGRAM, UDP_PORT) if site == "udp" else (socket.SOCK_STREAM, TCP_PORT)
        with socket.socket(type=kind) as client, contextlib.suppress(OSError):
            client.settimeout(2)
            client.connect((address, port))
            client.send(b"GET / HTTP/1.1\r\nHost: none\r\n\r\n")
            return client.recv(1000).decode().split(" ")[-1].strip('"}')
        return ""

    def command(self, *arguments):
        subprocess.run([harness.PROGRAM, *arguments, "--pid", str(self.peers[0].process.pid)], check=True)

    def serves(self, site, *responses, at=None):
        def sample(peer):
            seen = set()
            # Each core balances by itself, so a round can take more visits than there are servers.
            for count in range(1, 30):
                try:
                    seen.add(self.visit(peer, site))
                except ConnectionRefusedError:
                    # A peer keeps its ports closed until it has the cluster's state.
                    return {"refused"}
                if not seen <= set(responses) or (len(seen) == len(responses) and count >= 2 * len(responses)):
                    break
            return seen

        for peer in at or self.running():
            self.until(lambda peer=peer: sample(peer), set(responses))


class EachPeer(Hosts):
    def test_replicas_are_one_service_that_outlives_a_host_and_its_labels(self):
        references = {"all": "web@docker", "one": "web@docker-edge-1"}
        routes = {name: {"rule": f"Host(`{name}`)", "service": service} for name, service in references.items()}
        engines = self.prepare("eachPeer", routes, deletionGracePeriod="1s")
        for engine, name in zip(engines, "abc"):
            engine.run(name, "shop", STREAMS)
        self.start()
        for site in ["all", "shop", "tcp", "udp"]:
            self.serves(site, *"abc")
        self.serves("one", "b")
        engines[2].run("unrelated", "blog")
        self.serves("blog", "unrelated")
        self.serves("all", *"abc")
        engines[0].run("guarded", "shop", GUARD)
        self.serves("shop", 403)
        self.peers[0].kill()
        for site in ["shop", "all", "tcp", "udp"]:
            self.serves(site, *"bc")

    def test_the_owner_checks_its_engine_without_a_quorum(self):
        engine, *_ = self.prepare("eachPeer")
        engine.run("a", "shop", STREAMS)
        self.start()
        for site in ["shop", "tcp", "udp"]:
            self.serves(site, "a")
        for peer in self.peers[1:]:
            peer.kill()
        engine.set_fault(Fault.UNREACHABLE)
        self.stays(lambda: self.visit(self.peers[0], "shop"), "a", 1.5)
        # Its server still listens, like another container at the same address.
        engine.remove("a")
        engine.set_fault(Fault.NONE)
        self.serves("shop", 404)
        self.assertEqual(harness.call(f"{self.network}.1:{TCP_PORT}", "GET", "/", None, {"Host": "none"}).status, 404)
        self.assertEqual(self.visit(self.peers[0], "udp"), "")
        engine.run("b", "shop", STREAMS)
        for site in ["shop", "tcp", "udp"]:
            self.serves(site, "b")

    def test_another_version_stands_by_and_only_its_valid_guard_applies(self):
        engines = self.prepare("eachPeer")
        own, first = engines[0].run("a", "shop"), self.peers[:1]
        engines[1].run("b", "shop", {"http.routers.web.middlewares": "zip", "http.middlewares.zip.compress": "true"})
        engines[2].run("c", "shop", GUARD | {"http.middlewares.guard.ipallowlist.sourcerange": "192.0.2/24"})
        self.start()
        self.until(lambda: "docker" in self.problems("mistake in its Docker labels"))
        self.serves("shop", "b", at=self.peers[1:])
        self.serves("shop", "a", at=first)
        own.set_fault(Fault.UNREACHABLE)
        self.serves("shop", "b", at=first)
        engines[2].remove("c")
        mangled = {"http.routers.web.middlewares": "login", "http.middlewares.login.basicauth.users": "ann:/abc."}
        engines[2].run("mangled", "shop", mangled)
        self.until(lambda: "`login`" in self.problems("mistake in its Docker labels").get("docker", ""))
        self.serves("shop", "b")
        engines[2].remove("mangled")
        engines[2].run("d", "shop", GUARD)
        self.serves("shop", 403)
        self.until(lambda: "docker" in self.problems("applies to all replicas"))

    def test_a_restart_does_not_pass_a_port_to_another_project(self):
        engines, first = self.prepare("eachPeer"), self.peers[0]
        for engine, name in zip(engines, ["prod", "staging"]):
            engine.run(name, name, STREAMS, project=name)
        self.start()
        self.serves("staging", "staging")
        self.serves("tcp", "prod", at=[first])
        engines[0].remove("prod")
        self.serves("prod", 404)
        first.kill()
        self.start(first)
        self.serves("staging", "staging")
        self.assertNotIn("staging", [self.visit(first, site) for site in ["tcp", "udp"]])

    def test_maintenance_and_a_downed_server_outlast_a_changed_rule(self):
        engines = self.prepare("eachPeer")
        apps = [engine.run(name, "shop", project="shop") for engine, name in zip(engines, "ab")]
        self.start()
        self.serves("shop", *"ab")
        new = engines[2].run("c", "shop", {"http.routers.web.rule": "Host(`shop`) || Host(`www`)"}, project="shop")
        self.serves("www", "c")
        self.command("server", "down", "web", f"http://127.0.0.1:{apps[1].port}")
        new.set_fault(Fault.UNREACHABLE)
        self.serves("www", "a")
        self.command("maintenance", "on", "web@docker")
        for site in ["shop", "www"]:
            self.serves(site, 503)

    def test_a_label_keeps_a_service_on_its_host(self):
        engines = self.prepare("eachPeer")
        for engine, name in zip(engines, "ab"):
            engine.run(name, "tool")
            engine.containers[name]["Labels"]["traefik.docker.local"] = "true"
        self.start()
        for peer, response in zip(self.peers, ["a", "b", 404]):
            self.serves("tool", response, at=[peer])
        engines[0].remove("a")
        self.serves("tool", 404, at=self.peers[:1])


class Leader(Hosts):
    def test_an_election_does_not_change_the_engine(self):
        engines = self.prepare("leader")
        self.start()
        first = self.leader()
        engines[first].run("a", "shop")
        engines[first].run("shared", "overlay", network="overlay")
        self.serves("shop", "a")
        self.serves("overlay", "shared")
        for number in {0, 1, 2} - {first}:
            engines[number].run(f"other{number}", "private")
        self.until(lambda: "eachPeer" in self.problems("different Docker engines").get("docker", ""))
        self.peers[first].kill()
        second = self.peers[self.leader()]
        self.stays(lambda: [self.visit(second, site) for site in ["overlay", "private"]], ["shared", 404], 2)
        self.assertIn(self.visit(second, "shop"), (502, 503), "only its owner dials a bridge address")

        for peer in self.peers:
            peer.kill()
            startup = peer.home / "pontoon.yml"
            startup.write_text(startup.read_text().replace('"leader"', '"eachPeer"'))
        for name in ["a", "shared"]:
            engines[first].remove(name)
        self.start()
        self.serves("private", *(f"other{number}" for number in {0, 1, 2} - {first}))
        self.serves("shop", 404)
        self.until(self.problems, {})


if __name__ == "__main__":
    unittest.main()
