"""The upstream: a site whose caching headers are truthful, and a model provider.

The query selects the resource, so that middlewares may rewrite the path.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import json
import re
from dataclasses import dataclass

from .wire import Headers, encode_chunk, encode_head

# Every response of a service has this in each of its ranges, and no other response does.
CONTENT = "upstream-content"
SECRET = "classified"
DATE = "Mon, 01 Jan 2024 00:00:00 GMT"
CREDENTIAL_HEADERS = ("cookie", "authorization", "x-api-key", "x-plugin-key", "x-auth-token", "x-access-token")
PUBLIC = {"cache-control": "public, max-age=3600"}
CACHING = {
    "personal": {**PUBLIC, "vary": ", ".join(CREDENTIAL_HEADERS)},
    # Relies on the proxy's authentication, as RFC 9111 allows for `Authorization`.
    "account": {"cache-control": "max-age=3600"},
    "unstated": {},
    "tenant": {**PUBLIC, "vary": "x-tenant"},
}
SERIALS = itertools.count()
# By host: set when the client has received the first event. Only then does the stream go on.
FIRST_EVENT: dict[str, asyncio.Event] = {}


@dataclass
class Call:
    method: str
    path: str
    query: dict[str, str]
    headers: Headers
    body: bytes
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        length = {} if status == 304 else {"content-length": str(len(body))}
        head = encode_head(f"HTTP/1.1 {status} Status", {**headers, **length})
        self.writer.write(head if self.method == "HEAD" else head + body)

    def respond_json(self, value: object) -> None:
        self.respond(200, {"content-type": "application/json"}, json.dumps(value).encode())

    def user(self) -> str:
        found = re.search(r"user\.\w+", " ".join(self.headers.get(name, "") for name in ("x-user", "cookie")))
        return found[0] if found else "nobody"


def page(text: str) -> str:
    return f"<head></head>{CONTENT} {text} SLOT-A SLOT-B SLOT-C {f'{CONTENT} ' * 8}{text}"


async def serve(version: str, call: Call) -> None:
    kind = call.query.get("kind", "")
    if kind.isdigit():
        call.respond(int(kind), PUBLIC, CONTENT.encode())
    elif "upgrade" in call.headers:
        await echo(call)
    elif kind == "events":
        await stream(call, [f"{CONTENT} {call.user()} {'and so on ' * 20}", "end"])
    elif call.method == "POST":
        await complete(call)
    else:
        personal = {"personal": call.user(), "unstated": call.user(), "account": call.headers.get("x-user", "")}
        text = {**personal, "tenant": call.headers.get("x-tenant", ""), "secret": SECRET}.get(kind, "")
        is_for_nobody = kind == "account" and not text
        caching = {"cache-control": "no-store"} if is_for_nobody else CACHING.get(kind, PUBLIC)
        document(call, caching, page(f"{version} {call.path} {text}").encode())


def document(call: Call, caching: Headers, body: bytes) -> None:
    tag = f'"{hashlib.sha256(body).hexdigest()[:12]}"'
    headers = {**caching, "etag": tag, "last-modified": DATE, "x-serial": str(next(SERIALS))}
    if tag in call.headers.get("if-none-match", ""):
        # Against RFC 9110, but Django does it.
        headers.pop("vary", None)
        call.respond(304, headers)
        return
    headers.update({"content-type": "text/html", "accept-ranges": "bytes", "x-note": "plain"})
    wanted = re.fullmatch(r"bytes=(\d+)-(\d*)", call.headers.get("range", ""))
    if wanted and call.headers.get("if-range", tag) == tag:
        first, last = int(wanted[1]), min(int(wanted[2] or len(body)), len(body) - 1)
        call.respond(206, {**headers, "content-range": f"bytes {first}-{last}/{len(body)}"}, body[first : last + 1])
    else:
        call.respond(200, headers, body)


async def echo(call: Call) -> None:
    accept = {"connection": "Upgrade", "upgrade": "websocket", "sec-websocket-accept": "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="}
    call.writer.write(encode_head("HTTP/1.1 101 Switching Protocols", accept))
    await call.reader.readexactly(6)
    text = f"{CONTENT} {call.user()}".encode()
    call.writer.write(bytes([0x81, len(text)]) + text)
    call.writer.close()


async def stream(call: Call, events: list[str]) -> None:
    first, *others = (encode_chunk(f"data: {event}\n\n".encode()) for event in events)
    headers = {**PUBLIC, "content-type": "text/event-stream", "transfer-encoding": "chunked"}
    # Repeated, because each guard may hold an event until it has seen how the text goes on.
    call.writer.write(encode_head("HTTP/1.1 200 OK", headers) + first * 4)
    named = re.search(r"r\d+\.test", call.body.decode() or call.headers["host"])
    if named and (received := FIRST_EVENT.get(named[0])):
        await received.wait()
    call.writer.write(b"".join(others) + encode_chunk(b""))


async def complete(call: Call) -> None:
    text = f"{CONTENT} {call.user()} {SECRET if b'reveal' in call.body else ''} {'and so on ' * 20}"
    common = {"id": "1", "model": "m", "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}}
    if b'"stream"' in call.body:
        choices = [{"index": 0, "delta": {"content": text}}, {"index": 0, "delta": {}, "finish_reason": "stop"}]
        chunks = [[choice] for choice in choices] + ([[]] if b"include_usage" in call.body else [])
        await stream(call, [*(json.dumps({**common, "choices": chunk}) for chunk in chunks), "[DONE]"])
    else:
        choice = {"index": 0, "message": {"role": "assistant", "content": text}, "finish_reason": "stop"}
        call.respond_json({**common, "choices": [choice]})
