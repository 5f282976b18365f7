"""Which proxy and which file a command finds without flags, and what its caller may do there."""

import hashlib
import json
import os
import pty
import re
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import support
from kit import harness
from kit.needs import needs
from support import eventually, request

ROOT, SERVICE, ANN, BOB = 0, 990, 1001, 1002
TOKENS = "".join(f"{it} {it} sha256:{hashlib.sha256(it.encode()).hexdigest()}\n" for it in ("read", "admin"))
WRITABLE = {"insecure": True, "writable": True, "tokenFile": "../tokens"}
DURABLE = {"name": "edge", "dataDir": "data"}
WRITES = [
    "maintenance on shop",
    "ban add 192.0.2.1",
    f"server drain shop {support.app.url}",
    "cache purge --all",
    "apply --name copy shop.yml",
]


def sites(*names):
    routers = {it: {"rule": f"Host(`{it}.test`)", "service": it, "entryPoints": ["web"]} for it in names}
    return json.dumps({"http": {"routers": routers, "services": dict.fromkeys(names, support.APP)}})


class OnUsualPort(support.Server):
    def server_bind(self):
        self.server_address = ("127.0.0.1", 8080)
        super().server_bind()


@needs(given="root", unshare="-nm")
class Machine(unittest.TestCase):
    """Has its own network and `/etc`."""

    def setUp(self):
        for kind in ("net", "mnt"):
            own, parent = (os.readlink(f"/proc/{it}/ns/{kind}") for it in ("self", os.getppid()))
            self.assertNotEqual(own, parent, "run this with `unshare -nm`")
        os.umask(0o022)
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/tmp")))
        self.root.chmod(0o777)
        self.program = self.root / "pontoon"
        self.program.touch()
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        # Other users may not enter the build directory.
        self.mount("--bind", harness.PROGRAM, self.program)
        self.mount("-t", "tmpfs", "none", "/etc")
        Path("/etc/passwd").write_text(f"pontoon:x:{SERVICE}:{SERVICE}::/:/bin/false\n")
        (self.root / "tokens").write_text(TOKENS)
        (self.root / "shop.yml").write_text(sites("shop"))

    def mount(self, *words):
        subprocess.run(["mount", *words], check=True)
        self.addCleanup(subprocess.run, ["umount", "--lazy", words[-1]], stderr=subprocess.DEVNULL)

    def start(self, user, port=0, **more):
        entry_points = {**support.ENTRY_POINTS, "traefik": {"address": f"127.0.0.1:{port}"}}
        startup = {"entryPoints": entry_points, "providers": {"file": {"filename": "../shop.yml"}}, **more}
        peer = harness.Peer(self.root / os.urandom(4).hex(), startup, {})
        os.chown(peer.home, user, user)
        wrapper = peer.home / "start"
        switch = f"setpriv --reuid={user} --regid={user} --clear-groups --pdeathsig=KILL"
        wrapper.write_text(f'#!/bin/sh\nexec {switch} {self.program} "$@"\n')
        wrapper.chmod(0o755)
        with mock.patch.object(harness, "PROGRAM", str(wrapper)):
            peer.spawn()
        self.addCleanup(peer.kill)
        peer.wait()
        eventually(lambda: self.status(peer) == 200)
        return peer

    def status(self, peer):
        return request(peer.web, headers={"Host": "shop.test"}).status

    def command(self, user, line, code=0, words="", stderr=subprocess.STDOUT, **environment):
        ran = subprocess.run(
            [self.program, *line.split()],
            cwd=self.root,
            env=environment,
            user=user,
            group=user,
            extra_groups=[],
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
            timeout=60,
        )
        self.assertEqual(ran.returncode, code, f"{line}: {ran.stdout}")
        self.assertIn(words, ran.stdout, line)
        return ran.stdout

    def test_root_and_the_service_are_admin_with_any_api_section(self):
        for user, more in [(ROOT, {}), (SERVICE, {"api": {"insecure": True}}), (SERVICE, {"api": WRITABLE})]:
            peer = self.start(SERVICE, cluster=DURABLE, **more)
            self.command(ANN, WRITES[0], 1, "Is a peer running")
            self.command(ANN, f"{WRITES[0]} --pid {peer.process.pid}", 1, "run this as root")
            self.command(ROOT, f"{WRITES[0]} --api http://{peer.api}", 1, "root")
            self.assertEqual(self.status(peer), 200)
            for line in [*WRITES, f"cluster backup {peer.home}/backup"]:
                self.assertNotIn("is lost", self.command(user, line))
            self.command(user, "maintenance list", 0, "local user on edge")
            self.command(user, "server list shop", 1, "write `shop@cluster` or `shop@file`")
            peer.kill()

    def test_writes_can_be_turned_off_and_on_again(self):
        peer = self.start(SERVICE, cluster=DURABLE, api={**WRITABLE, "writable": False})
        for user, token in [(ROOT, ""), (SERVICE, ""), (ROOT, "admin")]:
            for line in WRITES:
                self.command(user, line, 2 if "apply" in line else 1, "`api.writable` is false", PONTOON_TOKEN=token)
        for line in ["config get", "cluster backup backup", "token create ann", "token revoke ann"]:
            self.command(ROOT, line)
        file = peer.home / "pontoon.yml"
        file.write_text(file.read_text().replace('"writable": false,', ""))
        self.command(ROOT, "reload", 0, "applied api.writable")
        self.command(ROOT, WRITES[0])
        self.assertEqual(self.status(peer), 503)

    def test_a_token_keeps_its_name_and_role_on_the_socket(self):
        peer = self.start(ROOT, api=WRITABLE)
        self.command(ROOT, f"{WRITES[0]} --token unknown", 1, "401")
        self.command(ROOT, f"{WRITES[0]} --token read", 1, f"response of process {peer.process.pid}")
        self.command(ROOT, f"{WRITES[0]} --token admin")
        self.assertEqual(json.loads(self.command(ROOT, "maintenance list --json"))[0]["by"], "admin")
        self.command(ROOT, "reload", PONTOON_TOKEN="unknown")

    def test_a_token_flag_limits_reads_only_if_port_8080_has_the_api(self):
        for name in ["blog", "team"]:
            (self.root / f"{name}.yml").write_text(sites(name))
        for port, insecure, limits in [(8080, True, True), (8080, False, False), (0, True, False)]:
            peer = self.start(ROOT, port, cluster=DURABLE, api={"insecure": insecure})
            for name in ["blog", "team"]:
                self.command(ROOT, f"apply {name}.yml --name {name}")
            token = self.command(ROOT, "token create team --set=team --host=team.test", stderr=subprocess.DEVNULL)
            (self.root / "token").write_text(token)
            for line in ["sets list", "config history"]:
                shown = self.command(ROOT, f"{line} --token-file token", 0, "team")
                self.assertEqual("blog" not in shown, limits, shown)
                self.command(ROOT, f"{line} --token unknown", *((1, "401") if limits else (0, "blog")))
                self.command(ROOT, f"{line} --token unknown --pid {peer.process.pid}", 0, "blog")
                self.command(ROOT, line, 0, "blog", PONTOON_TOKEN="of-another-cluster")
            peer.kill()

    def test_a_change_that_a_restart_would_undo_says_so(self):
        self.start(ROOT)
        for line in WRITES:
            self.assertEqual("set `cluster.dataDir`" in self.command(ROOT, line), "purge" not in line, line)
        self.assertNotIn("dataDir", self.command(ROOT, f"{WRITES[-1]} --dry-run"))

    def test_only_pid_selects_the_socket_of_another_user(self):
        other = self.start(ANN)
        flag = f"--pid {other.process.pid}"
        for line, code in [(WRITES[0], 1), ("config get", 1), ("reload", 1), ("upgrade", 3)]:
            self.command(ROOT, line, code, flag)
        self.command(BOB, WRITES[0], 1)
        service = self.start(SERVICE)
        self.command(ROOT, WRITES[0], 0, f"using process {service.process.pid}; passed over")
        self.assertEqual((self.status(service), self.status(other)), (503, 200))
        self.command(ANN, WRITES[0])
        self.assertEqual(self.status(other), 503)
        self.command(ROOT, f"maintenance off shop {flag}")
        self.assertEqual((self.status(service), self.status(other)), (503, 200))

    def test_the_system_unit_may_run_as_any_user(self):
        peer, cgroup = self.start(ANN), self.root / "cgroup"
        cgroup.touch()
        self.mount("--bind", cgroup, f"/proc/{peer.process.pid}/cgroup")
        for parent, code in [("/user.slice/user@1001.service", 1), ("", 0)]:
            cgroup.write_text(f"0::{parent}/system.slice/pontoon.service\n")
            self.command(ROOT, "reload", code)

    def test_a_terminal_is_told_the_proxy_and_a_script_is_not(self):
        peer = self.start(ROOT)
        self.assertEqual(self.command(ROOT, "config get"), "{}\n")
        screen, terminal = pty.openpty()
        self.command(ROOT, "config get", stderr=terminal)
        self.command(ROOT, "token ls", stderr=terminal)
        os.write(terminal, b"end\n")
        with open(screen) as lines:
            shown = "".join(iter(lines.readline, "end\n"))
        self.assertRegex(shown, f"using process {peer.process.pid}\n.*`pontoon status`.*\n.*named `ls`")

    def test_other_programs_on_port_8080_get_no_token(self):
        peer = self.start(SERVICE, api=WRITABLE)
        line = f"{WRITES[0]} --token admin"
        with socket.create_server(("127.0.0.1", 8080)):
            self.command(ANN, line, 1, "127.0.0.1:8080", PONTOON_TEST_WAIT_SECONDS_MAX="1")
        responses = [
            (200, b"<html>", []),
            (200, {"Version": "3.6.0", "Codename": "ramequin"}, support.JSON),
            (200, ["pontoon"], support.JSON),
            (200, b" " * 100_000, []),
            (302, b"", [("Location", f"http://{peer.api}/api/version")]),
            (401, b"", [("WWW-Authenticate", 'Bearer realm="app"')]),
            (404, b"", []),
            None,
        ]
        server = OnUsualPort(lambda _: responses[0])
        while responses:
            self.command(ROOT, line)
            self.assertEqual(server.calls, [])
            self.command(ANN, line, 1, "127.0.0.1:8080")
            calls = {(call.method, call.path, call.headers["Authorization"]) for call in server.calls}
            self.assertEqual(calls, {("GET", "/api/version", None)}, responses.pop(0))
            server.calls.clear()

    def test_pontoon_on_port_8080_is_used_unless_there_is_one_socket(self):
        on_port = self.start(ANN, 8080, api=WRITABLE)
        self.command(BOB, WRITES[0], 1, "response of http://127.0.0.1:8080")
        self.command(BOB, f"{WRITES[0]} --token admin")
        self.start(SERVICE, api=WRITABLE)
        self.command(ROOT, f"{WRITES[0]} --token admin")
        self.command(ROOT, "maintenance off shop --token admin")
        self.assertEqual(self.status(on_port), 503)
        self.start(ROOT)
        self.command(ROOT, "maintenance off shop --token admin")
        self.assertEqual(self.status(on_port), 200)

    def test_the_search_names_its_file_and_what_it_passed_over(self):
        local, valid = self.root / "pontoon.yml", "entryPoints: {web: {address: '127.0.0.1:0'}}\n"
        for system in [Path("/etc/traefik/traefik.yml"), Path("/etc/pontoon/pontoon.yml")]:
            system.parent.mkdir(0o750)
            system.write_text(valid)
            for line in ["check", ""]:
                self.command(ANN, line, 1, f"may not read {system.parent}:", PONTOON_TOKEN="any")
            self.command(ANN, "check --ping", 0, "comes from flags")
            self.command(ANN, "check", 0, "comes from environment", TRAEFIK_PING="true")
            self.command(ROOT, "check --strict", 0, f"comes from {system}\n")
            local.write_text(valid)
            self.command(ANN, "check --strict", 0, f"from ./pontoon.yml; passed over {system.parent} (permission")
            local.write_text("log: [\n")
            self.command(ROOT, "check --strict", 0, f"comes from {system}; passed over ./pontoon.yml")
            system.write_text("log: {levl: INFO}\n")
            self.command(ROOT, "", 1, f"comes from {system}; passed over ./pontoon.yml")
            system.parent.chmod(0o755)
            system.chmod(0o600)
            self.command(ANN, "check", 1, f"cannot read the configuration file {system}")
            system.unlink()
            local.unlink()


