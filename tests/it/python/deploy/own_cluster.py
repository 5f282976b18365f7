"""`pontoon-jepsen live` against three machines, as docs/guides/TESTING-YOUR-CLUSTER.md describes it."""

import json
import os
import re
import shutil
import signal
import time
import unittest

from kit import namespaces
from kit.needs import needs
from kit.processes import shell
from kit.waits import eventually
from machines import DOCKER, HARNESS, PATIENCE_SECONDS, PROXY, Lab
from released import ROOT, run

EVERYWHERE = [f"http://10.0.0.{number}:3000" for number in (1, 2, 3)]
SHOP = "--host 10.0.0.1 --site https://shop.example/"
NO_RESTART = "mkdir -p $D; printf '[Service]\\nRestart=no\\n' >$D/restart.conf; systemctl daemon-reload".replace(
    "$D", "/etc/systemd/system/pontoon.service.d"
)
# Commands that succeed on a machine while it has that fault.
SIGNS = {
    "drain": "pontoon cluster status --json | grep '\"drained\": true'",
    "restart": "systemctl is-active pontoon | grep deactivating",
    "kill": "systemctl is-failed pontoon",
    "freeze": "ps -o stat= -C pontoon | grep T",
    "network": "nft list table inet pontoon_jepsen",
}


def commands(page):
    """The arguments of each `pontoon-jepsen live` that the page shows."""
    return re.findall(r"(?m)^pontoon-jepsen live ((?:.*\\\n)*[^#\n]*)", (ROOT / page).read_text())


def rows(output):
    """The table's rows: whether each fails the run, and its cells."""
    found = re.findall(r"(?m)^([ !]) ((?:drain|restart|kill|freeze|network) +edge-.*)", output)
    return [(mark == "!", *re.split(r"  +", cells)) for mark, cells in found]


class Case(unittest.TestCase):
    def start(self, **sites):
        self.lab = Lab(self)
        self.lab.create_cluster()
        self.lab.apply(**sites)
        self.first, self.second, self.third = self.lab.machines
        self.document = self.first.run("pontoon config get")

    def assert_nothing_is_left(self):
        eventually(lambda: not self.lab.leftovers(), PATIENCE_SECONDS)
        self.assertEqual(self.lab.machines[0].run("pontoon config get"), self.document)

    def assert_refused(self, arguments, reason, **options):
        status, output = self.lab.run_harness(arguments, **options)
        self.assertRegex(output, reason)
        self.assertEqual(status, 2)
        self.assertNotIn("[1/", output)
        return output

    def begin(self, kind, arguments, further=""):
        """Returns the harness once edge-2 has the fault."""
        harness = self.enterContext(self.lab.start_harness(f"{arguments} --yes --only edge-2 --faults {kind}{further}"))
        self.addCleanup(harness.kill)
        eventually(lambda: harness.poll() is not None or self.second.succeeds(SIGNS[kind]), PATIENCE_SECONDS)
        if harness.poll() is not None:
            self.fail(harness.stdout.read())
        return harness


@needs("sshd, systemd, nftables, unbound, busybox", stage="faults", given="root")
class Mistakes(Case):
    def test_four_planted_mistakes_are_found_and_explained(self):
        self.start(blog=EVERYWHERE, wiki=EVERYWHERE[1:2], local=["http://127.0.0.1:3001"])
        self.first.run("systemd-run busybox httpd -f -p 127.0.0.1:3001 -h /run/www")
        self.second.run(NO_RESTART)
        cause = r"server http://127.0.0.1:3001 of local means each peer's own machine, and works only on edge-1"
        self.assert_refused("--host 10.0.0.1 --site https://local.example/ --rate 6", cause)

        sites = "--site https://blog.example/ --site https://wiki.example/"
        options = "--only edge-2 --faults kill,network --fault-seconds 8 --max-gap 2 --rate 4"
        status, output = self.lab.run_harness(f"--host 10.0.0.1 {sites} {options}")
        self.assertEqual(status, 1)
        self.assertIn("restart: edge-2 did not restart after a kill: its service has `Restart=no`", output)
        self.assertRegex(output, r"budget: network of edge-2: https://blog.example/ .*the records still name edge-2")
        self.assertRegex(output, r"budget: network of edge-2: https://wiki.example/ .*only server of wiki is on edge-2")
        self.assertNotRegex(output, r"kill of edge-2.*only server|registers:|linearizable:|recovery:")
        self.assertEqual(len(rows(output)), 4)
        self.assertRegex(output, r"! https://wiki.example/ +failed: .*network of edge-2")
        self.assertIn("the records still name edge-2", (self.lab.directory / "pontoon-report/report.html").read_text())
        self.assert_nothing_is_left()


