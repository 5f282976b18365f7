"""docs/guides/ADDRESS-RECORDS.md: each provider, the failures of one, and the commands that set it up."""

import json
import os
import re
import shlex
import subprocess
import tempfile
import time
import unittest
import unittest.mock
from pathlib import Path

import dns_providers as mocks
import dns_servers as servers
from dns_providers import KEY, ZONE
from kit import cluster
from kit.caps import uncapped
from kit.harness import PROGRAM, Peer, call, eventually, free_port
from kit.needs import needs
from kit.ports import loopback_network
from kit.web import Server

GUIDE = Path(__file__).resolve().parents[4] / "docs/guides/ADDRESS-RECORDS.md"
WILDCARD = f"*.{ZONE}"
# Nothing connects to them, because the peers' probes are off.
ADDRESSES = {"edge-1": ["192.0.2.1"], "edge-2": ["192.0.2.2", "2001:db8::2"], "edge-3": ["192.0.2.3"]}
SHORT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "3"}
OTHERS = [
    (ZONE, "MX", f"10 mail.{ZONE}.", 900),
    (ZONE, "TXT", '"v=spf1 -all"', 900),
    *((ZONE, "A", f"198.51.100.{number}", 120) for number in (7, 8, 9)),
    # A peer's address under a name that the cluster does not keep.
    (f"mail.{ZONE}", "A", "192.0.2.2", 900),
]


def address_records(name, ttl, *peers):
    return {(name, "AAAA" if ":" in it else "A", it, ttl) for peer in peers for it in ADDRESSES[peer]}


