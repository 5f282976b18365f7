"""Networks of namespaces, which have no link to the outside. Needs root and iproute2."""

from __future__ import annotations

import ctypes
import os
import sys

from .processes import shell

LIBC, CLONE_NEWNET = ctypes.CDLL(None, use_errno=True), 0x40000000


def isolate() -> None:
    """Runs this program again as the first process of new namespaces, with a private /run."""
    if os.getpid() != 1:
        options = ["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *options, sys.executable, "-B", *sys.argv])
    shell("mount -t tmpfs tmpfs /run")


def enter(path: str) -> None:
    """Moves this thread into a network namespace, with the threads and processes that it starts from now on."""
    with open(path) as namespace:
        _require_success(LIBC.setns(namespace.fileno(), CLONE_NEWNET))


def enter_new() -> str:
    """Enters a new network namespace, and returns a path that names it until this process ends."""
    _require_success(LIBC.unshare(CLONE_NEWNET))
    shell("ip link set lo up")
    return f"/proc/{os.getpid()}/fd/{os.open('/proc/thread-self/ns/net', os.O_RDONLY)}"


def add_bridge(name: str, *addresses: str, mac: str = "02:00:00:00:00:01", options: str = "") -> None:
    """Without a fixed `mac`, a bridge would change its address as ports come and go."""
    shell("ip link set lo up", f"ip link add {name} address {mac} up type bridge {options}")
    shell(*(f"ip address add {address}/24 dev {name}" for address in addresses))


def plug(bridge: str, port: str, namespace: str, address: str, link: str = "eth0") -> None:
    """Connects the namespace with this path to a new port of the bridge."""
    inside = [f"address add {address}/24 dev {link}", f"link set {link} up", "link set lo up"]
    shell(f"ip link add {port} up master {bridge} type veth peer name {link} netns {namespace}")
    shell(*(f"nsenter --net={namespace} ip {line}" for line in inside))


def _require_success(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), "cannot change the network namespace; this needs root")
