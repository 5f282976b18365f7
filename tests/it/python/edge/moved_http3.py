"""HTTP/3 connections that a router sends to another peer with the same address."""

import os
import re
import select
import socket
import tempfile
import threading
import unittest
from pathlib import Path

from kit import cluster, namespaces, processes, web
from kit.client import call
from kit.needs import needs
from kit.peer import Peer
from kit.waits import eventually

PROGRAM = os.environ["PONTOON"]
IPV4, IPV6, ROUTER = "192.0.2.80", "2001:db8:80::80", "198.18.0.100"
BODY = os.urandom(1_000_000)
DROPPED = r'pontoon_datagrams_dropped_total\{entrypoint="web",reason="unknown_connection"\} (\d+)'


class Routed(unittest.TestCase):
    """This namespace is the client, the router and the upstream. Responses wait for `released`."""

    def start(self, programs=(PROGRAM, PROGRAM), listeners=(":443", ":443")):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.requested, self.released = threading.Event(), threading.Event()
        self.addCleanup(self.released.set)
        home = namespaces.enter_new()
        processes.shell("echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad")
        namespaces.add_bridge("rack", ROUTER)
        processes.shell("ip address add 2001:db8::100/64 dev rack nodad")
        upstream = web.Responder(self.respond, (ROUTER, 0))
        (self.root / "routes.yml").write_text(f"""http:
          routers: {{all: {{rule: PathPrefix(`/`), entryPoints: [web], service: all, tls: {{}}}}}}
          services: {{all: {{loadBalancer: {{servers: [{{url: "{upstream.url}"}}]}}}}}}""")
        sections = cluster.sections(self.root, {f"edge-{n}": f"198.18.0.{n}:7300" for n in (1, 2)})
        self.peers = {}
        for number, program, listener in zip((1, 2), programs, listeners):
            network = namespaces.enter_new()
            namespaces.enter(home)
            namespaces.plug("rack", f"port{number}", network, f"198.18.0.{number}")
            namespaces.enter(network)
            self.launch(number, program, listener, sections[f"edge-{number}"])
            namespaces.enter(home)
        for number, peer in self.peers.items():
            peer.wait()
            eventually(lambda it=number: call(f"198.18.0.{it}:8080", "GET", "/ready").status == 200)

    def launch(self, number, program, listener, section):
        processes.shell(
            f"ip address add 2001:db8::{number}/64 dev eth0 nodad",
            f"ip address add {IPV4} dev lo; ip address add {IPV6} dev lo nodad",
        )
        startup = {
            "entryPoints": {"web": {"address": listener, "http3": {}}, "traefik": {"address": ":8080"}},
            "providers": {"file": {"filename": "../routes.yml"}},
            "ping": {},
            "metrics": {"prometheus": {}},
            "cluster": section,
        }
        self.peers[number] = peer = Peer(self.root / section["name"], startup)
        peer.launch(program, {"PONTOON_CORES": "2"})
        self.addCleanup(peer.kill)

    def respond(self, request):
        self.requested.set()
        self.released.wait()
        return 200, BODY if request.path == "/large" else b"small", []

    def route_to(self, number):
        processes.shell(f"ip route replace {IPV4} via 198.18.0.{number}")
        processes.shell(f"ip route replace {IPV6} via 2001:db8::{number}")

    def request(self, address, path, *options, at=1):
        """Returns the client once its request has reached the upstream."""
        self.route_to(at)
        self.requested.clear()
        self.released.clear()
        self.log = self.root / "client.log"
        self.log.write_text("")
        command = [*processes.TIED, "gtlsclient", "--no-quic-dump", "--no-http-dump", "--timeout=120s", *options]
        client = processes.spawn([*command, address, 443, f"https://localhost{path}"], self.log)
        self.addCleanup(processes.kill, client)
        eventually(self.requested.is_set)
        eventually(lambda: "QUIC handshake has been confirmed" in self.log.read_text())
        return client

    def begin_download(self, address, at=1):
        return self.request(address, "/large", "--exit-on-all-streams-close", f"--download={self.root}", at=at)

    def finish_download(self, client):
        """The response is far larger than what a server sends without acknowledgments."""
        self.released.set()
        eventually(lambda: client.poll() is not None)
        self.assertTrue((self.root / "large").read_bytes() == BODY, self.log.read_text()[-2000:])
        (self.root / "large").unlink()

    def dropped(self, number):
        return int(re.search(DROPPED, call(f"198.18.0.{number}:8080", "GET", "/metrics").raw.decode())[1])

    def release_until_dropped(self, number):
        before = self.dropped(number)
        self.released.set()
        eventually(lambda: self.dropped(number) >= before + 4)

    def stranger(self):
        """A socket of somebody who has seen the client's connection id, and the packet that they make of it."""
        seen = re.findall(r"pkt tx pkn=\d+ dcid=0x(\w{40}) type=1RTT", self.log.read_text())[-1]
        stream = self.enterContext(socket.socket(type=socket.SOCK_DGRAM))
        stream.connect((IPV4, 443))
        return stream, b"\x40" + bytes.fromhex(seen) + bytes(100)

    def gets_reply(self, stream, packet):
        stream.send(packet)
        return bool(select.select([stream], [], [], 0.1)[0])


