"""`reload`, `upgrade` and `apply` refuse to lose working routers by an error; and what else a takeover keeps."""

import json
import os
import shutil
import signal
import subprocess
import time
import unittest
from pathlib import Path

from kit.needs import needs
from mixed import WithPreviousPeer
from reload import FIRST, HOST, SECOND, Reloads, merged
from support import APP, Server, app, eventually
from upgrade import BINARY, Upgrades

THIRD, FOURTH = f"{HOST}:7403", f"{HOST}:7404"
PORTS = {
    "web": {"address": FIRST},
    # An entry point with such an option makes copies of routers, under other names.
    "side": {"address": SECOND, "observability": {"metrics": False}},
    "raw": {"address": THIRD},
    "dns": {"address": f"{THIRD}/udp"},
    "traefik": {"address": "127.0.0.1:0"},
}
HEADERS = {"headers": {"frameDeny": True}}
STREAM = {"loadBalancer": {"servers": [{"address": app.host}]}}
FILES = {"file": {"directory": "../dynamic"}}
SHARED = {
    "http": {"middlewares": {"shared": HEADERS}, "services": {"shared": APP}},
    "tcp": {"services": {"shared": STREAM}},
    "udp": {"services": {"shared": STREAM}},
    "tls": {"options": {"shared": {"minVersion": "VersionTLS13"}}},
}


def router(host, *entry_points, **options):
    return {"rule": f"Host(`{host}`)", "entryPoints": entry_points, "service": "shared@cluster", **options}


def entry_point(name, **options):
    return {"entryPoints": {name: options}}


def renamed(old, new):
    return {"entryPoints": {old: None, new: PORTS[old]}}


ROUTES = {
    "http": {
        "routers": {
            "shop": router("app.test", "web", "side", middlewares=["shared@cluster"]),
            "secure": router("secure.test", "web", tls={"options": "shared@cluster"}),
            "health": router("health.test", "web", service="ping@internal"),
            "broken": router("broken.test", "web", service="missing"),
            "parent": {"rule": "Host(`parent.test`)", "entryPoints": ["side"]},
            "child": {"rule": "PathRegexp(`.`)", "parentRefs": ["parent"], "service": "shared@cluster"},
        },
        "middlewares": {"own": HEADERS},
    },
    "tcp": {"routers": {"db": {"rule": "HostSNI(`*`)", "entryPoints": ["raw"], "service": "shared@cluster"}}},
    "udp": {"routers": {"dns": {"entryPoints": ["dns"], "service": "shared@cluster"}}},
}
TYPO = entry_point("web", http={"middlewares": ["owm@file"]})
# Changes of the startup file, and what their refusal says.
MISTAKES = {
    "a middleware": (TYPO, r"router shop@file, Host\(`app.test`\): .*owm@file"),
    "a middleware of a copy": (entry_point("side", http={"middlewares": ["no@file"]}), "router shop@file"),
    "TLS options": (entry_point("web", http={"tls": {"options": "no@file"}}), "shop@file.*TLS options"),
    "a service that is in use": ({"ping": None}, "health@file.*ping@internal"),
    "one of two entry points": (renamed("side", "sied"), "shop@file.*renamed to `sied`"),
    "a TCP entry point": (renamed("raw", "rwa"), "TCP router db@file"),
    "a forgotten protocol": (entry_point("dns", address=FOURTH), "UDP router dns@file"),
    "a misspelled section": ({"providers": None, "provider": FILES}, "(?s)shop@file.*db@file.*dns@file.*`provider`"),
    "a misplaced provider": ({"providers": {"file": None}, **FILES}, "shop@file.*`file` is in a section"),
    "a misplaced entry point": ({"entryPoints": {"raw": None}, "raw": PORTS["raw"]}, "db@file.*`raw` is in a"),
    "files that lack an object": ({"providers": {"file": {"directory": "../lacking"}}}, "shop@file.*gone@file"),
}
INTENDED = {
    "an unrelated option": {"accessLog": {}},
    "a middleware": entry_point("web", http={"middlewares": ["own@file"]}),
    "a removed provider": {"providers": {"file": None}, "accessLogg": {}},
    "a new port with an error": entry_point("new", address=FOURTH, http={"middlewares": ["no@file"]}),
    "files that bring an object": {**TYPO, "providers": {"file": {"directory": "../bringing"}}},
    # Last, because a draining process keeps its UDP port for a while.
    "closed ports": {"entryPoints": {"side": None, "raw": None, "dns": None}, "anchors": {"side": PORTS["side"]}},
}


