"""`hostResolver` with name servers that are silent, fail or truncate their responses."""

import contextlib
import itertools
import socket
import socketserver
import struct
import tempfile
import threading
import unittest

from support import APP, Case, eventually

OK, TRUNCATED, SERVFAIL, NXDOMAIN = 0x8180, 0x8380, 0x8182, 0x8183
CNAME, SOA = 5, 6
queried = []


def record(kind, data):
    return struct.pack("!3HIH", 0xC00C, kind, 1, 600, len(data)) + data


def respond(query, over_tcp):
    """The first label of a name selects the behavior. Names become aliases of `real.test`."""
    question = query[12 : query.index(0, 12) + 5]
    label = question[1 : 1 + question[0]].decode().lower()
    queried.append(label)
    flags, answer, authority = OK, b"", b""
    if label.startswith("truncated") and not over_tcp:
        flags = TRUNCATED
    elif label.startswith("lost") and queried.count(label) == 1:
        return None
    elif label.startswith("failing"):
        flags = SERVFAIL
    elif label.startswith(("real", "absent", "brief")):
        minimum = 1 if label.startswith("brief") else 600
        flags, authority = NXDOMAIN, record(SOA, b"\0\0" + struct.pack("!5I", 1, 1, 1, 1, minimum))
    elif label.startswith("zoneless"):
        flags = NXDOMAIN
    else:
        answer = record(CNAME, b"\4Real\4test\0")
    return query[:2] + struct.pack("!5H", flags, 1, bool(answer), bool(authority), 0) + question + answer + authority


class OverUdp(socketserver.BaseRequestHandler):
    def handle(self):
        query, listener = self.request
        if response := respond(query, over_tcp=False):
            listener.sendto(response, self.client_address)


class OverTcp(socketserver.StreamRequestHandler):
    def handle(self):
        if query := self.rfile.read(int.from_bytes(self.rfile.read(2))):
            response = respond(query, over_tcp=True)
            self.wfile.write(len(response).to_bytes(2) + response)


class Flattening(Case):
    """The first name server never responds. Each try uses a new host, since a timeout under load is cached."""

    PEERS = 1
    numbers = itertools.count()

    @classmethod
    def setUpClass(cls):
        def bind():
            tcp = cls.enterClassContext(socketserver.TCPServer(("127.0.0.1", 0), OverTcp))
            with contextlib.suppress(OSError):
                return tcp, cls.enterClassContext(socketserver.UDPServer(tcp.server_address, OverUdp))
            return None

        servers = eventually(bind)
        for server in servers:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            cls.addClassCleanup(server.shutdown)
        silent = cls.enterClassContext(socket.socket(type=socket.SOCK_DGRAM))
        silent.bind(("127.0.0.1", 0))
        file = cls.enterClassContext(tempfile.NamedTemporaryFile("w"))
        for _, port in [silent.getsockname(), servers[0].server_address]:
            print(f"nameserver [127.0.0.1]:{port}", file=file, flush=True)
        cls.STARTUP = {**cls.STARTUP, "hostResolver": {"cnameFlattening": True, "resolvConfig": file.name}}
        super().setUpClass()

    def setUp(self):
        super().setUp()
        router = {"entryPoints": ["web"], "rule": "Host(`real.test`) || Host(`failing.test`)", "service": "app"}
        self.write({"routers": {"real": router}, "services": {"app": APP}})

    def status(self, host):
        return self.get(headers={"Host": host}).status

    def queries_after_request(self, label):
        self.assertEqual(self.status(f"{label}.test"), 404)
        return queried.count(label)

    def test_an_alias_is_found_despite_truncation_and_loss(self):
        for kind in ["plain", "truncated", "lost"]:
            with self.subTest(kind):
                eventually(lambda kind=kind: self.status(f"{kind}{next(self.numbers)}.test") == 200)

    def test_a_host_matches_as_it_is_if_the_lookup_fails(self):
        self.assertEqual(self.status("failing.test"), 200)

    def test_special_use_names_are_not_queried(self):
        for domain in ["localhost", "invalid", "onion"]:
            self.assertEqual(self.status(f"special.{domain}"), 404)
        self.assertNotIn("special", queried)

    def test_a_negative_response_is_cached_for_the_time_in_its_soa_record(self):
        def outlasts_the_others():
            labels = [f"{kind}{next(self.numbers)}" for kind in ["absent", "brief", "zoneless"]]
            first = {label: self.queries_after_request(label) for label in labels}
            eventually(lambda: all(self.queries_after_request(label) > first[label] for label in labels[1:]))
            return self.queries_after_request(labels[0]) == first[labels[0]]

        self.assertTrue(any(outlasts_the_others() for _ in range(3)))


if __name__ == "__main__":
    unittest.main()
