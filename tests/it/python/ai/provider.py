"""A provider of all three families that can be slow, refuse, break off and send odd pieces."""
import gzip, json, re, socket, threading, time, zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

USUAL = dict(
    text="Grüße from the \"model\".\n", reasoning="", calls=[], stop="end", input=12, cached=0, output=7,
    status=200, message="no", code=None, headers={}, times=10**9,  # the first `times` requests get `status`
    delay=0, pause=0, odd=False, packed=False, whole=False,
    fault=None, after=0,  # "close", "end", "error" or "silence", after so many events
    words=0,  # so many tokens of four bytes, within the request's limit
    reply=None,  # a function of the request that gives headers and body
)
STOPS = {"abort": ("abort", None, "MALFORMED_FUNCTION_CALL"), "end": ("stop", "end_turn", "STOP"), "length": ("length", "max_tokens", "MAX_TOKENS"), "refusal": ("content_filter", "refusal", "SAFETY")}


def pieces(text):
    return [text[at:at + 4] for at in range(0, len(text), 4)]


def chat(p, body):
    head = {"id": "a1", "created": 1, "model": "served", "novel": {"kept": 1.0}}
    usage = {"prompt_tokens": p.input, "completion_tokens": p.output, "total_tokens": p.input + p.output, "prompt_tokens_details": {"cached_tokens": p.cached}}
    stop = "tool_calls" if p.calls else STOPS[p.stop][0]
    calls = [{"id": f"c{n}", "type": "function", "function": {"name": name, "arguments": json.dumps(given)}} for n, (name, given) in enumerate(p.calls)]
    message = {"role": "assistant", "content": p.text, "reasoning_content": p.reasoning, "tool_calls": calls or None}
    deltas = [{"role": "assistant", "content": None}, *({"reasoning_content": t} for t in pieces(p.reasoning)), *({"content": t} for t in pieces(p.text))]
    deltas += [{"tool_calls": [{**call, "index": n, "function": {**call["function"], "arguments": ""}}]} for n, call in enumerate(calls)]
    alternating = sorted((at, n, t) for n, call in enumerate(calls) for at, t in enumerate(pieces(call["function"]["arguments"])))
    deltas += [{"tool_calls": [{"index": n, "function": {"arguments": t}}]} for _, n, t in alternating]
    chunk = {**head, "object": "chat.completion.chunk"}
    events = [{**chunk, "choices": [{"index": 0, "delta": delta, "finish_reason": None if delta else stop}]} for delta in [*deltas, {}]]
    if body.get("stream_options", {}).get("include_usage"):
        events.append({**chunk, "choices": [], "usage": usage})
    return {**head, "object": "chat.completion", "choices": [{"index": 0, "message": message, "finish_reason": stop}], "usage": usage}, [*events, "[DONE]"]


def responses(p, _body):
    part = {"type": "output_text", "text": p.text, "annotations": []}
    items = [({"type": "reasoning", "summary": [{"type": "summary_text", "text": p.reasoning}]}, {"summary": []}, "reasoning_summary_text", p.reasoning),
             ({"type": "message", "role": "assistant", "content": [part]}, {"content": []}, "output_text", p.text)]
    items += [({"type": "function_call", "call_id": f"c{n}", "name": name, "arguments": json.dumps(given)}, {"arguments": ""}, "function_call_arguments", json.dumps(given))
              for n, (name, given) in enumerate(p.calls)]
    usage = {"input_tokens": p.input, "input_tokens_details": {"cached_tokens": p.cached}, "output_tokens": p.output, "total_tokens": p.input + p.output}
    whole = {"id": "a1", "object": "response", "model": "served", "status": "completed", "error": None, "incomplete_details": None, "output": [], "usage": usage}
    events = [("created", {"response": {**whole, "status": "in_progress", "output": [], "usage": None}})]
    for n, (item, empty, kind, text) in enumerate(one for one in items if one[-1]):
        item, place = {**item, "id": f"i{n}"}, {"item_id": f"i{n}", "output_index": n, "content_index": 0}
        whole["output"].append(item)
        events.append(("output_item.added", {"output_index": n, "item": {**item, **empty}}))
        events += [("content_part.added", {**place, "part": {**part, "text": ""}})] * (kind == "output_text")
        events += [(f"{kind}.delta", {**place, "delta": t, "obfuscation": "x" * (at % 5)}) for at, t in enumerate(pieces(text))]
        events += [(f"{kind}.done", {**place, "arguments" if "call_id" in item else "text": text}), ("output_item.done", {"output_index": n, "item": item})]
    return whole, [{"type": f"response.{kind}", "sequence_number": n, **event} for n, (kind, event) in enumerate([*events, ("completed", {"response": whole})])]


def messages(p, _body):
    blocks = [({"type": kind, kind: text}, {kind: ""}, f"{kind}_delta", kind, text) for kind, text in [("thinking", p.reasoning), ("text", p.text)] if text]
    blocks += [({"type": "tool_use", "id": f"c{n}", "name": name, "input": given}, {"input": {}}, "input_json_delta", "partial_json", json.dumps(given) if given else "")
               for n, (name, given) in enumerate(p.calls)]
    usage = {"input_tokens": p.input - p.cached, "cache_read_input_tokens": p.cached, "output_tokens": p.output}
    stop = "tool_use" if p.calls else STOPS[p.stop][1]
    whole = {"id": "a1", "type": "message", "role": "assistant", "model": "served", "content": [block[0] for block in blocks], "stop_reason": stop, "usage": usage}
    events = [{"type": "message_start", "message": {**whole, "content": [], "stop_reason": None, "usage": {**usage, "output_tokens": 1}}}, {"type": "ping"}]
    for n, (block, empty, kind, member, text) in enumerate(blocks):
        events.append({"type": "content_block_start", "index": n, "content_block": {**block, **empty}})
        events += [{"type": "content_block_delta", "index": n, "delta": {"type": kind, member: t}} for t in pieces(text)]
        events.append({"type": "content_block_stop", "index": n})
    return whole, [*events, {"type": "message_delta", "delta": {"stop_reason": stop}, "usage": {"input_tokens": None, "output_tokens": p.output}}, {"type": "message_stop"}]


