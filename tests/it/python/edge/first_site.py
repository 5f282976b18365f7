"""From an empty machine to a trusted HTTPS site, by the manual's own lines.

Each test has a network without a way out. In it, Pebble answers under Let's Encrypt's name and really validates.
"""

import json
import os
import re
import runpy
import socket
import ssl
import subprocess
import tempfile
import unittest
from pathlib import Path
from types import SimpleNamespace

from kit import namespaces
from kit.lets_encrypt import ADDRESS as CA
from kit.lets_encrypt import NAME as CA_NAME
from kit.lets_encrypt import TRUSTED, LetsEncrypt
from kit.needs import needs

ROOT = Path(__file__).resolve().parents[4]
BINARY = Path(os.environ["PONTOON"]).resolve()
manual = SimpleNamespace(**runpy.run_path(str(ROOT / "tests/manual")))
STARTUP, DATA = "/etc/pontoon/pontoon.yml", "/var/lib/pontoon"
PACKAGED, PACKAGED_0_3 = ROOT / "deploy/package.d/pontoon.yml", ROOT / "tests/fixtures/starter/0.3.0.yml"
# As the systemd unit runs it.
SERVICE = (
    f"env -C {DATA} setpriv --reuid pontoon --regid pontoon --clear-groups --inh-caps +net_bind_service "
    f"--ambient-caps +net_bind_service /run/bin/pontoon --configFile={STARTUP}"
)


def block(page: str, words: str) -> str:
    return next(it.text for it in manual.blocks(ROOT / page) if words in it.text)


def site(name: str, **router: object) -> str:
    routers = {name: {"rule": f"Host(`{name}.example`)", "service": name, **router}}
    services = {name: {"loadBalancer": {"servers": [{"url": "http://10.0.0.1:3000"}]}}}
    return json.dumps({"http": {"routers": routers, "services": services}})


class Machine(manual.Shell):
    """A shell with its own network, host name, /etc, /run and /var/lib, at 10.0.0.NUMBER on the bridge."""

    def __init__(self, root: Path, number: int) -> None:
        (root / str(number)).mkdir()
        super().__init__(BINARY, root / str(number), "unshare", "--net", "--mount", "--uts")
        self.address = f"10.0.0.{number}"
        self.do("true")
        namespaces.plug("bridge0", f"port{number}", f"/proc/{self.process.pid}/ns/net", self.address)
        self.do(
            "cp -a /etc ../etc && rm -rf ../etc/{pontoon,traefik} && sed -i /^pontoon:/d ../etc/{passwd,group}",
            "mount --bind ../etc /etc && mount -t tmpfs none /var/lib && mount -t tmpfs -o mode=755 none /run",
            f"echo edge-{number} > /proc/sys/kernel/hostname",
        )

    def do(self, *commands: str) -> None:
        manual.follow(self, "sh", "\n".join(commands))

    def expect(self, command: str, output: str) -> None:
        manual.wait_for_output(self, command, output)

    def start(self, command: str = SERVICE) -> None:
        self.do(f"{command.strip()} > pontoon.log 2>&1 & proxy=$!")

    def stop(self) -> None:
        self.do("kill $proxy && wait $proxy")

    def start_upstream(self) -> None:
        self.do("echo shop > index.html", "python3 -m http.server 3000 > /dev/null 2>&1 &")
        self.expect("curl -s http://127.0.0.1:3000/", "shop")

    def install(self, startup: Path) -> None:
        """The package's user and files."""
        self.do(
            "echo pontoon:x:64999:64999::/:/bin/false >> /etc/passwd && echo pontoon:x:64999: >> /etc/group",
            f"mkdir /run/bin && touch /run/bin/pontoon && mount --bind {BINARY} /run/bin/pontoon",
            f"install -d -m 750 -g pontoon /etc/pontoon /etc/pontoon/dynamic && install -d -m 700 -o pontoon {DATA}",
            f"install -m 644 {startup} {STARTUP}",
        )


