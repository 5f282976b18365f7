"""A rolling upgrade from the previous release, while containers come and go on all three hosts."""

import collections
import contextlib
import hashlib
import http.client
import itertools
import json
import os
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from case import DEADLINE_SECONDS
from docker_hosts import GUARD, Hosts
from kit import harness
from kit.needs import needs

TOKEN = "token-of-the-tests"


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Upgrade(Hosts):
    def test_deploys_and_removals_reach_old_and_new_peers_under_either_leader(self):
        self.engines, self.serials = self.prepare("eachPeer"), itertools.count()
        self.enable_operations()
        self.shops = [self.deploy(engine, "shop") for engine in self.engines]
        for engine in self.engines:
            self.deploy(engine, "private", GUARD)
        with mock.patch.object(harness, "PROGRAM", os.environ["PONTOON_TEST_PREVIOUS"]):
            self.start()
        self.serves("shop", *self.shops)
        self.serves("private", 403)
        with self.traffic():
            # Peer 0 is upgraded first and peer 2 last, each while it leads.
            self.elect(0)
            for upgraded, leaders in [(0, [2, 0]), (1, [0, 2]), (2, [2])]:
                self.upgrade(self.peers[upgraded])
                for leader in leaders:
                    self.elect(leader)
                    for host in [0, 2]:
                        self.step = f"{upgraded + 1} upgraded, peer {leader} leads, host {host} deploys"
                        print(self.step)
                        self.change_containers(host)
        self.until(self.problems, {})

    def enable_operations(self):
        (self.root / "tokens").write_text(f"tests admin sha256:{hashlib.sha256(TOKEN.encode()).hexdigest()}\n")
        for file in [peer.home / "pontoon.yml" for peer in self.peers]:
            startup = json.loads(file.read_text())
            startup["api"] |= {"writable": True, "tokenFile": "../tokens"}
            file.write_text(json.dumps(startup | {"ping": {}}))

    def elect(self, number):
        command = [harness.PROGRAM, "cluster", "transfer", f"edge-{number}", "--api", f"http://{self.peers[0].api}"]

        def transfer():
            subprocess.run(command, env=os.environ | {"PONTOON_TOKEN": TOKEN}, stdout=subprocess.DEVNULL, check=False)
            return self.leader()

        self.step = f"peer {number} becomes the leader"
        self.until(transfer, number)

    def upgrade(self, peer):
        self.step = f"{peer.home.name} is upgraded"
        with self.in_rotation[peer]:
            peer.process.terminate()
            peer.process.wait(DEADLINE_SECONDS)
            self.start(peer)
            self.until(lambda: harness.call(peer.api, "GET", "/ready").status, 200)
        self.serves("shop", *self.shops)

    def deploy(self, engine, site, labels=None):
        name = f"{site}{next(self.serials)}"
        engine.run(name, site, labels)
        return name

    def change_containers(self, host):
        """Replaces the host's replica, and adds and removes a site that only this host has."""
        engine = self.engines[host]
        engine.remove(self.shops[host])
        self.shops[host] = self.deploy(engine, "shop")
        wiki = self.deploy(engine, "wiki")
        self.serves("shop", *self.shops)
        self.serves("wiki", wiki)
        engine.remove(wiki)
        self.serves("wiki", 404)

    @contextlib.contextmanager
    def traffic(self):
        """No request may fail or pass the guard, at any peer but the one that is restarting."""
        self.in_rotation, self.step = {peer: threading.Lock() for peer in self.peers}, "start"
        done, failures = threading.Event(), collections.Counter()

        def keep_visiting(peer):
            for visits, (site, expected) in enumerate(itertools.cycle([("shop", "shop"), ("private", "403")])):
                if done.wait(0.02):
                    return visits
                with self.in_rotation[peer]:
                    try:
                        outcome = str(self.visit(peer, site))
                    except (OSError, http.client.HTTPException) as error:
                        outcome = repr(error)
                if not outcome.startswith(expected):
                    failures[f"{self.step}: {peer.home.name} gives {outcome} for {site}"] += 1

        with ThreadPoolExecutor(len(self.peers)) as pool:
            visits = pool.map(keep_visiting, self.peers)
            try:
                yield
            finally:
                done.set()
        self.assertTrue(all(visits))
        self.assertFalse(failures)


if __name__ == "__main__":
    unittest.main()
