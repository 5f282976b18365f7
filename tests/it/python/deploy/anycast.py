"""The files of deploy/anycast, without a router. The drills named `anycast` have one."""

import os
import queue
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

from guest import Guest
from kit import namespaces, processes, web
from kit.needs import needs
from kit.waits import DEADLINE_SECONDS, eventually
from package import STARTUP, blocks, build
from released import ROOT, run

READY = ROOT / "deploy/anycast/ready"
IPV4, IPV6 = "192.0.2.80", "2001:db8:80::80"
BOTH = {f"{IPV4}/32", f"{IPV6}/128"}


def addresses(interface):
    listed = subprocess.run(f"ip -brief address show dev {interface} scope global".split(), capture_output=True)
    return set(listed.stdout.decode().split()[2:])


@needs("bird2, curl, iproute2, keepalived", given="root", unshare="--net")
class Follower(unittest.TestCase):
    def setUp(self):
        namespaces.enter_new()
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.status = 200
        # Statuses for the next requests, which precede `status`.
        self.once = queue.SimpleQueue()
        self.paths = []
        web.Responder(self.respond, ("127.0.0.1", 8080))

    def respond(self, request):
        self.paths.append(request.path)
        status = self.status if self.once.empty() else self.once.get()
        return status, b"fit\n" if status == 200 else b"drained (drain)\n", []

    def start(self, *arguments, **variables):
        self.log = self.directory / "log"
        process = processes.spawn([*processes.TIED, READY, *arguments], self.log, environment=os.environ | variables)
        self.addCleanup(processes.kill, process)
        return process

    def test_one_failure_changes_nothing_and_a_withdrawn_peer_returns(self):
        process = self.start(f"{IPV4},{IPV6}", "service", http_proxy="http://127.0.0.1:9", no_proxy="")
        eventually(lambda: addresses("service") == BOTH)
        # A check that a busy machine delays counts as a second failure, so the test asks only for one clean round.
        eventually(self.survives_one_failure)
        self.status = 503
        eventually(lambda: not addresses("service"))
        self.assertIn("503 drained (drain)", self.log.read_text())
        self.assertEqual(addresses("lo"), BOTH)
        self.status = 200
        eventually(lambda: addresses("service") == BOTH)
        process.terminate()
        self.assertEqual(process.wait(DEADLINE_SECONDS), 0)
        self.assertEqual((addresses("service"), addresses("lo"), set(self.paths)), (set(), BOTH, {"/ready/fit"}))

    def survives_one_failure(self):
        before, asked = self.log.read_text(), len(self.paths)
        self.once.put(503)
        eventually(lambda: len(self.paths) >= asked + 3)
        return self.log.read_text() == before and addresses("service") == BOTH

    def test_earlier_calls_keep_working(self):
        processes.shell("ip link add service up type bridge; ip link add eth0 up type bridge")
        processes.shell("ip route add 192.0.2.0/24 dev eth0")
        for interface, left_on_loopback in ("eth0", set()), ("lo", set()), ("service", {f"{IPV4}/32"}):
            self.status = 200
            process = self.start(IPV4, interface, "http://127.0.0.1:8080/ready", ANYCAST_RISE="1", ANYCAST_FALL="1")
            eventually(lambda it=interface: "announced" in self.log.read_text() and addresses(it) == {f"{IPV4}/32"})
            self.status = 503
            eventually(lambda it=interface: not addresses(it))
            self.assertEqual(addresses("lo"), left_on_loopback)
            process.terminate()
            process.wait(DEADLINE_SECONDS)
            self.log.unlink()
        self.assertEqual(set(self.paths), {"/ready"})

    def test_bird_announces_whole_networks_until_the_program_is_killed(self):
        control = self.directory / "bird.ctl"
        processes.start_program(self, "bird", "-f", "-c", READY.with_name("bird.conf"), "-s", control)
        process = self.start(f"{IPV4}/24,{IPV6}/48", "service")

        def announced():
            shown = subprocess.run(["birdc", "-s", control, "show route protocol service"], capture_output=True)
            return {word for word in shown.stdout.decode().split() if "/" in word}

        eventually(lambda: announced() == {"192.0.2.0/24", "2001:db8:80::/48"})
        self.assertEqual(addresses("lo"), BOTH)
        self.assertNotRegex(processes.shell("ip route; ip -6 route"), "/24|/48")
        processes.shell("ip link delete service; ip address flush dev lo scope global")
        eventually(lambda: len(addresses("service")) == 2 and addresses("lo") == BOTH and announced())
        process.send_signal(signal.SIGKILL)
        eventually(lambda: not announced())

    def test_keepalived_holds_the_address_while_the_peer_is_fit(self):
        processes.shell("ip link add eth0 up type veth peer name eth1; ip link set eth1 up")
        processes.shell("ip address add 192.0.2.11/24 dev eth0")
        files = [f"--pid={self.directory}/main.pid", f"--vrrp_pid={self.directory}/vrrp.pid"]
        processes.start_program(self, "keepalived", "-nlP", "-f", READY.with_name("keepalived.conf"), *files)
        for self.status in 200, 503, 200:
            eventually(lambda: (f"{IPV4}/32" in addresses("eth0")) == (self.status == 200))
        self.assertEqual(set(self.paths), {"/ready/fit"})

    def test_bad_arguments_are_explained(self):
        for arguments, variables, words in [
            ([], {}, "usage:"),
            (["", "service"], {}, "ANYCAST_ADDRESSES"),
            (["shop.example", "service"], {}, "`shop.example` is not an IP address"),
            (["192.0.2.800", "service"], {}, "check the addresses"),
            ([f"{IPV4}/33", "service"], {}, "is not a valid length"),
            ([IPV4, "a/b"], {}, "cannot prepare"),
            ([IPV4, "service"], {"ANYCAST_FALL": "0"}, "from 1 to 99"),
        ]:
            command, environment = [READY, *arguments], os.environ | variables
            result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE_SECONDS)
            self.assertNotEqual(result.returncode, 0, arguments)
            self.assertIn(words, result.stderr)