class Cluster(harness.Case):
    PEERS = 3

    def local(self, peer, line):
        return subprocess.check_output([harness.PROGRAM, *line.split(), f"--pid={peer.process.pid}"], text=True)

    def test_root_publishes_files_and_leaves_on_a_peer_without_an_api_section(self):
        first, _, last = self.peers
        # More objects than the history lists.
        names = [f"old{number}" for number in range(60)]
        (self.root / "dynamic/sites.yml").write_text(sites("kept", *names))
        eventually(lambda: request(last.web, headers={"Host": "old0.test"}).status == 200)
        last.kill()
        eventually(lambda: re.search(r"edge-3 .* lost \d+ s ago +\d+ +- ", self.status(first)))
        # The peer misses this edit, so its own files do not count as a change of the active ones.
        (self.root / "dynamic/more.yml").write_text(sites("late"))
        eventually(lambda: request(first.web, headers={"Host": "late.test"}).status == 200)
        startup = json.loads((last.home / "pontoon.yml").read_text())
        del startup["api"]
        startup["providers"]["file"] = {"filename": "own.yml"}
        (last.home / "pontoon.yml").write_text(json.dumps(startup))
        (last.home / "own.yml").write_text(sites("kept", "new"))
        last.spawn()
        last.wait()
        eventually(lambda: "publish-files" in self.status(last))
        *changes, _ = self.local(last, "cluster publish-files").splitlines()
        signs = {"new": "+", **dict.fromkeys([*names, "late"], "-")}
        expected = [f"{sign} http.{kind}.{name}" for name, sign in signs.items() for kind in ("routers", "services")]
        self.assertCountEqual(changes, expected)
        self.assertNotIn("http.", self.local(last, "cluster publish-files"))
        self.local(last, "cluster leave")
        self.assertEqual(last.process.wait(60), 0)

    def status(self, peer):
        command = [harness.PROGRAM, "cluster", "status", f"--pid={peer.process.pid}"]
        return subprocess.run(command, capture_output=True, text=True).stdout


class Help(unittest.TestCase):
    def output(self, line):
        return subprocess.check_output([harness.PROGRAM, *line.split()], text=True)

    def test_the_groups_list_every_command_of_the_manual_page(self):
        listing = self.output("--help").partition("Commands:\n")[2].partition("\n\n")[0]
        commands = re.findall(r"(?m)^\.SS pontoon (\w+)$", self.output("man"))
        self.assertCountEqual(re.findall(r"(?m)^  (\w+)", listing), [*commands, "help"])
        self.assertRegex(listing, r"(?s)^ Get started:\n  proxy .*\n Diagnose:\n  status ")

    def test_flags_have_the_same_spellings_in_all_commands(self):
        for commands, flags in [
            (["cluster init", "join", "cluster backup", "cluster recover"], ["dataDir", "data-dir"]),
            (["explain", "cluster found", "cluster inspect"], ["configFile", "config-file", "config"]),
            (["cluster inspect"], ["secretFile", "secret-file"]),
        ]:
            for line in [f"{command} --{flag}=any --help" for command in commands for flag in flags]:
                self.assertIn("Usage:", self.output(line))


if __name__ == "__main__":
    unittest.main()