@needs("sshd, systemd, nftables, unbound, busybox; minutes of faults", stage="release", given="root")
class Package(Case):
    def test_a_healthy_cluster_passes_with_the_command_of_the_guide(self):
        lab = self.lab = Lab(self)
        run(ROOT / "deploy/package", "--program", PROXY, "--harness", HARNESS, lab.shared / "files", GZIP="-1")
        lab.create_cluster("dpkg -i /mnt/files/*.deb")
        self.assertIn("live", lab.machines[0].run("pontoon-jepsen --help"))
        shell(f"tar -xzf {lab.shared}/files/*linux*.tar.gz -C {lab.directory} --strip-components=1")
        lab.harness = lab.directory / "pontoon-jepsen"
        lab.apply(shop=EVERYWHERE)
        self.document = lab.machines[0].run("pontoon config get")
        arguments = commands("docs/guides/TESTING-YOUR-CLUSTER.md")[0]
        self.assertEqual(commands("README.md")[0].strip(), arguments)
        status, output = lab.run_harness(arguments)
        self.assertEqual(status, 0)
        for kind in SIGNS:
            victims = [row[2] for row in rows(output) if row[1] == kind]
            self.assertEqual(sorted(it.split()[0] for it in victims), ["edge-1", "edge-2", "edge-3"])
            self.assertIn("(leader)", victims[0])
        # The faults were real.
        self.assertRegex(output, r"freeze .* the records named edge-\d for \d+ s")
        self.assertRegex(output, r"network .* the records named edge-\d for \d+ s")
        self.assertTrue(json.loads((lab.directory / "pontoon-report/report.json").read_text())["verdict"]["passed"])
        self.assert_nothing_is_left()


