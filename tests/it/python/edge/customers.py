"""On-demand certificates while CAs fail and customers come and go. Each CA is a front of Pebble that can fail."""

import base64
import contextlib
import http.client
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
from pathlib import Path

from kit import ca, harness
from kit.caps import uncapped
from kit.needs import needs
from kit.ports import loopback_network
from kit.processes import kill
from kit.web import Responder

HANG = object()


def eventually(look, seconds=60):
    """Polls slowly, because each look costs the peers CPU time. A failed order is repeated after a minute."""
    harness.eventually(lambda: look() or time.sleep(0.5), seconds + uncapped(60))


def problem(status, kind, headers=None):
    return status, {"type": f"urn:ietf:params:acme:error:{kind}", "detail": "No."}, (headers or {}).items()


def unverified():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class Front:
    def __init__(self, pebble, context):
        self.pebble, self.fault, self.orders = pebble, None, 0
        self.url = f"{Responder(self.respond, tls=context).url}/dir"

    def respond(self, request):
        self.orders += request.path == "/order-plz"
        if fault := self.fault:
            return threading.Event().wait() if fault is HANG else fault
        with contextlib.closing(http.client.HTTPSConnection(self.pebble, context=unverified())) as connection:
            connection.request(request.method, request.target, request.body, dict(request.headers))
            response = connection.getresponse()
            kept = [name for name in ["Content-Type", "Location", "Replay-Nonce"] if name in response.headers]
            return response.status, response.read(), [(name, response.headers[name]) for name in kept]


class Case(harness.Case):
    ENVIRONMENT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "3"}
    HAS_ASK, HAS_FALLBACK, MAX_ORDERS = True, False, 250

    @classmethod
    def start_cas(cls, directory):
        context = ca.self_signed(directory / "api.pem", directory / "api.key")
        address = f"{loopback_network()}.9:7314"
        cls.addClassCleanup(kill, ca.start_pebble(directory / "api.pem", address, directory / "log"))
        return [Front(address, context) for _ in range(2)]

    @classmethod
    def setUpClass(cls):
        def ask(request):
            is_authorized = request.headers["Authorization"] == "Basic " + base64.b64encode(b"ann:p@ss").decode()
            return cls.verdicts.get(request.target.split("=")[-1], 200) if is_authorized else 401, b"", []

        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (cls.first, cls.second), cls.verdicts = cls.start_cas(directory), {}
        permission = {"ask": f"http://ann:p%40ss@{Responder(ask).host}/"} if cls.HAS_ASK else {"allowList": True}
        acme = {
            "caServer": cls.first.url,
            "caServers": [cls.second.url] if cls.HAS_FALLBACK else [],
            "caCertificates": [str(directory / "api.pem")],
            "keyType": "EC256",
            "tlsChallenge": {},
            "onDemand": {**permission, "maxOrders": cls.MAX_ORDERS},
        }
        cls.STARTUP = {"certificatesResolvers": {"le": {"acme": acme}}, "metrics": {"prometheus": {}}}
        super().setUpClass()

    def setUp(self):
        router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "noop@internal", "tls": {}}
        self.assertLess(self.put({"routers": {"all": router}}).status, 300)

    def is_served(self, name, peer=0):
        """The timeout is below the 45 s for which a handshake may be held."""
        stream = socket.create_connection(self.peers[peer].web.split(":"), 40)
        with unverified().wrap_socket(stream, server_hostname=name) as secure:
            return name.encode() in secure.getpeercert(True)

    def state(self, name):
        return self.api("GET", f"resolvers/le/names/{name}").json

    def wait_for(self, name, state):
        eventually(lambda: self.state(name)["state"] == state)

    def problems(self, peer=0):
        found = self.api("GET", "problems", peer=peer).json
        return sorted((it["kind"], it["severity"]) for it in found if it["object"]["kind"].startswith("certificates"))

    def has_expiry_metric(self, name):
        lines = harness.call(self.peers[0].api, "GET", "/metrics").raw.decode().splitlines()
        return any(name in line and ("_expiry_" in line or "_not_after" in line) for line in lines)


