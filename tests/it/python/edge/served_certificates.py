"""The certificates that visitors get: which one is chosen, what a write says of it, and that it is renewed."""

import base64
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
import unittest
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import customers
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kit import ca, harness, processes
from kit.needs import needs
from kit.ports import loopback_network
from kit.web import Responder
from support import APP, Case, app, eventually, free_port

PEM = serialization.Encoding.PEM
ISSUER = x509.Name.from_rfc4514_string("CN=Test CA")
ISSUER_KEY = ec.generate_private_key(ec.SECP256R1())
ENTRY_POINTS = {name: {"address": "127.0.0.1:0"} for name in ("web", "traefik")}
TCP_SERVICES = {"app": {"loadBalancer": {"servers": [{"address": app.host}]}}}
STORED_FIELDS = {"certificate": "certFile", "key": "keyFile"}


def today(days=0):
    return datetime.now(UTC) + timedelta(days=days)


def sign(public_key, names, start, end):
    builder = x509.CertificateBuilder(ISSUER, x509.Name([]), public_key, x509.random_serial_number(), start, end)
    return builder.add_extension(names, critical=True).sign(ISSUER_KEY, hashes.SHA256()).public_bytes(PEM).decode()


def pair(name, start=-1, end=90):
    """Valid between these days from now."""
    key = ec.generate_private_key(ec.SECP256R1())
    alternative = x509.IPAddress(ip_address(name)) if name[0].isdigit() else x509.DNSName(name)
    private = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    chain = sign(key.public_key(), x509.SubjectAlternativeName([alternative]), today(start), today(end))
    return {"certFile": chain, "keyFile": private.decode()}


def router(host, **more):
    return {"rule": f"Host(`{host}`)", "service": "app", "entryPoints": ["websecure"], **more}


class Visited(Case):
    STARTUP = {"entryPoints": {**ENTRY_POINTS, "websecure": {"address": "127.0.0.1:0", "http": {"tls": {}}}}}

    def connect(self, host):
        """Sends no server name if `host` is an address."""
        stream = socket.create_connection(self.peers[0].addresses()["websecure"].split(":"), 60)
        return customers.unverified().wrap_socket(stream, server_hostname=host)

    def served(self, host):
        with self.connect(host) as stream:
            return x509.load_der_x509_certificate(stream.getpeercert(True))

    def gets(self, host, certificate):
        return self.served(host).public_bytes(PEM).decode() == certificate["certFile"]


