"""Requests wait while a site's only container is recreated. `deploy/recreating.py` tests this with real engines."""

import base64
import contextlib
import hashlib
import http.client
import itertools
import socket
import ssl
import subprocess
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from case import Case
from kit import docker, harness, web
from kit.server import Json
from kit.sources import WEB_PORT, Docker

CLOCK = itertools.count(1)
USERS = "ann:{SHA}" + base64.b64encode(hashlib.sha1(b"secret").digest()).decode()
PASSWORD = {"routers.shop.middlewares": "staff", "middlewares.staff.basicauth.users": USERS}
ANN = {"Authorization": "Basic " + base64.b64encode(b"ann:secret").decode()}
# Long enough that no test reaches it, unless it sets another.
PATIENT = "50s"


class App(web.Responder):
    """Responds with its name and the request. It keeps no connection, so closing its port ends it."""

    protocol = "HTTP/1.0"

    def __init__(self, name: str, address: tuple[str, int]) -> None:
        self.name = name
        self.calls: list[web.Call] = []
        super().__init__(self.respond, address)

    def respond(self, call: web.Call) -> web.Reply | None:
        self.calls.append(call)
        if call.path == "/drop":
            return None
        return (
            200,
            {"name": self.name, "target": call.target, "bytes": len(call.body), "mark": call.headers["X-Mark"]},
            [],
        )

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class Engine(Docker):
    """Its sites are the IDs of its containers."""

    def __init__(self, address: str) -> None:
        self.containers: dict[str, Json] = {}
        self.app_address = address
        super().__init__()
        self.set_sites()

    def run(self, name: str, port: int, labels: dict[str, str] | None = None, router: str = "shop") -> None:
        own = {
            f"routers.{router}.rule": "Host(`shop`)",
            f"services.{router}.loadbalancer.server.port": str(port),
            **(labels or {}),
        }
        prefixed = {f"traefik.http.{key}": value for key, value in own.items()}
        self.containers[name] = docker.container(name, prefixed, self.app_address, created=next(CLOCK))
        self.set_sites(*self.containers)

    def remove(self, name: str) -> None:
        del self.containers[name]
        self.set_sites(*self.containers)

    def resources(self) -> Json:
        return docker.resources(self.containers.values(), [{"Name": "bridge", "Driver": "bridge"}])


class Recreating(Case):
    def setUp(self) -> None:
        super().setUp()
        self.engine = Engine(f"{self.network}.9")
        self.pool = ThreadPoolExecutor(16)
        self.addCleanup(self.pool.shutdown, wait=False)

    def listen(self, name: str, port: int = 8001) -> App:
        return App(name, (self.engine.app_address, port))

    def serve_alone(self, throttle: str = "20ms", **options: object) -> None:
        provider = {"endpoint": self.engine.url, "successorTimeout": PATIENT, **options}
        self.add_peer(clustered=False, providers={"docker": provider, "providersThrottleDuration": throttle})
        self.start()

    def call(self, path: str = "/", body: bytes | None = None, headers: Json | None = None, peer: int = 0) -> Any:
        method = "GET" if body is None else "POST"
        return harness.call(self.peers[peer].web, method, path, body, {"Host": "shop", **(headers or {})})

    def visit(self, *arguments: Any, **options: Any) -> str | int:
        """The name of the container, or else the status."""
        response = self.call(*arguments, **options)
        return str(response.json["name"]) if response.status == 200 else int(response.status)

    def begin(self, *arguments: Any, **options: Any) -> Future[str | int]:
        return self.pool.submit(self.visit, *arguments, **options)

    def assert_waiting(self, *requests: Future[Any]) -> None:
        self.stays(lambda: [it.result() for it in requests if it.done()], [], 0.5)

    def wait_for_router(self, name: str, *, is_present: bool) -> None:
        for peer in self.peers:
            status = 200 if is_present else 404
            self.until(
                lambda peer=peer: harness.call(peer.api, "GET", f"/api/http/routers/{name}@docker").status, status
            )