class Network(unittest.TestCase):
    def setUp(self) -> None:
        self.assertFalse(subprocess.check_output(["ip", "route"]), "needs a network namespace of its own")
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.files = self.root / "reader"
        self.files.mkdir()
        namespaces.add_bridge("bridge0", CA)
        self.lets_encrypt = LetsEncrypt(self, self.files)

    def machine(self, number: int = 1) -> Machine:
        machine = Machine(self.root, number)
        self.addCleanup(machine.close)
        self.addCleanup(lambda: print(f"-- edge-{number}", machine.run("tail -n 8 *.log")[1], sep="\n"))
        hosts = f"127.0.0.1 localhost\\n{CA} {CA_NAME}\\n{machine.address} shop.example blog.example\\n"
        machine.do(f"printf '{hosts}' > /etc/hosts", f"cat {self.files}/{{api,root}}.pem > {TRUSTED}")
        return machine

    def visit(self, machine: Machine) -> bytes:
        """Follows the redirect to the site, trusting only Pebble's root, and returns the certificate."""
        root = self.files / "root.pem"
        curl = f"curl -sSL --cacert {root} -w '%{{url_effective}}' http://shop.example/"
        machine.expect(curl, "shop\nhttps://shop.example/")
        context, stream = ssl.create_default_context(cafile=root), socket.create_connection((machine.address, 443), 30)
        with context.wrap_socket(stream, server_hostname="shop.example") as secure:
            return secure.getpeercert(binary_form=True)

    def assert_clean_start(self, machine: Machine, ports: str = "80 443") -> None:
        listening = "ss -Hltun | awk '$5 !~ /^127|:3000$/ {print $5}' | sed 's/.*://' | sort -nu | xargs"
        machine.expect(listening, ports)
        self.assertEqual(machine.run("grep -E 'WARN|ERROR' pontoon.log")[1], "")


@needs("pebble", given="root", unshare="--net")
class Manual(Network):
    def serves_across_a_restart(self, machine: Machine, *commands: str) -> None:
        machine.start_upstream()
        certificates = set()
        for command in commands:
            machine.start(command)
            certificates.add(self.visit(machine))
            self.assert_clean_start(machine)
            machine.stop()
        self.assertEqual(len(certificates), 1)

    def test_one_line_and_the_file_that_it_prints(self) -> None:
        machine, line = self.machine(), block("README.md", "pontoon proxy").strip()
        self.assertIn(line, machine.run("pontoon proxy --help")[1])
        machine.do(f"{line} --print > pontoon.yml", "pontoon check --strict")
        self.serves_across_a_restart(machine, line, line, "pontoon")

    def test_the_printed_file_has_a_dashboard(self) -> None:
        machine = self.machine()
        machine.do(block("README.md", "--print").splitlines()[0])
        self.serves_across_a_restart(machine, "pontoon", "pontoon")
        machine.start("pontoon")
        machine.expect("curl -fsS http://127.0.0.1:8080/dashboard/ | grep -c '<html'", "1")
        machine.do("pontoon token create me --role write")

    def test_three_machines(self) -> None:
        machines = {f"edge-{number}": self.machine(number) for number in (1, 2, 3)}
        tokens, starts = [], {}
        for step in manual.blocks(ROOT / "docs/start/THREE-MACHINES.md"):
            # deploy/growth.py follows the section for the Debian package.
            if "systemctl" in step.text:
                continue
            if step.language == "yaml":
                manual.follow(machines["edge-1"], step.language, step.text)
            for name, command, expected in manual.exchanges(step.text):
                machine = machines[name]
                if command.startswith(("curl", "pontoon cluster status")):
                    machine.expect(command, expected)
                    continue
                succeeded, output = machine.run(re.sub("TOKEN", lambda _: tokens.pop(0), command))
                self.assertTrue(succeeded and manual.matches(expected, output), f"{name}# {command}\n{output}")
                tokens.extend(re.findall(r"pj1_\S+", output))
                if command.startswith("pontoon --configFile"):
                    starts[machine] = command
                    machine.do("proxy=$!")
        certificates = {self.visit(machine) for machine in machines.values()}
        for machine in machines.values():
            machine.do("kill -9 $proxy; ! wait $proxy")
        for machine in machines.values():
            machine.do(starts[machine])
        certificates |= {self.visit(machine) for machine in machines.values()}
        self.assertEqual(len(certificates), 1)


