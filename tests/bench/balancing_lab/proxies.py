"""The configuration of each proxy: only a list of servers, or tuned for a scenario.

All proxies get the same intervals, timeouts and number of attempts. None may resend a POST that a server has received.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from .network import NAME_SERVER
from .server import HEALTH_PATH

ATTEMPTS = 4
PASSIVE_FAILURES = 3
CONNECT_TIMEOUT = PROBE_TIMEOUT = "250ms"
PROBE_INTERVAL = "500ms"
QUIET_PROBE_INTERVAL = "10s"
EJECTION_TIME = SLOW_START_TIME = "10s"


@dataclass(frozen=True)
class Tuning:
    """What an operator who expects the fault would ask for. Each proxy comes as close as its options allow."""

    probes: bool = True
    # Retries a GET that was sent. Connection failures are always retried.
    resends: bool = True
    # Removes a server after one failed request.
    ejects: bool = False
    response_timeout_ms: int = 30_000
    resolves: bool = False
    # Without reuse, a dead server shows as a failed connect, which can be retried for any method.
    # It is also the only way to make Traefik follow a name.
    reuses_connections: bool = True
    concurrency_max: int | None = None
    # A rate that stays within concurrency_max, for a proxy that can queue only by rate.
    requests_per_second_max: int | None = None
    slow_start: bool = False


@dataclass(frozen=True)
class Site:
    """Common options that a scenario adds to the defaults, instead of a Tuning."""

    sticky: bool = False
    # Retries a GET after 502, 503 or 504.
    retries: bool = False
    # Removes a server after PASSIVE_FAILURES server errors.
    checks_passively: bool = False
    # Probes HEALTH_PATH every QUIET_PROBE_INTERVAL.
    probes: bool = False

    def __str__(self) -> str:
        checks = {"passive check": self.checks_passively, "health check": self.probes}
        options = {"sticky": self.sticky, "retry": self.retries, **checks}
        return ", ".join(name for name, is_set in options.items() if is_set) or "defaults"


@dataclass(frozen=True)
class Setup:
    file: Path
    listen: str
    servers: list[str]
    site: Site
    tuning: Tuning | None
    strategy: str | None


def haproxy(setup: Setup) -> str:
    lines = ["global", "maxconn 1000", "listen app", "mode http", f"bind {setup.listen}"]
    if setup.site.sticky:
        lines += ["cookie server insert indirect dynamic", "dynamic-cookie-key app"]
    if setup.site.retries:
        lines += [f"retries {ATTEMPTS - 1}", "option redispatch", "retry-on conn-failure empty-response 502 503 504"]
        lines += ["http-request disable-l7-retry if METH_POST"]
    if setup.site.checks_passively:
        # Probes are only for the return of a server, since a successful one resets the count of errors.
        lines += [f"default-server check inter 1h fastinter {EJECTION_TIME} downinter {EJECTION_TIME} rise 1"]
        lines += [f"default-server observe layer7 error-limit {PASSIVE_FAILURES} on-error mark-down"]
    if setup.site.probes:
        lines += [f"option httpchk GET {HEALTH_PATH}"]
        lines += [f"default-server check inter {QUIET_PROBE_INTERVAL} fall 1 rise 1"]
    if tuning := setup.tuning:
        lines += [f"balance {setup.strategy}", f"retries {ATTEMPTS - 1}", "option redispatch 1"]
        lines += [f"timeout connect {CONNECT_TIMEOUT}", f"timeout server {tuning.response_timeout_ms}ms"]
        lines += ["timeout client 30s", "timeout queue 10s"]
        if not tuning.reuses_connections:
            lines += ["option http-server-close", "http-reuse never"]
        # HAProxy ejects only servers that it also probes.
        if tuning.probes or tuning.ejects:
            lines += [f"option httpchk GET {HEALTH_PATH}", f"timeout check {PROBE_TIMEOUT}"]
            lines += [f"default-server check inter {PROBE_INTERVAL} fall 1 rise 1"]
        if tuning.resends:
            lines += ["retry-on all-retryable-errors", "http-request disable-l7-retry if METH_POST"]
        if tuning.ejects:
            # 20 probes take EJECTION_TIME.
            lines += ["default-server observe layer7 error-limit 1 on-error mark-down rise 20"]
        if tuning.resolves:
            lines = ["resolvers dns", f"nameserver only {NAME_SERVER}:53", "hold valid 1s", *lines]
            lines += ["default-server resolvers dns resolve-prefer ipv4"]
        if tuning.concurrency_max:
            lines += [f"default-server maxconn {tuning.concurrency_max}"]
        if tuning.slow_start:
            lines += [f"default-server slowstart {SLOW_START_TIME} weight 100"]
    return "\n".join([*lines, *(f"server s{n} {server}" for n, server in enumerate(setup.servers)), ""])


def nginx(setup: Setup) -> str:
    """The open source version has no active health checks, queue or slow start."""
    http = [f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")]
    upstream, parameters = [], ""
    if setup.site.sticky:
        upstream += ["sticky cookie server path=/;"]
    if setup.site.retries:
        http += ["proxy_next_upstream error timeout http_502 http_503 http_504;"]
    if setup.site.checks_passively:
        # Only a status that is also retried counts as a failure.
        http += ["proxy_next_upstream error timeout http_500;"]
        parameters = f"max_fails={PASSIVE_FAILURES} fail_timeout={EJECTION_TIME}"
    if tuning := setup.tuning:
        upstream = ["zone app 1m;"] + ([] if setup.strategy == "round robin" else [f"{setup.strategy};"])
        parameters = f"max_fails={int(tuning.ejects or not tuning.resends)} fail_timeout={EJECTION_TIME}"
        http += [f"proxy_connect_timeout {CONNECT_TIMEOUT};", f"proxy_read_timeout {tuning.response_timeout_ms}ms;"]
        if not tuning.reuses_connections:
            http += ["proxy_set_header Connection close;"]
        http += ["proxy_next_upstream error timeout http_503;"]
        # `error` covers both a refused connection and a crash, so resending can only be limited.
        http += [f"proxy_next_upstream_tries {ATTEMPTS if tuning.resends else 2};"]
        if tuning.resolves:
            http += [f"resolver {NAME_SERVER} ipv6=off;"]
            parameters += " resolve"
        if rate := tuning.requests_per_second_max:
            http += [f"limit_req_zone $server_port zone=rate:1m rate={rate}r/s;", "limit_req zone=rate burst=1000;"]
    upstream += [f"server {server} {parameters};" for server in setup.servers]
    http += ["upstream app {", *upstream, "}"]
    http += [f"server {{ listen {setup.listen}; location / {{ proxy_pass http://app; }} }}"]
    process = "daemon off; master_process off; user root root; pid pid; error_log stderr; events {}"
    return "\n".join([process, "http {", "access_log off;", *http, "}", ""])


class Document:
    """The configuration that Traefik and Pontoon have in common."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.balancer: dict[str, Any] = {"servers": [{"url": f"http://{server}"} for server in setup.servers]}
        self.middlewares: dict[str, Any] = {}
        self.transport: dict[str, Any] = {}
        if setup.site.sticky:
            self.balancer["sticky"] = {"cookie": {}}
        if setup.site.retries:
            self.middlewares["retry"] = {"retry": {"attempts": ATTEMPTS, "status": ["502-504"]}}
        if setup.site.checks_passively:
            check = {"maxFailedAttempts": PASSIVE_FAILURES, "failureWindow": EJECTION_TIME}
            self.balancer["passiveHealthCheck"] = check
        if setup.site.probes:
            self.balancer["healthCheck"] = {"path": HEALTH_PATH, "interval": QUIET_PROBE_INTERVAL}
        if not (tuning := setup.tuning):
            return
        self.balancer["strategy"] = setup.strategy
        statuses = {"status": ["502-504"]} if tuning.resends else {}
        self.middlewares["retry"] = {"retry": {"attempts": ATTEMPTS, **statuses}}
        timeouts = {"dialTimeout": CONNECT_TIMEOUT, "responseHeaderTimeout": f"{tuning.response_timeout_ms}ms"}
        self.transport["forwardingTimeouts"] = timeouts
        if not tuning.reuses_connections:
            self.transport["maxIdleConnsPerHost"] = -1
        if tuning.probes:
            self.balancer["healthCheck"] = {"path": HEALTH_PATH, "interval": PROBE_INTERVAL, "timeout": PROBE_TIMEOUT}
        if tuning.ejects:
            self.balancer["passiveHealthCheck"] = {"maxFailedAttempts": 1, "failureWindow": EJECTION_TIME}

    def text(self) -> str:
        router: dict[str, Any] = {"rule": "PathPrefix(`/`)", "service": "app"}
        http: dict[str, Any] = {"routers": {"app": router}, "services": {"app": {"loadBalancer": self.balancer}}}
        if self.middlewares:
            router["middlewares"], http["middlewares"] = list(self.middlewares), self.middlewares
        if self.transport:
            self.balancer["serversTransport"], http["serversTransports"] = "app", {"app": self.transport}
        startup = {
            "global": {"checkNewVersion": False},
            "entryPoints": {"web": {"address": self.setup.listen}},
            "providers": {"file": {"filename": str(self.setup.file)}},
        }
        return json.dumps({**startup, "http": http}, indent=2)


