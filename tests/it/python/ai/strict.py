"""Providers that reject what the real ones document as errors, and that insist on getting their reasoning back.

The model calls the tool `add` twice, in separate turns, and then says the last result. Each turn begins with
signed reasoning. Names of parameters come from the types of the makers' SDKs.
"""

import base64
import itertools
import json
import re
import struct
import threading
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

from anthropic.types.message_create_params import MessageCreateParamsStreaming
from openai.types.chat.completion_create_params import CompletionCreateParamsStreaming
from openai.types.responses.response_create_params import ResponseCreateParamsStreaming
from provider import USUAL, chat, gemini, messages, responses

THOUGHT = "I should add."
SIGNATURE = base64.b64encode(b"signed by the provider").decode()
GEMINI = "contents tools toolConfig safetySettings systemInstruction generationConfig cachedContent"
CONVERSE = "messages system inferenceConfig toolConfig additionalModelRequestFields outputConfig"
VERTEX = (
    "/v1/projects/shop/locations/eu-west-1/publishers/"
    r"(anthropic/models/claude[^:]+:(r|streamR)awPredict"
    r"|google/models/gemini[^:]+:(generateContent|streamGenerateContent\?alt=sse))"
)
SAMPLING = {"temperature", "top_p", "top_k"}
NUMBERS = itertools.count()


class RejectedError(Exception):
    pass


def require(holds, message):
    if not holds:
        raise RejectedError(message)


def only(body, names):
    unknown = set(body) - set(names)
    require(not unknown, f"unknown parameters: {sorted(unknown)}")


def blocks(message):
    content = message.get("content")
    return content if isinstance(content, list) else []


def check_messages(server, body):
    only(body, {*MessageCreateParamsStreaming.__annotations__, *SAMPLING, "context_management"})
    has_budget = "-4-5" in body["model"]
    thinking = body.get("thinking", {}).get("type", "disabled")
    require(thinking in ("disabled", "enabled" if has_budget else "adaptive"), f"thinking is not `{thinking}` here")
    require(len(SAMPLING & set(body)) <= (has_budget and thinking == "disabled"), "sampling is not supported")
    require(body.get("thinking", {}).get("budget_tokens", 0) < body["max_tokens"] <= 128000, "wrong `max_tokens`")
    require(all(message["role"] != "system" for message in body["messages"]), "no role `system`")
    for message in body["messages"]:
        signed = [(it["thinking"], it["signature"]) for it in blocks(message) if it["type"] == "thinking"]
        require(set(signed) <= {(THOUGHT, SIGNATURE)}, "a thinking block was modified")
        for block in blocks(message):
            if block["type"] == "tool_use":
                require(block["id"] in server.made, "the id of a call was changed")
                require(signed, "the thinking before a call is missing")
    return sum(block["type"] == "tool_result" for message in body["messages"] for block in blocks(message))


def check_chat(server, body):
    if server.kind == "openai":
        only(body, CompletionCreateParamsStreaming.__annotations__)
        if body["model"].startswith("gpt-4"):
            require("reasoning_effort" not in body, "`reasoning_effort` is not supported")
            require(body.get("max_tokens", body.get("max_completion_tokens", 0)) <= 32768, "too many tokens")
        else:
            require("max_tokens" not in body, "use `max_completion_tokens`")
            require(not body.get("tools") or body.get("reasoning_effort") == "none", "tools need /v1/responses")
    require(server.kind != "mistral" or "reasoning_effort" not in body, "`reasoning_effort` is not supported")
    for message in body["messages"]:
        for call in message.get("tool_calls") or []:
            require(server.kind != "mistral" or re.fullmatch("[A-Za-z0-9]{9}", call["id"]), "invalid id of a call")
            require(server.kind != "deepseek" or message.get("reasoning_content"), "`reasoning_content` is missing")
    return sum(message["role"] == "tool" for message in body["messages"])


