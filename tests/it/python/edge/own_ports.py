"""Limited tokens and the proxy's own ports, and requests that loop through it."""

import base64
import contextlib
import json
import socket
import socketserver
import ssl
import subprocess
import threading
import time
import unittest
from http.client import HTTPConnection

from kit import harness
from support import APP, Case, Server, app, eventually, free_port

RESERVED = "own API or peer port"
PASSES = "pontoon-passes"
HOST = {"Host": "shop.test"}


def service(url, **more):
    return {"loadBalancer": {"servers": [{"url": url}], **more}}


def site(target=APP, middleware=None, name="shop", others=(), **router):
    router = {"rule": f"Host(`{name}.test`)", "entryPoints": ["web"], "service": name, **router}
    http = {"routers": {name: router}, "services": {name: target, **dict(others)}}
    if middleware:
        router["middlewares"], http["middlewares"] = [name], {name: middleware}
    return {"http": http}


def stream(address, entry_points, name="shop", balancer=(), **router):
    router = {"rule": "HostSNI(`*`)", "entryPoints": entry_points, "service": name, **router}
    servers = {"loadBalancer": {"servers": [{"address": address}], **dict(balancer)}}
    return {"tcp": {"routers": {name: router}, "services": {name: servers}}}


def passthrough(address, entry_points=("web",), **balancer):
    return stream(address, entry_points, balancer=balancer, rule="HostSNI(`shop.test`)", tls={"passthrough": True})


def as_host(name):
    return {"headers": {"customRequestHeaders": {"Host": name}}}


def connect(address):
    return socket.create_connection(address.split(":"), 30)


def shakes_hands(address):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with contextlib.suppress(OSError), context.wrap_socket(connect(address), server_hostname="shop.test"):
        return True
    return False


def serve(handle):
    """The address of a TCP server that calls `handle` with each connection."""
    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), lambda client, *_: handle(client))
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_address[1]}"


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)


def forwarder(address):
    """Leads to `address` without the proxy knowing, as NAT does."""

    def handle(client):
        with connect(address) as server:
            threading.Thread(target=copy, args=(client, server), daemon=True).start()
            copy(server, client)

    return serve(handle)


def mail(client):
    client.sendall(b"220")
    copy(client, client)


