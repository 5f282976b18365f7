"""A host of `twins.py`: a network namespace with a mock engine, its containers, and a disk that can fill up."""

import contextlib
import shutil
import socket
import threading

from docker_hosts import CLOCK, Engine
from kit import docker, namespaces
from kit.processes import shell
from kit.server import Fault, Mock
from twins_model import APP_PORT, PUBLIC, VISITORS

PRIVATE = "10.0.0"
# Equal on all hosts, as in Docker.
ADDRESSES = [f"172.17.0.{number}" for number in range(2, 30)]
DISK_BYTES = 1 << 30


def create_switches():
    """Enters and returns the visitors' namespace, which has no link to the outside."""
    namespace = namespaces.enter_new()
    namespaces.add_bridge("public", *set(VISITORS.values()))
    shell("ip link add private up type bridge")
    return namespace


class Process(Mock):
    """The server in a container. It reports each request, and responds with the container's serial number."""

    def __init__(self, container, address, report):
        self.container, self.address, self.report = container, address, report
        self.fault, self.requests, self.connections = Fault.NONE, 0, []
        self.listener = socket.create_server((address, APP_PORT))
        self.acceptor = threading.Thread(target=self.accept, daemon=True)
        self.acceptor.start()

    def accept(self):
        with self.listener, contextlib.suppress(OSError):
            super().accept()

    def converse(self, connection):
        # On a busy machine, a TCP router may pass on a peer's probe of the entry point, which is not HTTP.
        with contextlib.suppress(IndexError):
            super().converse(connection)

    def handle(self, request, connection):
        self.report(self.container, request)
        connection.respond(500 if self.container.is_broken else 200, "", f"Container: {self.container.serial}\r\n")

    def stop(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.acceptor.join()
        self.set_fault(Fault.UNREACHABLE)


class Host:
    def __init__(self, number, switches, report):
        self.number, self.switches, self.report = number, switches, report
        # The public addresses of the two proxies.
        self.peer, self.twin = f"{PUBLIC}.{number + 1}", f"{PUBLIC}.{number + 11}"
        self.processes, self.marker, self.boots = {}, "", 0
        self.namespace = namespaces.enter_new()
        with self.inside():
            self.engine = Engine()
            shell(
                *(f"ip link add {it} up type veth peer {it}{number} netns {switches}" for it in ["public", "private"]),
                *(f"ip address add {it}/24 dev public" for it in [self.peer, self.twin]),
                f"ip address add {PRIVATE}.{number + 1}/24 dev private",
                "ip address add 172.17.0.1/24 dev lo",
            )

    @contextlib.contextmanager
    def inside(self):
        namespaces.enter(self.namespace)
        try:
            yield
        finally:
            namespaces.enter(self.switches)

    def connect(self, **links):
        """A link that is not connected loses packets silently."""
        for link, is_connected in links.items():
            shell(f"ip link set {link}{self.number} up {f'master {link}' if is_connected else 'nomaster'}")

    def mount_disk(self, path):
        self.disk = path
        shell(f"mkdir {path}", f"mount -t tmpfs -o size={DISK_BYTES},mode=700 disk {path}")

    def set_disk_full(self, is_full):
        filler = self.disk / "filler"
        if is_full:
            shell(f"mount -o remount,size={shutil.disk_usage(self.disk).used + (4 << 20)} {self.disk}")
            with contextlib.suppress(OSError):
                filler.write_bytes(bytes(64 << 20))
        else:
            filler.unlink()
            shell(f"mount -o remount,size={DISK_BYTES} {self.disk}")

    def stop_containers(self):
        while self.processes:
            self.processes.popitem()[1].stop()

    def boot(self, containers):
        """The containers start in another order each time, so they get each other's addresses."""
        self.boots += 1
        first = self.boots % max(len(containers), 1)
        self.run(containers[first:] + containers[:first])

    def run(self, containers, readdress=False):
        """Leaves exactly these containers. A real engine is too slow to reuse an address in the same instant."""
        used = {it.address for it in self.processes.values()}
        free = (it for it in ADDRESSES if it not in used)
        for container in [it for it in self.processes if it not in containers]:
            self.processes.pop(container).stop()
            self.engine.remove(f"app{container.serial}")
        if readdress:
            self.stop_containers()
        for container in [it for it in containers if it not in self.processes]:
            with self.inside():
                self.processes[container] = process = Process(container, next(free), self.report)
            self.announce(f"app{container.serial}", container.project, container.labels(), process.address)
        self.renew_marker()

    def renew_marker(self):
        """A proxy that has this route has seen the earlier changes. It has no upstream, which would affect fitness."""
        if self.marker:
            self.engine.remove(self.marker)
        self.marker = name = f"marker{next(CLOCK)}"
        labels = {
            f"http.routers.{name}.rule": f"Host(`{name}`)",
            f"http.routers.{name}.entrypoints": "web",
            f"http.routers.{name}.service": "noop@internal",
            f"http.services.{name}.loadbalancer.server.port": str(APP_PORT),
        }
        self.announce(name, name, labels, "172.17.0.254")

    def announce(self, name, project, labels, address):
        listed = self.engine.containers
        compose = {"com.docker.compose.project": project, "com.docker.compose.service": "web"}
        labels = compose | {f"traefik.{key}": value for key, value in labels.items()}
        created = listed[name]["Created"] if name in listed else next(CLOCK)
        listed[name] = docker.container(name, labels, address, created=created)
        # The mock sends an event only for an ID that comes or goes.
        self.engine.set_sites(*(it for it in listed if it != name))
        self.engine.set_sites(*listed)
