"""Every caller in docs/guides/OUTBOUND.md follows the policy: proxy, trust store and credentials in URLs."""

import base64
import contextlib
import json
import os
import socket
import socketserver
import ssl
import subprocess
import tempfile
import threading
import unittest
from pathlib import Path

from egress_proxy import LOGIN, EgressProxy, basic, write_certificates
from kit.harness import CHAT, PROGRAM, Peer, call, eventually, free_port, said

# It resolves to 127.0.0.1, but Pontoon takes it for a name, which does not bypass the proxy.
REMOTE = "127.1"


def host(name):
    return f"{name}.egress.test"


def url(name, scheme="https"):
    return f"{scheme}://ann:p%40ss@{host(name)}"


def routes(middlewares):
    routers = {name: {"rule": f"Host(`{name}`)", "service": "ok", "middlewares": [name]} for name in middlewares}
    return {"http": {"routers": routers, "middlewares": middlewares, "services": {"ok": {"respond": {}}}}}


class NameServer(socketserver.BaseRequestHandler):
    """Every name is a zone."""

    def handle(self):
        query, server = self.request
        question = query[12 : query.index(0, 12) + 5]
        soa = b"\xc0\x0c\0\6\0\1\0\0\0\0\0\x16" + bytes(22)
        server.sendto(query[:2] + b"\x85\x80\0\1\0\1\0\0\0\0" + question + soa, self.client_address)


def authority(request):
    """An ACME server, as far as a DNS-01 challenge for the name `SERVER.test`."""
    base, name = f"https://{host(request.server)}", {"type": "dns", "value": f"{request.server}.test"}
    challenge = {"type": "dns-01", "url": base, "token": "t", "status": "pending"}
    bodies = {
        "/directory": {"newNonce": base, "newAccount": base, "newOrder": f"{base}/order"},
        "/order": {"status": "pending", "identifiers": [name], "authorizations": [f"{base}/authz"], "finalize": base},
        "/authz": {"status": "pending", "identifier": name, "challenges": [challenge]},
    }
    headers = {"Replay-Nonce": "n", "Location": base + request.target}
    return 200, bodies.get(request.target, {"status": "valid"}), headers