def traefik(setup: Setup) -> str:
    document = Document(setup)
    if setup.tuning and (amount := setup.tuning.concurrency_max):
        # There is no queue, but retrying the proxy's own 429 acts as one, and is safe for a POST.
        retry = {"attempts": 100, "initialInterval": "50ms", "status": ["429"], "retryNonIdempotentMethod": True}
        document.middlewares = {"retry": {"retry": retry}, "limit": {"inFlightReq": {"amount": amount}}}
    return document.text()


def pontoon(setup: Setup) -> str:
    document = Document(setup)
    if tuning := setup.tuning:
        if not tuning.resends:
            document.balancer["automaticRetries"] = False
        if tuning.concurrency_max:
            document.balancer["concurrency"] = {"maxPerServer": tuning.concurrency_max}
        if tuning.slow_start:
            document.balancer["slowStart"] = SLOW_START_TIME
    return document.text()


@dataclass(frozen=True)
class Proxy:
    title: str
    configure: Callable[[Setup], str]
    file_name: str
    # They are followed by the file's path.
    arguments: tuple[str, ...]
    version_argument: str
    # Equally many for each proxy, since the best result counts.
    strategies: tuple[str, str, str]
    # Of an earlier release of Pontoon, for tests/previous.
    commit: str | None = None


PONTOON = Proxy("Pontoon", pontoon, "pontoon.yml", ("--configFile",), "version", ("wrr", "p2c", "leasttime"))
PROXIES = {
    "pontoon": PONTOON,
    "0.4.0": replace(PONTOON, title="0.4.0", commit="013e397"),
    "0.3.0": replace(PONTOON, title="0.3.0", commit="b62b4d8"),
    # Its balancer has only Traefik's options.
    "0.2.0": replace(PONTOON, title="0.2.0", commit="90f36d9", configure=traefik),
    "haproxy": Proxy("HAProxy", haproxy, "haproxy.cfg", ("-db", "-f"), "-v", ("roundrobin", "random", "leastconn")),
    "nginx": Proxy(
        "nginx",
        nginx,
        "nginx.conf",
        ("-e", "stderr", "-p", ".", "-c"),
        "-v",
        ("round robin", "least_conn", "least_time header inflight"),
    ),
    "traefik": Proxy("Traefik", traefik, "traefik.yml", ("--configFile",), "version", ("wrr", "p2c", "leasttime")),
}
