"""What is accepted as a host, a duration or a file, and what a mistake is told."""

import json
import ssl
import subprocess
import tempfile
import unittest
from pathlib import Path

from kit import harness
from kit.needs import needs
from mixed import WithPreviousPeer
from support import APP, Case, Server, application, eventually

USER = "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
LOGIN = {"Authorization": "Basic YW5uOnBhc3N3b3Jk"}
STARTUP = {"entryPoints": {"web": {"address": "127.0.0.1:0"}}, "providers": {"file": {"directory": "routes"}}}
VALID_HOSTS = ["a.test", "B.test.", "my_app", "*.a.test", "**.b.test", "192.0.2.1", "::1", "[::2]", "a" * 70]
INVALID_HOSTS = {
    "a.test,www.a.test": "write Host(`a.test`) || Host(`www.a.test`)",
    "a.test;b.test": "write Host(`a.test`) || Host(`b.test`)",
    **dict.fromkeys(["a.test,%20b.test", "a..test", ".a.test", "a.*", "{name}.test", "me@a.test"], "ASCII letters"),
}


def router(rule, **more):
    return {"rule": rule, "service": "noop@internal", "entryPoints": ["web"], **more}


def sites(hosts):
    return {"routers": {f"r{n}": router(f"Host(`{host}`)") for n, host in enumerate(hosts)}}


def check(files, *arguments):
    """The exit status and output of `pontoon check` in a directory with `files`."""
    with tempfile.TemporaryDirectory() as directory:
        for name, content in files.items():
            path = Path(directory, name)
            path.parent.mkdir(exist_ok=True)
            path.write_text(content if isinstance(content, str) else json.dumps(content, indent=1))
        command = [harness.PROGRAM, "check", *arguments]
        ran = subprocess.run(command, cwd=directory, env={}, capture_output=True, text=True, check=False)
        return ran.returncode, ran.stdout + ran.stderr


def check_routes(*documents):
    files = {f"routes/{n}.yml": document for n, document in enumerate(documents)}
    return check({"pontoon.yml": STARTUP, **files}, "pontoon.yml")


def service(labels):
    return {"image": "app", "expose": [80], "labels": {f"traefik.http.{key}": it for key, it in labels.items()}}


class Check(unittest.TestCase):
    def expect(self, result, status, words):
        self.assertEqual(result[0], status, result[1])
        self.assertIn(words, result[1])

    def test_common_mistakes_have_a_remedy(self):
        for mistake, remedy in [
            (router("Host(`a`, `b`)"), "Host(`…`) || Host(`…`)"),
            (router("Host(`a, b`)"), "Host(`a`) || Host(`b`)"),
            ({"rule": "Host(`a`)"}, "`service: noop@internal`"),
            (router("Host(`a`)", service="api@internal"), "enable `api`"),
            (router("Host(`a`)", service="ping@internal"), "enable `ping`"),
            (router("Host(`a`)", service="prometheus@internal"), "enable `metrics.prometheus`"),
        ]:
            self.expect(check_routes({"http": {"routers": {"r": mistake}}}), 1, remedy)
        for others in [[], [USER]]:
            login = {"basicAuth": {"users": [*others, "bob:$$apr1$$H6uskkkW$$IgXLP6ewTrSuBkTrqE8wj/"]}}
            http = {"routers": {"r": router("Host(`a`)", middlewares=["m"])}, "middlewares": {"m": login}}
            self.expect(check_routes({"http": http}), 0, "write `$` for each `$$`")
        for rule, status, remedy in [("HostSNI(`a:443`)", 0, "HostSNI(`a`)"), ("HostSNI(`a`, `b`)", 1, "||")]:
            services = {"s": {"loadBalancer": {"servers": [{"address": "127.0.0.1:9"}]}}}
            tcp = {"routers": {"r": router(rule, service="s", tls={})}, "services": services}
            self.expect(check_routes({"tcp": tcp}), status, remedy)
        self.expect(check_routes({"http": sites(["a"])}, {"http": sites(["b"])}), 0, "rename or remove it")

    def test_only_the_metadata_files_of_macos_are_skipped(self):
        files = {"pontoon.yml": STARTUP, "routes/a.yml": {"http": sites(["a"])}}
        self.expect(check({**files, "routes/._a.yml": "\0\5\x16\7\0\2\0\0Mac OS X"}, "pontoon.yml"), 0, "0 errors")
        self.expect(check({**files, "routes/._a.yml": "http: ["}, "pontoon.yml"), 1, "._a.yml")

    def test_compose_file_names_the_files_of_a_project(self):
        proxy = {"image": "traefik:v3", "command": ["--providers.docker", "--entrypoints.web.address=:80"]}
        app = service({"routers.a.rule": "Host(`a`)", "routers.a.middlewares": "zip"})
        base = {"services": {"proxy": proxy, "app": app}}
        more = {"services": {"app": service({"middlewares.zip.compress": "true"})}}
        files = {"compose.yml": base, "base.yml": base, "more.yml": more}
        self.expect(check(files), 1, "zip@docker")
        for variables, arguments in [
            ("COMPOSE_FILE=compose.yml:more.yml", []),
            ("COMPOSE_FILE=./compose.yml:more.yml", ["compose.yml"]),
            ("COMPOSE_FILE=base.yml;more.yml\nCOMPOSE_PATH_SEPARATOR=;", []),
        ]:
            self.expect(check({**files, ".env": variables, "compose.override.yml": "["}, *arguments), 0, "0 errors")
        self.expect(check({**files, ".env": "COMPOSE_FILE=compose.yml:gone.yml"}), 1, "cannot read gone.yml")


