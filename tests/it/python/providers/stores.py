"""Mocks of the key-value stores."""

import base64
import struct
import threading
from collections.abc import Iterable, Iterator

from kit.server import APP, Connection, Fault, Json, Source
from kit.sources import Agent


class Store(Source):
    def options(self) -> Json:
        return {"endpoints": [self.address]}

    def pairs(self, sites: Iterable[str]) -> dict[bytes, bytes]:
        pairs = {}
        for site in sites:
            pairs[f"routers/{site}/rule"] = self.rule(site)
            pairs[f"routers/{site}/service"] = site
            pairs[f"services/{site}/loadBalancer/servers/0/url"] = APP.url
        return {f"traefik/http/{key}".encode(): value.encode() for key, value in pairs.items()}


def push(connection: Connection, messages: Iterator[bytes]) -> None:
    def send() -> None:
        for message in messages:
            connection.send(message)

    threading.Thread(target=send, daemon=True).start()


class Consul(Store, Agent):
    OPTION = "consul"

    def resources(self) -> Json:
        pairs = self.pairs(self.sites).items()
        return {
            "/v1/kv/traefik": [{"Key": key.decode(), "Value": base64.b64encode(value).decode()} for key, value in pairs]
            or None
        }


def resp(value: object) -> bytes:
    if isinstance(value, list):
        return b"*%d\r\n" % len(value) + b"".join(map(resp, value))
    return b"$%d\r\n%s\r\n" % (len(value), value) if isinstance(value, bytes) else b"$-1\r\n"


class Redis(Store):
    OPTION = "redis"

    def converse(self, connection: Connection) -> None:
        while True:
            count = int(connection.line()[1:])
            command, *arguments = (connection.read(int(connection.line()[1:]) + 2)[:-2] for _ in range(count))
            version, pairs = self.version, self.pairs(self.sites)
            replies = {
                b"SCAN": [b"0", list(pairs)],
                b"MGET": [pairs.get(key) for key in arguments],
                b"CONFIG": [b"notify-keyspace-events", b"KEA"],
            }
            if self.fault is Fault.DENIED:
                connection.send(b"-NOAUTH Authentication required.\r\n")
                continue
            connection.send(resp(replies.get(command, b"OK")))
            if command == b"PSUBSCRIBE":
                keys = (key for added, deleted in self.changes(version) for key in self.pairs(added | deleted))
                push(connection, (resp([b"pmessage", b"*", b"__keyspace@0__:" + key, b"set"]) for key in keys))


def sized(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


class ZooKeeper(Store):
    OPTION = "zooKeeper"
    SESSION_MS = 6000
    GET_DATA, PING, NO_NODE, NO_AUTH = 4, 11, -101, -102

    def converse(self, connection: Connection) -> None:
        connection.read(int.from_bytes(connection.read(4)))
        connection.send(sized(struct.pack(">iiq", 0, self.SESSION_MS, 1) + sized(bytes(16))))
        paths = [b"/traefik", b"/traefik/http/routers", b"/traefik/http/services"]
        notices = b"".join(sized(struct.pack(">iqiii", -1, -1, 0, 4, 3) + sized(path)) for path in paths)
        push(connection, (notices for _ in self.changes(self.version)))
        while True:
            message = connection.read(int.from_bytes(connection.read(4)))
            number, kind = struct.unpack_from(">ii", message)
            error, body = (0, b"") if kind == self.PING else self.node(kind, message[13:-1])
            connection.send(sized(struct.pack(">iqi", number, self.version, error) + body))

    def node(self, kind: int, path: bytes) -> tuple[int, bytes]:
        pairs = self.pairs(self.sites)
        children = {key[len(path) + 1 :].split(b"/")[0] for key in pairs if key.startswith(path + b"/")}
        if self.fault is Fault.DENIED:
            return self.NO_AUTH, b""
        if not children and path not in pairs:
            return self.NO_NODE, b""
        if kind == self.GET_DATA:
            return 0, sized(pairs.get(path, b""))
        return 0, len(children).to_bytes(4) + b"".join(map(sized, children))


def field(tag: int, value: bytes | int) -> bytes:
    """Protobuf, with numbers and lengths below 128."""
    return bytes([tag << 3, value]) if isinstance(value, int) else bytes([tag << 3 | 2, len(value)]) + value


DATA, HEADERS, SETTINGS = 0, 1, 4
END_STREAM, ACK, END_HEADERS = 1, 1, 4


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


class Etcd(Store):
    """gRPC over HTTP/2. Calls are told apart by their messages, which saves decoding HPACK."""

    OPTION = "etcd"

    def converse(self, connection: Connection) -> None:
        connection.read(len("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
        connection.send(frame(SETTINGS, 0, 0))
        while True:
            size = int.from_bytes(connection.read(3))
            kind, flags, stream = struct.unpack(">BBI", connection.read(6))
            payload = connection.read(size)
            if kind == SETTINGS and flags != ACK:
                connection.send(frame(SETTINGS, ACK, 0))
            elif kind == DATA and payload:
                self.call(connection, stream, payload[5:])

    def records(self, sites: Iterable[str]) -> list[bytes]:
        return [field(2, field(1, key) + field(5, value)) for key, value in self.pairs(sites).items()]

    def events(self, stream: int, version: int) -> Iterator[bytes]:
        for added, deleted in self.changes(version):
            events = self.records(added) + [field(1, 1) + record for record in self.records(deleted)]
            yield frame(DATA, 0, stream, b"\0" + sized(b"".join(field(11, event) for event in events)))

    def call(self, connection: Connection, stream: int, message: bytes) -> None:
        status_200, grpc_status = b"\x88", b"\0\x0bgrpc-status\x01"
        connection.send(frame(HEADERS, END_HEADERS, stream, status_200))
        if self.fault is Fault.DENIED:
            connection.send(frame(HEADERS, END_HEADERS | END_STREAM, stream, grpc_status + b"7"))
        elif message[2:].startswith(field(1, b"traefik/")):
            push(connection, self.events(stream, message[-1] - 1))
        else:
            with self.changed:
                records = self.records(self.sites)
                response = field(1, field(3, self.version)) + b"".join(records) + field(4, len(records))
            connection.send(frame(DATA, 0, stream, b"\0" + sized(response)))
            connection.send(frame(HEADERS, END_HEADERS | END_STREAM, stream, grpc_status + b"0"))
