"""The events of `twins.py`, and what the manual's rules for Docker hosts allow after them. It does no I/O."""

import base64
import hashlib
import itertools
import random
from dataclasses import dataclass

HOSTS = range(3)
PUBLIC, APP_PORT = "192.0.2", 3000
# Their addresses. Each logs in with its own name as the password.
VISITORS = {"alice": f"{PUBLIC}.100", "bob": f"{PUBLIC}.101", "stranger": f"{PUBLIC}.101"}
USERS = ["alice", "bob"]
FILE_MIDDLEWARES = {
    "secure-headers": {"headers": {"frameDeny": True}},
    "staff": {"ipAllowList": {"sourceRange": [VISITORS["bob"]]}},
}
# What visitors request: a host and a path, or the TCP entry point.
SITES = ["shop/", "shop/api", "www.shop/", "blog/", "wiki/", "any/tool", "tcp"]


@dataclass(frozen=True)
class Project:
    """A Compose project. Those with the same rule replace each other on a host."""

    router: str
    rule: str
    sites: tuple[str, ...]


PROJECTS = {
    "shop": Project("shop", "Host(`shop`)", ("shop/", "shop/api")),
    "outlet": Project("outlet", "Host(`shop`)", ("shop/", "shop/api")),
    "api": Project("orders", "Host(`shop`) && PathPrefix(`/api`)", ("shop/api",)),
    "blog": Project("blog", "Host(`blog`)", ("blog/",)),
    "wiki": Project("wiki", "Host(`wiki`)", ("wiki/",)),
    "prod": Project("db", "HostSNI(`*`)", ("tcp",)),
    "staging": Project("db", "HostSNI(`*`)", ("tcp",)),
    "metrics": Project("tool", "PathPrefix(`/tool`)", ("any/tool",)),
    "backups": Project("tool", "PathPrefix(`/tool`)", ("any/tool",)),
    # Defines the middleware `auth`, for the user that its version names.
    "proxy": Project("proxy", "Host(`proxy`)", ()),
}


def password(user):
    return f"{user}:{{SHA}}{base64.b64encode(hashlib.sha1(user.encode()).digest()).decode()}"


@dataclass(frozen=True)
class Version:
    """A variant of a project's labels. `{}` is the project."""

    middleware: str = ""
    # The option and its value, if the container itself defines the middleware.
    definition: tuple[str, ...] = ()
    admits: tuple[str, ...] = tuple(VISITORS)
    # The status of a valid guard.
    rejection: int = 0


VERSIONS = {
    "plain": Version(),
    "www": Version(),
    "local": Version(),
    "headers": Version("secure-headers@file"),
    "staff": Version("staff@file", (), ("bob", "stranger"), 403),
    "office": Version("{}-office", ("ipallowlist.sourcerange", VISITORS["alice"]), ("alice",), 403),
    **{user: Version("{}-login", ("basicauth.users", password(user)), (user,), 401) for user in USERS},
    # Whom it admits depends on the project `proxy`.
    "auth": Version("auth", (), (), 401),
    "typo": Version("secure-header@file", (), ()),
    "undefined": Version("missing", (), ()),
    "bad-range": Version("{}-office", ("ipallowlist.sourcerange", "office"), ()),
    "dead-login": Version("{}-forward", ("forwardauth.address", "http://127.0.0.1:1/"), (), 500),
}
MISTAKES = ["typo", "undefined", "bad-range", "dead-login", "plain broken", "www broken", "headers broken"]
START = [
    *(f"deploy {host} {project} plain" for host in HOSTS for project in ["shop", "blog"]),
    *["deploy 0 proxy alice", "deploy 1 proxy bob", "deploy 0 wiki auth"],
    *["deploy 0 prod plain", "deploy 0 metrics plain"],
]


@dataclass(eq=False)
class Container:
    serial: int
    host: int
    project: str
    version: str
    # It responds with 500.
    is_broken: bool
    # The user of the last `auth` that its own host has defined during its life.
    own_user: str = ""

    def __repr__(self):
        return f"{self.project}-{self.version}{'-broken' * self.is_broken}-{self.serial}-on-{self.host}"

    @property
    def rule(self):
        return PROJECTS[self.project].rule + " || Host(`www.shop`)" * (self.version == "www")

    @property
    def sites(self):
        return PROJECTS[self.project].sites + ("www.shop/",) * (self.version == "www")

    def labels(self):
        name, version = PROJECTS[self.project].router, VERSIONS[self.version]
        protocol, entry_point = ("tcp", "tcp") if "tcp" in self.sites else ("http", "web")
        router = f"{protocol}.routers.{name}"
        labels = {
            f"{router}.rule": self.rule,
            f"{router}.entrypoints": entry_point,
            f"{protocol}.services.{name}.loadbalancer.server.port": str(APP_PORT),
        }
        if self.project == "proxy":
            labels[f"{router}.service"] = "noop@internal"
            labels["http.middlewares.auth.basicauth.users"] = password(self.version)
        elif self.version == "local":
            labels["docker.local"] = "true"
        elif middleware := version.middleware.format(self.project):
            labels[f"{router}.middlewares"] = middleware
            if version.definition:
                option, value = version.definition
                labels[f"http.middlewares.{middleware}.{option}"] = value
        return labels


