"""A private network with its own name server."""

import asyncio
import ctypes
import enum
import os
import socket
import struct
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

NAME_SERVER = "127.0.0.53"
TTL_SECONDS = 1

CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWNET = 0x20000, 0x10000000, 0x40000000
SO_ATTACH_FILTER, BPF_RET = 26, 6
TYPE_A = 1
NOERROR, SERVFAIL, NXDOMAIN = 0, 2, 3


def isolate(directory: Path) -> None:
    """Moves this process into namespaces that have only loopback, and in which NAME_SERVER resolves all names."""
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET | CLONE_NEWUSER) != 0:
        raise SystemExit(f"cannot create namespaces: {os.strerror(ctypes.get_errno())}; run this as root")
    for name, text in {"setgroups": "deny", "uid_map": f"0 {user} 1", "gid_map": f"0 {group} 1"}.items():
        Path("/proc/self", name).write_text(text)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for name, text in {"resolv.conf": f"nameserver {NAME_SERVER}\n", "nsswitch.conf": "hosts: files dns\n"}.items():
        (directory / name).write_text(text)
        subprocess.run(["mount", "--bind", str(directory / name), f"/etc/{name}"], check=True)


def drop_packets(target: socket.socket) -> None:
    """Discards all packets for a socket before TCP sees them. Unlike a firewall command, this takes effect at once."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RET, 0, 0, 0))
    target.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))


class Lookups(enum.Enum):
    SUCCEED = enum.auto()
    FAIL = enum.auto()
    TIME_OUT = enum.auto()


@dataclass
class Record:
    name: str
    addresses: list[str]
    lookups: Lookups = Lookups.SUCCEED


class NameServer(asyncio.DatagramProtocol):
    def __init__(self, records: list[Record]) -> None:
        self.records = {record.name: record for record in records}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, query: bytes, client: tuple[Any, ...]) -> None:
        labels, offset = [], 12
        while length := query[offset]:
            labels.append(query[offset + 1 : offset + 1 + length].decode().lower())
            offset += 1 + length
        record = self.records.get(".".join(labels))
        code, answers = NOERROR, []
        if record is None:
            code = NXDOMAIN
        elif record.lookups is Lookups.TIME_OUT:
            return
        elif record.lookups is Lookups.FAIL:
            code = SERVFAIL
        elif struct.unpack_from("!H", query, offset + 1) == (TYPE_A,):
            # 0xC00C points to the name in the question (RFC 1035, 4.1.4).
            start = struct.pack("!HHHIH", 0xC00C, TYPE_A, 1, TTL_SECONDS, 4)
            answers = [start + socket.inet_aton(address) for address in record.addresses]
        header = query[:2] + struct.pack("!5H", 0x8180 | code, 1, len(answers), 0, 0)
        self.transport.sendto(header + query[12 : offset + 5] + b"".join(answers), client)