class Sites(Upgrades):
    STARTUP = {**Upgrades.STARTUP, "entryPoints": PORTS, "ping": {}}

    def setUp(self):
        super().setUp()
        self.assertEqual(self.api("PUT", "sets/shared", SHARED).status, 200)
        self.write(**ROUTES)
        for name, http in {
            "lacking": {"routers": {"shop": {"middlewares": ["gone"]}}},
            "bringing": {"middlewares": {"owm": HEADERS}},
        }.items():
            (self.root / name).mkdir(exist_ok=True)
            (self.root / name / "all.yml").write_text(json.dumps(merged(ROUTES, {"http": http})))
        self.before = self.routers()
        self.assertEqual([name for name, status in self.before.items() if status == "disabled"], ["broken@file"])

    def routers(self):
        data = self.api("GET", "rawdata").json
        kinds = ("routers", "tcpRouters", "udpRouters")
        return {name: it["status"] for kind in kinds for name, it in data.get(kind, {}).items()}

    def pontoon(self, line, status, document=None):
        command = [BINARY, *line.split(), "--pid", str(self.pid)]
        ran = subprocess.run(command, input=json.dumps(document), capture_output=True, text=True, check=False)
        self.notifications()
        self.assertEqual(ran.returncode, status, ran.stdout + ran.stderr)
        return ran.stdout + ran.stderr

    def change(self, line, patch, status=0):
        self.file.write_text(json.dumps(merged(self.startup, patch)))
        return self.pontoon(line, status)

    def assert_refuses_mistakes(self, command, names=MISTAKES):
        with self.traffic():
            for name in names:
                with self.subTest(name):
                    patch, pattern = MISTAKES[name]
                    output = self.change(command, patch, 1)
                    self.assertRegex(output, pattern)
                    self.assertNotIn("broken@file", output)
                    self.assertEqual(self.routers(), self.before)
        self.change(f"{command} --force", TYPO)
        self.assertEqual(self.get().status, 503)
        self.change(command, {**TYPO, "accessLog": {}})

    def assert_accepts_intended_changes(self, command):
        for name, patch in INTENDED.items():
            self.change(command, {})
            eventually(lambda: self.routers() == self.before)
            with self.subTest(name):
                self.change(command, patch)
                self.everywhere(404 if name == "a removed provider" else 200)


@needs("a peer that each test kills", stage="it", alone=True)
class Reload(Sites):
    def test_mistakes_are_refused(self):
        self.assert_refuses_mistakes("reload")

    def test_intended_changes_are_applied(self):
        self.assert_accepts_intended_changes("reload")

    def test_an_edit_of_the_route_files_counts_before_it_is_active(self):
        slow = {"providers": {"providersThrottleDuration": "1h"}}
        self.change("reload", slow)
        (self.root / "bringing/all.yml").rename(self.root / "dynamic/all.yml")
        self.change("reload", TYPO)
        self.everywhere(200)

    def test_a_provider_stays_while_routers_of_others_need_it(self):
        document = {"http": {"routers": {"blog": router("blog.test", "web", middlewares=["own@file"])}}}
        self.pontoon("apply - --name blog", 0, document)
        self.assertIn("blog@cluster", self.change("reload", {"providers": {"file": None}}, 1))


@needs("a peer that each test kills", stage="it", alone=True)
class Upgrade(Sites):
    def test_mistakes_are_refused(self):
        self.assert_refuses_mistakes("upgrade")

    def test_intended_changes_are_applied(self):
        self.assert_accepts_intended_changes("upgrade")


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class PreviousTakeover(Sites):
    STARTUP = {**Sites.STARTUP, "cluster": {"dataDir": "data"}}

    def setUp(self):
        self.peers[0].kill()
        # The previous release cannot open what this one has written.
        shutil.rmtree(self.peers[0].home / "data")
        self.installed.unlink()
        self.installed.symlink_to(os.path.abspath(os.environ["PONTOON_TEST_PREVIOUS"]))
        self.start(self.peers[0])
        self.install()
        eventually(lambda: self.api("PUT", "sets/shared", SHARED).status == 200)
        super().setUp()

    def test_mistakes_are_refused(self):
        self.assert_refuses_mistakes("upgrade", ["a middleware of a copy", "a TCP entry point", "a misspelled section"])

    def test_an_earlier_error_blocks_nothing(self):
        self.assertFalse(Path(f"/proc/{self.pid}/exe").samefile(BINARY))
        with self.traffic():
            self.upgrade()
        self.assertTrue(Path(f"/proc/{self.pid}/exe").samefile(BINARY))
        self.assertEqual(self.routers(), self.before)


@needs(stage="release", given="PONTOON_TEST_0_3_0")
class PreviousPeer(WithPreviousPeer, Reloads):
    OLD = 1

    def test_all_stops_at_the_first_peer_of_either_release(self):
        self.run_reload("--all")
        self.edit(2, **TYPO)
        for peer in self.peers[1::-1]:
            self.peer = peer
            self.assertIn("edge-3: nothing was changed", self.run_reload("--all", status=1))
        self.edit(1, **TYPO)
        self.assertRegex(self.run_reload("--all", status=1), "(?s)edge-2: .*has disabled the router.*edge-3: skipped")
        self.assertEqual(self.statuses(), [200, 503, 200])
        self.run_reload("--all", "--force")
        self.assertEqual(self.statuses(), [200, 503, 503])