def gemini(p, _body):
    parts = [*({"text": t, "thought": True} for t in pieces(p.reasoning)), *({"text": t} for t in pieces(p.text))]
    parts += [{"functionCall": {"name": name, "args": given}} for name, given in p.calls]
    usage = {"promptTokenCount": p.input, "cachedContentTokenCount": p.cached, "candidatesTokenCount": p.output - 1, "thoughtsTokenCount": 1}
    answer = lambda parts, **end: {"responseId": "a1", "modelVersion": "served", "candidates": [{"content": {"role": "model", "parts": parts}, **end}],
                                   "usageMetadata": usage if end else {"promptTokenCount": p.input}}
    return answer(parts, finishReason=STOPS[p.stop][2]), [*(answer([part]) for part in parts), answer([], finishReason=STOPS[p.stop][2])]


def vector(text):
    """By the longer words alone: as blind to numbers, negations and short names as real models nearly are."""
    words = [zlib.crc32(word.encode()) % 64 for word in re.findall("[a-z]{5,}", text.lower())]
    return [float(words.count(n)) for n in range(64)]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_POST(self):
        server, raw = self.server, self.rfile.read(int(self.headers.get("content-length", 0)))
        body, p = json.loads(raw) if raw.startswith(b"{") else {}, SimpleNamespace(**server.plan)
        seen = SimpleNamespace(path=self.path, headers=self.headers, raw=raw, body=body, sent=b"", is_cut=False)
        server.requests.append(seen)
        time.sleep(p.delay)
        family = messages if self.path.endswith("/messages") else responses if self.path.endswith("/responses") else gemini if "/models/" in self.path else chat
        error = {"error": {"message": p.message, "type": "overloaded_error", "code": p.code}, **({"type": "error"} if family is messages else {})}
        if p.status != 200 and len(server.requests) <= p.times:
            return self.answer(p.status, p.headers, error, seen)
        if p.reply:
            return self.answer(200, *p.reply(seen), seen)
        if self.path.endswith("/embeddings"):
            return self.answer(200, {}, {"object": "list", "data": [{"index": 0, "embedding": vector(body["input"])}], "usage": {"prompt_tokens": p.input}}, seen)
        if self.path.endswith(":batchEmbedContents"):
            return self.answer(200, {}, {"embeddings": [{"values": vector(one["content"]["parts"][0]["text"])} for one in body["requests"]]}, seen)
        if p.words:
            p.output = min(p.words, body.get("max_tokens", p.words))
            p.text = "tok " * p.output
        p.text = p.text.replace("{n}", str(len(server.requests)))
        whole, events = family(p, body)
        if p.whole or not (body.get("stream") or "alt=sse" in self.path):
            return self.answer(200, {**p.headers, **({"Content-Encoding": "gzip"} if p.packed else {})}, whole, seen)
        try:
            self.stream(p, events[:p.after] + [error] * (p.fault == "error") if p.fault else events, seen)
        except OSError:
            seen.is_cut = self.close_connection = True

    do_GET = do_DELETE = do_POST

    def head(self, status, headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def answer(self, status, headers, body, seen):
        seen.sent = body if isinstance(body, bytes) else json.dumps(body, indent=1).encode()
        sent = gzip.compress(seen.sent) if "Content-Encoding" in headers else seen.sent
        self.head(status, {"Content-Type": "application/json", "Content-Length": len(sent), **headers})
        self.wfile.write(sent)

    def stream(self, p, events, seen):
        self.head(200, {"Content-Type": "text/event-stream; charset=utf-8", "Transfer-Encoding": "chunked"})
        for event in events:
            name = f"event: {event['type']}\n" if "type" in event else ""
            text = f"{name}data: {event if event == '[DONE]' else json.dumps(event, ensure_ascii=False)}\n\n"
            sent = (": still here\n\n" + text).replace("\n", "\r\n").encode() if p.odd else text.encode()
            seen.sent += sent
            step = 7 if p.odd else len(sent)
            self.wfile.write(b"".join(b"%x\r\n%s\r\n" % (len(sent[at:at + step]), sent[at:at + step]) for at in range(0, len(sent), step)))
            time.sleep(p.pause)
        if p.fault == "silence":
            seen.is_cut = not self.connection.recv(1)
        elif p.fault == "close":
            self.wfile.write(b'b\r\ndata: {"id"\r\n')
            self.connection.shutdown(socket.SHUT_RDWR)
        else:
            self.wfile.write(b"0\r\n\r\n")


class Provider(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, **plan):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.does(**plan)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """A gateway that hangs up is what several tests want."""

    def does(self, **plan):
        assert plan.keys() <= USUAL.keys(), plan
        self.plan, self.requests = {**USUAL, **plan}, []

    def target(self, provider="compatible", **more):
        return {"provider": provider, "baseUrl": self.url, **more}

    @property
    def last(self):
        return self.requests[-1]
