"""A machine: network, mount and UTS namespaces with a public and a private link. It knows nothing of Pontoon."""

from __future__ import annotations

import os
import re
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from kit import namespaces
from kit.processes import shell

from .common import DEADLINE_SECONDS, WORK, require, say, wait

PUBLIC, PRIVATE = "198.51.100", "10.0.0"
# No interface has this address, so frames for it are lost without an error.
UNUSED_MAC = "02:00:00:00:00:ff"


def create_networks() -> None:
    """There is no default route, and no link out of the drill."""
    for number, (bridge, network) in enumerate([("public", PUBLIC), ("private", PRIVATE)]):
        namespaces.add_bridge(bridge, f"{network}.100", mac=f"02:00:00:00:01:0{number}")


def link_of(address: str) -> str:
    return "public" if address.startswith(PUBLIC) else "private"


class Machine:
    def __init__(self, number: int) -> None:
        self.name, self._number = f"edge-{number}", number
        self.public, self.private = f"{PUBLIC}.{number}", f"{PRIVATE}.{number}"
        self.environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "NO_COLOR": "1"}
        layers = WORK / self.name
        boot = f"""
            echo {self.name} > /proc/sys/kernel/hostname
            mkdir -p {layers}/upper {layers}/work
            mount -t overlay -o lowerdir=/etc,upperdir={layers}/upper,workdir={layers}/work etc /etc
            for path in /var /root /usr/local/bin; do mount -t tmpfs -o mode=755,size=1g disk $path; done
            mount -t tmpfs disk /tmp
            mkdir /var/lib /var/backups
            echo booted; exec sleep infinity"""
        self._init = subprocess.Popen(["unshare", "-nmu", "sh", "-ec", boot], stdout=subprocess.PIPE)
        require(self._init.stdout and self._init.stdout.readline(), f"cannot create the namespaces of {self.name}")
        self.enter = ["nsenter", f"--target={self._init.pid}", "-n", "-m", "-u"]
        network = f"/proc/{self._init.pid}/ns/net"
        for link, address in [("public", self.public), ("private", self.private)]:
            namespaces.plug(link, f"{link}{number}", network, address, link)
        self._inside = ThreadPoolExecutor(1, initializer=namespaces.enter, initargs=(network,))

    def local_socket(self) -> socket.socket:
        """A socket that reaches the loopback interface of this machine."""
        return self._inside.submit(socket.socket).result()

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script as root in /root."""
        return subprocess.run(
            [*self.enter, "sh", "-ec", f"cd /root; {script}"],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=2 * DEADLINE_SECONDS,
            check=False,
        )

    def succeeds(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def prepare(self, script: str) -> str:
        """Like `run`, but not worth a line in the transcript."""
        result = self.attempt(script)
        require(result.returncode == 0, f"{self.name}: `{script}` exited with {result.returncode}: {result.stdout}")
        return result.stdout

    def run(self, script: str) -> str:
        """Returns the output of a command that must succeed."""
        say(f"{self.name}# {script}")
        output = self.prepare(script)
        print("".join(f"{'':19}{line[:240]}\n" for line in output.splitlines()[:30]), end="", flush=True)
        return output

    def fails(self, script: str, pattern: str) -> None:
        result = self.attempt(script)
        say(f"{self.name}# {script}: {result.stdout.strip()}")
        require(result.returncode != 0, f"{self.name}: `{script}` must fail: {result.stdout}")
        require(re.search(pattern, result.stdout), f"{self.name}: `{script}` does not say /{pattern}/: {result.stdout}")

    def path(self, path: str) -> Path:
        return Path(f"/proc/{self._init.pid}/root") / os.path.join("/root", path).lstrip("/")

    def read(self, path: str) -> str:
        return self.path(path).read_text()

    def write(self, path: str, content: str | bytes) -> None:
        """Replaces a file in one step, as deployment tools do."""
        target = self.path(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary = target.with_name(f".{target.name}.tmp")
        temporary.write_bytes(content.encode() if isinstance(content, str) else content)
        temporary.replace(target)

    def copy(self, path: str, to: Machine) -> None:
        shell(f"cp -aT {self.path(path)} {to.path(path)}")

    def rename(self, name: str) -> None:
        self.run(f"echo {name} > /proc/sys/kernel/hostname")
        self.name = name

    def move_to(self, private: str) -> None:
        self.run(f"ip address flush dev private; ip address add {private}/24 dev private")
        self.private = private
        # A change of the link's state announces the address, in case another machine had it.
        self.prepare("echo 1 > /proc/sys/net/ipv4/conf/private/arp_notify")
        self.prepare("ip link set private down; ip link set private up")

    @contextmanager
    def cut_from(self, *addresses: str) -> Iterator[None]:
        """Packets to these addresses are lost, so connections hang in both directions."""
        say(f"{self.name} cannot reach {', '.join(addresses)}")
        for address in addresses:
            self.prepare(f"ip neighbor replace {address} lladdr {UNUSED_MAC} nud permanent dev {link_of(address)}")
        yield
        for address in addresses:
            self.prepare(f"ip neighbor delete {address} dev {link_of(address)}")
        say(f"{self.name} is connected again")

    @contextmanager
    def unplugged(self, link: str) -> Iterator[None]:
        say(f"the {link} link of {self.name} loses its carrier")
        shell(f"ip link set {link}{self._number} down")
        yield
        shell(f"ip link set {link}{self._number} up")
        say(f"{self.name} is connected again")

    @contextmanager
    def out_of_vlan(self, link: str) -> Iterator[None]:
        say(f"the {link} link of {self.name} has a carrier, but leads nowhere")
        shell(f"ip link set {link}{self._number} nomaster")
        yield
        shell(f"ip link set {link}{self._number} master {link}")
        say(f"{self.name} is connected again")

    @contextmanager
    def full_disk(self) -> Iterator[None]:
        usage = os.statvfs(self.path("/var"))
        self.run(f"mount -o remount,size={(usage.f_blocks - usage.f_bfree) * usage.f_frsize + 2**22} /var")
        with suppress(OSError):
            self.path("/var/filler").write_bytes(bytes(2**24))
        wait("the disk is full", lambda: os.statvfs(self.path("/var")).f_bfree == 0)
        yield
        self.run("rm /var/filler; mount -o remount,size=1g /var")
