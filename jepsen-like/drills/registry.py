"""The list of drills."""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Callable
from dataclasses import dataclass

from . import scenarios, setups, steering
from .host import Host
from .world import World

Steps = Callable[[World, Host], None]
# The index of the victim, and that of the machine that leads when the drill begins.
VICTIMS = {"founder": (0, 0), "leader": (1, 1), "follower": (2, 0)}


@dataclass(frozen=True)
class Drill:
    name: str
    steps: Steps
    covers: tuple[str, ...]
    setup: Callable[[World], None]
    chain: bool
    traefik: bool

    @property
    def needs_previous(self) -> bool:
        return self.setup in (setups.previous_release, steering.previous_on_segment)


_DRILLS: dict[str, Drill] = {}


def drill(
    *covers: str, setup: Callable[[World], None] = setups.tutorial, chain: bool = True, traefik: bool = False
) -> Callable[[Steps], Steps]:
    """Registers a function of the world and the victim, which must leave three voters running.

    covers: the beginnings of the table rows and headings of the manual that it tests.
    chain: whether any other drill can follow it in the same cluster.
    traefik: whether it also runs against three independent Traefiks.
    """

    def register(steps: Steps) -> Steps:
        name = steps.__name__.replace("_", "-")
        if name in _DRILLS:
            raise ValueError(f"two drills are named {name}")
        _DRILLS[name] = Drill(name, steps, covers, setup, chain and setup is setups.tutorial, traefik)
        return steps

    return register


def load() -> dict[str, Drill]:
    for module in pkgutil.iter_modules(scenarios.__path__):
        importlib.import_module(f"{scenarios.__name__}.{module.name}")
    return dict(sorted(_DRILLS.items()))