@needs("sshd, systemd, nftables, unbound, busybox; minutes of faults", stage="release", given="root")
class Safety(Case):
    def test_a_freeze_that_the_watchdog_ends_is_reported_as_such(self):
        self.start(shop=EVERYWHERE)
        _, output = self.lab.run_harness(f"{SHOP} --only edge-2 --faults freeze --fault-seconds 120")
        self.assertRegex(output, r"the watchdog restarted edge-2 after \d\d? s, which ended the freeze")
        self.assert_nothing_is_left()

    def test_each_fault_undoes_itself_after_a_kill_of_the_harness(self):
        self.start(shop=EVERYWHERE)
        self.second.run(NO_RESTART)
        for kind in SIGNS:
            with self.subTest(kind):
                self.begin(kind, f"{SHOP} --fault-seconds 6 --max-gap 5").kill()
                killed = time.monotonic()
                eventually(lambda: not self.lab.leftovers(), PATIENCE_SECONDS)
                self.lab.wait_healthy()
                print(f"{kind}: clean and healthy {time.monotonic() - killed:.1f} s after the kill")
        self.assertIn("pontoon-jepsen-register", self.first.run("pontoon config get"))
        self.assertEqual(self.lab.run_harness("--host 10.0.0.1 --cleanup")[0], 0)
        self.assert_nothing_is_left()

    def test_a_fault_undoes_itself_without_any_connection(self):
        self.start(shop=EVERYWHERE)
        harness = self.begin("freeze", f"{SHOP} --fault-seconds 6 --max-gap 5")
        self.second.run("kill -KILL $(pgrep -P $(systemctl show --property=MainPID --value ssh)) || true")
        self.assertRegex(harness.communicate()[0], "its result is unknown; if it has begun, the machine undoes it")
        self.assertEqual(harness.returncode, 2)
        self.lab.wait_healthy()
        self.assert_nothing_is_left()

    def test_ctrl_c_undoes_a_long_fault_and_removes_the_objects_of_an_aborted_run(self):
        self.start(shop=EVERYWHERE)
        self.second.run(NO_RESTART)
        self.first.run("echo 'retry: {attempts: 2}' | pontoon config put - http/middlewares/pontoon-jepsen-register")
        for kind in ["kill", "freeze", "network"]:
            with self.subTest(kind):
                harness = self.begin(kind, f"{SHOP} --fault-seconds 600 --max-gap 500")
                if kind == "network":
                    self.assert_refused(SHOP, "edge-2: a fault of another run is in progress")
                os.killpg(harness.pid, signal.SIGINT)
                output, _ = harness.communicate(timeout=PATIENCE_SECONDS)
                self.assertIn("it was interrupted", output)
                self.assertEqual(harness.returncode, 2, output)
                self.assertFalse(self.second.succeeds(SIGNS[kind]))
                self.assert_nothing_is_left()
                self.lab.wait_healthy()

    def test_the_run_stops_when_the_cluster_does_not_recover(self):
        self.start(shop=EVERYWHERE)
        history = self.first.run("pontoon config history --json")
        options = "--fault-seconds 6 --recovery-seconds 20 --max-gap 60 --no-writes"
        harness = self.begin("freeze", f"{SHOP} {options}", ",restart")
        self.third.run("systemctl stop --no-block pontoon")
        output, _ = harness.communicate(timeout=PATIENCE_SECONDS)
        self.assertRegex(output, "recovery: the cluster has not recovered: after 20 s, .*edge-3")
        self.assertEqual(harness.returncode, 1)
        self.assertEqual([row[1] for row in rows(output)], ["freeze"])
        self.assertEqual(self.first.run("pontoon config history --json"), history)

    def test_a_run_stops_when_another_begins(self):
        self.start(shop=EVERYWHERE)
        harness = self.begin("drain", SHOP, ",kill")
        claim = "echo 'buffering: {maxRequestBodyBytes: 7}' | pontoon config put - http/middlewares/pontoon-jepsen-run"
        self.first.run(claim)
        self.assertIn("after 1 of 2 faults: another run has begun", harness.communicate(timeout=PATIENCE_SECONDS)[0])
        self.assertEqual(harness.returncode, 2)

    def test_an_unsafe_run_is_refused(self):
        self.start(shop=EVERYWHERE)
        history = self.first.run("pontoon config history --json")
        for answer in ["no\n", ""]:
            self.assertIn("WHOLE MACHINE", self.assert_refused(SHOP, "not confirmed", answer=answer))
        self.assertEqual(self.lab.run_harness(f"{SHOP} --dry-run")[0], 0)
        self.assert_refused(SHOP, "UnknownIssuer.*--cacert", SSL_CERT_FILE="/dev/null")
        self.assert_refused(f"{SHOP} --site https://blog.example/", "blog.example/ fails without any fault.*status 404")
        self.assert_refused(f"{SHOP} --address edge-2=10.0.0.3", "edge-2: --exec reaches the peer edge-3")
        self.assert_refused(f"{SHOP} --exec 'ssh nobody@{{address}}'", "must open a shell without a prompt")
        self.assert_refused(f"{SHOP} --only 'edge-1;true'", "only letters, digits")
        shutil.copy(HARNESS, self.lab.shared / "harness")
        inside = f"/mnt/harness live {SHOP} --exec 'ssh -i /mnt/key -o StrictHostKeyChecking=no {{address}}' --yes"
        self.assertIn("the harness runs on edge-1, and would lose its network too", self.first.attempt(inside).stdout)
        self.third.run("mv /usr/sbin/nft /usr/sbin/nft.away")
        self.assert_refused(SHOP, "`nft` does not work on edge-3")
        self.third.run("mv /usr/sbin/nft.away /usr/sbin/nft")
        self.assertEqual(self.first.run("pontoon config history --json"), history)
        self.first.run("pontoon cluster drain edge-3")
        self.assert_refused(SHOP, "edge-3 is drained")
        self.first.run("pontoon cluster undrain edge-3; pontoon cluster demote edge-3")
        self.assert_refused(SHOP, "would lose its quorum")
        self.third.run("systemctl stop pontoon")
        self.assert_refused(SHOP, "edge-3: no systemd unit or Docker container named pontoon is running")
        self.assert_nothing_is_left()

    def test_the_other_ways_of_the_guide_reach_the_machines(self):
        self.start(shop=EVERYWHERE)
        self.lab.on_each("""useradd -m -p '*' admin; install -D -o admin /mnt/key.pub ~admin/.ssh/authorized_keys
            echo 'admin ALL=NOPASSWD: ALL' >/etc/sudoers.d/admin
            sed -i 's/writable: true/writable: false/' /etc/pontoon/pontoon.yml; systemctl reload pontoon""")
        with open("/etc/ssh/ssh_config", "a") as configuration:
            configuration.writelines(f"Host {it.name}\nHostName {it.address}\n" for it in self.lab.machines)
        self.lab.wait_healthy()
        self.assert_refused(f"{SHOP} --exec 'ssh admin@{{address}}'", "run as admin, not as root")
        self.assert_refused(SHOP, "cannot be written; --no-writes")
        ways = f"--exec 'ssh admin@{{name}} sudo' --host edge-1 --cacert {self.lab.shared}/site.pem --no-writes"
        faults = "--only edge-2 --faults network --fault-seconds 5 --max-gap 60"
        status, output = self.lab.run_harness(f"{ways} {faults} --site shop.example", SSL_CERT_FILE="/dev/null")
        self.assertEqual((status, len(rows(output))), (0, 1))
        self.assert_nothing_is_left()

    def test_the_token_of_the_api_appears_nowhere(self):
        self.start(shop=EVERYWHERE)
        self.first.run("sed -i 's/127.0.0.1:8080/:8080/' /etc/pontoon/pontoon.yml; systemctl restart pontoon")
        self.lab.wait_healthy()
        token = self.first.run("cat /etc/pontoon/admin.token").strip()
        (self.lab.directory / "admin.token").write_text(f"\ufeff{token} \r\n")
        arguments = commands("docs/guides/TESTING-YOUR-CLUSTER.md")[1].replace("\\\n", "")
        harness = self.begin("freeze", f"{arguments} --fault-seconds 4 --max-gap 60")
        seen = shell("ps -eww -o args") + self.second.run("cat /run/pontoon-jepsen/*")
        output, _ = harness.communicate(timeout=PATIENCE_SECONDS)
        self.assertEqual(harness.returncode, 0, output)
        seen += output + "".join(it.read_text() for it in (self.lab.directory / "pontoon-report").iterdir())
        self.assertNotIn(token, seen)