@needs("docker, pebble", stage="release", given="root", unshare="--net")
class Compose(Network):
    def test_the_image_keeps_its_certificate_in_a_new_container(self) -> None:
        machine, page = self.machine(), "docs/guides/CERTIFICATES.md"
        subprocess.run([ROOT / "deploy/package", "--program", BINARY, self.files], check=True)
        subprocess.run(["ip", "route", "add", "172.16.0.0/12", "via", machine.address], check=True)
        machine.do("rm -rf /etc/docker", "dockerd --data-root ~/docker --iptables=false > docker.log 2>&1 & engine=$!")
        self.addCleanup(machine.run, "docker rm -f $(docker ps -aq); kill $engine; wait $engine")
        machine.expect("docker ps -q", "")
        [image] = self.files.glob("*-image-*.tar")
        # This may outlast the shell's timeout.
        subprocess.run(["nsenter", f"-t{machine.process.pid}", "-m", "docker", "load", "-i", image], check=True)
        server = """-c 'CMD ["/busybox", "httpd", "-f"]' -c 'EXPOSE 80'"""
        override = {"edge": {"extra_hosts": [f"{CA_NAME}:{CA}"], "volumes": [f"{TRUSTED}:{TRUSTED}:ro"]}}
        machine.do(
            "docker tag $(docker images -q) pontoon",
            "cp $(command -v busybox) . && echo shop > index.html",
            f"tar -c busybox index.html | docker import {server} - traefik/whoami",
            f"echo '{json.dumps({'services': override})}' > compose.override.yaml",
        )
        manual.follow(machine, "yaml", block(page, "# compose.yaml"))
        # Debian 12 has Compose only as a program of its own.
        machine.do(block(page, "docker compose up").replace("docker compose", "docker-compose"))
        certificate = self.visit(machine)
        machine.expect("docker ps -q --filter health=healthy | wc -l", "1")
        machine.expect("docker logs reader_edge_1", "")
        machine.do("docker-compose down --timeout 2", "docker-compose up -d")
        self.assertEqual(self.visit(machine), certificate)


