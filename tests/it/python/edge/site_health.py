"""`pontoon status`, Problems, `explain` and the dashboard say what a visitor gets."""

import base64
import contextlib
import http.client
import json
import os
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

import customers
from browser import Browser
from kit import harness
from kit.caps import uncapped
from kit.needs import needs
from support import APP, Case, app, eventually, free_port, request

ROOT = Path(__file__).parents[4]
CLOSED = f"127.0.0.1:{free_port()}"
ENTRY_POINTS = {name: {"address": "127.0.0.1:0"} for name in ("web", "websecure", "traefik")}
REDIRECT = {"to": "websecure"}
# A CA that accepts connections and never responds.
silent = socket.create_server(("127.0.0.1", 0))
SILENT_CA = f"https://127.0.0.1:{silent.getsockname()[1]}/dir"


def router(name, **more):
    return {"rule": f"Host(`{name}.test`)", "service": "app", "entryPoints": ["websecure"], **more}


def resolver(**more):
    return {"acme": {"caServer": f"https://{CLOSED}/dir", "keyType": "EC256", "tlsChallenge": {}, **more}}


def without_credentials():
    return resolver(dnsChallenge={"provider": "exec", "resolvers": [CLOSED]})


def entry_points(**options):
    return {name: {**base, **options.get(name, {})} for name, base in ENTRY_POINTS.items()}


