"""A machine: network, mount and UTS namespaces with a public and a private link. It knows nothing of Pontoon."""

from __future__ import annotations

import ctypes
import os
import re
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from .common import DEADLINE_SECONDS, WORK, require, say, shell, wait

PUBLIC, PRIVATE = "198.51.100", "10.0.0"
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
# No interface has this address, so frames for it are lost without an error.
UNUSED_MAC = "02:00:00:00:00:ff"


def create_networks() -> None:
    """There is no default route, and no link out of the drill."""
    shell("ip link set lo up")
    for number, (bridge, network) in enumerate([("public", PUBLIC), ("private", PRIVATE)]):
        shell(f"ip link add {bridge} address 02:00:00:00:01:0{number} up type bridge")
        shell(f"ip address add {network}.100/24 dev {bridge}")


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
        for link, address in [("public", self.public), ("private", self.private)]:
            shell(f"ip link add {link}{number} up master {link} type veth peer name {link} netns {self._init.pid}")
            self.prepare(f"ip link set lo up; ip link set {link} up; ip address add {address}/24 dev {link}")
        self._inside = ThreadPoolExecutor(1, initializer=self._enter_network)

    def _enter_network(self) -> None:
        with open(f"/proc/{self._init.pid}/ns/net") as namespace:
            if LIBC.setns(namespace.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "setns")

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
