"""A client for JSON: the API, and language models. Each request has its own connection."""

from __future__ import annotations

import http.client
import json
import re
from types import SimpleNamespace
from typing import Any

CHAT = "/v1/chat/completions"


def said(text: object = "Hi", **more: object) -> dict[str, object]:
    """The body of a request to `CHAT`."""
    return {"model": "m", "messages": [{"role": "user", "content": text}], **more}


def begin(
    address: str, method: str, path: str, body: object = None, headers: dict[str, str] | None = None
) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection(address, timeout=60)
    sent = body if body is None or isinstance(body, bytes) else json.dumps(body)
    headers = {"Content-Type": "application/json", "Connection": "close", **(headers or {})}
    connection.request(method, path, sent, headers)
    return connection.getresponse()


def call(*request: Any) -> SimpleNamespace:
    """Like `begin`, but reads the response. Its `text` is that of a chat completion, whole or streamed."""
    with begin(*request) as got:
        raw = got.read()
    events = [json.loads(data) for data in re.findall(rb"^data: (\{.*)$", raw, re.M)]
    whole = json.loads(raw) if raw[:1] in (b"{", b"[") else {}
    choices = [choice for part in [whole, *events] if "choices" in part for choice in part["choices"]]
    text = "".join(str(choice.get("message", choice.get("delta")).get("content") or "") for choice in choices)
    return SimpleNamespace(status=got.status, headers=got.headers, raw=raw, json=whole, events=events, text=text)
