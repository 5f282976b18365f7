"""`pontoon upgrade`, with a mock of systemd's notification socket, and the package's script that calls it."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kit import harness
from login_support import Provider, User
from support import APP, Case, app, eventually, request

BINARY = os.path.abspath(harness.PROGRAM)
WEBSOCKET = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a2V5"}
# Speaks version 1 of the protocol until it has the store, and then hangs.
HANGS_WITH_THE_STORE = r"""
printf '\0\0\0\055{"type":"hello","versions":[1],"release":"9"}\0\0\0\023{"type":"prepared"}' >&0
exec sleep 600"""


def is_running(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"


class Upgrades(Case):
    """The first peer is the one that is upgraded."""

    STARTUP = {**Case.STARTUP, "log": {"level": "INFO"}, "upgrade": {"startTimeout": "2m"}}

    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.installed = directory / "pontoon"
        cls.installed.symlink_to(BINARY)
        harness.PROGRAM = str(cls.installed)
        cls.manager = cls.enterClassContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        cls.manager.bind(str(directory / "notify"))
        cls.manager.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        cls.manager.setblocking(False)
        cls.ENVIRONMENT = {"NOTIFY_SOCKET": str(directory / "notify")}
        super().setUpClass()

    def setUp(self):
        self.pid, self.file = self.peers[0].process.pid, self.peers[0].home / "pontoon.yml"
        self.startup, self.notified = json.loads(self.file.read_text()), []
        self.addCleanup(lambda: is_running(self.pid) and os.kill(self.pid, signal.SIGKILL))
        self.route()

    def running(self):
        return self.peers

    def configure(self, **sections):
        self.file.write_text(json.dumps({**self.startup, **sections}))

    def install(self, script=None):
        self.installed.unlink(missing_ok=True)
        if script is None:
            self.installed.symlink_to(BINARY)
        else:
            self.installed.write_text(f"#!/bin/sh\n{script}\n")
            self.installed.chmod(0o755)

    def notifications(self):
        """Like systemd, it lets only the main process name another one."""
        with contextlib.suppress(BlockingIOError):
            while True:
                text, ((_, _, credentials),), *_ = self.manager.recvmsg(256, 64)
                sender = memoryview(credentials).cast("i")[0]
                self.notified.append((sender, text.decode()))
                if sender == self.pid and (main := re.search(rb"MAINPID=(\d+)", text)):
                    self.pid = int(main[1])
        return self.notified

    def local(self, command, status=0, words=""):
        """Returns the main process before the command."""
        old = self.pid
        ran = subprocess.run([BINARY, command, "--pid", str(old)], capture_output=True, text=True)
        self.notifications()
        self.assertEqual(ran.returncode, status, ran.stdout + ran.stderr + self.peers[0].log())
        self.assertIn(words, ran.stdout + ran.stderr)
        return old

    def upgrade(self):
        old = self.local("upgrade")
        self.assertNotEqual(self.pid, old)
        return old

    def websocket(self, user=None):
        """Returns a function that says whether it still echoes."""
        cookie = {"Cookie": "; ".join(map("=".join, user.cookies.items()))} if user else {}
        send, read_until = self.enterContext(self.stream("/socket", {**WEBSOCKET, **cookie}))
        self.assertIn(b" 101 ", read_until(b"\r\n\r\n"))

        def echoes():
            with contextlib.suppress(AssertionError, ConnectionError):
                send(b"\x81\x85\0\0\0\0hello")
                return read_until(b"hello")

        return echoes

    @contextlib.contextmanager
    def traffic(self, status=200):
        done = threading.Event()

        def visit():
            while not done.wait(0.02):
                self.assertEqual(self.get().status, status)

        with ThreadPoolExecutor(1) as pool:
            visitor = pool.submit(visit)
            try:
                yield
            finally:
                done.set()
            visitor.result()

    def assert_logouts_reach_old_processes(self):
        provider = Provider()
        self.route(provider.options())
        ann, bob = User(self, provider), User(self, provider, "bob")
        self.assertEqual([ann.log_in().status, bob.log_in().status], [302, 302])
        with self.traffic(401):
            of_ann, of_bob = self.websocket(ann), self.websocket(bob)
            old = [self.upgrade(), self.upgrade()]
        self.assertTrue(of_ann() and of_bob())
        self.assertEqual(set(ann.statuses()), {200})
        self.assertEqual(ann.get("/logout", method="DELETE", peer=self.peers[-1]).status, 204)
        eventually(lambda: not of_ann())
        self.assertTrue(of_bob())
        self.assertEqual(bob.get("/logout", method="DELETE").status, 204)
        eventually(lambda: not any(map(is_running, old)))
        self.assertNotIn("STOPPING=1", [text for _, text in self.notifications()])


class Logouts(Upgrades):
    def test_sessions_outlast_two_upgrades_and_a_logout_closes_the_oldest_websocket(self):
        self.assert_logouts_reach_old_processes()


class Leader(Upgrades):
    PEERS = 3

    def test_the_leader_hands_over_and_a_logout_at_another_peer_closes_its_websocket(self):
        transfer = [BINARY, "cluster", "transfer", "edge-1", "--pid", str(self.pid)]
        eventually(lambda: subprocess.run(transfer, capture_output=True) and self.leader() is self.peers[0])
        self.assert_logouts_reach_old_processes()


class SinglePeer(Upgrades):
    STARTUP = {**Upgrades.STARTUP, "cluster": {"dataDir": "data"}, "ping": {}}

    def test_the_old_binary_takes_the_store_back_from_one_that_fails_or_hangs(self):
        """A busy port shows only after the new process has opened the store."""
        echoes = self.websocket()
        self.configure(entryPoints={**self.startup["entryPoints"], "busy": {"address": app.host}})
        with self.traffic():
            self.assertNotEqual(self.local("upgrade", 1, "cannot listen"), self.pid)
        self.problem("upgrade_failed")
        self.configure()
        self.assertLess(self.put({"services": {"later": APP}}).status, 300)
        self.route()
        self.install("exit 7")
        self.local("upgrade", 1, "exit status: 7")
        self.assertTrue(echoes())
        self.configure(upgrade={"startTimeout": "3s"})
        self.local("reload")
        self.install(HANGS_WITH_THE_STORE)
        with self.traffic():
            self.assertNotEqual(self.local("upgrade", 1, "startTimeout"), self.pid)
        self.assertEqual(self.api("GET", "http/services/later@cluster").status, 200)
        self.assertEqual(request(self.peers[0].api, "/ready").status, 200)
        self.route()


class EarlyFailures(Upgrades):
    def test_a_new_process_that_fails_early_changes_nothing(self):
        echoes, old = self.websocket(), self.pid
        self.file.write_text("entryPoints: [")
        self.local("upgrade", 1, "pontoon.yml")
        self.configure(cluster={"dataDir": "data"})
        self.local("upgrade", 1, "needs a restart")
        self.installed.unlink()
        self.local("upgrade", 1, "No such file")
        self.install(HANGS_WITH_THE_STORE.replace("[1]", "[9]"))
        self.local("upgrade", 3, "restart")
        self.configure(upgrade={"startTimeout": "1s"})
        self.local("reload")
        self.install("exec sleep 600")
        self.local("upgrade", 1, "startTimeout")
        self.route()
        self.problem("upgrade_failed")
        self.assertEqual((self.pid, bool(echoes())), (old, True))


class Draining(Upgrades):
    def test_an_old_process_ends_at_its_timeout_and_with_a_stop(self):
        brief = {"address": "127.0.0.1:0", "transport": {"lifeCycle": {"graceTimeOut": "100ms"}}}
        self.configure(upgrade={"drainTimeout": "100ms", "startTimeout": "2m"})
        self.local("reload")
        self.configure(entryPoints={"web": brief, "traefik": brief})
        echoes, old = self.websocket(), self.upgrade()
        self.assertEqual(self.peers[0].process.wait(30), 0)
        self.assertFalse(echoes())
        echoes, old = self.websocket(), self.upgrade()
        self.assertTrue(echoes())
        os.kill(self.pid, signal.SIGTERM)
        eventually(lambda: not is_running(old) and not is_running(self.pid))
        self.assertEqual([pid for pid, text in self.notifications() if text == "STOPPING=1"], [self.pid])


class Crash(Upgrades):
    STARTUP = {**Upgrades.STARTUP, "httpCache": {"directory": "cache", "diskLimit": "10Mi"}}

    def test_an_old_process_frees_the_disk_cache_and_does_not_outlive_its_successor(self):
        def opened():
            return self.get() and self.peers[0].log().count("disk tier is open")

        self.route({"plugin": {"httpCache": {}}})
        eventually(opened)
        echoes, old = self.websocket(), self.upgrade()
        eventually(lambda: opened() == 2)
        self.assertIn((self.pid, "READY=1"), self.notifications())
        os.kill(self.pid, signal.SIGKILL)
        eventually(lambda: not is_running(old))
        self.assertFalse(echoes())


class Options(Upgrades):
    PEERS = 3

    def test_all_peers_name_the_one_with_other_options_until_it_is_corrected(self):
        def reported():
            lists = [self.api("GET", "cluster", peer=n).json["problems"] for n in range(3)]
            return [[(it["peer"], it["detail"]) for it in own if it["kind"] == "startup_options"] for own in lists]

        self.configure(log={"level": "WARN"})
        self.local("reload")
        eventually(lambda: reported() == [[("edge-1", "`log.level` differs.")]] * 3)
        self.configure(log={"level": "INFO", "filePath": "own.log"})
        self.local("reload")
        eventually(lambda: reported() == [[]] * 3)


class Package(unittest.TestCase):
    def test_the_service_is_restarted_only_if_it_cannot_hand_over(self):
        script = (Path(__file__).resolve().parents[4] / "deploy/package.d/postinst").read_text()
        script = script.replace("/run/systemd/system", "/").replace("/usr/bin/pontoon", "pontoon")
        upgrade, restart = "upgrade --pid 42", "try-restart pontoon.service"
        cases = [(42, 0, 0, [upgrade]), (42, 1, 1, [upgrade]), (42, 3, 0, [upgrade, restart]), (0, 0, 0, [restart])]
        for pid, status, result, calls in cases:
            mocks = f"""
                getent() {{ :; }}; install() {{ :; }}
                systemctl() {{ if [ "$1" = show ]; then echo {pid}; else echo "$@"; fi; }}
                pontoon() {{ echo "$@"; return {status}; }}
            """
            command = ["/bin/sh", "-c", mocks + script, "postinst", "configure", "0.3.0"]
            ran = subprocess.run(command, env={"PATH": "/nonexistent"}, capture_output=True, text=True)
            self.assertEqual((ran.returncode, ran.stdout.splitlines()), (result, ["daemon-reload", *calls]))


if __name__ == "__main__":
    unittest.main()