class Model:
    def __init__(self, local_first=False):
        self.local_first = local_first
        self.containers, self.serials = [], itertools.count(1)
        self.off, self.isolated, self.full = set(), set(), set()
        # For each peer, the containers that it may believe to exist.
        self.known = {host: set() for host in HOSTS}
        for event in START:
            self.apply(event)

    def running(self):
        return [host for host in HOSTS if host not in self.off]

    def on_host(self, host):
        return [it for it in self.containers if it.host == host]

    def followed_by(self, peer):
        """The hosts whose changes must reach this peer: its own always, and the others through a quorum."""
        quorum = set(self.running()) - self.isolated - self.full
        return quorum if peer in quorum else {peer}

    def apply(self, event):
        """An event is `KIND HOSTS [PROJECT [VERSION [broken]]]`, with one digit for each host."""
        kind, digits, *words = event.split()
        hosts = set(map(int, digits))
        if kind in ("deploy", "remove"):
            rule = PROJECTS[words[0]].rule
            self.containers = [
                it for it in self.containers if it.host not in hosts or PROJECTS[it.project].rule != rule
            ]
            if kind == "deploy":
                self.containers += [Container(next(self.serials), it, *words[:2], "broken" in words) for it in hosts]
        elif kind not in ("reboot", "readdress"):
            changes = {
                "off": self.off.update,
                "on": self.off.difference_update,
                "isolate": self.isolated.update,
                "reconnect": self.isolated.difference_update,
                "fill": self.full.update,
                "free": self.full.difference_update,
            }
            changes[kind](hosts)
        for it in self.containers:
            it.own_user = next(iter(users(self.on_host(it.host))), it.own_user)
        for peer, known in self.known.items():
            self.known[peer] = {it for it in known if it.host not in self.followed_by(peer)} | set(self.containers)
        return kind, hosts

    def admitted(self, container):
        """The visitors whom the container's own labels let in."""
        if container.version != "auth":
            return set(VERSIONS[container.version].admits)
        # Another host's `auth` stands in for a vanished one only if it is identical.
        defined = users(set().union(*self.known.values()))
        return defined & {container.own_user} if container.own_user else defined

    def may_reject(self, peer, container, visitor):
        """Whether the container has a guard that, as far as the peer knows, is valid and rejects the visitor."""
        if container.version != "auth":
            return visitor not in self.admitted(container)
        is_current = container.host in self.followed_by(peer)
        return bool((self.admitted(container) if is_current else users(self.known[peer])) - {visitor})

    def allows(self, own, site, visitor, outcomes):
        """Whether a peer may give these outcomes, containers or statuses, where its twin serves `own`."""
        others = [it for it in self.known[own.host] if it.host != own.host]
        replicas = [it for it in others if it.project == own.project]
        # The default priority is the length of the rule.
        rivals = [it for it in others if it not in replicas and site in it.sites and len(it.rule) > len(own.rule)]
        added_guards = {
            VERSIONS[it.version].rejection
            for it in replicas
            if VERSIONS[it.version].middleware != VERSIONS[own.version].middleware
            and self.may_reject(own.host, it, visitor)
        }
        if own.version == "local" or self.local_first:
            replicas = []
        if self.local_first:
            added_guards = set()

        def is_right(outcome):
            if not isinstance(outcome, Container):
                return outcome in added_guards or (bool(rivals) and isinstance(outcome, int))
            return outcome in rivals or (outcome in [own, *replicas] and not outcome.is_broken)

        identical = [it for it in replicas if it.version == own.version]
        return any(map(is_right, outcomes)) and all(is_right(it) or it in identical for it in outcomes)

    def common_sites(self):
        return [site for site in SITES if {it.host for it in self.containers if site in it.sites} == set(HOSTS)]


def users(containers):
    return {it.version for it in containers if it.project == "proxy"}


def choose_release(chance):
    project = chance.choice([*PROJECTS, "shop", "shop", "shop", "shop", "blog", "wiki", "proxy"])
    if project == "proxy":
        return f"proxy {chance.choice(USERS)}"
    if "tcp" in PROJECTS[project].sites:
        return f"{project} {chance.choice(['plain', 'plain', 'local', 'plain broken'])}"
    correct = ["plain", "plain", "auth", *(it for it in VERSIONS if it not in MISTAKES)]
    versions = MISTAKES if chance.random() < 0.35 else correct
    return f"{project} {chance.choice([it for it in versions if project == 'shop' or 'www' not in it])}"


def generate(seed, length):
    """A longer sequence begins with the shorter one of the same seed."""
    chance, model, events = random.Random(seed), Model(), []
    release = "shop plain"
    for _ in range(length):
        running = model.running()
        host, everyone = chance.choice(running), "".join(map(str, running))
        # A release often goes on to another host.
        candidate = release if chance.random() < 0.3 else choose_release(chance)
        weights = {
            f"deploy {host} {candidate}": 16,
            **{f"remove {host} {it.project}": 1.2 for it in model.on_host(host)},
            f"readdress {host}": 2,
            f"reboot {host}": 1.5,
            f"reboot {everyone}": 0.5,
            f"off {host}": 2 * (len(running) > 1),
            f"isolate {host}": 1.5 * (not model.isolated),
            "isolate 012": 1.5 * (not model.isolated),
            f"fill {host}": 2 * (host not in model.full),
            **{f"on {it}": 6 for it in sorted(model.off)},
            **{f"free {it}": 6 for it in sorted(model.full)},
            "reconnect 012": 8 * bool(model.isolated),
        }
        events += chance.choices(list(weights), list(weights.values()))
        if model.apply(events[-1])[0] == "deploy":
            release = candidate
    return events
