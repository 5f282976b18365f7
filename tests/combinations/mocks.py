"""The servers and files that the samples refer to."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import functools
import ipaddress
import json
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from urllib.parse import parse_qsl

from kit.oidc import discovery

from . import origin
from .origin import Call
from .people import ANN, PASSWORD, STRANGER, USERS, credential, public_key, signed_token
from .wire import read_body, read_head

Connection = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
# An http-wasm module whose `handle_request` lets each request pass.
PLUGIN = (
    b"\0asm\1\0\0\0\1\x0a\2\x60\0\1\x7e\x60\2\x7f\x7f\0\3\3\2\0\1\5\3\1\0\1"
    b"\7\x2d\3\6memory\2\0\x0ehandle_request\0\0\x0fhandle_response\0\1\x0a\x09\2\4\0\x42\1\x0b\2\0\x0b"
)


async def start(directory: Path) -> dict[str, str]:
    """Returns the values of the placeholders in samples."""
    (directory / "plugin.wasm").write_bytes(PLUGIN)
    (directory / "countries.mmdb").write_bytes(country_database())
    for depth in range(16):
        folder = directory.joinpath("site", *["app"] * depth)
        for path in (folder / "page.html", folder / "folder/index.html", folder / "admin.html"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(origin.page(f"file {depth}"))
            os.utime(path, (1.7e9, 1.7e9))
    servers = {name: http(functools.partial(origin.serve, name)) for name in ("v1", "v2")}
    servers.update(helper=http(helper), ldap=ldap)
    return {"site": str(directory / "site"), **{name: await listen(serve) for name, serve in servers.items()}}


async def listen(serve_one: Connection) -> str:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(EOFError, OSError, asyncio.CancelledError):
            while True:
                await serve_one(reader, writer)

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


def http(handle: Callable[[Call], Awaitable[None]]) -> Connection:
    async def serve_one(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        (method, target, _), headers = await read_head(reader)
        path, _, query = target.partition("?")
        body = b"".join([part async for part in read_body(reader, headers)])
        await handle(Call(method, path, dict(parse_qsl(query)), headers, body, reader, writer))

    return serve_one


async def helper(call: Call) -> None:
    """Everything that a middleware calls over HTTP, by the first segment of the path."""
    name = call.path.split("/")[1]
    if name == "oidc":
        call.respond_json(identity_provider(call))
    elif name == "auth":
        user = call.headers.get("x-auth-token", "")
        call.respond(200 if user or call.headers["x-forwarded-method"] == "OPTIONS" else 401, {"x-user": user})
    elif name == "pangolin":
        user = next((user.name for user in USERS if f'x-access-token":"{user.name}' in call.body.decode().lower()), "")
        call.respond_json(
            {"data": {"valid": bool(user) or b"OPTIONS" in call.body, "responseHeaders": {"X-User": user}}}
        )
    elif name == "crowdsec":
        ban = {"id": 1, "type": "ban", "scope": "Ip", "value": STRANGER.address, "duration": "24h"}
        call.respond_json([ban] if call.query.get("ip") == STRANGER.address else None)
    elif name == "sablier":
        call.respond(200, {"x-sablier-session-status": "ready"})
    elif name == "modsecurity":
        call.respond(403 if "forbidden" in call.headers.get("x-probe", "") else 200, {})
    elif name == "judge":
        verdict = "unsafe" if origin.SECRET.encode() in call.body else "fine"
        call.respond_json({"choices": [{"message": {"content": verdict}, "finish_reason": "stop"}]})
    else:
        call.respond(404, {})


def identity_provider(call: Call) -> object:
    issuer, form = f"http://{call.headers['host']}/oidc", dict(parse_qsl(call.body.decode()))
    if call.path == "/oidc/keys":
        return {"keys": [public_key()]}
    if call.path == "/oidc/token":
        # The client has made the code of the claims, in place of a login form.
        token = signed_token(iss=issuer, **json.loads(base64.b16decode(form["code"])))
        return {"access_token": "opaque", "token_type": "Bearer", "id_token": token, "expires_in": 86400}
    if call.path == "/oidc/introspect":
        names = [user.name for user in USERS if credential("bearer", user)["authorization"][7:] == form["token"]]
        return {"active": bool(names), "sub": "".join(names)}
    return discovery(issuer)


async def ldap(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Responds to a simple bind of fewer than 128 bytes (RFC 4511, section 4.2), and closes at anything else."""
    message = await reader.readexactly((await reader.readexactly(2))[1])
    if message[2 + message[1]] != 0x60:
        raise EOFError
    code = 0 if message.endswith(PASSWORD.encode()) else 49
    response = message[: 2 + message[1]] + b"\x61\7\x0a\1%c\4\0\4\0" % code
    writer.write(bytes([0x30, len(response)]) + response)


def country_database() -> bytes:
    """A MaxMind DB file in which the users' /24 is in Germany, and all else in France."""

    def encode(value: object) -> bytes:
        if isinstance(value, dict):
            return bytes([0xE0 | len(value)]) + b"".join(encode(part) for item in value.items() for part in item)
        if isinstance(value, str):
            return bytes([0x40 | len(value)]) + value.encode()
        return value if isinstance(value, bytes) else bytes([0xA1, int(str(value))])

    nodes, tree = 24, b""
    inside, outside = (encode({"country": {"iso_code": code}}) for code in ("DE", "FR"))
    for node, bit in enumerate(f"{ipaddress.ip_address(ANN.address):b}"[:nodes], 1):
        records = [node if node < nodes else nodes + 16, nodes + 16 + len(inside)]
        tree += b"".join(record.to_bytes(3, "big") for record in (records if bit == "0" else records[::-1]))
    metadata = {
        "binary_format_major_version": 2,
        "binary_format_minor_version": 0,
        "build_epoch": b"\1\2\1",
        "database_type": "Test",
        "description": {},
        "ip_version": 4,
        "languages": b"\0\4",
        "node_count": bytes([0xC1, nodes]),
        "record_size": 24,
    }
    return tree + bytes(16) + inside + outside + b"\xab\xcd\xefMaxMind.com" + encode(metadata)
