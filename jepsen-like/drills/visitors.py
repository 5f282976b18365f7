"""The judge: visitors who request every site from every machine, over the public link."""

from __future__ import annotations

import ssl
import threading
import time
import traceback
from collections import Counter

from kit import oidc

from .common import require, say
from .host import Host
from .sites import NOT_FOUND, Site
from .web import Request, Response

PAUSE_SECONDS = 2.0
SESSIONS_UNAVAILABLE = "503 the session store is unavailable; try again shortly\n"


class Visitors:
    def __init__(self, sites: dict[str, Site], trust: ssl.SSLContext) -> None:
        self._sites, self._trust = sites, trust
        self._lock = threading.Lock()
        self._complaints: Counter[str] = Counter()
        self.visits = 0
        # See `World.tolerating`.
        self.tolerated: dict[tuple[Host, str], str] = {}

    def follow(self, host: Host) -> None:
        def loop() -> None:
            try:
                while True:
                    self.tour(host)
                    time.sleep(PAUSE_SECONDS)
            except Exception:
                self._complain(f"the visitor of {host.name} has crashed: {traceback.format_exc()}")

        threading.Thread(target=loop, daemon=True).start()

    def tour(self, host: Host) -> None:
        """A machine that was ready once must serve until it is stopped. It must protect pages even before that."""
        process = host.process
        if not process:
            return
        must_serve = host.is_visited and (host.serving is process or host.is_ready())
        for site in list(self._sites.values()):
            for intruder in list(site.intruders):
                response = self.request(host, site, intruder.headers, source=intruder.address)
                if response.status == 200:
                    self._complain(f"{host.name} shows {site.name}.test to {intruder.who}")
            accepted = site.accepted
            if not must_serve or not accepted:
                continue
            if rejection := self.tolerated.get((host, site.name)):
                accepted |= {rejection}
            seen = self.visit(host, site)
            if host.process is process and host.is_visited and site.accepted:
                self.visits += 1
                if seen not in accepted | site.accepted:
                    self._complain(f"{host.name} serves {site.name}.test with {seen!r}, not {' or '.join(accepted)}")

    def request(self, host: Host, site: Site, headers: dict[str, str], path: str = "/", source: str = "") -> Response:
        scheme, trust = ("http", None) if site.tls is None else ("https", self._trust)
        return Request(f"{scheme}://{site.name}.test{path}", headers, None, trust, source).send(host.public)

    def visit(self, host: Host, site: Site) -> str:
        response = self.request(host, site, site.credentials)
        return {200: response.body, 404: NOT_FOUND}.get(response.status, f"{response.status} {response.body[:120]}")

    def log_in(self, host: Host) -> dict[str, str] | None:
        """Returns the headers of a new session."""
        site, navigation = self._sites["login"], {"Accept": "text/html", "Sec-Fetch-Mode": "navigate"}
        redirect = self.request(host, site, navigation)
        if not redirect.values("location"):
            return None
        path = oidc.callback(redirect.values("location")[0])
        callback = self.request(host, site, {**navigation, **cookies(redirect)}, path)
        return cookies(callback) if callback.values("location") else None

    def complaints(self) -> Counter[str]:
        with self._lock:
            return self._complaints.copy()

    def require_satisfied(self) -> None:
        require(not self.complaints(), "visitors have complained")

    def _complain(self, complaint: str) -> None:
        with self._lock:
            if complaint not in self._complaints:
                say(f"VISITOR: {complaint}")
            self._complaints[complaint] += 1


def cookies(response: Response) -> dict[str, str]:
    pairs = (value.partition(";")[0] for value in response.values("set-cookie"))
    return {"Cookie": "; ".join(pair for pair in pairs if not pair.endswith("="))}
