"""What a drill acts on: machines, services and sites, with the steps that operators have in common."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

from kit.waits import Failure

from .common import WORK, require, say, wait
from .host import ROUTES, Host
from .machine import create_networks
from .services import Authority, Endpoint, Redis, start_services
from .sites import CERTIFICATE, KEY, Site, Source, document, named_files, portable_sites
from .visitors import SESSIONS_UNAVAILABLE, Visitors

CURRENT, PREVIOUS, TRAEFIK = (WORK / name / "pontoon" for name in ["current", "previous", "traefik"])
# Long enough for a poll, the providers' throttle and a tour of the visitors.
WATCH_SECONDS = 5


class World:
    def __init__(self, binary: Path) -> None:
        create_networks()
        start_services()
        self.authority, self.endpoint, self.redis = Authority(), Endpoint(), Redis()
        self.sites = {site.name: site for site in portable_sites()}
        self.visitors = Visitors(self.sites, self.authority.trust)
        # The fourth machine is the spare.
        self.machines = [Host(number, binary) for number in range(1, 5)]
        self.hosts, self.spare = self.machines[:3], self.machines[3]
        self.is_cluster = binary != TRAEFIK
        # The longest time that an edit took while one machine had lost its source.
        self.handover_seconds = 0.0
        # The time from a fault until visitors were served again, by the way in which they find a machine.
        self.recovery_seconds: dict[str, float] = {}
        self.authority.validate_at(self.hosts[0].public)
        for host in self.machines:
            self.visitors.follow(host)

    def others(self, host: Host) -> list[Host]:
        return [other for other in self.hosts if other is not host]

    def other(self, host: Host) -> Host:
        return self.others(host)[0]

    def running(self) -> list[Host]:
        return [host for host in self.hosts if host.process]

    def isolated(self, host: Host) -> AbstractContextManager[None]:
        return host.cut_from(*(other.private for other in self.others(host)))

    def start(self, hosts: Sequence[Host]) -> None:
        for host in hosts:
            host.launch()
        for host in hosts:
            host.wait_ready()

    def starting_with(self, host: Host) -> list[Host]:
        return [host, *self.others(host)]

    def use_token(self, token: str) -> None:
        for host in self.machines:
            host.environment["PONTOON_TOKEN"] = token

    # Membership

    def leader(self, among: Sequence[Host] = ()) -> Host:
        hosts = among or self.running()

        def agreed() -> Host | None:
            names = {status.get("quorum") and status.get("leader") for status in map(Host.status, hosts)}
            return next((host for host in hosts if names == {host.name}), None)

        return wait(f"{', '.join(host.name for host in hosts)} follow one of them", agreed)

    def elect(self, host: Host) -> None:
        if self.is_cluster and self.leader() is not host:
            say(f"{host.name} is made the leader")
            wait(f"{host.name} leads", lambda: host.succeeds(f"pontoon cluster transfer {host.name}"))

    def wait_members(self, voters: Sequence[Host] = (), learners: Sequence[Host] = ()) -> None:
        voters = voters or self.hosts
        roles = sorted([(host.name, "voter") for host in voters] + [(host.name, "learner") for host in learners])

        def agree() -> bool:
            self.visitors.require_satisfied()
            return all(host.roles() == roles for host in voters)

        wait(f"the members are {roles}", agree)

    def invitation(self, member: Host, options: str = "") -> str:
        return join_commands(member.run(f"pontoon cluster token {options}"))[0]

    def join(self, host: Host, command: str) -> None:
        host.run(command)
        if PREVIOUS.exists() and host.binary.samefile(PREVIOUS):
            # That release leaves the files to the operator.
            self.deploy_all(host)
        host.launch()

    def name_spare(self) -> str:
        """Gives the spare a name that no removed member has."""
        self.spare.rename(f"edge-{int(self.spare.name.removeprefix('edge-')) + 1}")
        return self.spare.name

    def retire_spare(self) -> None:
        self.spare.wait_ready()
        self.watch(0)
        with self.spare.exiting():
            self.spare.run("pontoon cluster leave")
        self.spare.reinstall()

    # Sites

    def deploy(self, *hosts: Host) -> None:
        """Writes the route files that differ."""
        files = {site.name: document([site]) for site in self.sites.values() if site.source is Source.FILES}
        files["tls"] = {"tls": {"certificates": [{"certFile": CERTIFICATE, "keyFile": KEY}]}}
        for host in hosts:
            for name, routes in files.items():
                path, text = f"{ROUTES}/{name}.yml", json.dumps(routes)
                if not routes:
                    host.path(path).unlink(missing_ok=True)
                elif not host.path(path).exists() or host.read(path) != text:
                    say(f"{host.name} gets {path}")
                    host.write(path, text)

    def deploy_all(self, host: Host) -> None:
        for path, text in named_files().items():
            host.write(path, text)
        self.deploy(host)

    def publish(self, source: Source, hosts: Sequence[Host] = ()) -> None:
        hosts = hosts or self.running()
        routes = document(site for site in self.sites.values() if site.source is source)
        if source is Source.FILES:
            self.deploy(*hosts)
        elif source is Source.HTTP:
            self.endpoint.document = routes
        elif source is Source.REDIS:
            self.redis.store(routes)
        else:
            hosts[0].write("routes.json", json.dumps(routes))
            command = "pontoon config put routes.json"
            wait(f"{hosts[0].name} accepts `{command}`", lambda: hosts[0].succeeds(command))

    def expect(self, name: str, version: int | None = None) -> None:
        """From now on, visitors also accept this version of a site; by default the next one."""
        site = self.sites[name]
        site.version = site.version + 1 if version is None else version
        if site.accepted:
            site.accepted |= {site.content}
        say(f"{name}.test changes to {site.content}")

    def wait_served(self, *names: str, at: Sequence[Host] = ()) -> None:
        """Waits for the newest versions. Unless machines are named, visitors then accept no other."""
        for site in [self.sites[name] for name in names or self.sites]:
            for host in at or self.running():
                try:
                    wait(f"{host.name} serves {site.content}", partial(self._serves, host, site))
                except Failure as failure:
                    raise Failure(f"{failure}; visitors get {self.visitors.visit(host, site)!r}") from None
            if not at:
                site.accepted = frozenset([site.content])

    def _serves(self, host: Host, site: Site) -> bool:
        if self.is_cluster:
            self.visitors.require_satisfied()
        return self.visitors.visit(host, site) == site.content

    def edit(self, *names: str, at: Sequence[Host] = ()) -> None:
        """Changes sites at their sources, and waits until these machines, or all that run, serve the change."""
        for name in names:
            self.expect(name)
            self.publish(self.sites[name].source, at)
        self.wait_served(*names, at=at)

    def add(self, site: Site) -> None:
        self.sites[site.name] = site
        self.publish(site.source)
        self.wait_served(site.name)

    def delete(self, name: str) -> None:
        self.expect(name, 0)
        self.publish(self.sites[name].source)
        self.wait_served(name)
        self.sites.pop(name).accepted = frozenset()

    def log_in(self, host: Host) -> dict[str, str]:
        return wait(f"a user logs in at {host.name}", lambda: self.visitors.log_in(host))

    @contextmanager
    def outage(self, *names: str) -> Iterator[None]:
        """The manual says that these sites, or all, are down during the block. They must stay protected."""
        for name in names or self.sites:
            self.sites[name].accepted = frozenset()
        yield
        self.wait_served(*names)

    @contextmanager
    def behind(self, *hosts: Host) -> Iterator[None]:
        """These peers know that they miss writes, perhaps a logout, so they may reject sessions."""
        with self.tolerating("login", SESSIONS_UNAVAILABLE, *hosts):
            yield
            for host in hosts:
                host.wait_ready()
            self.wait_served()

    @contextmanager
    def tolerating(self, name: str, rejection: str, *hosts: Host) -> Iterator[None]:
        """The manual says that the guard of this site fails closed on these machines during the block."""
        self.visitors.tolerated = {(host, name): rejection for host in hosts}
        yield
        self.wait_served(name)
        self.visitors.tolerated = {}

    # Verdicts

    def watch(self, seconds: float = WATCH_SECONDS) -> None:
        """Gives a wrong change the time to reach the visitors."""
        time.sleep(seconds)
        for host in self.machines:
            self.visitors.tour(host)
        if self.is_cluster:
            self.visitors.require_satisfied()

    def require_healthy(self, victim: Host) -> None:
        """The end of every drill: all machines vote and serve, and every source can still change its site."""
        for host in self.hosts:
            host.wait_ready()
        if self.is_cluster:
            self.wait_members()
        self.wait_served()
        self.watch(3)
        self.edit(*(name for name in ["api", "files", "http", "redis"] if name in self.sites))
        if self.is_cluster:
            self.log_in(victim)
        self.watch(0)


def join_commands(output: str) -> list[str]:
    commands = re.findall(r"pontoon join pj\S+", output)
    require(commands, f"no join command in: {output}")
    return commands
