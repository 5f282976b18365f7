"""What the log has, and lacks, at each level."""

import contextlib
import socket
import ssl
import unittest

from support import APP, Case, eventually

GARBAGE = [
    b"",
    bytes(range(256)),
    b"SSH-2.0-OpenSSH\r\n\r\n",
    b"GET / HTTP/9.9\r\nHost: a\r\n\r\n",
    b"GET / HTTP/1.1\r\n\r\n",
    b"GET /%zz/../%00 HTTP/1.1\r\nHost: app.test\r\n\r\n",
    b"CONNECT other.test:443 HTTP/1.1\r\nHost: other.test\r\n\r\n",
    b"POST / HTTP/1.1\r\nHost: app.test\r\nTransfer-Encoding: odd\r\n\r\n",
    b"POST / HTTP/1.1\r\nHost: app.test\r\nContent-Length: 100\r\n\r\nshort",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 20,
    b"\x16\x03\x01\x00\x05hello",
    b"\x16\x03\x01\x02\x00\x01",
]


class Scanned(Case):
    def scan(self):
        """Returns the lines that a scanner has caused."""
        guards = {
            "login": {"basicAuth": {"users": ["ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="]}},
            "office": {"ipAllowList": {"sourceRange": ["192.0.2.0/24"]}},
        }
        site = {"rule": "Host(`app.test`)", "service": "app"}
        routers = {name: {**site, "rule": f"Host(`{name}`)", "middlewares": [name]} for name in guards}
        routers |= {"app": site, "secure": {**site, "tls": {}}}
        self.write({"routers": routers, "middlewares": guards, "services": {"app": APP}})
        (peer,) = self.peers
        before, address = len(peer.log()), peer.web.split(":")
        for host, status in [("other.test", 404), ("app.test", 404), ("login", 401), ("office", 403)]:
            for login in [{}, {"Authorization": "Basic YW5uOng="}]:
                self.assertEqual(self.get("/status/404", headers={"Host": host, **login}).status, status)
        for data in GARBAGE:
            with socket.create_connection(address, timeout=30) as client, contextlib.suppress(OSError):
                client.sendall(data)
                client.shutdown(socket.SHUT_WR)
                client.recv(4096)
        with socket.create_connection(address, timeout=30) as client, self.assertRaises(ssl.SSLError):
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(client, server_hostname="other.test")
        # Its line follows those of the earlier requests.
        self.get("/status/500")
        eventually(lambda: "upstream_error" in peer.log())
        return [line for line in peer.log()[before:].splitlines() if "upstream_error" not in line]


class Default(Scanned):
    def test_a_scanner_causes_no_line(self):
        self.assertEqual(self.scan(), [])
        self.assertNotIn("left_out", self.peers[0].log())


class Info(Scanned):
    STARTUP = {"log": {"level": "INFO"}}

    def test_a_scanner_causes_no_line(self):
        self.assertEqual(self.scan(), [])


class Debug(Scanned):
    STARTUP = {"log": {"level": "DEBUG"}}

    def test_client_errors_have_their_reasons(self):
        lines = "\n".join(self.scan())
        for reason in ["no_router", "rejected"]:
            self.assertRegex(lines, f'DEBUG.*reason="{reason}"')


class Cluster(Case):
    PEERS, STARTUP = 3, {"log": {"level": "INFO"}}

    def test_a_leader_logs_its_start_once_and_members_by_name(self):
        leader = self.leader()
        *kept, removed = sorted(self.peers, key=lambda peer: peer is not leader)
        self.command("cluster", "remove", removed.home.name, peer=self.peers.index(leader))
        names = ", ".join(sorted(peer.home.name for peer in kept))
        eventually(lambda: any(f"set the voters to {names}" in peer.log() for peer in self.peers))
        terms = [line.split("term=")[1] for line in leader.log().splitlines() if "the leader's work" in line]
        self.assertTrue(terms)
        self.assertCountEqual(terms, set(terms))


if __name__ == "__main__":
    unittest.main()
