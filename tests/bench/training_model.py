"""The AI provider of training.py. The completions of backend.c are a reported workload, so the training has its own."""

from __future__ import annotations

import json
import random
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

WORDS = [" the", " customer", " asks", " for", " a", " refund", " of", " 12 €", ",", ".", ".\n", ' "urgent"']
CHOICES = random.Random(2)


def completion(model: str, is_stream: bool) -> str:
    words = CHOICES.choices(WORDS, k=CHOICES.randint(10, 600))
    usage = {"prompt_tokens": 450, "completion_tokens": len(words), "total_tokens": 450 + len(words)}

    def message(choices: list[dict[str, Any]], **rest: Any) -> str:
        kind = "chat.completion.chunk" if is_stream else "chat.completion"
        head = {"id": f"chatcmpl-{len(words)}", "object": kind, "created": 1_750_000_000, "model": model}
        body = {**head, "choices": [{"index": 0, **choice} for choice in choices], **rest}
        return json.dumps(body, ensure_ascii=False, separators=(",", ":"))

    if not is_stream:
        choice = {"message": {"role": "assistant", "content": "".join(words)}, "finish_reason": "stop"}
        return message([choice], usage=usage)
    events = [message([{"delta": {"content": word}, "finish_reason": None}]) for word in words]
    events += [message([{"delta": {}, "finish_reason": "stop"}]), message([], usage=usage), "[DONE]"]
    return "".join(f"data: {event}\n\n" for event in events)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        is_stream = bool(request.get("stream"))
        body = completion(request["model"], is_stream).encode()
        self.send_response_only(200)
        if is_stream:
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Transfer-Encoding", "chunked")
            chunks = [event + b"\n\n" for event in body.split(b"\n\n") if event]
            body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])
        else:
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def serve() -> Iterator[str]:
    """Yields the base URL."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()