class Outbound(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        write_certificates(self.root)
        self.proxy = EgressProxy(self.root / "server.pem")
        self.environment = {
            **self.via(f"http://{LOGIN}@127.0.0.1:{self.proxy.port}"),
            **dict.fromkeys(["NO_PROXY", "no_proxy", "KUBERNETES_SERVICE_HOST", "KUBECONFIG"], ""),
            "SSL_CERT_DIR": f"{self.root}/absent:{self.root}/cas",
            "AWS_EC2_METADATA_DISABLED": "true",
            "GCE_METADATA_HOST": f"127.0.0.1:{self.proxy.port}",
        }

    def via(self, proxy):
        return {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy}

    def start(self, dynamic=None, environment=None, providers=None, **startup):
        (self.root / "routes.yml").write_text(json.dumps(dynamic or routes({"a": {"compress": {}}})))
        startup["entryPoints"] = {name: {"address": "127.0.0.1:0"} for name in ("web", "traefik")}
        startup["providers"] = {"file": {"filename": "../routes.yml"}, **(providers or {})}
        self.peer = Peer(self.root / "peer", startup, self.environment | (environment or {}))
        self.peer.spawn()
        self.addCleanup(self.peer.kill)

    def request(self, name, headers=None):
        self.peer.wait()
        request = self.peer.web, "POST", CHAT, said(), {"Host": name, **(headers or {})}
        return eventually(lambda: (response := call(*request)).status != 404 and response)

    def command(self, api, *flags, **environment):
        words = [PROGRAM, "server", "list", "--json", "--api", api, *flags]
        environment = os.environ | self.environment | environment
        return subprocess.run(words, env=environment, capture_output=True, text=True, timeout=60)

    def assert_called(self, with_credentials, others=""):
        def missing():
            requests = list(self.proxy.requests)
            logins = {it.server for it in requests if it.headers["Authorization"] == basic(b"ann:p@ss")}
            return (set(with_credentials.split()) - logins) | (set(others.split()) - {it.server for it in requests})

        with contextlib.suppress(AssertionError):
            eventually(lambda: not missing() or self.peer.process.poll() is not None, 60)
        self.assertEqual(missing(), set(), self.peer.log()[-4000:])
        self.assertNotRegex(self.peer.log(), "p%40ss|s%40me")

    def test_providers_use_the_proxy(self):
        providers = {
            "http": {"endpoint": url("http")},
            "docker": {"endpoint": url("docker")},
            "swarm": {"endpoint": url("swarm", "tcp")},
            "consul": {"endpoints": [host("consul") + ":8500"]},
            "consulCatalog": {"endpoint": {"address": host("catalog") + ":8500"}},
            "nomad": {"endpoint": {"address": url("nomad")}},
            "etcd": {"endpoints": [host("etcd") + ":2379"]},
            "ecs": {"region": "eu-west-1", "accessKeyID": "id", "secretAccessKey": "key"},
            "kubernetesIngress": {"endpoint": url("kubernetes")},
        }
        self.proxy.respond = lambda _: (500, {}, {})
        self.start(providers=providers, environment={"AWS_ENDPOINT_URL": f"https://{host('aws')}"})
        self.assert_called("http docker swarm nomad kubernetes", "consul catalog etcd aws")

    def test_a_kubeconfig_can_name_its_own_proxy(self):
        cluster = {"server": f"https://{host('kubernetes')}", "proxy-url": self.environment["HTTPS_PROXY"]}
        config = {
            "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "a"}}],
            "clusters": [{"name": "a", "cluster": cluster}],
        }
        (self.root / "kubeconfig").write_text(json.dumps(config))
        environment = {"KUBECONFIG": "../kubeconfig", **self.via("ftp://invalid")}
        self.start(providers={"kubernetesIngress": {}}, environment=environment)
        self.assert_called("", "kubernetes")

    def test_certificates_use_the_proxy(self):
        names = socketserver.UDPServer(("127.0.0.1", 0), NameServer)
        threading.Thread(target=names.serve_forever, daemon=True).start()
        self.proxy.respond = lambda request: authority(request) if request.server.startswith("ca-") else (403, {}, {})
        dynamic, resolvers = routes({name: {"compress": {}} for name in ("httpreq", "pdns")}), {}
        for name, router in dynamic["http"]["routers"].items():
            router.update(rule=f"Host(`ca-{name}.test`)", tls={"certResolver": name})
            challenge = {"provider": name, "resolvers": [f"127.0.0.1:{names.server_address[1]}"]}
            resolvers[name] = {"dnsChallenge": challenge}
        resolvers["ask"] = {"tlsChallenge": {}, "onDemand": {"ask": url("ask")}}
        dynamic["http"]["routers"]["ask"] = {"rule": "Path(`/`)", "service": "ok", "tls": {"certResolver": "ask"}}
        dynamic["tls"] = {"certificates": [dict.fromkeys(["certFile", "keyFile"], str(self.root / "server.pem"))]}
        for name, acme in resolvers.items():
            acme.update(caServer=url(f"ca-{name}") + "/directory", storage=f"{name}.json", keyType="EC256")
        environment = {"HTTPREQ_ENDPOINT": url("httpreq"), "PDNS_API_URL": f"https://{host('pdns')}"}
        environment |= {"PDNS_API_KEY": "key", "LEGO_DISABLE_CNAME_SUPPORT": "true"}
        resolvers = {name: {"acme": acme} for name, acme in resolvers.items()}
        self.start(dynamic, environment, certificatesResolvers=resolvers, ocsp={})
        self.assert_called("ca-httpreq httpreq", "pdns ocsp")
        self.peer.wait()

        def handshake_asks():
            with socket.create_connection(self.peer.web.split(":"), 30) as client, contextlib.suppress(OSError):
                ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(client, server_hostname="shop.example.com")
            return any(request.server == "ask" for request in self.proxy.requests)

        eventually(handshake_asks)
        self.assert_called("ask")

    def test_middlewares_use_the_proxy(self):
        modules = {
            "crowdsec": "maxlerebourg/crowdsec-bouncer-traefik-plugin",
            "geoblock": "PascalMinder/geoblock",
            "sablier": "sablierapp/sablier",
            "badger": "fosrl/badger",
            "modsecurity": "acouvreur/traefik-modsecurity-plugin",
        }
        condition = {"blockConditions": [{"condition": 'Contains("unsafe")'}]}
        plugins = {
            "jwt": {"jwksUrl": url("jwks")},
            "oidc": {"issuer": f"https://{host('oidc')}", "clientId": "a", "clientSecret": "b", "redirectUrl": "/in"},
            "oAuthIntrospection": {"tokenSource": {"header": "X-Token"}, "clientConfig": {"url": url("tokens")}},
            "chat-completion-llm-guard": {"endpoint": url("judge"), "model": "m", "request": condition},
            "chat-completion-semantic-cache": {
                "vectorizer": {"openai": {"baseUrl": f"https://{host('embeddings')}", "model": "m"}}
            },
            "crowdsec": {"enabled": True, "crowdsecLapiHost": host("crowdsec"), "crowdsecLapiKey": "key"},
            "geoblock": {"api": url("geoblock") + "/{ip}", "countries": ["DE"], "allowLocalRequests": True},
            "sablier": {"sablierUrl": url("sablier"), "group": "g", "dynamic": {}},
            "badger": {"apiBaseUrl": url("badger"), "userSessionCookieName": "a", "resourceSessionRequestParam": "b"},
            "modsecurity": {"modSecurityUrl": url("modsecurity", "http")},
        }
        middlewares = {name.lower(): {"plugin": {name: options}} for name, options in plugins.items()}
        middlewares["auth"] = {"forwardAuth": {"address": url("auth")}}
        middlewares["client"] = {"headers": {"customRequestHeaders": {"X-Forwarded-For": "203.0.113.1"}}}
        dynamic = routes(middlewares)
        dynamic["http"]["routers"]["geoblock"]["middlewares"].insert(0, "client")
        declared = {name: {"moduleName": f"github.com/{path}", "version": "v1.0.0"} for name, path in modules.items()}
        self.start(dynamic, experimental={"plugins": declared})
        token = base64.urlsafe_b64encode(b'{"alg":"RS256"}').decode() + ".e30.AAAA"
        for name in middlewares:
            self.request(name, {"Authorization": f"Bearer {token}"} if name == "jwt" else {"X-Token": "t"})
        call(self.peer.web, "GET", "/", None, {"Host": "oidc", "Accept": "text/html"})
        self.assert_called("auth jwks tokens judge geoblock sablier badger modsecurity", "oidc embeddings crowdsec")

    def test_telemetry_and_redirected_downloads_use_the_proxy(self):
        def otlp(name, **more):
            return {"otlp": {"http": {"endpoint": url(name)}, **more}}

        moved = 302, {}, {"Location": f"https://{host('mirror')}/a.wasm"}
        self.proxy.respond = lambda request: moved if request.server == "download" else (200, {}, {})
        influx = {"address": url("influx"), "token": "t", "org": "a", "bucket": "b", "pushInterval": "1s"}
        self.start(
            environment={"OTEL_BSP_SCHEDULE_DELAY": "100"},
            experimental={
                "otlpLogs": True,
                "plugins": {"a": {"source": url("download") + "/a.wasm", "hash": "0" * 64}},
            },
            metrics=otlp("metrics", pushInterval="1s") | {"influxDB2": influx},
            accessLog=otlp("logs"),
            tracing={"otlp": {"grpc": {"endpoint": host("traces") + ":4317", "insecure": True}}},
        )
        self.request("a")
        self.assert_called("download metrics logs", "mirror influx traces")
        self.assertEqual({it.headers["Authorization"] for it in self.proxy.requests if it.server == "mirror"}, {None})

    def test_upstreams_and_health_checks_connect_directly_but_their_logins_do_not(self):
        (self.root / "subject").write_text("token")
        account = {"type": "external_account", "audience": "a", "subject_token_type": "t", "token_url": url("google")}
        account["credential_source"] = {"file": "../subject"}
        upstream = f"http://{REMOTE}:{self.proxy.port}"
        health = {"path": "/health", "interval": "500ms"}
        services = {
            "plain": {"loadBalancer": {"servers": [{"url": upstream}], "healthCheck": health}},
            "tls": {"loadBalancer": {"servers": [{"url": f"https://localhost:{self.proxy.port}"}]}},
            "vertex": {"ai": {"targets": [{"provider": "vertex", "project": "p", "baseUrl": upstream}], "retries": 0}},
        }
        routers = {name: {"rule": f"Host(`{name}`)", "service": name} for name in services}
        self.proxy.respond = lambda _: (200, {"access_token": "granted"}, {})
        self.start({"http": {"routers": routers, "services": services}}, {"GCE_SERVICE_ACCOUNT": json.dumps(account)})
        eventually(lambda: self.request("plain").status == 200)
        self.assertEqual(self.request("tls").status, 200, "SSL_CERT_DIR also verifies upstreams")
        self.request("vertex")
        self.assertIn("Bearer granted", [request.headers["Authorization"] for request in self.proxy.requests])
        eventually(lambda: any(request.target.endswith("/health") for request in self.proxy.requests))
        self.assertEqual({request.server for request in self.proxy.requests}, {"direct", "google"})

    def test_an_ai_target_uses_the_proxy_if_it_is_told_to(self):
        targets = {it: {"baseUrl": f"{it}://{host(it)}", "egressProxy": True} for it in ("http", "https")}
        targets["direct"] = {"baseUrl": f"http://{REMOTE}:{free_port()}"}
        targets["local"] = {"baseUrl": f"http://127.0.0.1:{free_port()}"}
        services = {name: {"ai": {"targets": [target], "retries": 0}} for name, target in targets.items()}
        routers = {name: {"rule": f"Host(`{name}`)", "service": name} for name in services}
        self.proxy.respond = lambda it: (
            200,
            {"choices": [{"message": {"content": it.server}, "finish_reason": "stop"}]},
            {},
        )
        self.start({"http": {"routers": routers, "services": services}})
        self.assertEqual([self.request(it).text for it in ("http", "https")], ["http", "https"])
        self.assertRegex(self.request("direct").json["error"]["message"], "HTTPS_PROXY.*`egressProxy`")
        self.assertRegex(self.request("local").json["error"]["message"], "cannot be reached$")

    def test_commands_use_every_kind_of_proxy(self):
        for kind in ("http", "https", "socks5"):
            for scheme in ("http", "https"):
                result = self.command(url("api", scheme), **self.via(f"{kind}://{LOGIN}@localhost:{self.proxy.port}"))
                self.assertEqual((result.stdout.strip(), result.stderr), ("[]", ""), (kind, scheme))
                request = self.proxy.requests.pop()
                self.assertEqual((request.server, request.headers["Authorization"]), ("api", basic(b"ann:p@ss")))

    def test_loopback_and_no_proxy_connect_directly(self):
        for name, no_proxy, server in [(REMOTE, "", "127"), (REMOTE, REMOTE, "direct"), ("127.0.0.1", "", "direct")]:
            self.command(f"http://{name}:{self.proxy.port}", no_proxy=no_proxy)
            self.assertEqual(self.proxy.requests.pop().server, server)

    def test_a_failure_names_the_proxy_and_never_falls_back(self):
        address, reachable = f"127.0.0.1:{self.proxy.port}", f"http://{REMOTE}:{self.proxy.port}"
        for proxy, api, message in [
            (f"a:hidden@{address}", reachable, f"proxy {address} (HTTP_PROXY): it requires valid credentials"),
            (address, url("api"), "(HTTPS_PROXY): it requires valid credentials"),
            (f"socks5://a:hidden@{address}", reachable, "it requires valid credentials"),
            (f"{LOGIN}@{address}", url("forbidden"), "refused the tunnel with status 403"),
            (f"ftp://a:hidden@{address}", reachable, "(HTTP_PROXY): its URL is invalid"),
        ]:
            result = self.command(api, **self.via(proxy))
            self.assertIn(message, result.stderr)
            self.assertNotRegex(result.stderr, "hidden|%40")
        self.assertEqual(self.proxy.requests, [])

    def test_a_private_ca_is_trusted_only_where_it_is_named(self):
        ca = str(self.root / "cas/ca.pem")
        self.assertIn("its issuer is unknown", self.command(url("api"), SSL_CERT_DIR="").stderr)
        self.assertEqual(self.command(url("api"), SSL_CERT_DIR="", SSL_CERT_FILE=ca).returncode, 0)
        self.assertEqual(self.command(url("api"), "--cacert", ca, SSL_CERT_DIR="").returncode, 0)
        self.assertIn("not valid for name", self.command("https://other.test", "--cacert", ca).stderr)


if __name__ == "__main__":
    unittest.main()
