"""Has a cluster store what 0.4.0 has added: the state of feature level 6, and that of Docker hosts."""

from __future__ import annotations

from fixture_peer import HOST, SERVER_PORTS, Peer, router, wait
from fixture_servers import Engine

SLOW_LIMIT = {"average": 30, "burst": 30, "period": "720h", "sourceCriterion": {"requestHeaderName": "X-Session"}}


def write(peers: list[Peer], engines: list[Engine]) -> None:
    write_limited_set(peers[0])
    spend_slow_limit(peers)
    reserve_rule(peers[0], engines)
    start_local_container(peers[1], engines[1])


def write_limited_set(peer: Peer) -> None:
    token = peer.command("token create tenant --set limited --host limited.test")
    routers = router("limited", "limited")
    services = {"limited": {"loadBalancer": {"servers": [{"url": f"http://{HOST}:{SERVER_PORTS[0]}"}]}}}
    peer.api("sets/limited?wait=all", "PUT", {"http": {"routers": routers, "services": services}}, token)


def spend_slow_limit(peers: list[Peer]) -> None:
    routers = router("slow", middlewares=["slow"])
    middlewares = {"slow": {"rateLimit": SLOW_LIMIT}}
    peers[0].api("config?wait=all", "PATCH", {"http": {"routers": routers, "middlewares": middlewares}})

    def is_spent() -> bool:
        statuses = {peer.request("slow", "/", None, **{"X-Session": "spent"}).status for peer in peers * 10}
        return statuses == {429}

    wait("a spent rate limit", is_spent)


def labels(name: str, rule: str) -> dict[str, str]:
    return {
        "com.docker.compose.project": name,
        "com.docker.compose.service": "app",
        f"traefik.http.routers.{name}.rule": rule,
        f"traefik.http.routers.{name}.entryPoints": "web",
        f"traefik.http.services.{name}.loadBalancer.server.port": str(SERVER_PORTS[0]),
    }


def reserve_rule(peer: Peer, engines: list[Engine]) -> None:
    """The first peer's application displaces one of the second peer that has the same rule, and is then removed."""
    for name, engine in zip(["production", "staging"], engines):
        engine.start(name, labels(name, "PathPrefix(`/reserved`)"))
    displaced = peer.home / "data/docker-displaced.json"
    wait("a displaced router", lambda: displaced.exists() and "staging" in displaced.read_text())
    engines[0].remove("production")
    wait("a reserved rule", lambda: "rule_reserved" in str(peer.api("problems")))


def start_local_container(peer: Peer, engine: Engine) -> None:
    engine.start("tool", labels("tool", "PathPrefix(`/local`)") | {"traefik.docker.local": "true"})
    wait("the local container", lambda: peer.request("any", "/local").status == 200)