def check_responses(server, body):
    only(body, {*ResponseCreateParamsStreaming.__annotations__, "client_metadata"})
    require(body.get("max_output_tokens", 16) >= 16, "`max_output_tokens` must be at least 16")
    require(body.get("previous_response_id") in (None, *server.made), "the previous response was not found")
    require(not body["model"].startswith("gpt-4") or not body.get("reasoning"), "`reasoning` is not supported")
    items = body["input"] if isinstance(body["input"], list) else []
    for item in items:
        if item.get("type") in ("reasoning", "item_reference"):
            require(item.get("id") in (None, *server.made), "an item was not found")
            require(item.get("encrypted_content") in (None, SIGNATURE), "the reasoning cannot be decrypted")
    return sum(item.get("type") == "function_call_output" for item in items)


def check_gemini(_server, body):
    only(body, GEMINI.split())
    parts = [part for content in body["contents"] for part in content["parts"]]
    for part in parts:
        require("functionCall" not in part or part.get("thoughtSignature") == SIGNATURE, "the signature is missing")
    return sum("functionResponse" in part for part in parts)


def check_converse(_server, body):
    only(body, CONVERSE.split())
    roles = [message["role"] for message in body["messages"]]
    require(roles == (["user", "assistant"] * len(roles))[: len(roles)], "roles must alternate")
    return sum("toolResult" in block for message in body["messages"] for block in message["content"])


def signed_messages(plan, body):
    whole, events = messages(plan, body)
    events[2]["content_block"]["signature"] = ""
    whole["content"][0]["signature"] = SIGNATURE
    end = events.index({"type": "content_block_stop", "index": 0})
    delta = {"type": "signature_delta", "signature": SIGNATURE}
    events.insert(end, {"type": "content_block_delta", "index": 0, "delta": delta})
    events[-2]["usage"].pop("input_tokens")
    return whole, events


def signed_responses(plan, body):
    whole, events = responses(plan, body)
    for item in whole["output"]:
        item.update({"encrypted_content": SIGNATURE} if item["type"] == "reasoning" else {"status": "completed"})
    for event in events:
        event.get("response", {}).update(created_at=1, parallel_tool_calls=True, tool_choice="auto", tools=[])
        event.update({"summary_index": 0} if "summary" in event["type"] else {})
    whole["usage"]["output_tokens_details"] = {"reasoning_tokens": 1}
    return whole, events


def signed_gemini(plan, body):
    whole, events = gemini(plan, body)
    for part in whole["candidates"][0]["content"]["parts"]:
        part.update({"thoughtSignature": SIGNATURE} if "functionCall" in part else {})
    return whole, events


def converse(plan, _body):
    usage = {"inputTokens": plan.input, "outputTokens": plan.output, "totalTokens": plan.input + plan.output}
    stop, content, events = "end_turn", [{"text": plan.text}], [{"contentBlockDelta": {"delta": {"text": plan.text}}}]
    for name, given in plan.calls:
        stop, call = "tool_use", {"toolUseId": "c0", "name": name}
        content = [{"toolUse": {**call, "input": given}}]
        events = [{"contentBlockStart": {"start": {"toolUse": call}}}]
        events.append({"contentBlockDelta": {"delta": {"toolUse": {"input": json.dumps(given)}}}})
    events = [{name: {**event, "contentBlockIndex": 0}} for one in events for name, event in one.items()]
    events = [{"messageStart": {"role": "assistant"}}, *events, {"contentBlockStop": {"contentBlockIndex": 0}}]
    events += [{"messageStop": {"stopReason": stop}}, {"metadata": {"usage": usage}}]
    return {
        "output": {"message": {"role": "assistant", "content": content}},
        "stopReason": stop,
        "usage": usage,
    }, events


def amazon_frame(kind, payload):
    fields = {":event-type": kind, ":content-type": "application/json", ":message-type": "event"}
    headers = b"".join(
        bytes([len(name)]) + name.encode() + struct.pack(">BH", 7, len(value)) + value.encode()
        for name, value in fields.items()
    )
    data = json.dumps(payload).encode()
    start = struct.pack(">II", 16 + len(headers) + len(data), len(headers))
    start += struct.pack(">I", zlib.crc32(start)) + headers + data
    return start + struct.pack(">I", zlib.crc32(start))


