"""Published lists of addresses, named lists, and the confirmation of risky bans."""

import gzip
import io
import ipaddress
import os
import pty
import subprocess
import unittest
import zipfile
from unittest.mock import patch

from browser import Browser
from kit import harness
from kit.needs import needs
from support import ENTRY_POINTS, Case, declare, eventually, request

LISTED, OTHER = "203.0.113.7", "198.51.100.7"
DROP = "; DROP List\n; Expires: Thu, 08 Oct 2026\n203.0.113.0/24 ; SBL1\n"
FORMATS = {
    "drop.txt": DROP.encode(),
    "drop.json": b'{"cidr":"203.0.113.0/24","sblid":"SBL1"}\n{"type":"metadata","records":1}\n',
    "level1.netset": b"#\n# ipv4 hash:net ipset\n#\n0.0.0.0/8\n203.0.113.0/24\n224.0.0.0/3\n",
    "ipsum.txt": b"# IP\tnumber of (black)lists\n203.0.113.7\t10\n192.0.2.1\t1\n",
    "windows.txt": DROP.replace("\n", "\r\n").encode("utf-16"),
}


class Lists(Case):
    STARTUP = {"entryPoints": ENTRY_POINTS, "experimental": declare(f2b="tomMoulard/fail2ban")}

    def setUp(self):
        self.route({"ban": {}})
        self.environment = {**os.environ, "PONTOON_TOKEN": self.token, "SSH_CONNECTION": "192.0.2.99 1 10.0.0.1 22"}

    def words(self, command, peer=0):
        return [harness.PROGRAM, "ban", *command.split(), "--api", f"http://{self.peers[peer].api}"]

    def ban(self, command, stdin="", status=0, peer=0):
        """All that the command prints."""
        stdin = stdin if isinstance(stdin, bytes) else stdin.encode()
        ran = subprocess.run(self.words(command, peer), input=stdin, env=self.environment, capture_output=True)
        self.assertEqual(ran.returncode, status, ran.stderr)
        return (ran.stdout + ran.stderr).decode()

    def banned(self, *clients):
        return [client for client in clients if self.get("/", client).status != 200]


class Formats(Lists):
    def test_bans_plugins_and_the_firewall_read_lists_as_they_are_published(self):
        with zipfile.ZipFile(zipped := io.BytesIO(), "w") as archive:
            archive.writestr("drop.txt", DROP)
        packed = {"drop.gz": gzip.compress(b"192.0.2.1\n") + gzip.compress(DROP.encode()), "a.zip": zipped.getvalue()}
        for name, content in {**FORMATS, **packed}.items():
            (path := self.root / name).write_bytes(content)
            rule = f'SecRule REMOTE_ADDR "@ipMatchFromFile {path}" "id:1,phase:1,deny"'
            firewall = {"coraza": {"crsEnabled": False, "mode": "block", "directives": [rule]}}
            for plugin in [{"f2b": {"denylist": {"files": [str(path)]}}}] + [firewall] * (name in FORMATS):
                self.route({"plugin": plugin})
                self.assertEqual(self.banned(LISTED, OTHER), [LISTED], plugin)
            self.route({"ban": {}})
            self.assertNotIn("huge", self.ban(f"add --file {path}"))
            self.assertEqual(self.banned(LISTED, OTHER), [LISTED], name)
            self.ban("remove --file -", content)
            self.assertEqual(self.api("GET", "bans").json, [], name)

    def test_a_failed_download_leaves_the_list_as_it_is(self):
        self.ban("add --name drop --file -", DROP)
        for content, message in [
            (b"", "lists no address"),
            (b"<html>429</html>", "is HTML"),
            (b"198.51.100.7\n198.51.", "standard input: line 2"),
            (gzip.compress(b"198.51.100.7\n")[:-4], "corrupt"),
            (b"198.51.100.7\n0.0.0.0/0", "every address"),
            (b"10.0.0.0/8", "--include-private"),
        ]:
            self.assertIn(message, self.ban("add --name drop --file -", content, status=1))
            self.assertIn(self.api("PUT", "ban-lists/drop", content).status, (400, 409))
        for path in ["a%20b", "a%23b", "a" * 33, "drop?includePrivate=1", "drop?duration=soon"]:
            self.assertEqual(self.api("PUT", f"ban-lists/{path}", OTHER.encode()).status, 400, path)
        self.assertEqual(request(self.peers[0].api, "/api/ban-lists/drop", method="DELETE").status, 401)
        self.assertEqual(self.banned(LISTED, OTHER), [LISTED])
        self.assertEqual(self.ban("remove --name drop"), "list drop: 1 ban lifted\n")