@needs("gtlsclient", given="root", unshare="--net")
class Moved(Routed):
    def test_downloads_continue_through_the_other_peer(self):
        self.start()
        for address in IPV4, IPV6:
            client = self.begin_download(address)
            self.route_to(2)
            self.finish_download(client)

    def test_the_peers_may_listen_in_different_ways(self):
        self.start(listeners=(":443", f"{IPV4}:443"))
        for first, second in (1, 2), (2, 1):
            client = self.begin_download(IPV4, at=first)
            self.route_to(second)
            self.finish_download(client)

    def test_a_packet_for_an_address_that_the_first_peer_lacks_is_dropped(self):
        self.start()
        client = self.begin_download(IPV4)
        stream, packet = self.stranger()
        stream.connect(("198.18.0.2", 443))
        eventually(lambda: not self.gets_reply(stream, packet) and self.dropped(2) >= 4)
        self.finish_download(client)

    def test_a_request_is_served_and_then_the_client_is_told_to_reconnect(self):
        self.start()
        # A connection has 100 requests at a time, so the last one is sent after the move.
        client = self.request(IPV4, "/small", "--nstreams=101")
        self.route_to(2)
        self.released.set()
        eventually(lambda: client.poll() is not None)
        self.assertEqual(self.log.read_text().count(":status: 200"), 101)
        self.assertRegex(self.log.read_text(), r"frm rx .* CONNECTION_CLOSE\(0x1d\) error_code=\S*\(0x100\)")

    def test_a_stranger_gets_a_reset_token_only_once_the_connection_has_died(self):
        self.start()
        client = self.begin_download(IPV4)
        self.route_to(2)
        stream, packet = self.stranger()
        self.assertFalse(any(self.gets_reply(stream, packet) for _ in range(10)))
        self.finish_download(client)

        self.begin_download(IPV4)
        self.route_to(2)
        stream, packet = self.stranger()
        self.peers[1].kill()
        eventually(lambda: self.gets_reply(stream, packet))


@needs("gtlsclient", stage="release", given="PONTOON_TEST_PREVIOUS", unshare="--net")
class Mixed(Routed):
    def test_with_the_previous_release_a_connection_waits_for_its_route(self):
        self.start(programs=(PROGRAM, os.environ["PONTOON_TEST_PREVIOUS"]))
        for first, second in (1, 2), (2, 1):
            client = self.begin_download(IPV4, at=first)
            self.route_to(second)
            self.release_until_dropped(second)
            self.route_to(first)
            self.finish_download(client)
        self.begin_download(IPV4, at=2)
        self.route_to(1)
        stream, packet = self.stranger()
        self.assertFalse(any(self.gets_reply(stream, packet) for _ in range(10)))
        self.peers[2].kill()
        eventually(lambda: self.gets_reply(stream, packet))


if __name__ == "__main__":
    unittest.main()
