"""`docker compose up -d` of a site's only container, with real engines and under traffic."""

import base64
import http.client
import json
import os
import re
import shutil
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from kit import namespaces
from kit.needs import needs
from kit.waits import eventually
from machines import DOCKER, PATIENCE_SECONDS, Lab
from released import ROOT

# It listens a second after its start, and stops listening a second before its end.
SERVER = """#!/bin/sh
mkdir -p /www/cgi-bin; echo $RELEASE >/www/index.html
echo '#!/bin/sh
head -c $CONTENT_LENGTH >/dev/null; echo Status: 200; echo; cat /www/index.html' >/www/cgi-bin/order
chmod +x /www/cgi-bin/order; sleep 1
httpd -f -p 8080 -h /www &
trap 'kill $!; sleep 1; exit' TERM
wait
"""
ANN = {"Authorization": "Basic " + base64.b64encode(b"ann:test").decode()}
GUARD = {
    "traefik.http.routers.shop.middlewares": "staff",
    "traefik.http.middlewares.staff.basicauth.users": "ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=",
}
HEALTH_CHECK = {"test": ["CMD", "wget", "-qO-", "127.0.0.1:8080"], "interval": "1s", "retries": 10}
# The method, the path, the body and the headers. The key allows a repeat if the port closes on a new connection.
MEMBERS = [("GET", "/", None, ANN), ("POST", "/cgi-bin/order", bytes(20_000), ANN | {"Idempotency-Key": "1"})]
STRANGER = ("GET", "/", None, {})


def visit(machine, method, path, body, headers):
    with closing(http.client.HTTPConnection(machine.address, timeout=PATIENCE_SECONDS)) as connection:
        connection.request(method, path, body, {"Host": "shop.example", **headers})
        response = connection.getresponse()
        return response.read().decode().strip() if response.status == 200 else response.status


@needs("sshd, docker.io, Compose v2, unbound, busybox", stage="release", given="root")
class Recreating(unittest.TestCase):
    def setUp(self):
        self.lab = Lab(self, DOCKER)
        self.home = self.lab.machines[0]
        shutil.copy(os.environ["COMPOSE"], self.lab.shared / "docker-compose")
        self.lab.on_each("until docker version; do sleep 1; done; docker network create proxy")
        self.home.write("image/bin/serve", SERVER)
        self.home.run("""cd image/bin; chmod +x serve; cp "$(which busybox)" .
            for name in sh cat mkdir chmod head httpd sleep wget; do ln -s busybox $name; done
            tar -C .. -c . | docker import -c 'CMD ["/bin/serve"]' - shop""")

    def start_proxy(self, machine, flags):
        # A busy machine may need longer than the shipped timeout to recreate a container.
        flags, count = re.subn(r"(?i)(?<=successorTimeout=)\w+", f"{PATIENCE_SECONDS}s", flags)
        self.assertEqual(count, 1)
        machine.run(f"/mnt/pontoon --entryPoints.web.address=:80 {flags} >/run/services.log 2>&1 &")

    def deploy(self, release, labels=None, **options):
        own = {
            "traefik.enable": "true",
            "traefik.http.routers.shop.rule": "Host(`shop.example`)",
            "traefik.http.services.shop.loadbalancer.server.port": "8080",
        }
        service = {"image": "shop", "environment": {"RELEASE": release}, "labels": own | (labels or {}), **options}
        networks = {"default": {"name": "proxy", "external": True}}
        self.home.write("shop/compose.yaml", json.dumps({"services": {"web": service}, "networks": networks}))
        self.home.run("cd shop; /mnt/docker-compose up -d")

    def wait_for(self, release, machines):
        def is_served():
            try:
                return all(visit(machine, *MEMBERS[0]) == release for machine in machines)
            except OSError:
                return False

        eventually(is_served, PATIENCE_SECONDS)

    def recreate_under_traffic(self, machines):
        self.deploy("one")
        self.wait_for("one", machines)
        done = threading.Event()

        def keep_visiting(machine, request):
            seen = Counter()
            while not done.wait(0.05):
                seen[visit(machine, *request)] += 1
            return seen

        with ThreadPoolExecutor(3 * len(machines)) as pool:
            members = [pool.submit(keep_visiting, it, request) for it in machines for request in MEMBERS]
            strangers = [pool.submit(keep_visiting, it, STRANGER) for it in machines]
            try:
                for release, labels, options in [
                    ("two", {}, {}),
                    ("guarded", GUARD, {}),
                    ("checked", GUARD, {"healthcheck": HEALTH_CHECK}),
                ]:
                    self.deploy(release, labels, **options)
                    self.wait_for(release, machines)
                    time.sleep(0.5)
            finally:
                done.set()
        members, strangers = (sum((it.result() for it in group), Counter()) for group in (members, strangers))
        print(f"members: {dict(members)}; strangers: {dict(strangers)}")
        self.assertEqual(set(members), {"one", "two", "guarded", "checked"}, self.home.logs())
        self.assertEqual(set(strangers) - {"one"}, {"two", 401}, self.home.logs())

    def test_on_one_host_with_the_shipped_options(self):
        shipped = (ROOT / "deploy/docker/one.yaml").read_text()
        options = re.findall(r'TRAEFIK_PROVIDERS_DOCKER_(\w+): "?(\w+)', shipped)
        self.start_proxy(self.home, " ".join(f"--providers.docker.{name.lower()}={value}" for name, value in options))
        self.recreate_under_traffic([self.home])

    def test_on_three_hosts_with_the_shipped_options(self):
        shipped = re.findall(r"--providers\.docker\.\S+", (ROOT / "deploy/docker/three-hosts.yaml").read_text())
        peers = [f"--cluster.initialPeers.{it.name}={it.address}:7300" for it in self.lab.machines]
        secret = os.urandom(32).hex()
        for machine in self.lab.machines:
            machine.run(f"umask 077; echo {secret} >secret")
            own = f"--cluster.name={machine.name} --cluster.address=:7300 --cluster.dataDir=data"
            self.start_proxy(machine, " ".join([*shipped, *peers, own, "--cluster.secretFile=secret"]))
        self.recreate_under_traffic(self.lab.machines)


if __name__ == "__main__":
    namespaces.isolate()
    unittest.main()
