"""Requests that are relayed through a peer which falls silent, or stops."""

import json
import signal
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from case import Case
from kit import harness, web
from kit.sources import WEB_PORT


class App(web.Server):
    """Responds with its name; to `/slow` only once it is released."""

    def __init__(self, name: str) -> None:
        self.name, self.released = name, threading.Event()
        super().__init__(self.respond)

    def respond(self, call: web.Call) -> web.Reply:
        if call.path == "/slow":
            self.released.wait()
        return 200, {"name": self.name}, []


class Owners(Case):
    def serve(self, accept_grace: str = "0s") -> None:
        """The site `only` runs on edge-1. `both` runs there too, and stands by on edge-2."""
        self.first, self.second = App("first"), App("second")
        self.addCleanup(self.first.released.set)
        self.second.released.set()
        first = {"url": self.first.url, "owner": {"peers": ["edge-1"]}}
        second = {"url": self.second.url, "owner": {"peers": ["edge-2"]}, "standby": True}
        servers = {"only": [first], "both": [first, second]}
        routers = {name: {"rule": f"Host(`{name}`)", "service": name} for name in servers}
        services = {name: {"loadBalancer": {"servers": it}} for name, it in servers.items()}
        routes = self.root / "routes.yml"
        routes.write_text(json.dumps({"http": {"routers": routers, "services": services}}))
        transport = {"lifeCycle": {"requestAcceptGraceTimeout": accept_grace}}
        for number in (1, 2, 3):
            own = {"address": f"{self.network}.{number}:{WEB_PORT}", "transport": transport}
            entry_points = {"web": own, "traefik": {"address": "127.0.0.1:0"}}
            self.add_peer(providers={"file": {"filename": str(routes)}}, entryPoints=entry_points)
        self.start()
        # A peer's port is closed until it has routes.
        self.until(lambda: harness.call(self.peers[0].api, "GET", "/api/http/routers/only@file").status, 200)
        self.until(lambda: [self.visit("only"), self.visit("both")], ["first", "first"])

    def visit(self, site: str, method: str = "GET", path: str = "/") -> str | int:
        response = harness.call(self.peers[0].web, method, path, None, {"Host": site})
        return str(response.json["name"]) if response.status == 200 else int(response.status)

    def test_a_short_silence_ends_only_what_is_repeated_elsewhere(self) -> None:
        self.serve()
        pool = ThreadPoolExecutor(3)
        self.addCleanup(pool.shutdown, wait=False)
        kinds = [("both", "GET"), ("both", "POST"), ("only", "GET")]
        repeatable, *others = [pool.submit(self.visit, site, method, "/slow") for site, method in kinds]
        self.until(lambda: [call.path for call in self.first.calls].count("/slow"), 3)
        self.peers[1].process.send_signal(signal.SIGSTOP)
        try:
            self.assertEqual(repeatable.result(), "second")
        finally:
            self.peers[1].process.send_signal(signal.SIGCONT)
        self.first.released.set()
        self.assertEqual([it.result() for it in others], ["first", "first"])
        self.assertEqual([call.method for call in self.second.calls if call.path == "/slow"], ["GET"])

    def test_a_stopping_peer_is_the_last_resort(self) -> None:
        self.serve(accept_grace="5m")
        self.peers[1].process.terminate()
        self.until(lambda: self.visit("both"), "second")
        self.stays(lambda: [self.visit("only", "POST"), self.visit("both")], ["first", "second"], 1)
        self.peers[1].kill()
        self.until(lambda: self.visit("only"), 503)


if __name__ == "__main__":
    unittest.main(warnings="ignore")
