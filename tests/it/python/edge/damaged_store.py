"""A peer whose store is damaged serves and repairs itself. A single node refuses, and `cluster recover` salvages."""

import json
import os
import shutil
import subprocess
import unittest

from kit import harness
from kit.harness import PROGRAM, call, eventually


def flip(path):
    content = bytearray(path.read_bytes())
    content[len(bytes(content).rstrip(b"\0")) // 2] ^= 1
    path.write_bytes(content)


def truncate(path):
    os.truncate(path, len(path.read_bytes().rstrip(b"\0")) // 2)


def delete(path):
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def site(name):
    return {
        "routers": {name: {"entryPoints": ["web"], "rule": f"Host(`{name}.test`)", "service": name}},
        "services": {name: {"respond": {"status": 200, "body": name}}},
    }


class Stores(harness.Case):
    def data(self, number):
        peer = self.peers[number]
        return peer.home / json.loads(peer.startup_file.read_text())["cluster"]["dataDir"]

    def change(self, document):
        eventually(lambda: self.api("PATCH", "config?wait=all", {"http": document}).status == 200)

    def visit(self, number, name):
        """The status, or 0 if the peer does not accept visitors."""
        try:
            return call(self.peers[number].web, "GET", "/", None, {"Host": f"{name}.test"}).status
        except OSError:
            return 0

    def restart(self, number):
        self.peers[number].spawn()
        self.peers[number].wait()


class Three(Stores):
    PEERS = 3
    STARTUP = {"ping": {}}

    def tearDown(self):
        for number in range(3):
            if self.peers[number].process.poll() is not None:
                self.restart(number)
        self.await_three_voters()

    def await_three_voters(self):
        def is_whole(number):
            peers = self.api("GET", "cluster", peer=number).json["peers"]
            return len(peers) == 3 and all(it["role"] == "voter" and it["reachable"] and it["ready"] for it in peers)

        eventually(lambda: all(map(is_whole, range(3))), 60)

    def change_and_await_copy(self, document, *numbers):
        copies = [self.data(number) / "last-known" for number in numbers]
        for copy in copies:
            eventually(lambda copy=copy: copy.exists() and copy.stat().st_size, 60)
        before = [copy.read_bytes() for copy in copies]
        self.change(document)
        for copy, old in zip(copies, before, strict=True):
            eventually(lambda copy=copy, old=old: copy.read_bytes() not in (old, b""), 60)

    def end_the_quorum(self):
        """A leader goes on admitting peers until its lease ends."""
        for number in (1, 2):
            self.peers[number].kill()
        eventually(lambda: not self.api("GET", "cluster").json.get("leader"))

    def problems(self):
        return [(it["kind"], it["title"]) for it in self.api("GET", "problems").json]

    def test_each_kind_of_damage_is_repaired_and_reported(self):
        self.change(site("shop"))
        data = self.data(2)
        for name, damage in [("log/db", truncate), ("log", delete), ("identity.json", flip), ("written", truncate)]:
            with self.subTest(name):
                self.peers[2].kill()
                for earlier in data.glob("damaged-*"):
                    shutil.rmtree(earlier)
                damage(data / name)
                self.restart(2)
                eventually(lambda: self.visit(2, "shop") == 200)
                self.await_three_voters()
                self.assertTrue((data / "damaged-1/identity.json").exists())
        report = ("store_repaired", "edge-3 has repaired its store")
        eventually(lambda: report in self.problems())
        shutil.rmtree(data / "damaged-1")
        eventually(lambda: report not in self.problems())

    def test_without_a_quorum_it_serves_its_copy_and_keeps_its_files(self):
        self.change_and_await_copy(site("blog"), 2)
        self.end_the_quorum()
        truncate(self.data(2) / "log/db")
        identity = json.loads((self.data(2) / "identity.json").read_text())["id"]
        self.restart(2)
        self.assertEqual(self.visit(2, "blog"), 200)
        ready = call(self.peers[2].api, "GET", "/ready")
        self.assertEqual(ready.status, 503)
        self.assertIn("corrupt", ready.raw.decode())
        self.assertIn("once a leader with a quorum responds", ready.raw.decode())
        eventually(lambda: any("corrupt" in it["detail"] for it in self.api("GET", "problems", peer=2).json))
        eventually(lambda: self.api("PATCH", "config", {"http": site("late")}).status == 503)
        self.assertEqual(json.loads((self.data(2) / "identity.json").read_text())["id"], identity)

        self.restart(1)
        self.await_three_voters()
        self.assertEqual(self.visit(2, "blog"), 200)

    def test_recover_sees_a_running_peer_that_has_lost_its_log(self):
        self.change_and_await_copy(site("wiki"), 2)
        self.end_the_quorum()
        delete(self.data(2) / "log")
        self.restart(2)
        recover = [PROGRAM, "cluster", "recover", "--yes", "--dataDir", self.data(2)]
        running = subprocess.run(recover, cwd=self.peers[2].home, capture_output=True, text=True, check=False)
        self.assertIn("stop it first", running.stderr)

    def test_a_guard_that_is_newer_than_the_copy_is_not_lost(self):
        self.change_and_await_copy(site("admin"), 2)
        copy = self.data(2) / "last-known"
        unguarded = copy.read_bytes()
        guarded = site("admin")
        guarded["routers"]["admin"]["middlewares"] = ["office"]
        guarded["middlewares"] = {"office": {"ipAllowList": {"sourceRange": ["192.0.2.0/24"]}}}
        self.change(guarded)
        eventually(lambda: copy.read_bytes() != unguarded)
        self.end_the_quorum()
        truncate(self.data(2) / "log/db")
        self.restart(2)
        self.assertNotEqual(self.visit(2, "admin"), 200)


class AllDamaged(Stores):
    PEERS = 3

    def test_no_empty_cluster_is_founded_and_one_recovery_brings_all_back(self):
        self.change(site("shop"))
        eventually(lambda: all((self.data(it) / "last-known").exists() for it in range(3)))
        for peer in self.peers:
            peer.kill()
        for number in range(3):
            (self.data(number) / "written").write_bytes(b"")
            self.restart(number)
        for number, peer in enumerate(self.peers):
            # It has then heard from another damaged peer, which is when empty ones would found a cluster.
            eventually(lambda peer=peer: "has no leader with a quorum" in peer.log())
            self.assertIsNone(self.api("GET", "cluster", peer=number).json.get("leader"))
            self.assertEqual(list(self.data(number).glob("damaged-*")), [])

        recover = [PROGRAM, "cluster", "recover", "--yes", "--dataDir", self.data(0)]
        running = subprocess.run(recover, cwd=self.peers[0].home, capture_output=True, text=True, check=False)
        self.assertIn("stop it first", running.stderr)
        self.peers[0].kill()
        subprocess.run(recover, cwd=self.peers[0].home, check=True)
        self.restart(0)
        eventually(lambda: [it["role"] for it in self.api("GET", "cluster").json["peers"]] == ["voter"] * 3, 60)
        eventually(lambda: all(self.visit(number, "shop") == 200 for number in range(3)))


class Unverified(Stores):
    PEERS = 3

    def test_recover_does_not_call_a_log_complete_without_its_watermark(self):
        copy = self.data(0) / "last-known"
        for number in range(30):
            self.change(site(f"site-{number}"))
        eventually(lambda: copy.exists() and copy.stat().st_size, 60)
        for peer in self.peers:
            peer.kill()

        def run(*words):
            command = [PROGRAM, "cluster", *words, "--dataDir", self.data(0)]
            home = self.peers[0].home
            return subprocess.run(command, cwd=home, input="", capture_output=True, text=True, check=False)

        self.assertNotRegex(run("recover").stdout, "cannot tell|is damaged")
        truncate(self.data(0) / "written")
        self.assertIn("cannot tell whether its log is complete", run("recover").stdout)
        self.assertIn("possibly stale", run("backup", "backup").stdout)
        # The last known copy now proves the loss.
        os.truncate(self.data(0) / "log/db", 0)
        self.assertIn("Its data is damaged", run("recover").stdout)


class Single(Stores):
    STARTUP = {"cluster": {"dataDir": "data", "snapshotThreshold": 20}}

    def run_command(self, *words):
        command = [PROGRAM, "cluster", *words, "--dataDir", "data"]
        return subprocess.run(command, cwd=self.peers[0].home, capture_output=True, text=True, check=False)

    def refuses(self):
        self.peers[0].spawn()
        self.assertEqual(self.peers[0].process.wait(60), 1)
        self.assertRegex(self.peers[0].log().splitlines()[-1], "corrupt.*pontoon cluster recover")

    def test_it_refuses_damaged_data_and_recover_keeps_what_can_be_read(self):
        data = self.data(0)
        for number in range(30):
            self.change(site(f"site-{number}"))
        eventually((data / "state").exists)

        for name, damage in [("identity.json", delete), ("written", truncate), ("log/conf", flip)]:
            with self.subTest(name):
                self.peers[0].kill()
                damage(data / name)
                self.refuses()
                recovery = self.run_command("recover", "--yes")
                self.assertEqual(recovery.returncode, 0, recovery.stderr)
                self.assertNotIn("is damaged", recovery.stdout)
                self.restart(0)
                eventually(lambda: self.visit(0, "site-29") == 200)

        for number in range(30, 40):
            self.change(site(f"site-{number}"))
        self.peers[0].kill()
        truncate(data / "log/db")
        self.refuses()
        self.assertIn("would lack writes", self.run_command("backup", "backup").stderr)
        recovery = self.run_command("recover", "--yes")
        self.assertRegex(recovery.stdout, r"(?s)Its data is damaged: .*corrupt.*up to revision \d+.*damaged-")
        self.restart(0)
        eventually(lambda: self.visit(0, "site-29") == 200)
        self.assertEqual(self.visit(0, "site-39"), 404)

    def test_recover_does_not_take_a_log_that_it_cannot_open_for_a_lost_one(self):
        data = self.data(0)
        self.change(site("kept"))
        self.peers[0].kill()
        before = set(data.iterdir())
        for name in ["log", "log/db"]:
            with self.subTest(name):
                (data / name).rename(self.root / "unmounted")
                (data / name).symlink_to(self.root / "volume")
                recovery = self.run_command("recover", "--yes")
                (data / name).unlink()
                (self.root / "unmounted").rename(data / name)
                self.assertIn("cannot lock", recovery.stderr)
                self.assertEqual(set(data.iterdir()), before)
        self.restart(0)
        eventually(lambda: self.visit(0, "kept") == 200)

    def test_an_offline_backup_changes_no_file(self):
        self.change(site("saved"))
        self.peers[0].kill()

        def files():
            return {it: (it.stat().st_ino, it.stat().st_mtime_ns) for it in self.data(0).rglob("*")}

        before = files()
        backup = self.run_command("backup", "saved")
        self.assertEqual(backup.returncode, 0, backup.stderr)
        self.assertEqual(files(), before)
        self.restart(0)


if __name__ == "__main__":
    unittest.main()