class Overlaps(Lists):
    def test_lists_and_single_bans_do_not_undo_each_other(self):
        self.ban(f"add {LISTED} --duration 30d")
        single = self.api("GET", "bans").json
        self.assertIn("keep their longer bans", self.ban("add --file -", LISTED))
        self.ban("add --file -", "192.0.0.0/4")
        self.ban("remove --file -", "192.0.0.0/4")
        self.ban("add --name a --file -", LISTED)
        self.ban("remove --name a")
        self.assertEqual(self.api("GET", "bans").json, single)
        for name in "ab":
            self.ban(f"add --name {name} --file -", f"{LISTED}\n192.0.2.1")
        self.assertIn("banned by the list `b`", self.ban(f"remove {LISTED}"))
        self.assertIn(f"ban remove {LISTED} --name a", self.ban(f"remove {LISTED}", status=1))
        self.assertIn("the list `a` still bans", self.ban("remove --file -", LISTED))
        replaced = self.ban("add --name a --file -", OTHER)
        self.assertRegex(replaced, r"1 entry banned until .*\(1 added, 2 removed, 0 skipped\)")
        self.assertRegex(self.ban("lists"), r"\na +1 .*\nb +2 ")
        self.assertEqual(self.banned(LISTED, OTHER), [LISTED, OTHER])
        self.ban(f"remove {LISTED} --name b")
        self.ban("remove --name a --file -", OTHER)
        self.assertEqual(self.banned(LISTED, OTHER, "192.0.2.1"), ["192.0.2.1"])
        self.assertIn("there is no list `a`", self.ban("remove --name a", status=1))


class Room(Lists):
    STARTUP = {**Lists.STARTUP, "log": {"level": "INFO"}}

    def test_a_large_list_leaves_room_for_automatic_bans(self):
        hosts = "\n".join(str(ipaddress.ip_address((11 << 24) + number)) for number in range(56_000)).encode()
        # With the longest reason, this takes more than half of the table.
        statuses = [self.api("PUT", f"ban-lists/{name}?reason={'r' * 500}", hosts).status for name in "ab"]
        self.assertEqual(statuses, [200, 422])
        self.assertEqual([it["entries"] for it in self.api("GET", "ban-lists").json], [56_000])
        self.route({"ban": {"status": ["401"], "maxFailures": 1}})
        self.get("/status/401", OTHER)
        eventually(lambda: "client banned" in self.peers[0].log())
        (first,) = self.api("GET", "bans?per_page=1").json
        self.assertEqual(first["address"], OTHER)


class Risks(Lists):
    def at_terminal(self, command, reply, piped=None):
        """The exit status, and whether the command has asked."""
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        self.addCleanup(os.close, terminal)
        os.write(keyboard, reply)
        pipe = ["sh", "-c", 'echo "$0" | "$@"', piped] if piped else []
        words = ["setsid", "--wait", "--ctty", *pipe, *self.words(command)]
        ran = subprocess.run(words, stdin=terminal, stdout=terminal, stderr=terminal, env=self.environment, timeout=60)
        os.write(terminal, b"<end>")
        screen = b""
        while b"<end>" not in screen:
            screen += os.read(keyboard, 4096)
        return ran.returncode, b"Ban anyway?" in screen

    def test_a_ban_of_the_caller_or_a_huge_range_asks_at_a_terminal_and_warns_elsewhere(self):
        self.assertEqual(self.at_terminal("add 20.0.0.7/2", b"\n"), (1, True))
        self.assertEqual(self.at_terminal("add 192.0.2.0/24", b"no\n"), (1, True))
        self.assertEqual(self.at_terminal("add --name a --file -", b"n\n", "2001:db8::/6"), (1, True))
        for method, path, body in [
            ("POST", "bans", '{"address": "127.0.9.0/24"}'),
            ("POST", "bans/import", "127.0.9.9"),
            ("PUT", "ban-lists/a", "127.0.9.9"),
        ]:
            target = f"/api/{path}?dryRun=true" + "&includePrivate=true" * (path != "bans")
            headers = {"Authorization": f"Bearer {self.token}"}
            tried = request(self.peers[0].api, target, None, headers, method, body, source="127.0.9.9").json
            self.assertIn("your own address 127.0.9.9", tried["risks"][0])
            self.assertEqual(tried["warnings"], tried["risks"])
        self.assertEqual(self.api("GET", "bans").json, [])
        self.assertEqual(self.at_terminal("add 20.0.0.0/8", b"y\n"), (0, True))
        self.assertEqual(self.at_terminal("add 21.0.0.0/8 --yes", b"n\n"), (0, False))
        self.assertEqual(self.at_terminal("add 22.0.0.0/9", b"n\n"), (0, False))
        printed = self.ban("add 203.0.113.7/2")
        self.assertEqual([printed.count(it) for it in ("1/4 of all IPv4", "own address 192.0.2.99")], [1, 1])
        self.assertEqual(len(self.api("GET", "bans").json), 4)