class Teams(Case):
    PEERS = 2
    STARTUP = {
        "entryPoints": {
            "web": {"address": "127.0.0.1:0"},
            "mail": {"address": "127.0.0.1:0"},
            "secure": {"address": "127.0.0.1:0", "http": {"tls": {}}},
            "old": {"address": "127.0.0.1:0", "http": {"redirections": {"entryPoint": {"to": ":1", "priority": 1}}}},
            "traefik": {"address": ":0"},
        },
    }

    def setUp(self):
        body = {"name": "team", "role": "write", "limits": {"sets": ["shop"], "hosts": ["shop.test"]}}
        self.team = eventually(lambda: self.api("POST", "tokens", body).json.get("token"))
        for path in ["tokens/team", "sets/shop", "sets/other"]:
            self.addCleanup(self.api, "DELETE", f"{path}?wait=all")

    def address(self, name, peer=0):
        ready = self.peers[peer].addresses()
        return "127.0.0.1:" + ready[name].rsplit(":", 1)[1]

    def apply(self, document, name="shop", token=None):
        headers = {"Authorization": f"Bearer {token or (self.team if name == 'shop' else self.token)}"}
        call = self.peers[0].api, "PUT", f"/api/sets/{name}?wait=all", document, headers
        return eventually(lambda: (it := harness.call(*call)).status not in (503, 504) and it)

    def accepts(self, *arguments):
        response = self.apply(*arguments)
        self.assertLess(response.status, 300, response.raw)
        return response.raw.decode()

    def rejects(self, words, document):
        response = self.apply(document)
        self.assertEqual(response.status, 403, response.raw)
        self.assertIn(words, response.raw.decode())

    def refusing_peers(self, recent):
        self.statuses(headers=HOST)
        return {it["peer"] for it in self.api("GET", recent).json if RESERVED in json.dumps(it)}

    def test_no_spelling_reaches_the_ports_of_any_peer(self):
        port = self.address("traefik").split(":")[1]
        hosts = ["127.0.0.1", "127.9.8.7", "localhost", "LocalHost", "0.0.0.0", "[::ffff:7f00:1]", "a@127.0.0.1"]
        members = [peer["address"] for peer in self.api("GET", "cluster").json["peers"]]
        for number, address in enumerate([*members, *(f"{host}:{port}" for host in hosts)]):
            self.accepts(site(service(f"http://{address}"), name=f"s{number}", rule="Host(`shop.test`)"))
            self.everywhere(502, "/api/rawdata", headers=HOST)
            recent = f"requests?router=s{number}@cluster"
            eventually(lambda recent=recent: self.refusing_peers(recent) == {"edge-1", "edge-2"})

        api = service(f"http://127.0.0.1:{port}")
        self.accepts(site(api, name="other"), "other")
        self.accepts(site(api))
        self.api("DELETE", "tokens/team")
        self.peers[1].kill()
        self.start(self.peers[1])
        self.everywhere(200, "/api/rawdata", headers={"Host": "other.test"})
        self.everywhere(502, "/api/rawdata", headers=HOST)
        eventually(lambda: self.api("DELETE", "sets/shop").status < 500)
        self.accepts(site(api), "shop", self.token)
        self.everywhere(200, "/api/rawdata", headers=HOST)

    def test_no_option_connects_to_the_port_of_the_api(self):
        arrivals = []
        # The TCP router shows every connection to that address of the port, whatever its protocol.
        witness = stream(serve(arrivals.append), ["traefik@127.0.0.2"], "other")
        self.accepts(witness, "other")
        port = int(self.address("traefik").split(":")[1])
        address = f"127.0.0.2:{port}"
        url, check = f"http://{address}", {"interval": "100ms", "timeout": "90ms"}
        redirect = Server(lambda _: (302, b"", [("Location", url)]))
        child = {"api": service(url), "app": APP}
        mirroring = {"service": "app", "mirrors": [{"name": "api", "percent": 100}]}
        with_transport = site(service(url, serversTransport="shop"))
        with_transport["http"]["serversTransports"] = {"shop": {"maxIdleConnsPerHost": 3}}
        closed = f"127.0.0.2:{free_port()}"
        options = {
            **{scheme: site(service(f"{scheme}://{address}")) for scheme in ["http", "https", "h2c"]},
            "transport": with_transport,
            "check port": site(service(f"http://{closed}", healthCheck={**check, "path": "/", "port": port})),
            "gRPC check": site(service(f"h2c://{closed}", healthCheck={**check, "mode": "grpc", "port": port})),
            "check redirect": site(service(redirect.url, healthCheck={**check, "path": "/"})),
            "mirror": site({"mirroring": mirroring}, others=child),
            "weighted": site({"weighted": {"services": [{"name": "api"}]}}, others=child),
            "errors": site(APP, {"errors": {"status": ["200"], "service": "api"}}, others=child),
            "tap": site(APP, {"tap": {"request": {"service": "api"}}}, others=child),
            "forwardAuth": site(APP, {"forwardAuth": {"address": url}}),
            "variables": site(APP, {"forwardAuth": {"address": f"{url}/$host", "variables": True}}),
            "jwks": site(APP, {"plugin": {"jwt": {"jwksUrl": url}}}),
            "redis": site(APP, {"rateLimit": {"average": 100, "redis": {"endpoints": [address]}}}),
            "TCP": passthrough(address),
            "TCP check": passthrough(closed, healthCheck={**check, "port": port}),
        }
        jwt = ".".join(base64.urlsafe_b64encode(it).decode().rstrip("=") for it in [b'{"alg":"RS256"}', b"{}", b"x"])

        def arrives(document):
            """Tries for as long as three health checks take."""
            arrivals.clear()
            if "tcp" in document:
                shakes_hands(self.peers[0].web)
            else:
                self.get(headers={**HOST, "Authorization": f"Bearer {jwt}"})
            time.sleep(0.3)
            return bool(arrivals)

        self.accepts(site(service(f"http://127.0.0.1:{port}")))
        self.everywhere(502, "/api/rawdata", headers=HOST)
        for name, document in options.items():
            with self.subTest(name):
                self.accepts(document)
                self.assertFalse(arrives(document))
        # The same options do connect for an operator.
        self.api("DELETE", "sets/shop")
        for name, document in options.items():
            with self.subTest(name, token="operator"):
                self.accepts(document, "shop", self.token)
                eventually(lambda document=document: arrives(document))

    def test_a_team_passes_through_the_proxy_but_not_to_the_api(self):
        other = site(name="other")
        other["http"]["routers"]["api"] = {"rule": "Host(`api.test`)", "service": "api@internal"}
        self.accepts(other, "other")
        through = service(f"http://{self.peers[0].web}")
        self.accepts(site(through, as_host("other.test")))
        self.everywhere(200, headers=HOST)
        eventually(lambda: all(PASSES not in self.get(headers=HOST, peer=n).json["headers"] for n in (0, 1)))
        self.accepts(site(through, as_host("api.test")))
        self.assertEqual(self.statuses("/api/rawdata", headers=HOST), [403, 403])
        self.assertEqual(self.statuses("/api/rawdata", headers={"Host": "api.test"}), [200, 200])
        self.accepts(passthrough(self.address("secure")))
        self.assertFalse(shakes_hands(self.peers[0].web))
        self.accepts(site(name="other"), "other")
        eventually(lambda: shakes_hands(self.peers[0].web))
        for owned in [
            site({"loadBalancer": {"servers": [{"url": app.url, "owner": {"peers": ["edge-2"]}}]}}),
            site(APP, {"forwardAuth": {"address": app.url, "owner": {"peers": ["edge-2"]}}}),
        ]:
            self.rejects("needs an unlimited token", owned)

    def test_no_router_changes_how_an_entry_point_treats_others(self):
        server = serve(mail)
        routers = [site(tls={}, entryPoints=it) for it in ([], ["mail"], ["mail@127.0.0.1"])]
        routers += [passthrough(app.host, it) for it in ([], ["mail"], ["mail@127.0.0.1"])]
        for document in routers:
            with self.subTest(document):
                self.api("DELETE", "sets/other?wait=all")
                self.accepts(document)
                self.accepts(stream(server, ["mail"], "other"), "other")
                for peer in range(self.PEERS):
                    with connect(self.address("mail", peer)) as client:
                        self.assertEqual(client.recv(3), b"220")
                self.rejects("would stall", document)
        self.accepts(site())
        self.accepts(stream(server, ["secure"], "other"), "other")
        self.rejects("would stall", site(entryPoints=["secure"]))
        self.rejects("order of others' routers", site(entryPoints=["old@127.0.0.1"]))
        self.rejects("tls.passthrough", stream(server, ["web"]))
        self.rejects("unlimited token", {"tls": {"options": {"default": {"sniStrict": True}}}})

        shared = {**stream(server, ["mail"], "other"), **site(name="other", entryPoints=["mail"], tls={})}
        self.accepts(shared, "other")
        self.accepts(site(tls={}, entryPoints=["mail"]))
        self.assertTrue(shakes_hands(self.address("mail")))

        # This matcher makes the entry point read the body before routing.
        self.accepts(site({"respond": {"body": "hi"}}, name="other"), "other")
        self.accepts(site(rule="Model(`m`) && Host(`shop.test`)"))
        unsent = {"Host": "other.test", "Content-Length": "9", "Content-Type": "application/json"}
        self.assertEqual(self.get(method="POST", headers=unsent).status, 200)

    def test_a_team_changes_a_service_that_an_operator_uses(self):
        self.accepts(site())
        self.assertIn("whose limited token decides", self.accepts(site(name="other", service="shop"), "other"))
        self.accepts(site({"respond": {"body": "new"}}))
        self.assertEqual(self.get(headers={"Host": "other.test"}).body, b"new")
        self.rejects("remove the reference", site(name="renamed", rule="Host(`shop.test`)"))