class Case(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.peers = {}

    def start(self, provider, count=2, names=(ZONE, WILDCARD), environment=(), wrong=(), startup=(), **options):
        """The peers in `wrong` get other credentials. Each peer's file is saved as on Windows."""
        self.provider, self.token = provider, cluster.admin_token(PROGRAM, self.root / "tokens")
        network = loopback_network()
        addresses = {f"edge-{n}": f"{network}.{n}:7300" for n in range(1, count + 1)}
        records = {"provider": provider.code, "names": list(names), "credentialsFile": "dns.env", **options}
        for name, section in cluster.sections(self.root, addresses).items():
            section |= {"publicAddresses": ADDRESSES[name], "fitness": {"probes": False}, "addressRecords": records}
            file = {
                "entryPoints": {it: {"address": "127.0.0.1:0"} for it in ("web", "traefik")},
                "api": {"insecure": True, "writable": True, "tokenFile": "../tokens"},
                "metrics": {"prometheus": {}},
                "cluster": section,
                **dict(startup),
            }
            peer = self.peers[name] = Peer(self.root / name, file, provider.environment | dict(environment))
            self.write_credentials(name, {it: "wrong" for it in provider.variables} if name in wrong else {})
            peer.spawn()
            self.addCleanup(peer.kill)
        for peer in self.peers.values():
            peer.wait()

    def write_credentials(self, peer, changes):
        lines = "".join(f"{name}={value}\r\n" for name, value in (self.provider.variables | changes).items())
        (self.root / peer / "dns.env").write_bytes(lines.encode("utf-8-sig"))

    def get(self, path, peer="edge-1"):
        return call(self.peers[peer].api, "GET", path, None, {"Authorization": f"Bearer {self.token}"})

    def command(self, *words, peer="edge-1"):
        command = [PROGRAM, *words, "--api", f"http://{self.peers[peer].api}"]
        environment = {**os.environ, "PONTOON_TOKEN": self.token}
        result = subprocess.run(command, env=environment, capture_output=True, text=True)
        return result.returncode == 0 and result.stdout + result.stderr

    def leader(self):
        return eventually(lambda: self.get("/api/cluster").json.get("leader"))

    def problem(self, kind, peer="edge-1", words=""):
        def find():
            problems = self.get("/api/problems", peer).json
            return next((it for it in problems if it["kind"] == kind and words in json.dumps(it)), None)

        # A follower reads the records every 5 minutes, and reports a failure 10 s later.
        return eventually(find, 30 + uncapped(310))

    def wait_records(self, expected):
        try:
            eventually(lambda: self.provider.records() == expected, 60)
        except AssertionError:
            self.assertEqual(self.provider.records(), expected, self.get("/api/cluster").json["addressRecords"])

    def wait_published(self, *peers):
        """The apex has foreign addresses with a TTL of 120 s. The wildcard did not exist."""
        own = address_records(ZONE, 120, *peers) | address_records(WILDCARD, self.provider.new_ttl, *peers)
        self.wait_records(own | set(OTHERS))

    def wait_read_back(self):
        """The provider has a change a moment before the peers have read it from there."""
        expected = {name: set() for name in (ZONE, WILDCARD)}
        for name, kind, value, _ in self.provider.records():
            if name in expected and kind in ("A", "AAAA"):
                expected[name].add(value)

        def readings(peer):
            names = self.get("/api/cluster", peer).json["addressRecords"]["names"]
            return {it["name"]: set(it["published"] or ()) for it in names}

        for peer in self.peers:
            eventually(lambda peer=peer: readings(peer) == expected, 30 + uncapped(310))


class Providers(Case):
    def assert_follows_a_drain(self, provider):
        self.start(provider)
        self.wait_published("edge-1", "edge-2")
        eventually(lambda: self.command("cluster", "drain", "edge-2"))
        self.wait_published("edge-1")
        if isinstance(provider, mocks.Mock):
            # The addition is due 2 s after the peer's return.
            provider.limited_until = time.monotonic() + 5
        eventually(lambda: self.command("cluster", "undrain", "edge-2"))
        self.wait_published("edge-1", "edge-2")
        if isinstance(provider, mocks.Mock):
            self.assertLessEqual(provider.rejected, 8)
        for name, peer in self.peers.items():
            self.assertNotIn(KEY, peer.log() + self.get("/api/cluster", name).raw.decode())

    @needs("openssl")
    def test_cloudflare(self):
        self.assert_follows_a_drain(mocks.Cloudflare(self.root, OTHERS))

    @needs("openssl")
    def test_desec(self):
        self.assert_follows_a_drain(mocks.Desec(self.root, OTHERS))

    @needs("openssl")
    def test_digitalocean(self):
        self.assert_follows_a_drain(mocks.DigitalOcean(self.root, OTHERS))

    @needs("openssl")
    def test_hetzner(self):
        self.assert_follows_a_drain(mocks.Hetzner(self.root, OTHERS))

    @needs("openssl")
    def test_ovh(self):
        self.assert_follows_a_drain(mocks.Ovh(self.root, OTHERS))

    @needs("moto", libraries=("moto",))
    def test_route53(self):
        self.assert_follows_a_drain(servers.Moto(self, self.root, OTHERS))

    @needs("pdns_server")
    def test_powerdns(self):
        self.assert_follows_a_drain(servers.PowerDns(self, self.root, OTHERS))

    @needs("knotd")
    def test_rfc2136(self):
        self.assert_follows_a_drain(servers.Knot(self, self.root, OTHERS))

    def test_exec(self):
        self.assert_follows_a_drain(servers.Program(self, self.root, OTHERS))

    @needs("knotd")
    def test_a_name_below_a_wildcard_does_not_inherit_its_addresses(self):
        wildcard = {(WILDCARD, "A", "192.0.2.1", 120), (WILDCARD, "A", "198.51.100.7", 120)}
        self.start(servers.Knot(self, self.root, wildcard), names=[f"www.{ZONE}"])
        self.wait_records(wildcard | address_records(f"www.{ZONE}", 60, "edge-1", "edge-2"))

    @needs("openssl")
    def test_new_records_at_cloudflare_keep_the_proxy_flag_and_an_alias_is_left_alone(self):
        alias = (f"www.{ZONE}", "CNAME", ZONE, 300)
        provider = mocks.Cloudflare(self.root, [(ZONE, "A", "192.0.2.1", 1, True), alias])
        self.start(provider, names=[ZONE, alias[0]])
        self.wait_records(address_records(ZONE, 1, "edge-1", "edge-2") | {alias})
        self.assertTrue(all(it.proxied for it in provider.find(ZONE)))
        self.assertIn("CNAME", self.problem("address_records_failing")["detail"])

    @needs("openssl")
    def test_no_call_is_made_before_retry_after(self):
        provider = mocks.Cloudflare(self.root, OTHERS)
        provider.limited_until = time.monotonic() + 3600
        self.start(provider, count=1, names=[ZONE], environment=SHORT)
        self.assertIn("429", self.problem("address_records_failing")["detail"])
        self.assertEqual(len(provider.calls), 1)


class Failures(Case):
    def test_a_dead_leader_is_withdrawn_and_reported_everywhere(self):
        receiver = Server(lambda _: (200, {}, []))
        notifications = {"notifications": {"webhooks": {"ops": {"url": receiver.url}}}}
        self.start(servers.Program(self, self.root, OTHERS), count=3, environment=SHORT, startup=notifications)
        self.wait_published(*ADDRESSES)
        self.peers.pop(victim := self.leader()).kill()
        self.wait_published(*self.peers)
        own = ", ".join(sorted(it for peer in self.peers for it in ADDRESSES[peer]))
        for peer in self.peers:
            line = f"address records of {WILDCARD}: wanted {own}; published {own}\n"
            eventually(lambda peer=peer, line=line: line in (self.command("cluster", "status", peer=peer) or ""))
            self.assertIn(victim, self.problem("address_records_withdrawn", peer)["title"])
            self.assertIn("198.51.100.7", self.problem("address_records_foreign", peer)["detail"])
            metrics = self.get("/metrics", peer).raw.decode()
            sample = rf'pontoon_address_record_(\w+){{(?=.*name="{ZONE}")(?=.*address="198.51.100.7").*}} (\d)'
            self.assertEqual(dict(re.findall(sample, metrics)), {"wanted": "0", "published": "1"})
        eventually(lambda: any(f"wanted: {own}; published: {own}" in it.body.decode() for it in receiver.calls), 90)

    def test_a_lone_survivor_says_that_the_dead_address_stays(self):
        self.start(servers.Program(self, self.root, OTHERS), environment=SHORT)
        self.wait_published("edge-1", "edge-2")
        self.peers["edge-2"].kill()
        problem = self.problem("address_records_differ", words=WILDCARD)
        self.assertIn("wanted: 192.0.2.1; published: 192.0.2.1, 192.0.2.2", problem["detail"])
        self.assertIn("by hand", problem["hint"])
        self.wait_published("edge-1", "edge-2")

    def test_status_names_a_peer_without_a_public_address(self):
        with unittest.mock.patch.dict(ADDRESSES, {"edge-2": []}):
            self.start(servers.Program(self, self.root, OTHERS))
        self.wait_published("edge-1")
        eventually(lambda: "address records never name edge-2" in (self.command("cluster", "status") or ""))

    def test_a_dry_run_shows_the_change_and_writes_nothing(self):
        provider = servers.Program(self, self.root, [(ZONE, "A", "192.0.2.2", 3600)])
        self.start(provider, names=[ZONE], environment=SHORT, dryRun=True)
        self.assertIn("still name it", eventually(lambda: self.command("cluster", "drain", "edge-2")))
        line = "wanted 192.0.2.1; published 192.0.2.2; would add 192.0.2.1; would remove 192.0.2.2 (dry run)"
        for peer in self.peers:
            eventually(lambda peer=peer: line in (self.command("cluster", "status", peer=peer) or ""))
        self.assertIn("dryRun", self.problem("address_records_differ", self.leader())["hint"])
        self.assertIn("3600 s", self.problem("address_records_ttl")["detail"])
        self.assertEqual(provider.writes(), [])

    def test_a_change_that_fails_is_a_problem_until_the_provider_recovers(self):
        provider = servers.Program(self, self.root, OTHERS)
        self.start(provider, environment=SHORT)
        self.wait_published("edge-1", "edge-2")
        self.wait_read_back()
        provider.broken.write_text("list add remove")
        for peer in self.peers:
            self.problem("address_records_failing", peer, f"{peer} cannot")
        eventually(lambda: self.command("cluster", "drain", "edge-2"))
        detail = self.problem("address_records_differ", self.leader(), WILDCARD)["detail"]
        self.assertIn("wanted: 192.0.2.1; published: 192.0.2.1, 192.0.2.2, 2001:db8::2", detail)
        provider.broken.unlink()
        self.wait_published("edge-1")
        pattern = "address_records_(failing|differ)"
        for peer in self.peers:
            eventually(lambda peer=peer: not re.search(pattern, self.get("/api/problems", peer).raw.decode()))

    @needs("openssl")
    def test_a_peer_with_a_wrong_credential_is_reported_gives_up_the_lead_and_needs_no_restart(self):
        self.start(mocks.Cloudflare(self.root, OTHERS), environment=SHORT, wrong=["edge-2"])
        self.wait_published("edge-1", "edge-2")
        self.assertIn("credentials", self.problem("address_records_failing", "edge-2", "edge-2 cannot")["detail"])
        eventually(lambda: self.command("cluster", "transfer", "edge-2"))
        eventually(lambda: self.command("cluster", "drain", "edge-2"))
        self.wait_published("edge-1")
        self.write_credentials("edge-2", {})
        eventually(lambda: "address_records_failing" not in self.get("/api/problems", "edge-2").raw.decode())


class Commands(Case):
    def run_program(self, *words, environment=()):
        environment = {**os.environ, **dict(environment)}
        return subprocess.run([PROGRAM, *words], env=environment, cwd=self.root, capture_output=True, text=True)

    def initialize(self, provider, key):
        """Runs the guide's first block, with a directory and a peer address for this test."""
        block = re.search(r"(?s)```console\n(.*?)```", GUIDE.read_text())[1]
        export, command = (shlex.split(it)[1:] for it in re.findall(r"(?m)^edge-1# (.*)", block))
        words = [it.replace("10.0.0.1", f"127.0.0.1:{free_port()}") for it in command]
        variables = dict(it.replace("=KEY", f"={key}").split("=") for it in export)
        result = self.run_program(*words, "--dir=edge-1", "--name=edge-1", environment=provider.environment | variables)
        return result, re.sub(r"(?m)^edge-1# .*\n", "", block)

    @needs("openssl")
    def test_init_shows_what_the_guide_shows_and_saves_the_credentials(self):
        provider = mocks.Cloudflare(self.root, [(ZONE, "A", "198.51.100.1", 60)])
        result, expected = self.initialize(provider, KEY)
        self.assertIn(expected, result.stdout, result.stderr)
        self.assertNotIn(KEY, result.stdout + (self.root / "edge-1/pontoon.yml").read_text())
        credentials = self.root / "edge-1/dns.env"
        self.assertEqual(credentials.read_text(), f'CF_DNS_API_TOKEN="{KEY}"\n')
        self.assertEqual(credentials.stat().st_mode & 0o77, 0)
        self.assertEqual({it.method for it in provider.calls}, {"GET"})

    @needs("openssl")
    def test_init_with_a_wrong_credential_writes_nothing(self):
        result, _ = self.initialize(mocks.Cloudflare(self.root, []), "wrong")
        self.assertEqual(result.returncode, 1)
        self.assertIn("nothing was written", result.stderr)
        self.assertFalse((self.root / "edge-1").exists())

    def test_check_names_each_mistake(self):
        (self.root / "bad.env").write_text("# a comment\nsecret-without-a-name\n")
        (self.root / "exec.env").write_text("EXEC_PATH=/absent/program\n")
        for options, status, words in [
            ({"provider": "vultr"}, 1, "use one of cloudflare, desec"),
            ({"names": ["www"]}, 1, "`www` is not a full domain name"),
            ({"credentialsFile": "bad.env"}, 1, "bad.env:2"),
            ({"provider": "exec", "credentialsFile": "exec.env"}, 0, "`/absent/program` is not"),
            ({}, 0, "never name this peer"),
            ({}, 0, "needs the variables: HETZNER_API_TOKEN"),
        ]:
            records = {"provider": "hetzner", "names": [ZONE], **options}
            (self.root / "pontoon.yml").write_text(json.dumps({"cluster": {"dataDir": "d", "addressRecords": records}}))
            result = self.run_program("check", "pontoon.yml")
            self.assertEqual(result.returncode, status, result.stdout + result.stderr)
            self.assertIn(words, result.stdout + result.stderr)


if __name__ == "__main__":
    unittest.main()
