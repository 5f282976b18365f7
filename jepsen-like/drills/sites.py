"""Sites: their routes, and what a visitor must get from each."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum, auto

from kit.oidc import CLIENT_ID, CLIENT_SECRET

from .common import WORK
from .host import ETC
from .services import ISSUER, UPSTREAM, Document

ACME = {"certResolver": "letsencrypt"}
CA_FILE, CERTIFICATE, KEY, USERS = (f"{ETC}/{name}" for name in ["ca.pem", "tls/site.pem", "tls/site.key", "users"])
NOT_FOUND = "404"


class Source(Enum):
    FILES = auto()
    API = auto()
    HTTP = auto()
    REDIS = auto()


@dataclass
class Intruder:
    """A visitor who must never get the page."""

    who: str
    headers: dict[str, str] = field(default_factory=dict)
    address: str = ""


@dataclass
class Site:
    name: str
    source: Source
    tls: Document | None = None
    guard: Document | None = None
    credentials: dict[str, str] = field(default_factory=dict)
    intruders: list[Intruder] = field(default_factory=list)
    # 0 if the site is deleted.
    version: int = 1
    # What visitors may get: two contents while an edit spreads, and anything before the site is announced.
    accepted: frozenset[str] = frozenset()
    health_check: Document | None = None

    @property
    def content(self) -> str:
        """The route adds this prefix, and the upstream responds with the path that it gets."""
        return f"/{self.name}/{self.version}/" if self.version else NOT_FOUND


def document(sites: Iterable[Site]) -> Document:
    routers: Document = {}
    middlewares: Document = {}
    services: Document = {}
    for site in (site for site in sites if site.version):
        chain = {f"{site.name}-guard": site.guard} if site.guard else {}
        chain[site.name] = {"addPrefix": {"prefix": site.content.rstrip("/")}}
        entry = {"entryPoints": ["web"]} if site.tls is None else {"entryPoints": ["websecure"], "tls": site.tls}
        routers[site.name] = {"rule": f"Host(`{site.name}.test`)", "service": site.name, "middlewares": [*chain]}
        routers[site.name].update(entry)
        middlewares.update(chain)
        services[site.name] = {"loadBalancer": {"servers": [{"url": f"http://{UPSTREAM}"}]}}
        if site.health_check:
            services[site.name]["loadBalancer"]["healthCheck"] = site.health_check
    return {"http": {"routers": routers, "middlewares": middlewares, "services": services}} if routers else {}


def named_files() -> dict[str, str]:
    """The files that the startup configuration and the routes refer to."""
    return {
        CA_FILE: (WORK / "ca.pem").read_text(),
        CERTIFICATE: (WORK / "site.pem").read_text(),
        KEY: (WORK / "site.key").read_text(),
        USERS: f"ann:{{SHA}}{base64.b64encode(hashlib.sha1(b'right').digest()).decode()}\n",
    }


def portable_sites() -> list[Site]:
    """Those that Traefik can serve, too."""
    password = {"Authorization": f"Basic {base64.b64encode(b'ann:right').decode()}"}
    return [
        Site("files", Source.FILES, tls={}),
        Site("password", Source.FILES, None, {"basicAuth": {"usersFile": USERS}}, password, [Intruder("a stranger")]),
        Site("http", Source.HTTP),
        Site("redis", Source.REDIS),
    ]


def api_sites() -> list[Site]:
    client = {"issuer": f"http://{ISSUER}", "clientId": CLIENT_ID, "clientSecret": CLIENT_SECRET}
    login = {"plugin": {"oidc": {**client, "redirectUrl": "/callback", "logoutUrl": "/logout"}}}
    return [Site("api", Source.API, ACME), Site("login", Source.API, guard=login, intruders=[Intruder("a stranger")])]
