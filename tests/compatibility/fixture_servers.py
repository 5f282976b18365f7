"""Servers whose failures leave state in a fixture: a CA, and the sources of providers."""

from __future__ import annotations

import itertools
import json
import re
import threading
import time
from pathlib import Path

from kit import docker
from kit.ca import self_signed
from kit.web import JSON, Call, Reply, Responder


class Source(Responder):
    """Serves JSON by path, for the HTTP provider or as a Docker engine. Other paths get 503."""

    protocol = "HTTP/1.0"

    def __init__(self, address: tuple[str, int], responses: dict[str, object]) -> None:
        self.responses = responses
        self.events: list[object] = []
        super().__init__(self.respond, address)

    def respond(self, call: Call) -> Reply:
        path = re.sub(r"^/v[\d.]+/", "/", call.path)
        if path == "/events":
            call.handler.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
            for sent in itertools.count():
                while sent == len(self.events):
                    time.sleep(0.05)
                call.handler.wfile.write(json.dumps(self.events[sent]).encode() + b"\n")
        response = self.responses.get(path)
        return 503 if response is None else 200, response, JSON


class Engine(Source):
    """A Docker engine whose containers have the address that it listens at."""

    def __init__(self, address: tuple[str, int]) -> None:
        self.container_address = address[0]
        self.containers: dict[str, docker.Json] = {}
        super().__init__(address, {"/_ping": "OK", "/info": {}, **docker.resources([])})

    def start(self, name: str, labels: dict[str, str]) -> None:
        self.containers[name] = docker.container(name, labels, self.container_address)
        self.announce("start", name)

    def remove(self, name: str) -> None:
        del self.containers[name]
        self.announce("die", name)

    def announce(self, action: str, name: str) -> None:
        self.responses |= docker.resources(self.containers.values())
        self.events.append({"Type": "container", "Action": action, "Actor": {"ID": name, "Attributes": {}}})


class RefusingCa(Responder):
    """Refuses each request, which unlike an outage counts against the name. Needs openssl."""

    def __init__(self, address: tuple[str, int], certificate: Path, key: Path) -> None:
        self.is_silent = False
        super().__init__(self.respond, address, self_signed(certificate, key, f"IP:{address[0]}", days=200_000))

    def respond(self, _: Call) -> Reply:
        if self.is_silent:
            threading.Event().wait()
        return 400, {"type": "urn:ietf:params:acme:error:rejectedIdentifier"}, JSON