class Health(Case):
    STARTUP = {"entryPoints": ENTRY_POINTS}

    def cli(self, *words, peer=0):
        command = [harness.PROGRAM, *words, "--api", f"http://{self.peers[peer].api}"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def sites(self, query=""):
        return {site["host"]: site for site in self.api("GET", f"sites{query}").json}

    def settles(self, look, expected):
        with contextlib.suppress(AssertionError):
            eventually(lambda: look() == expected)
            return
        self.assertEqual(look(), expected)

    def restart(self, **startup):
        (peer,) = self.peers
        peer.kill()
        path = peer.home / "pontoon.yml"
        path.write_text(json.dumps(json.loads(path.read_text()) | startup))
        self.start(peer)

    def assert_named(self, table):
        """For each site or source: the kind of its problem, and words of the cause and of the remedy."""

        def find(problems, name, kind, cause, remedy):
            about = [it for it in problems if it["kind"] == kind and name in [it["object"]["name"], *it["sites"]]]
            return any(it["severity"] == "bad" and cause in it["detail"] and remedy in it["hint"] for it in about)

        def lacking():
            problems = self.api("GET", "problems").json
            names = [name for name, row in table.items() if not find(problems, name, *row)]
            return [(name, [(it["kind"], it["detail"]) for it in problems if name in str(it)]) for name in names]

        self.settles(lacking, [])
        for command in ("status", "problems"):
            ran = self.cli(command)
            self.assertEqual(ran.returncode, 2, ran)
            for name, row in table.items():
                blocks = ran.stdout.split("\n\n")
                self.assertTrue(any(all(it in block for it in (name, *row)) for block in blocks), (name, ran.stdout))


class Sites(Health):
    STARTUP = {
        "entryPoints": entry_points(web={"http": {"redirections": {"entryPoint": {**REDIRECT, "priority": 100}}}}),
        "certificatesResolvers": {"slow": resolver(caServer=SILENT_CA)},
    }

    def test_each_host_has_its_router_servers_and_plain_http(self):
        plain = {"entryPoints": ["web"], "priority": 200}
        routers = {
            "a-path": router("shop", rule="Host(`shop.test`) && Path(`/api`)", tls={}),
            "shop": router("shop", service="both", tls={}),
            "plain": router("plain", **plain),
            "hidden": router("hidden", entryPoints=["web"]),
            "typo": router("typo", service="none", **plain),
            "empty": router("empty", service="empty", **plain),
            "down": router("down", service="down", **plain),
        }
        services = {
            "app": APP,
            "other": APP,
            "both": {"weighted": {"services": [{"name": "app"}, {"name": "other"}]}},
            "empty": {"loadBalancer": {"passHostHeader": True}},
            "down": {"loadBalancer": {"servers": [{"url": f"http://ann:hunter2@{CLOSED}"}]}},
        }
        self.write({"routers": routers, "services": services})
        self.assertEqual(self.get(headers={"Host": "down.test"}).status, 502)
        eventually(lambda: "NOTE: down.test\n  detail  Its last request has failed." in self.cli("status").stdout)
        eventually(lambda: self.get(headers={"Host": "down.test"}) and self.sites()["down.test"]["state"] == "bad")
        self.assertNotIn("hunter2", request(self.peers[0].api, "/api/sites").body.decode())
        first, *lines = [" ".join(line.split()) for line in self.cli("status").stdout.splitlines()]
        self.assertRegex(first, r": single node, revision \d+; 7 sites; \d problems$")
        for line in [
            "shop.test note shop@file default 2 of 2 redirected",
            "plain.test ok plain@file - 1 of 1 served",
            "hidden.test bad hidden@file - 1 of 1 redirected",
            "typo.test bad typo@file - - redirected",
            "empty.test bad empty@file - - served",
            "down.test bad down@file - 0 of 1 served",
        ]:
            self.assertIn(line, lines)
        self.assertEqual(list(self.sites("?state=bad")), ["down.test", "empty.test", "hidden.test", "typo.test"])
        self.assertEqual(self.sites("?router=a-path@file")["shop.test"]["servers"], {"usable": 1, "total": 1})
        self.assertEqual(self.api("GET", "sites?state=green").status, 400)
        self.assert_named({"hidden.test": ("site_unreachable", "redirects all", "Move the router")})

    def test_a_note_and_orders_in_progress_raise_no_alarm(self):
        # More names than a list of problems holds.
        many = " || ".join(f"Host(`n{number}.test`)" for number in range(70))
        routers = {it: router(it, rule=many.replace("`n", f"`{it}"), tls={"certResolver": "slow"}) for it in "abc"}
        self.write({"routers": {**routers, "blog": router("blog", tls={})}, "services": {"app": APP}})
        ran = self.cli("status", "--json")
        found = json.loads(ran.stdout)
        self.assertEqual((ran.returncode, found["problems"]), (0, []))
        # Webhooks and metrics follow these.
        self.assertEqual(found["cluster"]["problems"], {"bad": 0, "warn": 0})
        self.assertEqual([it["state"] for it in found["sites"]], ["pending"] * 210 + ["note", "ok"])
        for command in ("status", "problems"):
            self.assertRegex(self.command(command), r"NOTE: blog.test\n.*default certificate.*\n.*tls.certResolver")
        self.assertIn("certificate: default", self.command("explain", "https://blog.test/"))

    def test_explain_reads_a_config_file(self):
        self.write({"routers": {"shop": router("shop", tls={})}, "services": {"app": APP}})
        command = [harness.PROGRAM, "explain", "https://shop.test/", "--configFile=pontoon.yml"]
        self.assertIn("router shop@file", subprocess.check_output(command, cwd=self.peers[0].home, text=True))


class Providers(Health):
    ENVIRONMENT = {
        **dict.fromkeys(["KUBERNETES_SERVICE_HOST", "KUBECONFIG"], ""),
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": f"http://{CLOSED}",
    }

    def table(self):
        """Options with a source that is down, and further options with which the provider cannot start."""
        url, rule = f"http://{CLOSED}", {"defaultRule": "{{"}
        kubernetes = [f"kubernetes{it}" for it in ("Ingress", "IngressNGINX", "CRD", "Gateway")]
        table = {
            "file": ({"directory": "missing"}, {"directory": ""}),
            "http": ({"endpoint": url}, {"pollInterval": "0s"}),
            "ecs": ({"accessKeyID": "id", "secretAccessKey": "key", "region": "eu-west-1"}, rule),
            **dict.fromkeys(["docker", "swarm"], ({"endpoint": f"tcp://{CLOSED}"}, rule)),
            **dict.fromkeys(["consulCatalog", "nomad"], ({"endpoint": {"address": url}}, rule)),
            **dict.fromkeys(["consul", "etcd", "redis"], ({"endpoints": [CLOSED]}, {"tls": {"ca": "missing.pem"}})),
            "zooKeeper": ({"endpoints": [CLOSED]}, {"endpoints": ["127.0.0.1:port"]}),
            **dict.fromkeys([*kubernetes, "knative"], ({"endpoint": url}, {"endpoint": "http://["})),
        }
        source = (ROOT / "src/app/sources.rs").read_text()
        self.assertEqual(len(table), source.count(".add("), "add the new provider to this table")
        return table

    def assert_all_named(self, providers, *row):
        self.restart(providers=providers, experimental={"knative": True})
        self.assert_named({name.lower().removesuffix("ingress"): row for name in providers})

    def test_each_provider_whose_source_is_down_is_named(self):
        providers = {name: down for name, (down, _) in self.table().items()}
        self.assert_all_named(providers, "provider_error", "", "none of its sites is served")

    def test_each_provider_with_wrong_options_is_named(self):
        providers = {name: down | wrong for name, (down, wrong) in self.table().items()}
        with self.assertRaisesRegex(AssertionError, "providers.file: one of `filename` and `directory` is required"):
            self.restart(providers={"file": providers.pop("file")})
        # Those of Kubernetes check their options only when they run.
        late = {name: providers.pop(name) for name in list(providers) if name.startswith("k")}
        self.assert_all_named(providers, "provider_unusable", "providers.", "Correct its options")
        self.assert_all_named(late, "provider_error", "invalid authority", "endpoint and credentials")

    def test_a_broken_file_is_an_outage_only_if_nothing_is_active(self):
        def assert_survives():
            self.problem("typo.yml")
            ran = self.cli("status")
            self.assertEqual((self.get().status, ran.returncode), (200, 1), ran.stdout)
            self.assertIn("the last valid configuration stays active", ran.stdout)

        self.route()
        (typo := self.root / "dynamic/typo.yml").write_text("http: {")
        assert_survives()
        self.restart()
        self.assert_named({"file": ("provider_error", "typo.yml", "none of its sites is served")})
        typo.unlink()
        self.restart(cluster={"dataDir": "data"})
        self.everywhere(200)
        typo.write_text("http: {")
        self.restart()
        assert_survives()


class WithCa(Health):
    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.fronts = customers.Case.start_cas.__func__(cls, directory)
        cls.cas = [{"caServer": it.url, "caCertificates": [str(directory / "api.pem")]} for it in cls.fronts]
        super().setUpClass()

    def visit(self, host):
        """The status over HTTPS, or None without a certificate for `host`."""
        address = self.peers[0].addresses()["websecure"]
        with contextlib.closing(http.client.HTTPConnection(host)) as connection, contextlib.suppress(OSError):
            stream = socket.create_connection(address.split(":"), 30)
            connection.sock = customers.unverified().wrap_socket(stream, server_hostname=host)
            if host.encode() in connection.sock.getpeercert(True):
                connection.request("GET", "/")
                return connection.getresponse().status
        return None


@needs("pebble, openssl, faketime")
class Certificates(WithCa):
    ENVIRONMENT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "3"}

    def pair(self, name, offset="-1d", *, has_alternative_name=True):
        command = (
            f"faketime -f {offset} openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 "
            f"-keyout {name}.key -out {name}.pem -subj /CN={name}.test"
        )
        if has_alternative_name:
            command += f" -addext subjectAltName=DNS:{name}.test"
        subprocess.run(command.split(), cwd=self.root, check=True, capture_output=True)
        return {"certFile": f"../{name}.pem", "keyFile": f"../{name}.key"}

    def test_each_failure_of_a_resolver_names_the_site_and_the_remedy(self):
        for name, text, mode in [("open", "{}", 0o644), ("corrupt", "{", 0o600)]:
            (path := self.peers[0].home / name).write_text(text)
            path.chmod(mode)
        good, other = self.cas
        self.fronts[1].fault = customers.problem(429, "rateLimited", {"Retry-After": "3600"})
        broken, missing, down = "site_tls_failing", "certificate_missing", "ca_unavailable"
        table = {
            "open": (resolver(storage="open"), broken, "please use 600", "restart"),
            "corrupt": (resolver(storage="corrupt"), broken, "not an acme.json", "restart"),
            "unreadable": (resolver(storage="open/acme.json"), broken, "open/acme.json", "restart"),
            "unwritable": (resolver(storage="/proc/self/acme.json"), broken, "writing", "restart"),
            "credentials": (without_credentials(), broken, "EXEC_PATH", "restart"),
            "challenge": ({"acme": good}, broken, "hallenge", "restart"),
            "unknown": (None, broken, "no ACME resolver `unknown`", "certificatesResolvers"),
            "down": (resolver(), down, "refused", "Check the CA"),
            "untrusted": (resolver(caServer=good["caServer"] + "?untrusted"), down, "certificate", "Check the CA"),
            "roots": (resolver(caServer=SILENT_CA, caCertificates=["missing.pem"]), down, "missing.pem", "Check"),
            "limited": (resolver(**other), down, "rate", "fallbacks"),
            "in_valid": (resolver(**good), missing, "illegal character", "Check"),
        }
        resolvers = {name: row[0] for name, row in table.items() if row[0]}
        self.restart(certificatesResolvers={**resolvers, "good": resolver(**good)})
        routers = {name: router(name, tls={"certResolver": name}) for name in [*table, "good"]}
        routers["uncovered"] = router("uncovered", tls={"certResolver": "good", "domains": [{"main": "good.test"}]})
        table["uncovered"] = (None, broken, "does not cover", "Add the host")
        routers["wild"] = router("*.wild", tls={"certResolver": "good"})
        table["*.wild"] = (None, missing, "dnsChallenge", "Check")
        tcp = {
            "routers": {"tcp": router("tcp", rule="HostSNI(`tcp.test`)", tls={"certResolver": "open"})},
            "services": {"app": {"loadBalancer": {"servers": [{"address": app.host}]}}},
        }
        table["tcp"] = table["open"]
        self.write({"routers": routers, "services": {"app": APP}}, tcp=tcp)
        self.assert_named({f"{name}.test": row[1:] for name, row in table.items()})
        eventually(lambda: self.visit("good.test") == 200)
        sites = self.sites()
        self.assertEqual(sites["good.test"]["state"], "ok")
        for host in (f"{name}.test" for name in table):
            self.assertEqual((sites[host]["state"], self.visit(host)), ("bad", None), host)

    def test_each_failure_of_a_certificate_file_names_the_site_or_the_file(self):
        good, options = self.pair("good"), {"strict": {"sniStrict": True}, "cipher": {"cipherSuites": ["none"]}}
        certificates = [
            good,
            self.pair("expired", "-100d"),
            self.pair("early", "+5d"),
            {**self.pair("mismatch"), "keyFile": good["keyFile"]},
            {**self.pair("keyless"), "keyFile": "../keyless.pem"},
            {**good, "certFile": "../absent.pem"},
        ]
        routers = {name: router(name, tls={}) for name in ("good", "expired", "early", "mismatch", "keyless", "absent")}
        routers |= {name: router(name, tls={"options": name}) for name in options}
        tls = {"certificates": certificates, "options": options}
        self.write({"routers": routers, "services": {"app": APP}}, tls=tls)
        self.assert_named(
            {
                "expired.test": ("certificate_expiring", "has expired", "Replace it"),
                "early.test": ("certificate_premature", "reject it until", "clock"),
                "strict.test": ("site_tls_failing", "sniStrict", "tls.certificates"),
                "cipher@file": ("tls_error", "none", "in its file"),
            }
        )
        for command in ("status", "problems"):
            text = self.cli(command).stdout
            self.assertIn("NOTE: absent.test, keyless.test, mismatch.test", text)
            for name in ("mismatch.test", "5 of the route files.*no private key", "absent.pem"):
                self.assertRegex(text, rf"detail .*{name}.*\n  remedy .*file")
        self.assertEqual(list(self.sites("?state=ok")), ["*", "good.test"])

    def test_a_certificate_without_alternative_names_gets_a_note(self):
        certificates = [self.pair("good"), self.pair("common", has_alternative_name=False)]
        routers = {name: router(name, tls={}) for name in ("good", "common")}
        self.write({"routers": routers, "services": {"app": APP}}, tls={"certificates": certificates})
        eventually(lambda: "subjectAltName" in self.cli("status").stdout)
        self.assertEqual([self.sites()[f"{name}.test"]["state"] for name in routers], ["ok", "note"])

    def test_an_order_that_never_ends_becomes_a_warning(self):
        self.restart(certificatesResolvers={"le": resolver(**self.cas[0], tlsChallenge={"delay": "1h"})})
        self.write({"routers": {"shop": router("shop", tls={"certResolver": "le"})}, "services": {"app": APP}})
        words = b"shop.test is still waiting for its certificate"
        eventually(lambda: words in self.api("GET", "problems").raw, 30 + uncapped(600))
        self.assertEqual(self.cli("status").returncode, 1)


