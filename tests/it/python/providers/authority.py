"""Three peers, each with its own relay to Pebble."""

import contextlib
import json
import os
import socket
import subprocess
import threading
import time
import unittest

from case import Case
from server import Connection, Fault, Json, Mock
from sources import Http


class Relay(Mock):
    def __init__(self, target: tuple[str, int]) -> None:
        self.target = target
        super().__init__()

    def converse(self, connection: Connection) -> None:
        def copy_responses() -> None:
            with contextlib.suppress(OSError):
                while data := upstream.recv(65536):
                    connection.send(data)

        with socket.create_connection(self.target) as upstream:
            threading.Thread(target=copy_responses, daemon=True).start()
            while data := connection.stream.recv(65536):
                upstream.sendall(data)


class Secure(Http):
    def configuration(self) -> object:
        routers: Json = {site: {"rule": self.rule(site), "service": "noop@internal"} for site in self.sites}
        if "secure" in routers:
            routers["secure"]["tls"] = {"certResolver": "ca"}
        return {"http": {"routers": routers}}


class Authority(Case):
    def setUp(self) -> None:
        super().setUp()
        request = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.pem "
            "-subj /CN=pebble -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        )
        subprocess.run(request.split(), cwd=self.root, check=True, capture_output=True)
        host, port = f"{self.network}.9", 7314
        options = {"listenAddress": f"{host}:{port}", "certificate": "api.pem", "privateKey": "api.key"}
        (self.root / "pebble.json").write_text(json.dumps({"pebble": options}))
        environment = {
            **os.environ,
            "PEBBLE_VA_NOSLEEP": "1",
            "PEBBLE_VA_ALWAYS_VALID": "1",
            "PEBBLE_WFE_NONCEREJECT": "0",
        }
        command = ["setpriv", "--pdeathsig", "KILL", "pebble", "-config", "pebble.json", "-dnsserver", f"{host}:7353"]
        log = self.enterContext((self.root / "pebble.log").open("w"))
        pebble = self.enterContext(subprocess.Popen(command, cwd=self.root, env=environment, stdout=log, stderr=log))
        self.addCleanup(pebble.kill)
        self.until(lambda: "Listening on" in (self.root / "pebble.log").read_text())
        self.source, self.relays = Secure(), [Relay((host, port)) for _ in range(3)]

    def resolvers(self, relay: Relay, **more: object) -> Json:
        acme = {
            "email": "admin@example.test",
            "caServer": f"https://{relay.address}/dir",
            "caCertificates": [str(self.root / "api.pem")],
            "keyType": "EC256",
            "httpChallenge": {"entryPoint": "web"},
        }
        return {"ca": {"acme": {**acme, **more}}}

    def add_ordering_peer(self, relay: Relay) -> None:
        self.add_peer(self.source, certificatesResolvers=self.resolvers(relay))

    def order(self) -> None:
        start = time.monotonic()
        self.source.set_sites("one", "two", "secure")
        self.until(lambda: any("certificate issued" in peer.log() for peer in self.peers))
        print(f"handover and order: {time.monotonic() - start:.1f} s")
        self.assertLess(time.monotonic() - start, 55, "the new leader has waited for the old one's backoff")

    def test_a_leader_that_cannot_reach_the_ca_hands_over(self) -> None:
        for relay in self.relays:
            self.add_ordering_peer(relay)
        self.start()
        self.until(lambda: self.statuses(self.source, "one"), {418})
        self.relays[self.leader()].set_fault(Fault.UNREACHABLE)
        self.order()

    def test_a_reload_adds_a_resolver_to_a_cluster(self) -> None:
        for _ in self.relays:
            self.add_peer(self.source)
        self.start()
        self.until(lambda: self.statuses(self.source, "one"), {418})
        self.reload(certificatesResolvers=self.resolvers(self.relays[0]))
        self.order()

    def test_a_reload_adds_a_resolver_and_moves_its_storage(self) -> None:
        def is_stored(name: str) -> bool:
            return self.source.host("secure") in (self.peers[0].home / name).read_text()

        self.add_peer(self.source, clustered=False)
        self.start()
        self.reload(certificatesResolvers=self.resolvers(self.relays[0]))
        self.assertEqual(self.api("http/routers/acme-http@internal")["status"], "enabled")
        self.order()
        self.until(lambda: is_stored("acme.json"))
        self.reload(certificatesResolvers=None)
        self.reload(certificatesResolvers=self.resolvers(self.relays[0], storage="moved.json"))
        self.until(lambda: is_stored("moved.json"))
        self.assertTrue(is_stored("acme.json"))
        self.assertEqual(self.peers[0].log().count("certificate issued"), 1)

    def test_a_leader_without_the_resolver_hands_over(self) -> None:
        self.add_ordering_peer(self.relays[0])
        self.add_peer(self.source)
        self.add_peer(self.source)
        self.start()
        self.until(lambda: self.statuses(self.source, "one"), {418})
        self.peers[0].kill()
        self.leader()
        self.start(self.peers[0])
        self.order()


if __name__ == "__main__":
    unittest.main()
