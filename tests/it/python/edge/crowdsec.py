"""Debian's CrowdSec, unpacked below CROWDSEC, with three peers. Run it in a network namespace of its own."""

import json
import os
import socket
import subprocess
import unittest
from pathlib import Path

from kit.needs import needs
from originals import MODULES, local_api
from support import ENTRY_POINTS, Case, Server, declare, eventually

PACKAGE = Path(os.environ["CROWDSEC"])


@needs("crowdsec", given="root", unshare="--net")
class CrowdSec(Case):
    PEERS = 3
    STARTUP = {"entryPoints": ENTRY_POINTS, "experimental": declare(crowdsec=MODULES["bouncer"])}

    @classmethod
    def setUpClass(cls):
        assert [name for _, name in socket.if_nameindex() if name.startswith("e")] == [], (
            "CrowdSec must not reach a network"
        )
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        super().setUpClass()
        home = cls.root / "crowdsec"
        home.mkdir()
        (home / "index.json").write_text("{}")
        etc = PACKAGE / "etc/crowdsec"
        configuration = {
            "common": {"log_media": "stdout", "log_level": "warning"},
            "config_paths": {
                "config_dir": str(home),
                "data_dir": str(home),
                "hub_dir": str(home),
                "index_path": str(home / "index.json"),
                "simulation_path": str(etc / "simulation.yaml"),
            },
            "cscli": {"output": "raw"},
            "db_config": {"type": "sqlite", "db_path": str(home / "db"), "use_wal": True},
            "api": {
                "client": {"credentials_path": str(home / "machine.yaml")},
                "server": {"listen_uri": "127.0.0.1:8080", "profiles_path": str(etc / "profiles.yaml")},
            },
            "prometheus": {"enabled": False},
        }
        cls.configuration = home / "config.yaml"
        cls.configuration.write_text(json.dumps(configuration))
        (home / "machine.yaml").touch()
        cls.cscli("machines add test --auto")
        cls.key = cls.cscli("bouncers add pontoon").strip()
        cls.server = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", PACKAGE / "usr/bin/crowdsec", "-c", cls.configuration, "-no-cs"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        cls.addClassCleanup(cls.server.wait)
        cls.addClassCleanup(cls.server.kill)
        probe = [PACKAGE / "usr/bin/cscli", "-c", cls.configuration, "decisions", "list"]
        eventually(lambda: subprocess.run(probe, capture_output=True).returncode == 0)

    @classmethod
    def cscli(cls, line):
        ran = subprocess.run(
            [PACKAGE / "usr/bin/cscli", "-c", cls.configuration, *line.split()], capture_output=True, text=True
        )
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    def use(self, **options):
        self.route(
            {
                "plugin": {
                    "crowdsec": {
                        "enabled": True,
                        "crowdsecLapiHost": "127.0.0.1:8080",
                        "crowdsecLapiKey": self.key,
                        **options,
                    }
                }
            }
        )

    def test_live_mode_asks_for_addresses_and_ranges(self):
        self.cscli("decisions add --range 100.1.0.0/16")
        self.use()
        self.assertEqual(self.statuses("/", "100.1.2.3") + self.statuses("/", "100.2.2.3"), [403] * 3 + [200] * 3)

    def test_streamed_decisions_block_at_all_peers_also_after_the_leader_is_killed(self):
        captcha = {
            "captchaProvider": "custom",
            "captchaSiteKey": "site",
            "captchaSecretKey": "s",
            "captchaCustomJsURL": "/c.js",
            "captchaCustomKey": "box",
            "captchaCustomResponse": "answer",
            "captchaCustomValidateURL": f"{Server(local_api).url}/verify",
        }
        self.use(crowdsecMode="stream", updateIntervalSeconds=1, **captcha)
        self.assertEqual(self.statuses("/", "203.0.113.1"), [200] * 3)
        for line in [
            "--ip 203.0.113.1",
            "--range 198.51.100.0/24",
            "--range 2001:db8::/48",
            "--ip 203.0.113.2 --type captcha",
        ]:
            self.cscli(f"decisions add {line}")
        for client in ["203.0.113.1", "198.51.100.77", "2001:db8::5"]:
            self.everywhere(403, "/", client)
        eventually(lambda: b"data-sitekey" in self.get("/", "203.0.113.2", peer=1).body)
        self.assertEqual(self.get("/", "203.0.113.2", method="POST", body="answer=right", peer=1).status, 302)
        eventually(lambda: all(self.get("/", "203.0.113.2", peer=peer).json for peer in range(3)))

        killed = self.leader()
        killed.kill()
        self.assertEqual(self.statuses("/", "198.51.100.77") + self.statuses("/", "203.0.113.3"), [403, 403, 200, 200])
        self.cscli("decisions add --range 192.0.2.0/25")
        self.cscli("decisions delete --ip 203.0.113.1")
        self.everywhere(403, "/", "192.0.2.9")
        self.everywhere(200, "/", "203.0.113.1")
        self.start(killed)
        self.everywhere(403, "/", "192.0.2.9")

        # The server reports one decision for each address, so a deletion does not name every one that has gone.
        for hours in (1, 2, 3):
            self.cscli(f"decisions add --ip 203.0.113.4 --duration {hours}h")
            self.cscli(f"decisions add --ip 203.0.114.{hours}")
            self.everywhere(403, "/", f"203.0.114.{hours}")
        self.cscli("decisions delete --ip 203.0.113.4")
        self.everywhere(200, "/", "203.0.113.4")
        self.assertIn("Crowdsec-Bouncer-Pontoon", self.cscli("bouncers list -o json"))


if __name__ == "__main__":
    unittest.main()
