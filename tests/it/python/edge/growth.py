"""One machine grows into three without losing a site: by the README, and from Traefik's files.

After each step, every site is visited at every running peer, and must have kept its certificate.
deploy/growth.py does that with the Debian package.
"""

import json
import re
import tempfile
import unittest
import unittest.mock
from pathlib import Path

import dns_providers
from first_site import ROOT, STARTUP, Machine, Network, block, manual
from kit import ca, namespaces
from kit.lets_encrypt import TRUSTED
from kit.needs import needs
from kit.processes import shell
from kit.waits import eventually
from kit.web import Responder

BLOG_SERVER, DNS_API, PUBLIC = "10.0.0.9", "10.0.0.101", "198.51.100"
# These commands occupy the reader's terminal until Ctrl-C.
FOREGROUND = re.compile(r"pontoon( proxy --email .*)?")
# These blocks of the README build programs, draw a picture, or are run by deploy/own_cluster.py.
OTHER_BLOCKS = ["visitors\n", "cargo run --no-default-features -- demo", "cargo install", "pontoon-jepsen live"]
TRAEFIK = """\
# Kept from Traefik.
[entryPoints.web]
  address = ":80"
  [entryPoints.web.http.redirections.entryPoint]
    to = "websecure"
[entryPoints.websecure]
  address = ":443"
[certificatesResolvers.le.acme]
  email = "me@shop.example"
  keyType = "EC256"
  storage = "acme.json"
  [certificatesResolvers.le.acme.tlsChallenge]
[providers.file]
  directory = "./dynamic"
"""
ROUTES = """\
http:
  routers:
    NAME:
      rule: Host(`NAME.example`)
      entryPoints: [websecure]
      tls: {certResolver: le}
      service: NAME
  services:
    NAME:
      loadBalancer:
        servers:
          - url: http://SERVER:3000
"""


class Cloudflare(dns_providers.Cloudflare):
    """Under its real name, for the machines."""

    def __init__(self, root):
        super().__init__(root, [("shop.example", "A", f"{PUBLIC}.1", 60)])
        self.certificate = root / "cloudflare.pem"
        context = ca.self_signed(self.certificate, root / "cloudflare.key", f"DNS:{self.host}")
        Responder(self._respond, (DNS_API, 443), context)

    def published(self, name):
        return {value for it, _, value, _ in self.records() if it == name}


def succeed(machine, command):
    succeeded, output = machine.run(command)
    assert succeeded, f"{command}\n{output}"
    return output


def start_command(output):
    return re.search(r"Start this peer.*\n +(.*)", output)[1]


class Growth(Network):
    def setUp(self):
        super().setUp()
        shell(f"ip address add {BLOG_SERVER}/24 dev bridge0")
        Responder(lambda _: (200, b"blog", []), (BLOG_SERVER, 3000))
        self.machines = {f"edge-{number}": self.machine(number) for number in (1, 2, 3)}
        self.first = self.machines["edge-1"]
        self.first.start_upstream()
        self.running, self.sites, self.certificates = [], {}, {}

    def restart(self, machine, command):
        if machine in self.running:
            machine.stop()
        else:
            self.running.append(machine)
        # `cd` must not move the proxy into a subshell, whose id is not the proxy's.
        *directory, command = command.split(" && ")
        machine.do(*directory)
        machine.start(command)

    def visit_all(self):
        self.lets_encrypt.visit_all([it.address for it in self.running], self.sites, self.certificates)

    def assert_no_problems(self):
        for machine in self.running:
            machine.expect("pontoon status | head -1", "…3 of 3 peers reachable…no problems")


