"""The DNS responder of a stopping peer sends no visitors to its own closed ports."""

import json
import signal
import socket
import unittest

from kit import harness
from kit.harness import eventually

QUERY = bytes.fromhex("0001 0000 0001 0000 0000 0000") + b"\x04edge\x04test\x00" + bytes.fromhex("0001 0001")
DNS_PORT = 5353
TRUNCATED = 0x02


class CutOff(harness.Case):
    PEERS = 3

    @classmethod
    def start(cls, *peers):
        for peer in peers:
            startup = json.loads(peer.startup_file.read_text())
            peer.ip = startup["cluster"]["address"].split(":")[0]
            life_cycle = {"requestAcceptGraceTimeout": "1s", "graceTimeOut": "5m"}
            startup["entryPoints"]["web"] = {"address": f"{peer.ip}:0", "transport": {"lifeCycle": life_cycle}}
            dns = {"zone": "edge.test", "ttl": "1s", "address": f"{peer.ip}:{DNS_PORT}"}
            startup["cluster"].update(publicAddresses=[peer.ip], dns=dns)
            peer.startup_file.write_text(json.dumps(startup))
        super().start(*peers)

    def names_itself(self, peer):
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(30)
            client.sendto(QUERY, (peer.ip, DNS_PORT))
            response = client.recv(4096)
        self.assertFalse(response[2] & TRUNCATED)
        # The data of an A record follows its length.
        return b"\x00\x04" + socket.inet_aton(peer.ip) in response

    def test_it_stops_naming_itself_while_its_last_request_finishes(self):
        peer, *others = self.peers
        upstream = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        upstream.settimeout(30)
        servers = [{"url": f"http://127.0.0.1:{upstream.getsockname()[1]}"}]
        routes = {
            "routers": {"slow": {"rule": "Host(`slow.test`)", "service": "slow"}},
            "services": {"slow": {"loadBalancer": {"servers": servers}}},
        }
        eventually(lambda: self.api("PUT", "config?wait=all", {"http": routes}).status < 300)
        eventually(lambda: len(self.api("GET", "cluster").json["dns"]["answers"]) == 3)
        for other in others:
            other.kill()
        eventually(lambda: self.api("GET", "cluster").json["dns"]["answers"] == [peer.ip])
        self.assertTrue(self.names_itself(peer))

        visitor = self.enterContext(socket.create_connection(peer.web.split(":"), timeout=30))
        visitor.sendall(b"GET / HTTP/1.1\r\nHost: slow.test\r\n\r\n")
        request = self.enterContext(upstream.accept()[0])
        peer.process.send_signal(signal.SIGTERM)
        eventually(lambda: not self.names_itself(peer))

        request.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertEqual(visitor.recv(12), b"HTTP/1.1 204")


if __name__ == "__main__":
    unittest.main()
