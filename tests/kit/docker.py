"""The documents of Docker's API, for `sources.Docker` and for mocks that must listen at a particular address."""

from collections.abc import Iterable
from typing import Any

Json = dict[str, Any]


def container(name: str, labels: dict[str, str], address: str, network: str = "bridge", created: int = 0) -> Json:
    """A running container, as the engine lists it. Its name is also its ID."""
    return {
        "Id": name,
        "Names": [f"/{name}"],
        "Created": created,
        "State": "running",
        "Labels": labels,
        "HostConfig": {"NetworkMode": "default"},
        "NetworkSettings": {"Networks": {network: {"IPAddress": address}}},
    }


def resources(containers: Iterable[Json], networks: Iterable[Json] = ()) -> Json:
    """The engine's responses, by path."""
    found: Json = {"/containers/json": list(containers), "/networks": list(networks)}
    for it in found["/containers/json"]:
        inspected = {"Name": it["Names"][0], "Created": "", "State": {"Status": "running"}, "Config": it}
        found[f"/containers/{it['Id']}/json"] = it | inspected
    return found