@needs("pebble", given="root", unshare="--net")
class Readme(Growth):
    def setUp(self):
        super().setUp()
        self.enterContext(unittest.mock.patch.object(dns_providers, "ZONE", "shop.example"))
        shell(f"ip address add {DNS_API}/24 dev bridge0")
        self.provider, self.tokens, self.said = Cloudflare(self.files), [], {}
        for number, machine in enumerate(self.machines.values(), 1):
            machine.do(
                f"ip address add {PUBLIC}.{number}/24 dev eth0",
                f"echo {DNS_API} {self.provider.host} >> /etc/hosts",
                f"cat {self.provider.certificate} >> {TRUSTED}",
            )

    def type(self, machine, command, expected=""):
        if "--print" in command:
            self.running.pop().stop()
        if FOREGROUND.fullmatch(command):
            self.restart(machine, command)
        elif expected:
            machine.expect(command, expected)
        else:
            typed = re.sub(r"\bTOKEN\b", lambda _: self.tokens.pop(0), command.replace("=KEY", f"={dns_providers.KEY}"))
            self.said[command.split(" --")[0]] = output = succeed(machine, typed)
            self.tokens.extend(re.findall(r"pj1_\S+", output))
            self.assertNotIn("Repair these", output)
        if command.startswith("pontoon proxy"):
            self.sites["shop.example"] = "shop"
        if command.startswith("pontoon apply"):
            self.sites["blog.shop.example"] = "blog"
        self.visit_all()

    def follow(self, step):
        if step.language == "yaml":
            manual.follow(self.first, step.language, step.text)
        elif step.language == "diff":
            context, added = (line[1:] for line in step.text.splitlines())
            self.assertIn(added.strip(), self.said["pontoon cluster init"])
            path = self.first.directory / "reader/pontoon.yml"
            self.assertIn(f"\n{context}\n", path.read_text())
            path.write_text(path.read_text().replace(context, f"{context}\n{added}"))
            self.visit_all()
        elif step.language == "sh":
            for command in step.text.splitlines():
                self.type(self.first, command)
        else:
            for name, command, expected in manual.exchanges(step.text):
                self.type(self.machines[name], command, expected)

    def test_all_blocks_in_order(self):
        steps = list(manual.blocks(ROOT / "README.md"))
        followed = [step for step in steps if not any(words in step.text for words in OTHER_BLOCKS)]
        self.assertEqual(len(steps) - len(followed), len(OTHER_BLOCKS))
        for step in followed:
            self.follow(step)
        self.assertEqual((len(self.running), len(self.certificates)), (3, 2))
        self.assert_no_problems()
        self.change_through_the_dashboard(self.machines["edge-2"])

        lost = self.running.pop()
        lost.do("kill -9 $proxy; ! wait $proxy")
        for name in self.sites:
            eventually(lambda name=name: self.provider.published(name) == {f"{PUBLIC}.1", f"{PUBLIC}.2"}, 60)
        self.visit_all()

    def change_through_the_dashboard(self, machine):
        machine.expect("curl -fsS http://127.0.0.1:8080/dashboard/ | grep -c '<html'", "1")
        create = re.search("`(pontoon token create .*?)`", (ROOT / "README.md").read_text())[1]
        change = """-X PUT -H 'Content-Type: application/json' -d '{"compress": {}}'"""
        curl = f"curl -s -o /dev/null -w '%{{http_code}}' {change} http://127.0.0.1:8080/api/config/http/middlewares/a"
        machine.do(f"token=$({create})")
        machine.expect(curl, "401")
        machine.expect(f'{curl} -H "Authorization: Bearer $token"', "20…")


@needs("pebble", stage="release", given="root", unshare="--net")
class Traefik(Growth):
    def test_a_directory_with_its_files(self):
        directory = self.first.directory / "reader"
        (directory / "traefik.toml").write_text(TRAEFIK.replace("\n", "\r\n"))
        (directory / "dynamic").mkdir()
        for name, server in [("shop", "127.0.0.1"), ("blog", BLOG_SERVER)]:
            (directory / f"dynamic/{name}.yml").write_text(ROUTES.replace("NAME", name).replace("SERVER", server))
            self.sites[f"{name}.example"] = name
        self.restart(self.first, "pontoon")
        self.visit_all()
        self.first.expect("grep -c '\"main\"' acme.json", "2")

        init = manual.exchanges(block("README.md", "cluster init"))[-1][1].split(" --public-address")[0]
        output = succeed(self.first, init)
        self.visit_all()
        self.first.do("grep -q 'Kept from Traefik' traefik.toml", "test ! -e /etc/pontoon")
        self.restart(self.first, start_command(output))
        self.visit_all()

        # The note of `init` is overlooked, so the first `join` has to name the site.
        second, third = self.machines["edge-2"], self.machines["edge-3"]
        joins = re.findall(r"pontoon join pj1_\S+", output)
        output = succeed(second, joins[0])
        self.assertIn("shop.example: service shop@file uses http://127.0.0.1:3000", output)
        self.assertNotIn("blog.example", output)
        repair = re.search(r"(?m)^ +(owner: .*)", output)[1]
        for machine, routes in [(self.first, "dynamic"), (second, "/etc/pontoon/dynamic")]:
            machine.do(f"echo '            {repair}' >> {routes}/shop.yml")
        self.restart(second, start_command(output))
        self.visit_all()

        output = succeed(third, joins[1])
        self.assertNotIn("Repair these", output)
        self.restart(third, start_command(output))
        self.visit_all()
        for machine in self.running:
            machine.expect("curl -fsS http://127.0.0.1:8080/api/cluster | grep -c edge-3", "1")
            machine.expect("pontoon problems | grep -c -i 'file'", "0")