class OneHost(Recreating):
    def test_requests_of_each_part_of_the_gap_pass_only_the_successors_middlewares(self) -> None:
        old = self.listen("old")
        middlewares = {
            "routers.shop.middlewares": "mark,prefix,buffer",
            "middlewares.mark.headers.customrequestheaders.X-Mark": "old",
            "middlewares.prefix.addprefix.prefix": "/old",
            "middlewares.buffer.buffering.maxrequestbodybytes": "1000000",
        }
        self.engine.run("old", 8001, middlewares)
        self.serve_alone()
        self.until(self.visit, "old")
        old.close()
        # This one discovers the gap, after the old middlewares have changed its head and read its body.
        first = self.pool.submit(self.call, "/a?b", bytes(200_000), ANN)
        self.assert_waiting(first)
        strangers, members = [self.begin()], [self.begin("/", b"order", ANN)]
        self.engine.remove("old")
        self.wait_for_router("shop", is_present=False)
        strangers.append(self.begin())
        members.append(self.begin("/", b"order", ANN))
        self.assertEqual(self.visit(headers={"Host": "unknown"}), 404)
        self.assert_waiting(first, *strangers, *members)
        self.engine.run("new", 8002, PASSWORD)
        self.wait_for_router("shop", is_present=True)
        members.append(self.begin("/", b"order", ANN))
        self.assert_waiting(first, *strangers, *members)
        new = self.listen("new", 8002)
        self.assertEqual(first.result().json, {"name": "new", "target": "/a?b", "bytes": 200_000, "mark": None})
        self.assertEqual([it.result() for it in strangers + members], [401, 401, "new", "new", "new"])
        self.assertEqual(len(new.calls), 4)

    def test_a_successor_at_the_same_address_gets_nothing_through_the_throttled_plan(self) -> None:
        old = self.listen("old")
        self.engine.run("old", 8001)
        self.serve_alone(throttle="4s")
        self.until(self.visit, "old")
        old.close()
        stranger, member = self.begin(), self.begin(headers=ANN)
        self.assert_waiting(stranger, member)
        self.engine.remove("old")
        self.engine.run("new", 8001, PASSWORD)
        # The engine's events arrive at once, as they do before a real successor can listen.
        self.assert_waiting(stranger, member)
        self.listen("new")
        self.assertEqual([stranger.result(), member.result()], [401, "new"])

    def test_a_broader_router_does_not_take_the_requests_but_a_renamed_one_does(self) -> None:
        self.listen("site", 8003)
        self.listen("old")
        self.engine.run("site", 8003, router="site")
        self.engine.run("old", 8001, {"routers.shop.rule": "Host(`shop`) && (PathPrefix(`/api`) || Path(`/v1`))"})
        self.serve_alone()
        self.until(lambda: self.visit("/api"), "old")
        self.engine.remove("old")
        self.wait_for_router("shop", is_present=False)
        request = self.begin("/api")
        self.assertEqual(self.visit(), "site")
        self.assert_waiting(request)
        self.listen("new", 8002)
        self.engine.run("new", 8002, {"routers.api.rule": "Host(`shop`) && PathPrefix(`/api`)"}, router="api")
        self.assertEqual(request.result(), "new")

    def test_the_wait_is_limited_in_number(self) -> None:
        self.engine.run("slow", 8001)
        self.serve_alone(maxWaitingRequests=2)
        self.wait_for_router("shop", is_present=True)
        requests = [self.begin() for _ in range(5)]
        self.until(lambda: [it.result() for it in requests if it.done()], [503] * 3)
        self.listen("slow")
        self.assertEqual([it.result() for it in requests].count("slow"), 2)

    def test_without_a_successor_the_site_fails_and_is_gone_as_without_the_option(self) -> None:
        old = self.listen("old")
        self.engine.run("old", 8001)
        self.serve_alone(successorTimeout="1s")
        self.until(self.visit, "old")
        # A container that still accepts connections has dropped this request for its own sake.
        self.assertEqual(self.visit("/drop"), 502)
        self.assertEqual([call.path for call in old.calls].count("/drop"), 1)
        old.close()
        self.until(self.visit, 502)
        self.engine.remove("old")
        self.until(self.visit, 404)

    def test_a_client_is_still_asked_for_its_certificate(self) -> None:
        certificate, key, routes = self.root / "client.pem", self.root / "client.key", self.root / "tls.yml"
        request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=ann -addext basicConstraints=CA:false"
        subprocess.run([*request.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
        client_auth = f"{{caFiles: ['{certificate}'], clientAuthType: RequireAndVerifyClientCert}}"
        routes.write_text(f"tls: {{options: {{mutual: {{clientAuth: {client_auth}}}}}}}")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(certificate, key)

        def visit() -> int:
            stream = socket.create_connection((f"{self.network}.1", WEB_PORT), 60)
            with contextlib.closing(http.client.HTTPConnection("shop")) as connection:
                connection.sock = context.wrap_socket(stream, server_hostname="shop")
                connection.request("GET", "/")
                return connection.getresponse().status

        labels = {"routers.shop.tls.options": "mutual@file"}
        self.listen("app")
        self.engine.run("old", 8001, labels)
        provider = {"endpoint": self.engine.url, "successorTimeout": PATIENT}
        self.add_peer(clustered=False, providers={"docker": provider, "file": {"filename": str(routes)}})
        self.start()
        self.until(visit, 200)
        self.engine.remove("old")
        self.wait_for_router("shop", is_present=False)
        waiting = self.pool.submit(visit)
        self.assert_waiting(waiting)
        self.engine.run("new", 8001, labels)
        self.assertEqual(waiting.result(), 200)


class ThreeHosts(Recreating):
    def test_requests_wait_at_the_other_peers_too(self) -> None:
        for engine in [self.engine, Engine("127.0.0.1"), Engine("127.0.0.1")]:
            provider = {"endpoint": engine.url, "runsOn": "eachPeer", "successorTimeout": PATIENT}
            self.add_peer(providers={"docker": provider})
        old = self.listen("old")
        self.engine.run("old", 8001)
        self.start()
        # A peer's port is closed until it has routes.
        self.wait_for_router("shop", is_present=True)
        self.until(lambda: [self.visit(peer=peer) for peer in range(3)], ["old"] * 3)
        old.close()
        members = [self.begin("/", b"order", ANN, peer) for peer in range(3)]
        self.assert_waiting(*members)
        self.engine.remove("old")
        self.wait_for_router("shop", is_present=False)
        strangers = [self.begin(peer=peer) for peer in range(3)]
        self.engine.run("new", 8001, PASSWORD)
        self.wait_for_router("shop", is_present=True)
        self.assert_waiting(*members)
        self.listen("new")
        self.assertEqual([it.result() for it in members + strangers], ["new"] * 3 + [401] * 3)


if __name__ == "__main__":
    unittest.main(warnings="ignore")