receiver = Server(lambda _: (200, b"", []))


class Alone(Case):
    STARTUP = {"log": {"level": "WARN"}, "notifications": {"delay": "1s", "webhooks": {"all": {"url": receiver.url}}}}

    def serve(self, document):
        self.write(document.get("http", {"routers": {}}), **({"tcp": document["tcp"]} if "tcp" in document else {}))

    def test_every_kind_of_loop_ends(self):
        own = self.peers[0].web
        counter = Server(lambda _: (200, b"", []))
        counted = {"forwardAuth": {"address": counter.url}}
        for url in [f"http://{own}", f"h2c://{own}", f"http://{forwarder(own)}"]:
            with self.subTest(url):
                self.serve(site(service(url), counted))
                counter.calls.clear()
                self.assertEqual((self.get(headers=HOST).status, len(counter.calls)), (508, 9))
        removal = {"headers": {"customRequestHeaders": {PASSES: "", "X-Forwarded-Server": ""}}}
        self.serve(site(service(f"http://{own}"), removal))
        self.assertEqual(self.get(headers=HOST).status, 508)
        self.serve(site(APP, {"forwardAuth": {"address": f"http://{own}"}}, rule="PathPrefix(`/`)"))
        self.assertEqual(self.get().status, 508)
        self.serve(stream(own, ["web"]))
        with connect(own) as client:
            self.assertEqual(client.recv(1), b"")
        eventually(lambda: "the connection loops" in self.peers[0].log())

    def test_deliberate_passes_are_invisible(self):
        own = self.peers[0].web
        parts = [site(service(f"http://{own}"), as_host(f"{n + 1}.test"), str(n)) for n in range(8)]
        ports = Server(lambda call: (200, [call.handler.client_address[1], call.headers[PASSES]], []))
        http = {"routers": {}, "services": {}, "middlewares": {}}
        for part in [*parts, site(service(ports.url), name="8")]:
            for kind, objects in part["http"].items():
                http[kind].update(objects)
        self.write(http)
        self.assertIsNone(json.loads(self.get(headers={"Host": "0.test"}).body)[1])
        self.assertEqual(self.get(headers={"Host": "0.test", PASSES: "7 0 0 guess"}).status, 200)
        # NTLM needs the same connection for each request of a client.
        with contextlib.closing(HTTPConnection(own, timeout=30)) as client:
            bodies = set()
            for _ in range(3):
                client.request("GET", "/", headers={"Host": "7.test", "Authorization": "NTLM a"})
                bodies.add(json.load(client.getresponse())[0])
        self.assertEqual(len(bodies), 1)

    def test_expiring_tokens_are_announced(self):
        with (self.root / "tokens").open("a") as file:
            for number, (name, days) in enumerate({"soon": 2, "over": -1, "later": 30, "ancient": -30}.items()):
                date = time.strftime("%Y-%m-%d", time.gmtime(time.time() + days * 86400))
                file.write(f"\n{name} write sha256:{number:064} expires={date}")

        def listed():
            problems = self.api("GET", "problems").json
            return {it["object"]["name"]: it["kind"] for it in problems if it["object"]["kind"] == "tokens"}

        eventually(lambda: listed() == {"soon": "token_expiring", "over": "token_expired"})
        eventually(lambda: any(b"token_expiring" in call.body for call in receiver.calls), 60)

    def test_check_notes_a_stalled_tcp_router(self):
        for entry_points, is_noted in [([], True), (["web"], False)]:
            self.serve({**stream(app.host, ["web"], "mail"), **site(tls={}, entryPoints=entry_points)})
            words = [harness.PROGRAM, "check", "--configFile=pontoon.yml"]
            output = subprocess.check_output(words, cwd=self.peers[0].home, stderr=subprocess.STDOUT, text=True)
            self.assertEqual("server speaks first" in output, is_noted, output)


if __name__ == "__main__":
    unittest.main()