@needs("pebble", given="root", unshare="--net")
class Packaged(Network):
    def node(self, number: int = 1, startup: Path = PACKAGED, edit: str = "") -> Machine:
        machine = self.machine(number)
        machine.install(startup)
        machine.do(f"sed -i '{edit}' {STARTUP}", f"echo '{site('shop')}' > /etc/pontoon/dynamic/shop.yml")
        if number == 1:
            machine.start_upstream()
        machine.start()
        machine.expect("curl -skL http://shop.example/", "shop")
        return machine

    def init(self, machine: Machine, flags: str) -> str:
        """Returns the command for a second machine."""
        succeeded, output = machine.run(f"pontoon cluster init --advertise {machine.address} {flags}")
        self.assertTrue(succeeded, output)
        machine.stop()
        machine.start()
        machine.expect("pontoon cluster status | sed -n 2p", "… leader 10.0.0.1:7300 … yes")
        return re.findall(r"pontoon join pj1_\S+", output)[0]

    def await_peers(self, second: Machine, first_name: str = "edge-1") -> None:
        peers = f"{first_name} … 10.0.0.1:7300 … yes\nedge-2 … 10.0.0.2:7300 … yes"
        second.expect("pontoon cluster status | sed -n 2,3p", peers)

    def test_a_restart_with_a_broken_file_and_another_host_name_and_address_loses_nothing(self) -> None:
        node = self.node()
        self.assert_clean_start(node)
        node.do(f"sed -i 's/^#https //' {STARTUP}", "pontoon check --strict", "pontoon reload")
        node.do(f"echo '{site('blog', entryPoints=['web'])}' > /etc/pontoon/dynamic/blog.yml")
        certificate = self.visit(node)
        node.expect("curl -s http://blog.example/", "shop")
        node.stop()
        node.do(r"printf 'http:\n\trouters:' > /etc/pontoon/dynamic/blog.yml", "hostname other")
        node.address = "10.0.0.9"
        node.do("ip address flush eth0", "ip address add 10.0.0.9/24 dev eth0", "ip address add 10.0.0.1 dev lo")
        node.start()
        node.expect("pontoon problems | xargs -d '\\n'", "…blog.yml…last valid configuration…")
        self.assertEqual(self.visit(node), certificate)
        node.expect("curl -s http://blog.example/", "shop")
        node.do("rm /etc/pontoon/dynamic/*")
        node.expect("curl -sk https://shop.example/", "404 page not found")

    def test_init_keeps_the_data_of_a_running_node_and_join_sets_it_aside(self) -> None:
        first, second = self.node(edit="s/^#https //"), self.node(2)
        certificate = self.visit(first)
        first.do(f"echo '{site('blog')}' > blog.yml", "pontoon apply blog.yml --name blog")
        join = self.init(first, "--name another")
        first.do("curl -fsS http://127.0.0.1:8080/ready", f"test ! -e {DATA}/secret")
        own = second.run(f"ls {DATA}")[1]
        second.do(f"touch {DATA}/notes", join)
        self.assertIn("needs a restart", second.run("pontoon upgrade")[1])
        self.assertIn("stop it first", second.run(f"unshare --net {SERVICE}")[1])
        second.stop()
        second.start()
        self.await_peers(second, "another")
        self.assertLessEqual(set(own.split()), set(second.run(f"ls {DATA}/before-join")[1].split()))
        second.do(f"test -e {DATA}/notes", f"test ! -e {DATA}/pending-join")
        self.assertEqual({self.visit(first), self.visit(second)}, {certificate})
        second.expect("curl -sL http://blog.example/", "shop")
        # A member's data is not mistaken for a single node's.
        for machine in (first, second):
            machine.do(f"cp {PACKAGED} {STARTUP}")
            self.assertIn("holds the data of a peer", machine.run(join)[1])

    def test_init_enables_https_in_an_edited_file_and_a_join_can_be_undone(self) -> None:
        first, second = self.node(edit="$a\\  name: chosen\\n  snapshotThreshold: 5000"), self.node(2)
        join = self.init(first, "--email me@shop.example")
        self.visit(first)
        self.assert_clean_start(first, "80 443 7300")
        first.do(f"grep 'snapshotThreshold: 5000' {STARTUP}", "pontoon cluster status | grep ^chosen")
        second.do(join, f"mv {STARTUP}.old {STARTUP}")
        second.stop()
        second.start()
        second.expect("curl -s http://shop.example/", "shop")
        second.expect(f"ls {DATA} | grep join", "")

    def test_init_starts_without_a_warning_and_serves_no_site_on_the_monitoring_port(self) -> None:
        node = self.node()
        self.init(node, "--email me@shop.example --monitoring-port 8082")
        self.visit(node)
        self.assert_clean_start(node, "80 443 7300 8082")
        node.expect("curl -s http://shop.example:8082/", "404 page not found")

    def keeps_plain_http(self, edit: str) -> None:
        first, second = (self.node(number, PACKAGED_0_3, edit) for number in (1, 2))
        second.do(self.init(first, "--email me@shop.example"), f"grep letsencrypt: {STARTUP}")
        second.stop()
        second.start()
        self.await_peers(second)
        second.expect("curl -sk http://shop.example/ https://shop.example/", "shop\nshop")

    def test_the_file_of_0_3_becomes_a_cluster(self) -> None:
        self.keeps_plain_http("")

    def test_an_edited_file_of_0_3_becomes_a_cluster(self) -> None:
        self.keeps_plain_http("s/INFO/WARN/")


if __name__ == "__main__":
    unittest.main(warnings="ignore")