@needs("pebble")
class Fallback(Case):
    HAS_FALLBACK = True

    def test_it_takes_over_all_names_during_each_kind_of_failure(self):
        faults = [problem(503, "serverInternal"), HANG, (200, b"<h1>Back soon", [])]
        faults += [(429, b"", [("Retry-After", 3600)])]
        self.assertTrue(self.is_served("before.test"))
        for number, fault in enumerate(faults):
            self.first.fault = None
            eventually(lambda: not self.problems(), 90)
            self.first.fault = fault
            self.assertTrue(self.is_served(f"a{number}.test"), fault)
            eventually(lambda: self.problems() == [("ca_unavailable", "warn")])
            orders = self.first.orders
            self.assertTrue(self.is_served(f"b{number}.test"), fault)
            self.assertEqual(self.first.orders, orders, fault)


@needs("pebble")
class Listed(Case):
    PEERS, HAS_ASK, MAX_ORDERS = 3, False, 3

    def test_no_peer_waits_in_an_outage_or_beyond_the_quota(self):
        self.command("certificate", "allow", "le", "ahead.test", "--order")
        self.wait_for("ahead.test", "issued")
        self.command("certificate", "allow", "le", "a.test", "b.test", "left.test", "late.test")
        self.first.fault = problem(503, "serverInternal")
        for peer, name in enumerate(["left.test", "a.test", "b.test"]):
            self.assertFalse(self.is_served(name, peer))
            eventually(lambda peer=peer: self.problems(peer) == [("ca_unavailable", "bad")])
        eventually(lambda: "serverInternal" in self.state("b.test").get("lastError", ""))

        self.assertTrue(self.has_expiry_metric("ahead.test"))
        self.command("certificate", "disallow", "le", "left.test", "ahead.test")
        eventually(lambda: self.problems() == [("ca_unavailable", "bad")])
        self.assertFalse(self.has_expiry_metric("ahead.test"))

        self.first.fault = None
        for name in ["a.test", "b.test"]:
            self.wait_for(name, "issued")
        self.assertFalse(self.is_served("late.test", 1))
        eventually(lambda: self.problems() == [("orders_blocked", "warn")])


@needs("pebble")
class Asked(Case):
    def test_a_name_that_has_left_is_dropped_from_the_renewal_of_a_shared_certificate(self):
        request = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out certificate "
            "-subj /CN=gone.test -addext subjectAltName=DNS:gone.test,DNS:stays.test -addext basicConstraints=CA:FALSE"
        )
        subprocess.run(request.split(), cwd=self.root, check=True, capture_output=True)
        stored = {name: base64.b64encode((self.root / name).read_bytes()).decode() for name in ["certificate", "key"]}
        stored["domain"] = {"main": "gone.test", "sans": ["stays.test"]}
        self.verdicts["gone.test"] = 404
        self.assertEqual(self.api("POST", "certificates/import", {"le": {"Certificates": [stored]}}).status, 200)
        eventually(lambda: self.is_served("gone.test"))
        self.command("certificate", "renew", "stays.test")
        eventually(lambda: not self.is_served("gone.test"))
        self.assertTrue(self.is_served("stays.test"))
        self.assertEqual(self.first.orders, 1)

    def test_a_customer_is_ordered_ahead_retried_and_forgotten(self):
        for verdict, status in [(404, 404), (429, 502)]:
            self.verdicts["shop.test"] = verdict
            self.assertEqual(self.api("POST", "certificates/shop.test/renew").status, status)
        self.verdicts.clear()
        self.first.fault = problem(400, "rejectedIdentifier")
        self.command("certificate", "renew", "Shop.test")
        self.wait_for("shop.test", "failing")
        self.first.fault = None
        self.wait_for("shop.test", "issued")

        self.verdicts["shop.test"] = 429
        eventually(lambda: "lastError" not in self.state("shop.test"))
        self.command("certificate", "renew", "shop.test")
        eventually(lambda: self.problems() == [("certificate_expiring", "warn")])
        self.assertTrue(self.has_expiry_metric("shop.test"))

        self.verdicts["shop.test"] = 404
        eventually(lambda: self.state("shop.test").get("departed") and not self.problems())
        self.assertFalse({"renewAt", "nextTry", "lastError"} & self.state("shop.test").keys())
        self.assertFalse(self.has_expiry_metric("shop.test"))
        self.assertTrue(self.is_served("shop.test"))
        self.assertIn("no longer served", self.command("certificate", "revoke", "shop.test"))
        self.assertFalse(self.is_served("shop.test"))


if __name__ == "__main__":
    unittest.main()
