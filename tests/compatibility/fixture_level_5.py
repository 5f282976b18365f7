"""Has a cluster store what feature level 5 has added. cluster/state/level.rs lists that."""

from __future__ import annotations

import json
import shutil
from contextlib import closing
from pathlib import Path

import mocks
from fixture_peer import CLOSED_PORT, HOST, ROUTES_PORT, SERVER_PORTS, Peer, router, wait
from fixture_servers import Engine, Source


def write(peer: Peer, engines: list[Engine]) -> dict[str, object]:
    """Returns what the operators keep."""
    # Puts a conditional restore into the log.
    peer.command("cluster backup ../early")
    peer.command("cluster restore ../early --force")
    start_containers(peer, engines)
    retain_routes(peer)
    change_members(peer)
    apply_sets(peer)
    impair_resolver(peer)
    Path("../list").write_text("192.0.2.0/25\n")
    peer.command("ban add --file ../list --name published --include-private")
    peer.command("token revoke revoked")
    banned = {"X-Forwarded-For": mocks.CROWDSEC_BANNED}
    wait("the decisions for the key file", lambda: peer.request("alias", "/", None, **banned).status == 403)
    return {"limitedToken": peer.command("token create team --set passed --host passed.test --expires 90d")}


def wait_served(peer: Peer, name: str) -> None:
    wait(f"the router for {name}.test", lambda: peer.request(name).status == 200)


def wait_problem(peer: Peer, *words: str) -> None:
    def is_listed() -> bool:
        return any(all(word in json.dumps(problem) for word in words) for problem in peer.api("problems"))

    wait(f"a problem with {words}", is_listed)


def start_containers(peer: Peer, engines: list[Engine]) -> None:
    """Two projects use one name for their routers. The first keeps it, but would not if both started at once."""
    for number, name in [(1, "wiki"), (0, "blog")]:
        labels = {
            "com.docker.compose.project": name,
            "traefik.http.routers.web.rule": f"Host(`{name}.test`)",
            "traefik.http.routers.web.entryPoints": "web",
            "traefik.http.services.web.loadBalancer.server.port": str(SERVER_PORTS[number]),
        }
        for engine in engines:
            engine.start(name, labels)
        wait_served(peer, name)


def retain_routes(peer: Peer) -> None:
    routers = router("kept") | router("returned") | router("retained")
    source = Source((HOST, ROUTES_PORT), {"/routes": {"http": {"routers": routers}}})
    wait_served(peer, "retained")
    source.responses = {}
    wait_problem(peer, "provider_error", "503")
    source.responses = {"/routes": {"http": {"routers": router("kept")}}}
    wait_problem(peer, "routes_retained")


def change_members(peer: Peer) -> None:
    with closing(Peer(peer.binary, 6)) as removed:
        wait("a fourth voter", lambda: [one["role"] for one in peer.api("cluster")["peers"]] == ["voter"] * 4)
    peer.command("cluster remove edge-6")
    shutil.rmtree(removed.home)
    peer.command("cluster demote edge-3")
    peer.command("cluster drain edge-2")


def apply_sets(peer: Peer) -> None:
    """The watch of one set has a verdict, and that of the other is still running."""
    peer.api("sets/passed?watch=8s&probe=http://passed.test/", "PUT", {"http": {"routers": router("passed")}})
    wait("a verdict", lambda: peer.api("sets/passed")["watches"][0]["state"] == "passed")
    peer.api("sets/watched?watch=1h", "PUT", {"http": {"routers": router("watched")}})


def impair_resolver(peer: Peer) -> None:
    routers = router("unreachable", entryPoints=["secure"], tls={"certResolver": "unreachable"})
    peer.api("config", "PATCH", {"http": {"routers": routers}})
    wait_problem(peer, "ca_unavailable", str(CLOSED_PORT))


def upload_file(peer: Peer, key: str) -> str:
    """Returns the sealed id."""
    form = '--a\r\nContent-Disposition: form-data; name="file"; filename="a"\r\n\r\ntext\r\n--a--\r\n'
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "multipart/form-data; boundary=a"}
    response = peer.request("files", "/v1/files", form, **headers)
    assert response.status == 200, response.text
    return str(json.loads(response.text)["id"])


def switch_without_quorum(peer: Peer) -> None:
    """Starts a stopped peer alone, which then saves a switch of maintenance in its data directory."""
    peer.start()
    wait_served(peer, "reopened")
    peer.api("maintenance/reopened@cluster", "PUT")
    wait("the saved switch", (peer.home / "data/pending-maintenance").exists)
    peer.close()