@needs("iproute2", given="root", unshare="--net")
class Commands(unittest.TestCase):
    """What the commands say and refuse. No CA is reachable."""

    def setUp(self):
        self.assertFalse(shell("ip route"), "needs a network namespace of its own")
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        namespaces.add_bridge("bridge0", "10.0.0.100")
        self.first = self.machine(1)

    def machine(self, number):
        machine = Machine(self.root, number)
        self.addCleanup(machine.close)
        self.addCleanup(lambda: print(f"-- edge-{number}", machine.run("tail -n 8 *.log")[1], sep="\n"))
        machine.do("echo 127.0.0.1 localhost > /etc/hosts")
        return machine

    def write(self, name, content):
        (self.first.directory / "reader" / name).write_text(json.dumps(content))

    def test_init_refuses_to_hide_a_configuration_in_use(self):
        machine, init = self.first, "pontoon cluster init --advertise 10.0.0.1"
        self.write("own.yml", {"entryPoints": {"web": {"address": ":80"}}})
        for start, remedy in [
            ("pontoon --entryPoints.web.address=:80", "move their options into pontoon.yml"),
            ("pontoon proxy :80 3000", "`pontoon proxy --print :80 3000 > pontoon.yml`"),
            ("pontoon --configFile=own.yml", f"--configFile={machine.directory}/reader/own.yml"),
        ]:
            machine.start(start)
            machine.expect("pontoon healthcheck > /dev/null && echo up", "up")
            succeeded, output = machine.run(init)
            self.assertFalse(succeeded, output)
            self.assertIn(remedy, output)
            machine.stop()
        self.assertIn("environment variables", machine.run(f"TRAEFIK_ENTRYPOINTS_WEB_ADDRESS=:80 {init}")[1])
        machine.do("test ! -e /etc/pontoon", f"{init} --configFile own.yml", "grep -q advertise own.yml")

    def test_init_leaves_the_files_readable_for_the_owner_of_the_configuration(self):
        self.first.do(
            "mkdir /etc/traefik && echo 'entryPoints: {web: {address: \":8000\"}}' > /etc/traefik/traefik.yml",
            "chown 64999:64999 /etc/traefik/traefik.yml",
            "touch /run/pontoon && mount --bind $(command -v pontoon) /run/pontoon",
        )
        start = "env -C / -u HOME setpriv --reuid 64999 --regid 64999 --clear-groups /run/pontoon"
        self.first.start(start)
        self.first.expect("curl -s http://127.0.0.1:8000/", "404 page not found")
        succeed(self.first, "pontoon cluster init --advertise 10.0.0.1")
        self.first.stop()
        self.first.start(start)
        self.first.expect("curl -s -o /dev/null -w '%{http_code}' http://127.0.0.1:8080/ready", "200")

    def test_the_dashboard_takes_no_port_of_a_server_and_none_of_an_earlier_installation(self):
        machine, proxy = self.first, "pontoon proxy --email me@shop.example shop.example"
        listening = "ss -Hltn | awk '{print $4}' | sed 's/.*://' | sort -nu | grep -x '80\\|808.' | xargs"
        machine.do("mkdir -p ~/.local/share/pontoon && install -m 600 /dev/null ~/.local/share/pontoon/acme.json")
        machine.start(f"{proxy} 3000")
        machine.expect("grep -c 'goes to' pontoon.log", "1")
        machine.expect(listening, "80")
        machine.stop()
        machine.do("rm ~/.local/share/pontoon/acme.json")
        for server, ports in [("8080", "80 8081"), ("3000", "80 8080")]:
            machine.start(f"{proxy} {server}")
            machine.expect("pontoon server list | grep -c localhost", "1")
            machine.expect(f"pontoon server list | grep -c localhost:{server}", "1")
            machine.expect(listening, ports)
            machine.stop()

    def test_join_names_each_site_that_would_fail(self):
        def balancer(url, **server):
            return {"loadBalancer": {"servers": [{"url": url, **server}]}}

        services = {
            "loopback": balancer("http://user:hush@localhost:3001"),
            "alias": balancer("http://app.test:3002"),
            "socket": balancer("unix:/run/app.sock"),
            "static": {"files": {"root": "/var/lib/www"}},
            "nested": {"weighted": {"services": [{"name": "part"}]}},
            "guarded": balancer("http://10.0.0.100:3000"),
            "fine-remote": balancer("http://10.0.0.100:3000"),
            "fine-owned": balancer("http://127.0.0.1:3003", owner={"peers": ["edge-1"]}),
            "fine-everywhere": balancer("http://127.0.0.1:3000"),
        }
        routers = {name: {"rule": f"Host(`{name}.example`)", "service": name} for name in services}
        routers["guarded"]["middlewares"] = ["chain"]
        services |= {"part": balancer("http://[::1]:3004"), "fine-unused": balancer("http://localhost:3005")}
        http = {"routers": routers, "services": services}
        http["middlewares"] = {"login": {"forwardAuth": {"address": "http://127.0.0.1:9091/verify"}}}
        http["middlewares"]["chain"] = {"chain": {"middlewares": ["login"]}}
        routes = {"http": http}
        for protocol, rule in [("tcp", {"rule": "HostSNI(`*`)"}), ("udp", {})]:
            routes[protocol] = {
                "routers": {protocol: {"entryPoints": [protocol], "service": "s", **rule}},
                "services": {"s": {"loadBalancer": {"servers": [{"address": "127.0.0.1:5432"}]}}},
            }
        self.write("routes.yml", routes)
        addresses = {"web": ":80", "tcp": ":81", "udp": ":81/udp", "own": "10.0.0.11:82"}
        entry_points = {name: {"address": it, "asDefault": name == "web"} for name, it in addresses.items()}
        self.write("pontoon.yml", {"entryPoints": entry_points, "providers": {"file": {"filename": "routes.yml"}}})
        applied = {"routers": {"a": {"rule": "Host(`applied.example`)", "service": "a"}}}
        self.write("applied.yml", {"http": applied | {"services": {"a": balancer("http://127.0.0.1:3006")}}})
        self.first.do("echo 127.0.0.1 app.test >> /etc/hosts", "ip address add 10.0.0.11/24 dev eth0")
        self.first.do("mkdir /var/lib/www && touch /var/lib/www/index.html")
        join = re.search(r"pontoon join pj1_\S+", succeed(self.first, "pontoon cluster init --advertise 10.0.0.1"))[0]
        self.first.start("pontoon")
        self.first.expect("curl -s -o /dev/null -w '%{http_code}' http://127.0.0.1:8080/ready", "200")
        self.first.do("pontoon apply applied.yml --name applied")

        second = self.machine(2)
        second.start_upstream()
        second.do("python3 -m http.server 81 > /dev/null 2>&1 &", "mkdir /var/lib/www")
        second.expect("curl -s http://127.0.0.1:81/", "shop")
        output = succeed(second, join)
        print(output)
        findings = re.findall(r"(?m)^  (\S.*)\n((?:    .*\n)+)", output)
        owner = "owner: {peers: [edge-1]}"
        expected = {
            **{f"{name}.example: ": owner for name in ["loopback", "alias", "nested", "guarded", "applied"]},
            "router tcp@file: TCP service": owner,
            "router udp@file: UDP service": owner,
            "socket.example: ": "Start its server",
            "static.example: ": "scp -rp 10.0.0.1:/var/lib/www /var/lib",
            "router tcp@file: the entry point tcp": "entryPoints.tcp.address",
            "the entry point own": "entryPoints.own.address",
        }
        for beginning, repair in expected.items():
            [found] = [text for cause, text in findings if cause.startswith(beginning)]
            self.assertIn(repair, found)
        self.assertEqual(len(findings), len(expected))
        self.assertNotRegex(output, "fine-|hush")
        self.assertEqual(start_command(output), f"cd /etc/pontoon && pontoon --configFile={STARTUP}")


if __name__ == "__main__":
    unittest.main(warnings="ignore")