class Cluster(Lists):
    PEERS = 3

    def test_a_list_spares_the_lan_proxies_and_peers_and_any_peer_replaces_it(self):
        eventually(lambda: all(self.api("GET", "cluster", peer=n).json["level"] >= 5 for n in range(3)))
        member = self.api("GET", "cluster").json["peers"][1]["address"].split(":")[0]
        eventually(lambda: self.api("POST", "bans?dryRun=true", {"address": member}).status == 409)
        printed = self.ban("add --name a --file -", f"{DROP}192.168.0.0/16\n127.0.0.1\n{member}")
        self.assertIn("skipped as private or reserved: 192.168.0.0/16\n", printed)
        self.assertIn(f"skipped as trusted proxies or peers: 127.0.0.1, {member}\n", printed)
        self.everywhere(403, "/", LISTED)
        self.assertEqual(self.statuses("/", "192.168.1.1"), [200] * 3)
        self.ban("add --name a --file - --include-private", "192.168.0.0/16", peer=1)
        self.everywhere(200, "/", LISTED)
        self.everywhere(403, "/", "192.168.1.1")
        self.ban("remove --name a", peer=2)
        self.everywhere(200, "/", "192.168.1.1")
        self.assertIn(b"state.bans.list a", self.api("GET", "config/history", peer=2).raw)


@needs(stage="release", given="PONTOON_TEST_OLDER")
class Mixed(Lists):
    PEERS = 3

    @classmethod
    def setUpClass(cls):
        with patch.object(harness, "PROGRAM", os.environ["PONTOON_TEST_OLDER"]):
            super().setUpClass()

    def test_files_work_through_both_releases_and_names_wait_for_the_upgrade(self):
        self.peers[0].process.terminate()
        self.peers[0].process.wait()
        self.start(self.peers[0])
        eventually(lambda: all(self.api("GET", "config", peer=n).status == 200 for n in range(3)))
        for peer in (0, 1):
            self.assertIn("earlier release", self.ban("add --name a --file -", DROP, status=1, peer=peer))
            self.assertIn("skipped as private", self.ban("add --file -", f"{DROP}10.0.0.0/8", peer=peer))
            self.everywhere(403, "/", LISTED)
            self.assertEqual(self.statuses("/", "10.0.0.1"), [200] * 3)
            self.ban("remove --file -", DROP)
            self.everywhere(200, "/", LISTED)
        (packed := self.root / "a.mmdb.gz").write_bytes(gzip.compress(b"database"))
        self.fails("gunzip", "geoip", "install", str(packed))


@needs("chromium")
class Dashboard(Lists):
    def test_a_huge_range_needs_a_confirmation_and_a_list_can_be_removed(self):
        self.ban("add --name drop --file -", f"{DROP}{OTHER}")
        tab = Browser(self).open(f"http://{self.peers[0].api}/dashboard/#/bans?token={self.token}")
        for shown, button, question in [("2 entries", "Lift", "from the list"), ("1 entry", "Remove", "all entries")]:
            tab.shows(shown)
            tab.press(button)
            tab.shows(question)
            tab.run("document.querySelector('dialog button.main').click()")
        tab.shows("The list drop is removed")
        tab.fill(address="203.0.113.7/2")
        tab.press("Ban")
        tab.shows("1/4 of all IPv4")
        self.assertEqual(self.banned(LISTED, OTHER), [])
        tab.press("Ban anyway")
        self.everywhere(403, "/", LISTED)


if __name__ == "__main__":
    unittest.main()