@needs("sshd, docker.io, Compose v2, nftables, unbound, busybox", stage="release", given="root")
class Compose(Case):
    def test_all_faults_work_with_the_file_for_three_hosts(self):
        lab = self.lab = Lab(self, DOCKER)
        self.second = lab.machines[1]
        run(ROOT / "deploy/package", "--program", PROXY, "--harness", HARNESS, lab.shared / "files", GZIP="-1")
        shutil.copy(os.environ["COMPOSE"], lab.shared / "docker-compose")
        (lab.shared / "cluster.secret").write_bytes(run(PROXY, "cluster", "secret"))
        lab.on_each("""until docker version; do sleep 1; done; docker load -i /mnt/files/*image*.tar
            docker tag "$(docker images -q pontoon)" pontoon
            printf '#!/bin/sh\\nexec docker exec -i pontoon pontoon "$@"\\n' >/usr/local/bin/pontoon
            chmod +x /usr/local/bin/pontoon
            cp /mnt/deploy/docker/three-hosts.yaml compose.yaml; install -m 600 -o 65532 /mnt/cluster.secret .
            export ACME_EMAIL=me@shop.example ACME_CA_SERVER=https://127.0.0.1:1/ PEER=$(hostname)
            export EDGE_1=10.0.0.1 EDGE_2=10.0.0.2 EDGE_3=10.0.0.3 DOCKER_GID=$(stat -c %g /run/docker.sock)
            /mnt/docker-compose up -d""")
        lab.wait_healthy()
        lab.apply()
        self.second.run("""mkdir site; cp "$(which busybox)" site; echo site >site/index.html
            tar -C site -c . | docker import - site
            docker run -d --network proxy -l traefik.enable=true \
                -l 'traefik.http.routers.wiki.rule=Host(`wiki.example`)' \
                -l traefik.http.services.wiki.loadbalancer.server.port=8080 site /busybox httpd -f -p 8080""")
        arguments = "--host 10.0.0.1 --site https://wiki.example/ --fault-seconds 8 --max-gap 60"
        eventually(lambda: lab.run_harness(f"{arguments} --dry-run")[0] == 0, PATIENCE_SECONDS)
        self.document = lab.machines[0].run("pontoon config get")

        status, output = lab.run_harness(f"{arguments} --only edge-2")
        self.assertEqual(status, 0, "the budget allows these losses")
        self.assertEqual([row[1] for row in rows(output)], list(SIGNS))
        for row in rows(output)[-2:]:
            self.assertIn("the only server of wiki is on edge-2; the records still name edge-2", row[-1])
        self.assert_nothing_is_left()
        for kind in ["drain", "freeze", "network"]:
            self.begin(kind, arguments).kill()
            eventually(lambda: not lab.leftovers(), PATIENCE_SECONDS)
            lab.wait_healthy()
        self.second.run("docker update --restart no pontoon")
        status, output = lab.run_harness(f"{arguments} --only edge-2 --faults kill")
        self.assertIn("edge-2 did not restart after a kill: its service has `restart: no`", output)
        self.assertEqual(status, 1)
        self.assert_nothing_is_left()


if __name__ == "__main__":
    namespaces.isolate()
    unittest.main()