class Writes(Visited):
    def change(self, method, path, body=None):
        """Returns the revision, and the hosts that the warnings name."""
        response = self.api(method, f"{path}{'&' if '?' in path else '?'}wait=all", body)
        self.assertLess(response.status, 300, response.raw)
        lost = re.findall(r"valid certificate of (.*) away", "\n".join(response.json.get("warnings", [])))
        return response.json["revision"], ", ".join(lost)

    def setUp(self):
        self.document = {"http": {"routers": {it: router(f"{it}.test") for it in "ab"}, "services": {"app": APP}}}
        self.pairs = {name: pair(f"{name}.test") for name in "ab"}
        self.change("PUT", "config", self.document)
        for name, certificate in self.pairs.items():
            self.revision, _ = self.change("PUT", f"config/tls/certificates/{name}", certificate)

    def test_a_patch_by_name_keeps_the_others_and_the_later_expiry_wins(self):
        later, early = pair("a.test", end=200), pair("a.test", start=100, end=300)
        _, lost = self.change("PATCH", "config", {"tls": {"certificates": {"later": later, "early": early}}})
        self.assertEqual((lost, self.gets("a.test", later), self.gets("b.test", self.pairs["b"])), ("", True, True))
        self.assertEqual(self.api("GET", "config/tls/certificates/later").status, 200)
        _, lost = self.change("PATCH", "config", {"tls": {"certificates": {"later": None, "b": None}}})
        self.assertEqual((lost, self.gets("a.test", self.pairs["a"])), ("b.test", True))

    def test_each_kind_of_write_warns_of_a_lost_certificate(self):
        for method, path, body, expected in [
            ("PUT", "config", self.document, "a.test, b.test"),
            ("PATCH", "config", {"tls": {"certificates": [self.pairs["a"]]}}, "b.test"),
            ("PUT", "config/tls/certificates/a", pair("a.test", -9, -1), "a.test"),
            ("PUT", "config/tls/certificates/a", pair("*.test"), ""),
            ("DELETE", "config/tls/certificates/b", None, "b.test"),
            ("PUT", "config", {}, ""),
        ]:
            with self.subTest(method=method, path=path, expected=expected):
                revision, lost = self.change(method, path, body)
                self.assertEqual(lost, expected)
                self.assertEqual(self.change("POST", f"config/rollback?revision={self.revision}&source=cluster")[1], "")
                rollback = f"config/rollback?revision={revision}&source=cluster&dryRun=true"
                self.assertIn(expected, " ".join(self.api("POST", rollback).json["warnings"]))

    def test_a_set_warns_of_a_lost_certificate(self):
        self.change("PUT", "config/http/routers/c", router("c.test"))
        with_certificate = {"tls": {"certificates": [pair("c.test")]}}
        for method, body in [("PUT", {"tls": {"options": {"other": {"sniStrict": True}}}}), ("DELETE", None)]:
            self.assertEqual(self.change("PUT", "sets/team", with_certificate)[1], "")
            self.assertEqual(self.change(method, "sets/team", body)[1], "c.test")

    def test_a_deletion_keeps_its_status_and_the_commands_print_the_warning(self):
        response = self.api("DELETE", "config/tls/certificates/a")
        self.assertEqual(response.status, 204)
        self.assertIn("a.test", response.headers["Pontoon-Warning"])
        stored = {name: base64.b64encode(self.pairs["a"][it].encode()).decode() for name, it in STORED_FIELDS.items()}
        stored["domain"] = {"main": "a.test"}
        self.assertEqual(self.api("POST", "certificates/import", {"le": {"Certificates": [stored]}}).status, 200)
        for words, host in [("config delete tls/certificates/b", "b.test"), ("certificate delete a.test", "a.test")]:
            command = [harness.PROGRAM, *words.split(), "--api", f"http://{self.peers[0].api}"]
            environment = {**os.environ, "PONTOON_TOKEN": self.token}
            ran = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
            self.assertIn(f"warning: this takes the valid certificate of {host} away", ran.stderr)


class Files(Visited):
    def serve(self, routers, certificates, **tls):
        self.write({"routers": routers, "services": {"app": APP}}, tls={"certificates": certificates, **tls})

    def test_only_certificates_that_are_served_are_problems(self):
        certificates = [pair("old.a.test", -90, -1), pair("*.a.test"), pair("b.test", -85, 5)]
        certificates += [pair("c.test", -85, 5), pair("c.test", 2, 92), pair("d.test"), pair("d.test", 2, 92)]
        self.serve({"a": router("old.a.test")}, certificates)
        titles = eventually(lambda: [it["title"] for it in self.api("GET", "problems").json if "certif" in it["kind"]])
        self.assertEqual(titles, ["The certificate of b.test expires soon"])

    def test_behind_nat_an_address_gets_its_certificate_and_its_options(self):
        former, current = pair("192.0.2.1", end=200), pair("192.0.2.2")
        self.serve({"all": router("*")}, [current])
        self.assertTrue(self.gets("192.0.2.2", current))
        options = {"old": {"maxVersion": "VersionTLS12"}}
        for tls, version in [({}, "TLSv1.3"), ({"options": "old"}, "TLSv1.2")]:
            self.serve({"address": router("192.0.2.2", tls=tls)}, [former, current], options=options)
            self.assertTrue(self.gets("192.0.2.2", current))
            with self.connect("192.0.2.2") as stream:
                stream.sendall(b"GET / HTTP/1.1\r\nHost: 192.0.2.2\r\n\r\n")
                self.assertEqual((stream.version(), stream.recv(12)), (version, b"HTTP/1.1 200"))
        default = pair("default.test")
        self.serve({"address": router("192.0.2.2")}, [current], stores={"default": {"defaultCertificate": default}})
        self.assertTrue(self.gets("192.0.2.2", default))


