"""A mock API server with given Ingresses, and an application that describes each request."""

import base64
import hashlib
import threading
from typing import Any

from case import Case
from kit import harness
from kit.server import Connection, Json, Mock, Request
from kit.sources import IngressNginx

PREFIX = "nginx.ingress.kubernetes.io/"
PASSWORD = {"auth-type": "basic", "auth-secret": "users"}


class Application(Mock):
    """Also an authentication server, at `/yes` and `/no`."""

    def __init__(self) -> None:
        self.questions: list[Request] = []
        self.finish = threading.Event()
        super().__init__()

    def handle(self, request: Request, connection: Connection) -> None:
        if request.path in ("/yes", "/no"):
            self.questions.append(request)
            connection.respond(200 if request.path == "/yes" else 401, "", "Remote-User: ann\r\nSet-Cookie: s=1\r\n")
        elif request.path == "/events":
            connection.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\na\n\r\n")
            self.finish.wait()
        else:
            headers = {name.lower(): value for name, value in request.headers.items()}
            connection.respond(200, {"port": self.port, "path": request.path, "query": request.query, **headers})


def backend(service: str = "web") -> Json:
    return {"service": {"name": service, "port": {"number": 80}}}


def ingress(name: str, annotations: Json, path: str = "/", kind: str = "Prefix", host: str | None = None) -> Json:
    paths = [{"path": path, "pathType": kind, "backend": backend()}]
    rule = {"host": f"{name}.test" if host is None else host, "http": {"paths": paths}}
    made = resource(name, spec={"ingressClassName": "nginx", "rules": [rule]})
    made["metadata"]["annotations"] = {PREFIX + key: value for key, value in annotations.items()}
    return made


def resource(name: str, **members: object) -> Json:
    return {"metadata": {"name": name, "namespace": "shop", "labels": {"kubernetes.io/service-name": name}}, **members}


class Cluster(IngressNginx):
    def __init__(self, ingresses: list[Json], services: dict[str, Application]) -> None:
        super().__init__()
        users = b"ann:{SHA}" + base64.b64encode(hashlib.sha1(b"secret").digest())
        spec = {"clusterIP": "127.0.0.1", "ports": [{"name": "http", "port": 80}]}
        endpoints = [{"addresses": ["127.0.0.1"]}]
        self.resources = {
            "ingresses": ingresses,
            "services": [resource(name, spec=spec) for name in services],
            "endpointslices": [
                resource(name, endpoints=endpoints, ports=[{"name": "http", "port": it.port}])
                for name, it in services.items()
            ],
            "secrets": [resource("users", data={"auth": base64.b64encode(users).decode()})],
            "configmaps": [resource("headers", data={"X-Own": "$request_method"})],
        }

    def fixtures(self) -> dict[str, list[Json]]:
        return super().fixtures() | self.resources


class IngressCase(Case):
    def setUp(self) -> None:
        super().setUp()
        self.app = Application()
        self.services = {"web": self.app}

    def serve(self, *ingresses: Json, **options: object) -> None:
        cluster = Cluster([*ingresses, ingress("ready", {})], self.services)
        provider = {**cluster.options(), "allowSnippetAnnotations": True, **options}
        self.add_peer(clustered=False, providers={cluster.OPTION: provider})
        self.start(self.peers[-1])
        self.until(lambda: self.get("ready.test").status, 200)

    def get(self, url: str, headers: Json | None = None, method: str = "GET", body: bytes | None = None) -> Any:
        host, _, path = url.partition("/")
        return harness.call(self.peers[-1].web, method, f"/{path}", body, {"Host": host, **(headers or {})})

    def assert_statuses(self, expected: dict[str, int]) -> None:
        self.assertEqual({url: self.get(url).status for url in expected}, expected)

    def assert_logged(self, *texts: str) -> None:
        self.until(lambda: [text for text in texts if text not in self.peers[-1].log()], [])
