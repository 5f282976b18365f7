"""A mock provider for tests of the bill. It sends a given response whole, or as the stream that its API would send."""

import json
import struct
import threading
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def response(api, text, members):
    """A response with `text`. Lists in `members` go in front of its output."""
    if api == "chat":
        base = {
            "id": "c",
            "choices": [{"index": 0, "message": {"role": "assistant", "content": text}, "finish_reason": "stop"}],
        }
    elif api == "responses":
        base = {
            "id": "resp_1",
            "status": "completed",
            "output": [{"type": "message", "content": [{"type": "output_text", "text": text}]}],
        }
    elif api == "messages":
        base = {
            "id": "msg_1",
            "type": "message",
            "role": "assistant",
            "content": [{"type": "text", "text": text}],
            "stop_reason": "end_turn",
        }
    elif api == "gemini":
        members = dict(members)
        grounding = {"groundingMetadata": members.pop("groundingMetadata", {})}
        base = {
            "responseId": "g",
            "candidates": [{"content": {"parts": [{"text": text}]}, "finishReason": "STOP", **grounding}],
        }
    elif api == "converse":
        base = {"output": {"message": {"content": [{"text": text}]}}, "stopReason": "end_turn"}
    else:
        base = {}
    return base | {name: value + base[name] if name in base else value for name, value in members.items()}


def events(api, text, whole):
    """The events up to the last text, and those after it, which have the final count."""
    if api == "chat":
        chunk = {**whole, "usage": None}
        last = {**chunk, "choices": [{"index": 0, "delta": {}, "finish_reason": "stop"}]}
        return [{**chunk, "choices": [{"index": 0, "delta": {"content": text}}]}], [
            last,
            {**whole, "choices": []},
            "[DONE]",
        ]
    if api == "responses":
        created = {
            "type": "response.created",
            "response": {"id": "resp_1", "model": whole.get("model"), "service_tier": "auto", "output": []},
        }
        items = [{"type": "response.output_item.done", "item": item} for item in whole["output"][:-1]]
        return [created, *items, {"type": "response.output_text.delta", "delta": text}], [
            {"type": "response.completed", "response": whole}
        ]
    if api == "messages":
        late = {
            name: value
            for name, value in whole["usage"].items()
            if name in ("output_tokens", "iterations", "server_tool_use")
        }
        early = {name: value for name, value in whole["usage"].items() if name not in late}
        head = [{"type": "message_start", "message": {**whole, "content": [], "stop_reason": None, "usage": early}}]
        for index, block in enumerate([*whole["content"][:-1], {"type": "text", "text": ""}]):
            head += [
                {"type": "content_block_start", "index": index, "content_block": block},
                {"type": "content_block_stop", "index": index},
            ]
        tail = [
            head.pop(),
            {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": late},
            {"type": "message_stop"},
        ]
        return [
            *head,
            {"type": "content_block_delta", "index": index, "delta": {"type": "text_delta", "text": text}},
        ], tail
    if api == "gemini":
        (candidate,) = whole["candidates"]
        return [{**whole, "usageMetadata": None, "candidates": [{"content": candidate["content"]}]}], [
            {**whole, "candidates": [{**candidate, "content": {}}]}
        ]
    metadata = {name: value for name, value in whole.items() if name not in ("output", "stopReason")}
    return [{"contentBlockDelta": {"delta": {"text": text}}}], [
        {"messageStop": {"stopReason": "end_turn"}},
        {"metadata": metadata},
    ]


def encoded(api, event):
    if api != "converse":
        return f"data: {event if isinstance(event, str) else json.dumps(event)}\n\n".encode()
    ((kind, payload),) = event.items()
    header, data = b"\x0b:event-type" + struct.pack(">BH", 7, len(kind)) + kind.encode(), json.dumps(payload).encode()
    frame = struct.pack(">II", 16 + len(header) + len(data), len(header))
    frame += struct.pack(">I", zlib.crc32(frame)) + header + data
    return frame + struct.pack(">I", zlib.crc32(frame))


def request(api, model, text="Hi", streams=False, **more):
    """The path and the body of a client's request."""
    if api == "gemini":
        method = "streamGenerateContent?alt=sse" if streams else "generateContent"
        return f"/v1beta/models/{model}:{method}", {"contents": [{"role": "user", "parts": [{"text": text}]}], **more}
    prompt = (
        {"input": text} if api == "responses" else {"messages": [{"role": "user", "content": text}], "max_tokens": 2000}
    )
    return "/v1/" + api.replace("chat", "chat/completions"), {"model": model, "stream": streams, **prompt, **more}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.raw = self.rfile.read(int(self.headers["Content-Length"]))
        self.body = json.loads(self.raw) if self.raw.startswith(b"{") else {}
        self.streams = self.body.get("stream") or ":stream" in self.path or self.path.endswith("-stream")
        self.server.respond(self)

    def send(self, data, media_type="application/json", status=200):
        self.wfile.write(
            f"HTTP/1.1 {status} -\r\nContent-Type: {media_type}\r\nConnection: close\r\n\r\n".encode() + data
        )

    def answer(self, api, text, members, ends=True):
        whole = response(api, text, members)
        if not self.streams:
            return self.send(json.dumps(whole).encode())
        head, tail = events(api, text, whole)
        media_type = "application/vnd.amazon.eventstream" if api == "converse" else "text/event-stream"
        return self.send(b"".join(encoded(api, event) for event in head + tail * ends), media_type)


class Mock(ThreadingHTTPServer):
    def __init__(self, respond):
        super().__init__(("127.0.0.1", 0), Handler)
        self.respond = respond
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def target(self, provider, **more):
        cloud = {"bedrock": {"region": "eu-west-1"}, "vertex": {"project": "shop"}}.get(provider, {})
        return {
            "provider": provider,
            "baseUrl": f"http://127.0.0.1:{self.server_port}",
            "token": "of-the-mock",
            **cloud,
            **more,
        }