@needs("binutils, dpkg, systemd", given="root")
class Packages(unittest.TestCase):
    def test_both_have_the_files_where_the_guide_and_the_unit_expect_them(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        run(ROOT / "deploy/package", "--program", "/bin/true", directory, GZIP="-1")
        install = blocks("guides/ANYCAST.md", "Set up each peer", "sh")[2]
        script = f"""
            dpkg -x *.deb deb; tar -xzf *.tar.gz
            cmp deb/usr/bin/pontoon-anycast {READY}; test -x deb/usr/bin/pontoon-anycast
            cmp deb/usr/share/pontoon/bird.conf {READY.with_name("bird.conf")}
            grep -q '^ExecStart=/usr/bin/pontoon-anycast ' deb/usr/lib/systemd/system/pontoon-anycast.service
            cd pontoon-*-linux-*/; cmp anycast/bird.conf {READY.with_name("bird.conf")}
            mount -t tmpfs bin /usr/local/bin; mount -t tmpfs units /etc/systemd/system
            {install}
            systemd-analyze verify pontoon-anycast.service 2>&1"""
        self.assertNotIn(b"pontoon", run("unshare", "--mount", "sh", "-ec", script, cwd=directory))


@needs("qemu", stage="release", given="root")
class Systemd(unittest.TestCase):
    def test_the_service_is_off_until_enabled_and_precedes_the_proxy(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        files = directory / "files"
        build(ROOT, os.environ["PONTOON"], files)
        guest = Guest(directory, files)
        self.addCleanup(guest.close)
        guest.wait_for_boot()
        guest.run("dpkg -i *.deb")
        state = guest.run("systemctl show --property=ActiveState,UnitFileState --value pontoon-anycast")
        self.assertEqual(set(state.split()), {"inactive", "disabled"})

        configure, start, _ = blocks("guides/ANYCAST.md", "Set up each peer", "sh")
        entry_point = f'  shared: {{address: "[{IPV6}]:8443"}}'
        guest.run(f"""sed -i 's/^entryPoints:/ping: {{}}\\n&\\n{entry_point}/' {STARTUP}
            echo edge-1 >/etc/hostname; hostname edge-1; echo 127.0.0.1 localhost edge-1 >/etc/hosts
            {configure}
            {start}""")
        is_announced = f"birdc show route protocol service | grep -c -e {IPV4} -e {IPV6} | grep -x 2"
        guest.eventually(is_announced)
        guest.reboot()
        guest.eventually(is_announced)
        self.assertEqual(guest.run("systemctl show --property=NRestarts --value pontoon"), "0")

        guest.run("systemctl stop pontoon-anycast")
        self.assertEqual(guest.run("ip -brief address show dev service scope global | grep -c / || true"), "0")
        guest.run("systemctl start pontoon-anycast; dpkg --purge pontoon")
        self.assertEqual(guest.run("systemctl is-active pontoon-anycast || true"), "inactive")
        self.assertEqual(guest.run("find /etc/systemd -name 'pontoon*'"), "")


if __name__ == "__main__":
    unittest.main()