@needs(stage="release", given="PONTOON_TEST_0_3_0")
class Mixed(Health):
    PEERS = 3

    @classmethod
    def setUpClass(cls):
        with patch.object(harness, "PROGRAM", os.environ["PONTOON_TEST_PREVIOUS"]):
            super().setUpClass()

    def test_both_releases_list_the_problems_of_sites(self):
        self.peers[0].kill()
        self.start(self.peers[0])
        routers = {"shop": router("shop", tls={"certResolver": "none"}), "blog": router("blog", tls={})}
        self.write({"routers": routers, "services": {"app": APP}})
        for peer in range(3):
            eventually(lambda peer=peer: "shop.test does not work over TLS" in self.cli("problems", peer=peer).stdout)
        self.assertRegex(self.cli("status").stdout, r"^edge-1: 3 of 3 peers reachable, edge-\d leads")
        self.assertIn("earlier release", self.cli("status", peer=1).stderr)


@needs("chromium, pebble")
class Dashboard(WithCa):
    def open(self, **options):
        resolvers = {"le": resolver(**self.cas[0])}
        self.restart(entryPoints=entry_points(**options), certificatesResolvers=resolvers, cluster={"dataDir": "data"})
        self.tab = Browser(self).open(f"http://{self.peers[0].api}/dashboard/#/edit?token={self.token}")

    def picture(self, name):
        """Saves a screenshot if PONTOON_TEST_PICTURES names a directory."""
        if directory := os.environ.get("PONTOON_TEST_PICTURES"):
            size = {"width": 1200, "height": 900, "deviceScaleFactor": 1, "mobile": False}
            self.tab.browser.call("Emulation.setDeviceMetricsOverride", self.tab.session, **size)
            data = self.tab.browser.call("Page.captureScreenshot", self.tab.session)["data"]
            Path(directory, f"{self._testMethodName}-{name}.png").write_bytes(base64.b64decode(data))

    def edit(self, shown, toggles_https=False, **fields):
        """Fills in the form, and applies it once its preview has `shown`."""
        tab = self.tab
        tab.run("[...document.querySelectorAll('main a')].find(it => it.text === 'Edit')?.click()")
        tab.shows("What it would change")
        for name, value in fields.items():
            field = f"document.getElementById('{name}')"
            tab.run(f"(it => (it.value = {json.dumps(value)}, it.dispatchEvent(new Event('input'))))({field})")
        if toggles_https:
            tab.run("document.querySelector('main [type=checkbox]').click()")
        tab.shows("It would be accepted")
        tab.shows(shown)
        self.picture(f"form-{shown}")
        tab.press("Apply")
        tab.shows("Active configuration")

    def assert_ports(self, host, plain, secure):
        self.settles(lambda: (self.get(headers={"Host": host}).status, self.visit(host)), (plain, secure))

    def stored(self):
        return {kind: objects for kind, objects in self.api("GET", "config").json.get("http", {}).items() if objects}

    def remove(self):
        self.tab.press("Remove")
        self.tab.shows("The history keeps it")
        self.picture("remove")
        self.tab.press("Remove")
        self.tab.wait_for("the history", lambda: self.tab.run("document.querySelector('h1').innerText") == "History")

    def move_and_remove(self, unknown):
        """`unknown` is the status of plain HTTP for a host without a router."""
        self.assert_ports("shop.test", 301, 200)
        self.edit("www.new.test", domain="new.test, www.new.test")
        for host in ("new.test", "www.new.test"):
            self.assert_ports(host, 301, 200)
        self.assert_ports("shop.test", unknown, 404)
        self.tab.shows("days left")
        self.picture("router")
        self.assertEqual({(it["state"], it["http"]) for it in self.sites().values()}, {("ok", "redirected")})
        self.remove()
        self.assert_ports("new.test", unknown, 404)
        self.assertEqual(self.stored(), {})

    def test_the_objects_of_a_site_stay_together(self):
        self.open()
        self.edit("loadBalancer", domain="shop.test", service=app.host)
        self.assert_ports("shop.test", 200, None)
        plain = self.stored()
        self.edit("redirectScheme", toggles_https=True)
        self.assert_ports("shop.test", 301, 200)
        self.edit("noop", toggles_https=True)
        self.assertEqual(self.stored(), plain)
        self.edit("redirectScheme", toggles_https=True)
        self.move_and_remove(404)

    def test_a_site_relies_on_the_defaults_of_the_starter(self):
        self.open(
            web={"http": {"redirections": {"entryPoint": {**REDIRECT, "priority": 1}}}},
            websecure={"asDefault": True, "http": {"tls": {"certResolver": "le"}}},
        )
        self.edit("loadBalancer", domain="shop.test", service=app.host)
        self.assert_ports("shop.test", 301, 200)
        self.edit("entryPoints", toggles_https=True)
        self.assert_ports("shop.test", 200, 404)
        self.edit("entryPoints", toggles_https=True)
        self.assertEqual(self.stored()["routers"], {"shop-test": {"rule": "Host(`shop.test`)", "service": "shop-test"}})
        self.move_and_remove(301)

    def test_faults_are_shown_and_shared_services_stay(self):
        self.open()
        self.edit("never", domain="a;b.test", name="odd", service=app.host)
        services = {"a": APP, "b": APP, "split": {"weighted": {"services": [{"name": "b"}]}}}
        users = {"a": "a", "b": "b", "c": "a", "d": "split"}
        self.put({"routers": {it: router(it, service=users[it], tls={}) for it in users}, "services": services})
        for page, words in [
            ("problems", "Sites with notes"),
            ("routers", "New router"),
            ("explain?url=https://a.test/", "matches this URL"),
            ("routers/a@cluster", "Active configuration"),
            ("routers/b@cluster", "Active configuration"),
        ]:
            self.tab.run(f"location.hash = '#/{page}'")
            self.tab.shows(words)
            self.tab.wait_for("a note", lambda: self.tab.run("!!document.querySelector('[aria-label=\"has a note\"]')"))
            self.assertNotIn("days left", self.tab.text())
            self.picture(words)
            if "@" in page:
                self.remove()
        self.assertEqual([sorted(it) for it in self.stored().values()], [["c", "d"], sorted(services)])


if __name__ == "__main__":
    unittest.main()