@needs("a peer that each test kills", stage="it", alone=True)
class Apply(Sites):
    def test_what_the_routers_of_others_need_is_not_deleted(self):
        for section, kind, named in [
            ("http", "middlewares", "router shop@file, Host(`app.test`)"),
            ("http", "services", "router child@file"),
            ("tls", "options", "router secure@file"),
            ("udp", "services", "UDP router dns@file"),
            ("tcp", "services", "TCP router db@file"),
        ]:
            with self.subTest(named):
                document = merged(SHARED, {section: {kind: {"shared": None, "new": SHARED[section][kind]["shared"]}}})
                self.assertIn(named, self.pontoon("apply - --name shared", 2, document))
                self.assertEqual(self.api("PUT", "sets/shared?dryRun=true", document).status, 409)
                self.assertEqual(self.routers(), self.before)
        self.pontoon("apply - --name shared --force", 0, document)
        self.assertEqual(self.routers()["db@file"], "disabled")
        self.pontoon("apply - --name shared", 0, merged(document, {"tcp": None}))
        self.assertEqual(self.api("DELETE", "config/udp/services/shared").status, 200)
        self.assertIn(b"`shop@file` is disabled by this", self.api("DELETE", "config/http/middlewares/shared").raw)

    def test_a_misspelled_section_is_no_deletion(self):
        http = {"routers": {"a, b": router("blog.test", "web")}}
        whole = {**ROUTES, "http": http}
        for status, flag, patch in [
            (2, "", {"http": None, "htpp": http}),
            (2, "", {"http": None, **http}),
            (2, "", {"tcp": None, "tpc": whole["tcp"]}),
            (2, "", {"udp": None, "upd": whole["udp"]}),
            (0, "--force", {"http": None, "htpp": http}),
            (0, "", {"http": None}),
            (0, "", {"http": None, "x-retired": http}),
            (0, "", {"http": None, "anchors": http["routers"]}),
        ]:
            with self.subTest(patch):
                self.assertEqual(self.api("PUT", "sets/blog", whole).status, 200)
                before = self.routers()
                output = self.pontoon(f"apply - --name blog {flag}", status, merged(whole, patch))
                self.assertEqual("misspelled" in output, status == 2 or bool(flag))
                self.assertEqual(self.routers() == before, status == 2)

    def test_strict_refuses_to_print_an_unset_variable(self):
        for status, flag, value in [
            (2, "--strict", "{{ env `UNSET` }}"),
            (2, "--strict", "Basic {{ printf `ann:%s` (env `UNSET`) | b64enc }}"),
            (0, "", "{{ env `UNSET` }}"),
            (0, "--strict", "{{ env `UNSET` | default `none` }}"),
            (0, "--strict", "{{ if env `UNSET` }}{{ env `UNSET` }}{{ end }}{{ env `PATH` }}"),
        ]:
            document = {"http": {"middlewares": {"key": {"headers": {"customRequestHeaders": {"X-Key": value}}}}}}
            output = self.pontoon(f"apply - --name key {flag}", status, document)
            self.assertEqual("`UNSET` is not set" in output, status == 2 or not flag, value)


@needs("a peer that each test kills", stage="it", alone=True)
class Takeover(Upgrades):
    STARTUP = {**Upgrades.STARTUP, "accessLog": {"filePath": "access.log"}}

    def test_a_server_that_is_down_gets_no_request(self):
        def fail_slowly(_):
            time.sleep(0.4)
            return 500, b"", []

        servers = [{"url": it.url} for it in (app, Server(fail_slowly))]
        self.route(service={"loadBalancer": {"servers": servers, "healthCheck": {"path": "/"}}})
        eventually(lambda: b"DOWN" in self.api("GET", "http/services/main@file").raw)
        with self.traffic():
            self.upgrade()
            self.assertEqual({self.get().status for _ in range(4)}, {200})

    def test_draining_processes_follow_the_rotation_of_logs(self):
        def holds(pid, path):
            return any(os.path.realpath(it) == str(path.resolve()) for it in Path(f"/proc/{pid}/fd").iterdir())

        echoes, old = self.websocket(), [self.upgrade(), self.upgrade()]
        log = self.peers[0].home / "access.log"
        for reopen in (lambda: os.kill(self.pid, signal.SIGUSR1), lambda: self.local("reload")):
            log.rename(log.with_suffix(".1"))
            reopen()
            eventually(lambda: all(holds(pid, log) and not holds(pid, log.with_suffix(".1")) for pid in old))
        self.assertTrue(echoes())


if __name__ == "__main__":
    unittest.main()