class ShiftedCa(customers.Front):
    """Go ignores libfaketime, so this front signs Pebble's certificates again, for 90 days from the shifted date."""

    day = 0
    rejected = ()

    def respond(self, request):
        if request.path == "/order-plz":
            order = json.loads(base64.urlsafe_b64decode(json.loads(request.body)["payload"] + "=="))
            for name in (it["value"] for it in order["identifiers"] if it["value"] in self.rejected):
                return 400, {"type": "urn:ietf:params:acme:error:rejectedIdentifier", "detail": f"Not {name}"}, []
        status, body, headers = super().respond(request)
        if body.startswith(b"-----BEGIN CERTIFICATE"):
            leaf = x509.load_pem_x509_certificate(body)
            names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            body = sign(leaf.public_key(), names, today(self.day), today(self.day + 90)).encode()
        return status, body, headers


@needs("pebble, faketime; takes minutes", stage="release")
class FourHundredDays(Visited):
    STEP_DAYS = 5

    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        context = ca.self_signed(directory / "api.pem", directory / "api.key", days=500)
        address = f"{loopback_network()}.9:7314"
        cls.addClassCleanup(processes.kill, ca.start_pebble(directory / "api.pem", address, directory / "log"))
        cls.authority = ShiftedCa(address, context)
        ask = Responder(lambda request: (200 if request.query["domain"] == "one.customer.test" else 404, b"", []))
        acme = {"caServer": cls.authority.url, "caCertificates": [str(directory / "api.pem")], "keyType": "EC256"}
        dns = {"provider": "exec", "resolvers": [f"127.0.0.1:{free_port()}"], "propagation": {"disableChecks": True}}
        cls.STARTUP = {
            "entryPoints": {
                **ENTRY_POINTS,
                "websecure": {"address": "127.0.0.1:0", "http": {"tls": {"certResolver": "le"}}},
            },
            "certificatesResolvers": {
                "le": {"acme": {**acme, "tlsChallenge": {}}},
                "dns": {"acme": {**acme, "dnsChallenge": dns}},
                "demand": {"acme": {**acme, "tlsChallenge": {}, "onDemand": {"ask": ask.url}}},
            },
        }
        cls.clock = directory / "clock"
        cls.clock.write_text("+0d")
        cls.ENVIRONMENT = {
            **processes.adjustable_clock(cls.clock),
            "EXEC_PATH": shutil.which("true"),
            "LEGO_DISABLE_CNAME_SUPPORT": "true",
        }
        super().setUpClass()

    def setUp(self):
        self.files = [pair("forgotten.test"), pair("replaced.test"), pair("replaced.test", 80, 500)]

    def configure(self, day):
        """Routers of every shape, which are edited on some days. Returns the hosts that visitors ask for."""

        def until(last_day, before, after):
            return before if day <= last_day else after

        def domains(resolver, main, *others):
            return {"certResolver": resolver, "domains": [{"main": main, "sans": others}]}

        def pattern(expression):
            return router("", rule=f"HostRegexp(`{expression}`)", tls={})

        sites = {
            "inherits.test": router("inherits.test"),
            "empty.test": router("empty.test", **until(10, {}, until(300, {"tls": {}}, {}))),
            "options.test": router("options.test", **until(10, {}, {"tls": {"options": "modern"}})),
            "alias.test": router("alias.test", tls=until(20, domains("le", "main.test", "alias.test"), {})),
            "a.wild.test": router("a.wild.test", tls=until(20, domains("dns", "*.wild.test"), {})),
            "a.star.test": router("*.star.test", tls=until(100, {"certResolver": "dns"}, {})),
            "a.any.test": until(30, router("a.any.test", tls=domains("dns", "*.any.test")), pattern(r"\.any\.test$")),
            "regexp.test": until(30, router("regexp.test"), pattern(r"^regexp\.test$")),
            "moved.test": router("moved.test", tls={"certResolver": until(130, "le", "dns")}),
            "child.test": until(40, router("child.test"), router("child.test", entryPoints=[], parentRefs=["parent"])),
            "default.test": router("default.test", tls={}),
            "one.customer.test": pattern(r"^[a-z]+\.customer\.test$"),
            "not-allowed.test": router("not-allowed.test", tls=until(40, {"certResolver": "demand"}, {})),
            "kept.test": router("kept.test", tls=until(50, domains("le", "kept.test", "sold.test"), {})),
            **{host: router(host, tls={}) for host in ("sold.test", "forgotten.test", "replaced.test")},
            **until(30, {"removed.test": router("removed.test")}, {}),
        }
        routers = sites | until(40, {}, {"parent": router("child.test", service="", tls={})})
        tcp = router("", rule="HostSNI(`tcp.test`)", tls=until(10, {"certResolver": "le"}, {}))
        default = {"defaultGeneratedCert": {"resolver": "le", "domain": {"main": "default.test"}}}
        tls = {"certificates": self.files, "options": {"modern": {"minVersion": "VersionTLS13"}}}
        self.write(
            {"routers": routers, "services": {"app": APP}},
            tcp={"routers": {"tcp": tcp}, "services": TCP_SERVICES},
            tls=tls | until(100, {"stores": {"default": default}}, {}),
        )
        return [*sites, "tcp.test"]

    def is_valid(self, host, day):
        certificate = self.served(host)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        covers = {host, "*." + host.split(".", 1)[1]} & set(names.get_values_for_type(x509.DNSName))
        # Debian 12 has only the property without a time zone.
        end = getattr(certificate, "not_valid_after_utc", None) or certificate.not_valid_after.replace(tzinfo=UTC)
        return bool(covers) and end > today(day)

    def open_orders(self, day):
        """The orders that are running, or are due and not in their backoff."""

        def is_open(one):
            due = one.get("nextTry") or one.get("renewAt")
            return one.get("state") in ("ordering", "waiting") or (due and datetime.fromisoformat(due) <= today(day))

        return [one["id"] for one in self.api("GET", "certificates").json if is_open(one)]

    def set_day(self, day):
        self.authority.day = day
        self.clock.with_name("next").write_text(f"+{day}d")
        self.clock.with_name("next").rename(self.clock)

    def test_no_host_gets_a_bad_certificate_without_a_week_of_warning(self):
        hosts = self.configure(0)
        eventually(lambda: all(self.is_valid(host, 0) for host in hosts) or time.sleep(0.5), 120)
        first_warned, failed = {}, set()
        for day in range(self.STEP_DAYS, 401, self.STEP_DAYS):
            if day == 100:
                self.authority.rejected = ["sold.test"]
            if day == 250:
                self.peers[0].kill()
                self.start(self.peers[0])
            self.set_day(day)
            hosts = self.configure(day)
            eventually(lambda day=day: not self.open_orders(day), 120)
            warned = {host for problem in self.api("GET", "problems").json for host in problem["sites"]}
            first_warned = {host: first_warned.get(host, day) for host in warned}
            for host in (host for host in hosts if not self.is_valid(host, day)):
                self.assertLessEqual(first_warned.get(host, day), day - 7, f"{host} on day {day}")
                failed.add(host)
        self.assertEqual(failed, {"sold.test", "forgotten.test"})
        stored = {name for one in self.api("GET", "certificates").json for name in one["sans"]}
        self.assertNotIn("removed.test", stored)


if __name__ == "__main__":
    unittest.main()