class Running(Case):
    def warnings(self, path, body):
        response = self.api("PUT", path, body)
        self.assertLess(response.status, 300, response.raw)
        return "\n".join(response.json.get("warnings", []))

    def test_files_labels_and_writes_warn_of_the_same_hosts(self):
        http = sites([*VALID_HOSTS, *INVALID_HOSTS])
        labels = {f"routers.{name}.rule": it["rule"] for name, it in http["routers"].items()}
        for status, output in [
            check_routes({"http": http}),
            check({"compose.yml": {"services": {"app": service(labels)}}}, "compose.yml"),
            (0, self.warnings("config", {"http": http})),
        ]:
            self.assertEqual((status, output.count("is not a host name")), (0, len(INVALID_HOSTS)), output)
            for host, remedy in INVALID_HOSTS.items():
                self.assertIn(remedy, output.split(f"`{host}` is not a host name")[1].splitlines()[0])

    def test_a_write_warns_whether_it_wins_or_loses_a_host(self):
        self.warnings("config/http/routers/live", router("Host(`a.test`)"))
        for name in ["earlier", "more"]:
            path = f"config/http/routers/{name}?dryRun=true"
            for rule in ["Host(`a.test`)", "Host(`A.test`)", "Host(`a.test`) || Host(`b.test`)"]:
                self.assertRegex(self.warnings(path, router(rule)), f"live.*{name}|{name}.*live")
            for intended in [router("Host(`a.test`) && Path(`/b`)"), router("Host(`a.test`)", priority=99)]:
                self.assertEqual(self.warnings(path, intended), "")
        self.warnings("config/http/routers/all", router("PathPrefix(`/`)", priority=99))
        self.assertIn("late@cluster none", self.warnings("config/http/routers/late", router("Host(`b.test`)")))

    def test_days_are_stored_as_hours(self):
        for written, stored in [("7d", "168h0m0s"), ("1d12h", "36h0m0s"), ("0.5d", "12h0m0s")]:
            self.warnings("config/http/middlewares/m", {"ban": {"status": ["401"], "duration": written}})
            self.assertIn(stored, self.api("GET", "config/http/middlewares/m").raw.decode())
            self.command("ban", "add", "203.0.113.7", "--duration", written)

    @needs("a peer without bans", stage="it", alone=True)
    def test_lists_may_have_bare_crs_and_empty_rows(self):
        (self.root / "users").write_text(f"# staff\r{USER}\rbob:{{SHA}}x\r")
        self.route({"basicAuth": {"usersFile": str(self.root / "users")}})
        self.assertEqual([self.get().status, self.get(headers=LOGIN).status], [401, 200])
        (self.root / "bans").write_text('203.0.113.1,a,b\r,,\r"",""\r203.0.113.9,,\r')
        self.command("ban", "add", "--file", str(self.root / "bans"))
        self.assertCountEqual([it["address"] for it in self.api("GET", "bans").json], ["203.0.113.1", "203.0.113.9"])


