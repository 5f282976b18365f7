"""Three peers, each with its own relay to Pebble."""

import contextlib
import socket
import threading
import time
import unittest

from case import Case
from kit import ca
from kit.needs import needs
from kit.processes import kill
from kit.server import Connection, Fault, Json, Mock
from kit.sources import Http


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


@needs("pebble")
class Authority(Case):
    def setUp(self) -> None:
        super().setUp()
        host, port = f"{self.network}.9", 7314
        ca.self_signed(self.root / "api.pem", self.root / "api.key")
        self.addCleanup(kill, ca.start_pebble(self.root / "api.pem", f"{host}:{port}", self.root / "pebble.log"))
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
