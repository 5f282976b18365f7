"""Hosts whose container networks have equal subnets, although their drivers can span hosts."""

import socket
import threading
import unittest

from case import Case
from kit import docker, harness, namespaces
from kit.needs import needs
from kit.processes import shell
from kit.server import Fault, Mock
from kit.sources import WEB_PORT, Docker

DRIVERS = ["overlay", "macvlan", "ipvlan", "weave"]
APP_PORT = 3000


def address_in(driver):
    return f"198.19.{DRIVERS.index(driver)}.2"


class App(Mock):
    """Stands for all containers of a host, and responds with that host's number."""

    def __init__(self, number):
        self.number, self.fault, self.requests, self.connections = number, Fault.NONE, 0, []
        self.listener = socket.create_server(("0.0.0.0", APP_PORT))
        threading.Thread(target=self.accept, daemon=True).start()

    def handle(self, request, connection):
        connection.respond(200, {"host": self.number})


class Engine(Docker):
    """Has a container in a network of each driver. Only those of host 0 have labels."""

    def __init__(self, number):
        self.number = number
        super().__init__()
        self.set_sites(*DRIVERS)

    def resources(self):
        containers, networks = [], []
        for driver in DRIVERS:
            labels = {
                f"traefik.http.routers.{driver}.rule": f"Host(`{driver}`)",
                f"traefik.http.services.{driver}.loadbalancer.server.port": str(APP_PORT),
            }
            name = f"{driver}{self.number}"
            containers.append(docker.container(name, {} if self.number else labels, address_in(driver), driver))
            pools = [{"Subnet": f"198.19.{DRIVERS.index(driver)}.0/24"}]
            networks.append({"Id": name, "Name": driver, "Driver": driver, "Scope": "swarm", "IPAM": {"Config": pools}})
        return docker.resources(containers, networks)


@needs(given="root")
class EqualSubnets(Case):
    def test_each_peer_reaches_only_the_intended_container(self):
        self.check("eachPeer")

    def test_peers_that_follow_one_engine_reach_only_its_container(self):
        self.check("leader")

    def check(self, runs_on):
        self.network, switch = "198.18.0", namespaces.enter_new()
        namespaces.add_bridge("switch", "198.18.0.254")
        for number in range(3):
            namespaces.enter_new()
            shell(
                f"ip link add eth0 up type veth peer port{number} netns {switch}",
                f"ip address add {self.network}.{number + 1}/24 dev eth0",
                *(f"ip address add {address_in(it)}/32 dev lo" for it in DRIVERS),
            )
            App(number)
            self.add_peer(providers={"docker": {"endpoint": Engine(number).url, "runsOn": runs_on}})
            self.peers[number].spawn()
            self.addCleanup(self.peers[number].kill)
            namespaces.enter(switch)
            shell(f"ip link set port{number} up master switch")

        def visit(number, site):
            try:
                response = harness.call(f"{self.network}.{number + 1}:{WEB_PORT}", "GET", "/", None, {"Host": site})
            except OSError as error:
                return repr(error)
            return response.json["host"] if response.status == 200 else response.status

        self.until(lambda: {visit(number, site) for number in range(3) for site in DRIVERS}, {0})


if __name__ == "__main__":
    unittest.main()