@needs("openssl")
class Certificates(Case):
    def setUp(self):
        self.cert, self.key = self.root / "a.crt", self.root / "a.key"
        self.pair = {"certFile": str(self.cert), "keyFile": str(self.key)}
        self.openssl(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a.test"
            " -addext subjectAltName=DNS:a.test -keyout a.key -out a.crt"
        )

    def openssl(self, line):
        subprocess.run(["openssl", *line.split()], cwd=self.root, capture_output=True, check=True)

    def test_pem_may_have_bare_crs(self):
        expected = self.cert.read_text()
        for path in [self.cert, self.key]:
            path.write_bytes(path.read_bytes().replace(b"\n", b"\r"))
        stores = {"default": {"defaultCertificate": self.pair}}
        self.write({"routers": {"a": router("Host(`a.test`)", tls={})}}, tls={"stores": stores})
        self.assertEqual(ssl.get_server_certificate(self.peers[0].web.split(":")), expected)

    def test_an_unusable_certificate_is_shown_with_its_file(self):
        self.openssl("pkcs12 -export -in a.crt -inkey a.key -passout pass: -out a.pfx")
        for name, words in [("a.key", "a.key"), ("a.pfx", "openssl pkcs12")]:
            wrong = {**self.pair, "certFile": str(self.root / name)}
            status, output = check_routes(*({"tls": {"certificates": [it]}} for it in [self.pair, wrong]))
            self.assertEqual(status, 1, output)
            self.assertIn("routes/1.yml:5", output)
            self.assertIn(words, output)
            self.assertNotIn("000001", output)

    def test_a_failed_handshake_with_a_server_is_described_in_words(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.cert, self.key)
        secure, plain = Server(application), Server(application)
        secure.finish_request = lambda client, _: context.wrap_socket(client, server_side=True).close()
        plain.finish_request = lambda client, _: (client.recv(65536), client.sendall(b"HTTP/1.1 400 Bad\r\n\r\n"))
        for name, server, transport, words in [
            ("own", secure, {"serverName": "a.test"}, "it is self-signed"),
            ("other", secure, {"serverName": "b.test", "rootCAs": [str(self.cert)]}, "its alternative names"),
            ("plain", plain, {"serverName": "a.test"}, "does not speak TLS"),
        ]:
            balancer = {"servers": [{"url": f"https://{server.host}"}], "serversTransport": name}
            http = {"services": {name: {"loadBalancer": balancer}}, "serversTransports": {name: transport}}
            self.write({"routers": {name: router("Path(`/`)", service=name)}, **http})
            self.assertGreaterEqual(self.get().status, 500)
            eventually(lambda words=words: words in self.peers[0].log())
        self.assertIn("set one as `serverName`", self.peers[0].log())
        self.assertNotRegex(self.peers[0].log(), "OtherError|DnsName|InvalidContentType")


@needs(stage="release", given="PONTOON_TEST_0_3_0")
class Mixed(WithPreviousPeer, Case):
    OLD = 2

    def test_a_peer_of_the_previous_release_reads_days(self):
        routers = {"r": router("Path(`/`)", service="app", middlewares=["m"])}
        middlewares = {"m": {"ban": {"status": ["401"], "duration": "7d"}}}
        response = self.put({"routers": routers, "middlewares": middlewares, "services": {"app": APP}})
        self.assertLess(response.status, 300, response.raw)
        self.everywhere(200)


if __name__ == "__main__":
    unittest.main()