def encoded(path, event):
    if path.endswith("/converse-stream"):
        return amazon_frame(*next(iter(event.items())))
    if path.endswith("-response-stream"):
        return amazon_frame("chunk", {"bytes": base64.b64encode(json.dumps(event).encode()).decode()})
    name = f"event: {event['type']}\n" if "type" in event else ""
    return f"{name}data: {event if event == '[DONE]' else json.dumps(event)}\n\n".encode()


FAMILIES = {
    "/messages|/invoke|awPredict": (check_messages, signed_messages),
    "/chat/completions": (check_chat, chat),
    "/responses": (check_responses, signed_responses),
    "enerateContent": (check_gemini, signed_gemini),
    "/converse": (check_converse, converse),
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def send(self, status, media_type, data):
        self.send_response(status)
        self.send_header("Content-Type", media_type)
        self.send_header("Content-Length", len(data))
        self.end_headers()
        self.wfile.write(data)

    def do_GET(self):
        found = self.path.rpartition("/")[2]
        self.send(200 if found in self.server.made else 404, "application/json", json.dumps({"id": found}).encode())

    def do_POST(self):
        raw = self.rfile.read(int(self.headers["content-length"]))
        self.server.requests.append(SimpleNamespace(path=self.path, headers=self.headers, raw=raw))
        try:
            self.send(200, *self.respond(json.loads(raw)))
        except RejectedError as error:
            rejection = {"type": "error", "error": {"type": "invalid_request_error", "message": str(error)}}
            self.send(400, "application/json", json.dumps(rejection).encode())

    def respond(self, body):
        check, write = next(pair for pattern, pair in FAMILIES.items() if re.search(pattern, self.path))
        is_bedrock = self.path.startswith("/model/")
        if "/invoke" in self.path:
            require(body.pop("anthropic_version", "") == "bedrock-2023-05-31", "wrong `anthropic_version`")
            require(not {"model", "stream"} & set(body), "the path has the model")
            body["model"] = self.path
        if self.server.kind == "vertex":
            require(re.fullmatch(VERTEX, self.path), "no such path")
        if "awPredict" in self.path:
            require(body.pop("anthropic_version", "") == "vertex-2023-10-16", "wrong `anthropic_version`")
            require("model" not in body, "the path has the model")
            require(body.get("stream", False) == ("streamRaw" in self.path), "`stream` does not fit the path")
            body["model"] = self.path
        results = check(self.server, body)
        calls = [("add", {"a": 1 + 2 * results, "b": 2})] if results < 2 and '"add"' in json.dumps(body) else []
        plan = {**USUAL, "reasoning": THOUGHT, "calls": calls, "text": "" if calls else "It is 5."}
        text, number = json.dumps(write(SimpleNamespace(**plan), body)), f"{next(NUMBERS):05}"
        ids = {"c0": "call", "a1": "resp_", "i0": "rs_", "i1": "fc_" if calls else "msg_"}
        for placeholder, prefix in ids.items():
            text = text.replace(f'"{placeholder}"', f'"{prefix}{number}"')
            self.server.made.add(prefix + number)
        whole, events = json.loads(text)
        if not (body.get("stream") or re.search("-stream|alt=sse", self.path)):
            return "application/json", json.dumps(whole).encode()
        media_type = "application/vnd.amazon.eventstream" if is_bedrock else "text/event-stream"
        return media_type, b"".join(encoded(self.path, event) for event in events)


class Strict(ThreadingHTTPServer):
    def __init__(self, kind):
        super().__init__(("127.0.0.1", 0), Handler)
        self.kind, self.made, self.requests = kind, set(), []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def target(self, model, **more):
        target = {"provider": self.kind, "baseUrl": f"http://127.0.0.1:{self.server_port}", "providerModel": model}
        clouds = {"bedrock": {"region": "eu-west-1"}, "vertex": {"region": "eu-west-1", "project": "shop"}}
        return {**target, **clouds.get(self.kind, {}), **more}
