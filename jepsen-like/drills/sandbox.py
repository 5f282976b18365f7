"""Runs one job as the first process of new network, mount and PID namespaces, so that all of it ends with the job."""

from __future__ import annotations

import json
import os
import random
import shlex
import subprocess
import sys
import time
import traceback
from dataclasses import asdict, dataclass, field
from pathlib import Path

from kit.processes import shell
from kit.waits import Failure

from . import registry, setups
from .common import WORK, require, say
from .world import CURRENT, TRAEFIK, World

CHAIN = "chain"
TIMEOUT_SECONDS = 15 * 60


@dataclass
class Job:
    drill: str
    victim: str
    # Paths of `current`, `previous` and `traefik`. If the last one is given, it is tested instead of Pontoon.
    binaries: dict[str, str]
    seed: int = 0
    minutes: float = 0
    # What a chain chooses from.
    links: list[str] = field(default_factory=list)


@dataclass
class Outcome:
    failure: str = ""
    complaints: dict[str, int] = field(default_factory=dict)
    visits: int = 0
    handover_seconds: float = 0
    drills: int = 0
    recovery_seconds: dict[str, float] = field(default_factory=dict)


def run(job: Job, directory: Path) -> Outcome:
    """Leaves the transcript and the logs in `directory`."""
    directory.mkdir(parents=True)
    isolation = "setpriv --pdeathsig=KILL unshare --net --mount --pid --mount-proc --kill-child"
    command = [*isolation.split(), sys.executable, "-B", "-m", __name__, json.dumps(asdict(job))]
    timeout = TIMEOUT_SECONDS + 60 * job.minutes
    with (directory / "transcript").open("w") as log:
        try:
            subprocess.run(
                command, cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=timeout, check=True
            )
        except subprocess.TimeoutExpired:
            return Outcome(f"the drill did not end within {timeout:.0f} s")
        except subprocess.CalledProcessError as error:
            return Outcome(f"the sandbox exited with {error.returncode}")
    return Outcome(**json.loads((directory / "outcome.json").read_text()))


def perform(world: World, drill: registry.Drill, victim: int, leader: int) -> None:
    host = world.hosts[victim]
    if world.running():
        world.elect(world.hosts[leader])
    say(f"=== {drill.name}: the victim is {host.name}, the leader {world.hosts[leader].name}")
    drill.steps(world, host)
    if world.sites:
        say("=== everything must work again")
        world.require_healthy(host)


def execute(job: Job, world: World, outcome: Outcome) -> None:
    drills = registry.load()
    if job.drill != CHAIN:
        (drills[job.drill].setup if world.is_cluster else setups.independent_traefiks)(world)
        perform(world, drills[job.drill], *registry.VICTIMS[job.victim])
        return
    setups.tutorial(world)
    chance, end = random.Random(job.seed), time.monotonic() + 60 * job.minutes
    chainable = [drills[name] for name in job.links]
    remaining: list[registry.Drill] = []
    while time.monotonic() < end:
        remaining = remaining or chance.sample(chainable, len(chainable))
        perform(world, remaining.pop(), chance.randrange(3), chance.randrange(3))
        outcome.drills += 1


def main(job: Job) -> None:
    require(os.getpid() == 1, "a drill changes mounts and links: start it with jepsen-like/drills/run")
    os.umask(0o022)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    shell(f"mount -t tmpfs -o mode=755 drill {WORK.parent}")
    for name, path in job.binaries.items():
        # The service's user may have no access to the directory of the binary.
        target = WORK / name / "pontoon"
        shell(f"mkdir -p {target.parent}; touch {target}; mount --bind -o ro {shlex.quote(path)} {target}")
    world, outcome = World(TRAEFIK if TRAEFIK.exists() else CURRENT), Outcome()
    try:
        execute(job, world, outcome)
        require(world.visitors.visits, "there were no visitors")
    except (Failure, subprocess.TimeoutExpired) as failure:
        outcome.failure = str(failure)
        traceback.print_exc()
        for host in world.running():
            status = host.attempt("pontoon cluster status").stdout if world.is_cluster else ""
            say(f"{host.name}: /ready: {host.get('/ready').body}\n{status}{host.problems()}")
    outcome.complaints, outcome.visits = dict(world.visitors.complaints()), world.visitors.visits
    outcome.handover_seconds = world.handover_seconds
    outcome.recovery_seconds = world.recovery_seconds
    Path("outcome.json").write_text(json.dumps(asdict(outcome)))
    # The kernel ends the other processes. An orderly exit would race with the threads that still use them.
    os._exit(0)


if __name__ == "__main__":
    main(Job(**json.loads(sys.argv[1])))
