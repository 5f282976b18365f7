"""What translation does with content, tools, stop reasons, output limits and prompt caching."""

import base64
import itertools
import json
import re
import unittest

from classified import OMITTED, REJECTED, TRANSLATED, below, check, fields, literals
from content_types import FUNCTION, IMAGE, MARK, REQUESTS, RESPONSES, SCHEMA, STOPS
from harness import CHAT, Case, ai
from kit.needs import needs
from provider import Provider

CLIENTS = ["Chat", "Responses", "Messages", "Gemini"]
TARGETS = {
    "Chat": {"provider": "compatible"},
    "Responses": {"provider": "openai", "providerModel": "gpt-5.6"},
    "Messages": {"provider": "anthropic", "providerModel": "claude-sonnet-5"},
    "Gemini": {"provider": "gemini", "providerModel": "gemini-2.5-pro"},
    "Converse": {"provider": "bedrock", "providerModel": "amazon.nova-pro-v1:0", "region": "eu-west-1", "token": "k"},
}
# Translated types that only these targets must carry. The others may reject them.
CARRIERS = {"input_audio": ["Chat", "Gemini"], "url": ["Responses", "Gemini"]}
STOP_WORDS = {
    "Chat": {"end": "stop", "length": "length", "tool": "tool_calls", "refusal": "content_filter"},
    "Responses": {"end": "completed", "length": "max_output_tokens", "tool": "completed", "refusal": "content_filter"},
    "Messages": {"end": "end_turn", "length": "max_tokens", "tool": "tool_use", "refusal": "refusal"},
    "Gemini": {"end": "STOP", "length": "MAX_TOKENS", "tool": "STOP", "refusal": "SAFETY"},
}
HELLO = {"type": "text", "text": "Hello"}
HELLO_ITEM = {"type": "message", "content": [{"type": "output_text", "text": "Hello"}]}


def user(*parts):
    return {"role": "user", "content": list(parts)}


def request(client, history=(), tools=(), name="f", **more):
    """A question with one function, followed by `history` and `tools`."""
    if client == "Gemini":
        contents = [{"role": "user", "parts": [{"text": "Hi"}]}, *history]
        return {"contents": contents, "tools": [{"functionDeclarations": [{"name": name}]}], **more}
    messages = [{"role": "user", "content": "Hi"}, *history]
    return {
        "Chat": {"messages": messages, "tools": [{"type": "function", "function": {"name": name}}, *tools]},
        "Responses": {"input": messages, "tools": [{**FUNCTION, "name": name}, *tools], "store": False},
        "Messages": {"messages": messages, "tools": [{"name": name, "input_schema": SCHEMA}, *tools], "max_tokens": 99},
    }[client] | more


def request_with(place, name, sample):
    client = place.split()[0]
    if place == "Chat message field":
        return request(client, [{"role": "assistant", name: sample or MARK}])
    typed = {**sample, "type": name}
    if place.endswith(" tool"):
        return request(client, tools=[typed])
    message = {
        "Chat role": {"role": name, "content": MARK, "tool_call_id": "c"},
        "Chat earlier call": {"role": "assistant", "tool_calls": [{"id": "c", **typed}]},
        "Responses request item": typed,
        "Responses tool result": {"type": "function_call_output", "call_id": "c", "output": [typed]},
        "Messages source": user({"type": "document", "source": typed}),
        "Messages tool result": user({"type": "tool_result", "tool_use_id": "c", "content": [typed]}),
    }.get(place, user(typed))
    return request(client, [message])


def chat(message, stop="stop"):
    """Like the next two functions, returns a whole response and its events."""
    choices = [{"delta": message}, {"delta": {}, "finish_reason": stop}]
    whole = {"id": "a", "choices": [{"message": message, "finish_reason": stop}]}
    return whole, [{"id": "a", "choices": [choice]} for choice in choices]


def responses(items, status="completed", reason=None):
    whole = {"id": "a", "status": status, "output": items, "incomplete_details": reason and {"reason": reason}}
    events = []
    for item in items:
        events.append({"type": "response.output_item.added", "item": {**item, "content": [], "arguments": ""}})
        for part in item.get("summary", []) + item.get("content", []):
            kind = part["type"].replace("summary", "reasoning_summary")
            events.append({"type": f"response.{kind}.delta", "delta": part.get("text", part.get("refusal"))})
        events.append({"type": "response.output_item.done", "item": item})
    last = "completed" if status == "completed" else "incomplete"
    return whole, [*events, {"type": f"response.{last}", "response": whole}]


def messages(blocks, stop="end_turn", deltas=()):
    whole = {"id": "a", "type": "message", "content": blocks, "stop_reason": stop}
    events = [{"type": "message_start", "message": {"id": "a"}}]
    for index, block in enumerate(blocks):
        events.append({"type": "content_block_start", "index": index, "content_block": block})
        events += [{"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas]
        events.append({"type": "content_block_stop", "index": index})
    return whole, [*events, {"type": "message_delta", "delta": {"stop_reason": stop}}, {"type": "message_stop"}]


def tool_use(call="c"):
    return {"type": "tool_use", "id": call, "name": "f", "input": {}}


def response_with(place, name=None, sample=None):
    if place == "Chat response field":
        return chat({"content": "Hello", **({name: sample or [{"data": MARK}]} if name else {})})
    typed = [{**sample, "type": name}] if name else []
    return {
        "Chat response part": lambda: chat({"content": [HELLO, *typed]}),
        "Chat response call": lambda: chat({"content": "Hello", "tool_calls": typed}),
        "Responses output item": lambda: responses([HELLO_ITEM, *({**item, "call_id": "c"} for item in typed)]),
        "Responses output part": lambda: responses([HELLO_ITEM, {"type": "message", "content": typed}]),
        "Responses reasoning part": lambda: responses([{"type": "reasoning", "content": typed}, HELLO_ITEM]),
        "Messages response block": lambda: messages([HELLO, *typed, tool_use("last")]),
        "Messages delta": lambda: messages([tool_use(), tool_use("last")], deltas=typed),
    }[place]()


def stop_of(response):
    """The reason for which the client's response says that it has ended, if any."""
    last = response.events[-1].get("response", {}) if response.events else response.json
    if last.get("status") in ("completed", "incomplete"):
        return (last["incomplete_details"] or {}).get("reason", last["status"])
    found = re.search(r'"(?:finish_reason|stop_reason|finishReason)":"(\w+)"', response.raw.decode())
    return found and found[1]


def comparable(response):
    """Without times and generated ids."""
    return re.sub(rb'"created(_at)?":\d+|"(msg|fc|rs|resp)_[^"]*"', b"", response.raw)


def of_type(classes, *names):
    return [one for one in classes if literals([one], "type") & set(names)]


def openai_types():
    from openai.types import beta, chat, responses

    chat_request = [chat.completion_create_params.CompletionCreateParamsBase]
    choices = below([chat.ChatCompletion, chat.ChatCompletionChunk], "choices")
    sent, received = below(chat_request, "messages"), below(choices, "message") + below(choices, "delta")
    requests = [module.response_create_params.ResponseCreateParamsBase for module in (responses, beta)]
    results = [responses.Response, beta.BetaResponse]
    inputs, outputs = below(requests, "input"), below(results, "output")
    reasoning = of_type(outputs, "reasoning")
    return {
        "Chat role": literals(sent, "role"),
        "Chat message field": {name for one in sent for name in fields(one)} - {"role", "tool_call_id"},
        "Chat request part": literals(sent, "content", "type"),
        "Chat earlier call": literals(sent, "tool_calls", "type"),
        "Chat tool": literals(chat_request, "tools", "type"),
        "Chat response field": {name for one in received for name in fields(one)} - {"role"},
        # The SDK has only a string here, but compatible servers send parts.
        "Chat response part": literals(received, "content", "type") | {"text"},
        "Chat response call": literals(received, "tool_calls", "type"),
        "Chat stop": literals(choices, "finish_reason"),
        "Responses request item": literals(inputs, "type"),
        "Responses request part": literals(of_type(inputs, "message", "agent_message"), "content", "type"),
        "Responses tool result": literals(
            of_type(inputs, "function_call_output", "custom_tool_call_output"), "output", "type"
        ),
        "Responses tool": literals(requests, "tools", "type"),
        "Responses output item": literals(outputs, "type"),
        "Responses output part": literals(of_type(outputs, "message"), "content", "type"),
        "Responses reasoning part": literals(reasoning, "content", "type") | literals(reasoning, "summary", "type"),
        "Responses status": literals(results, "status"),
        "Responses stop": literals(results, "incomplete_details", "reason"),
    }


def anthropic_types():
    from anthropic import types
    from anthropic.types import beta

    requests = [module.message_create_params.MessageCreateParamsBase for module in (types, beta)]
    blocks, results = below(requests, "messages", "content"), [types.Message, beta.BetaMessage]
    return {
        "Messages request block": literals(blocks + below(requests, "system"), "type"),
        "Messages source": literals(blocks, "source", "type"),
        "Messages tool result": literals(of_type(blocks, "tool_result"), "content", "type"),
        "Messages tool": literals(requests, "tools", "type"),
        "Messages response block": literals(results, "content", "type"),
        "Messages delta": literals([types.RawContentBlockDelta, beta.BetaRawContentBlockDelta], "type"),
        "Messages stop": literals(results, "stop_reason"),
    }


@needs("time to load the SDKs")
class Sdks(unittest.TestCase):
    def test_each_type_is_classified_and_each_omission_is_documented(self):
        in_sdks, tables = openai_types() | anthropic_types(), REQUESTS | RESPONSES | STOPS
        self.assertEqual(in_sdks.keys(), tables.keys())
        for place, table in tables.items():
            with self.subTest(place):
                check(self, place, in_sdks[place], table)


class Translation(Case):
    def setUp(self):
        """The model `X` has a target of the format X. `X-first` falls back from it to one that needs no translation."""
        self.provider, self.native = Provider(), Provider()
        targets = [self.provider.target(model=f"{name}*", **options) for name, options in TARGETS.items()]
        native = self.native.target(name="native", model="*-first", nativeFormats=["messages", "responses"])
        self.serve(ai(*targets, native, retries=0))

    def send(self, client, model, body=None, streams=False):
        body = body or request(client)
        if client == "Gemini":
            method = "streamGenerateContent?alt=sse" if streams else "generateContent"
            return self.ask(body, f"/v1beta/models/{model}:{method}")
        return self.ask(
            {**body, "model": model, "stream": streams}, CHAT if client == "Chat" else f"/v1/{client.lower()}"
        )

    def forwarded(self, client, target, body=None):
        """What the target gets, or `None` if the request is rejected as untranslatable."""
        self.provider.does(status=418)
        response = self.send(client, target, body)
        if response.status == 400 and b"cannot be translated" in response.raw:
            return None
        self.assertEqual(response.status, 418, response.raw)
        return self.provider.last.body

    def returned(self, client, target, reply, streams=False):
        whole, events = reply
        stream = "".join(f"data: {json.dumps(event)}\n\n" for event in events).encode()
        self.provider.does(reply=lambda _: ({"Content-Type": "text/event-stream"}, stream) if streams else ({}, whole))
        return self.send(client, target, streams=streams)

    def assert_failed(self, response, words):
        self.assertIn(response.status, [200, 502] if response.events else [502], response.raw)
        self.assertRegex(response.raw.decode(), f'"message":"[^"]*{words}')
        self.assertIsNone(stop_of(response), response.raw)

    def test_requests_are_treated_as_classified(self):
        for place, table in REQUESTS.items():
            client = place.split()[0]
            targets = [target for target in TARGETS if target != client]
            plain = {target: self.forwarded(client, target) for target in targets}
            for (name, (kind, sample)), one in zip(table.items(), itertools.cycle(targets)):
                body = request_with(place, name, sample)
                # Rejections and omissions happen before the target matters, so the targets take turns.
                for target in targets if kind == TRANSLATED else [one]:
                    with self.subTest(place, name=name, target=target):
                        if kind == REJECTED:
                            response = self.send(client, target, body)
                            self.assertEqual(response.status, 400)
                            self.assertIn(f"`{name}`", response.json["error"]["message"])
                            self.assertEqual(self.send(client, f"{target}-first", body).status, 200)
                            self.assertLessEqual(body.items(), self.native.last.body.items())
                        elif kind == OMITTED:
                            self.assertEqual(self.forwarded(client, target, body), plain[target])
                        elif (sent := self.forwarded(client, target, body)) or target in CARRIERS.get(name, targets):
                            self.assertIn(MARK, json.dumps(sent))

    def test_responses_are_treated_as_classified(self):
        for (place, table), streams in itertools.product(RESPONSES.items(), [True, False]):
            if place == "Messages delta" and not streams:
                continue
            target = place.split()[0]
            clients = [client for client in CLIENTS if client != target]
            plain = {
                client: comparable(self.returned(client, target, response_with(place), streams)) for client in clients
            }
            for (name, (kind, sample)), one in zip(table.items(), itertools.cycle(clients)):
                reply = response_with(place, name, sample)
                for client in clients if kind == TRANSLATED else [one]:
                    with self.subTest(place, name=name, client=client, streams=streams):
                        response = self.returned(client, target, reply, streams)
                        if kind == REJECTED:
                            self.assert_failed(response, f"`{name}`")
                            self.assertIn(f'"{name}"'.encode(), self.returned(target, target, reply, streams).raw)
                            continue
                        self.assertIsNotNone(stop_of(response), response.raw)
                        self.assertEqual(comparable(response) == plain[client], kind == OMITTED, response.raw)
                        # Signatures arrive encoded.
                        if kind == TRANSLATED and name not in ("redacted_thinking", "signature_delta"):
                            self.assertIn(MARK.encode(), response.raw)
                        if name == "refusal":
                            self.assertEqual(stop_of(response), STOP_WORDS[client]["refusal"])

    def test_stop_reasons_are_treated_as_classified(self):
        for place, table in STOPS.items():
            target = place.split()[0]
            for (name, (kind, stop)), client, streams in itertools.product(table.items(), CLIENTS, [False, True]):
                reply = {
                    "Chat stop": chat({"content": "Hello"}, name),
                    "Responses status": responses([HELLO_ITEM], name),
                    "Responses stop": responses([HELLO_ITEM], "incomplete", name),
                    "Messages stop": messages([HELLO], name),
                }[place]
                with self.subTest(place, name=name, client=client, streams=streams):
                    response = self.returned(client, target, reply, streams)
                    if client == target:
                        self.assertIn(name.encode(), response.raw)
                        self.assertTrue(response.status == 200 or name in ("failed", "cancelled"), response.raw)
                    elif kind == REJECTED:
                        self.assert_failed(response, name)
                    else:
                        self.assertEqual(stop_of(response), STOP_WORDS[client][stop])

    def test_unusable_calls_are_never_complete_and_the_next_target_is_tried_without_a_cooldown(self):
        failed = messages([tool_use("a"), tool_use("b")], "schema_enforcement_failed")
        self.assertNotRegex(self.returned("Responses", "Messages", failed, True).raw, b'output_item.done|"completed"')
        self.assertNotIn(b"functionCall", self.returned("Gemini", "Messages", failed, True).raw)
        for _ in range(2):
            response = self.returned("Chat", "Messages-first", failed)
            self.assertEqual((response.headers["x-ai-target"], len(self.provider.requests)), ("native", 1))
        cut = {"tool_calls": [{"id": "c", "function": {"name": "f", "arguments": '{"path": "/ho'}}]}
        for client, streams in [("Messages", False), ("Gemini", False), ("Gemini", True)]:
            self.assert_failed(self.returned(client, "Chat", chat(cut, "tool_calls"), streams), "not a JSON object")
        for streams in (False, True):
            self.assertNotIn(b'"completed"', self.returned("Responses", "Chat", chat(cut, "length"), streams).raw)
            self.assertNotIn(b"functionCall", self.returned("Gemini", "Chat", chat(cut, "length"), streams).raw)

    def test_details_of_content_arrive_or_are_rejected(self):
        def file(data):
            return request("Responses", [user({"type": "input_file", "file_data": data})])

        picture = {"role": "developer", "content": [{"type": "input_image", "image_url": IMAGE}]}
        text = file(f"data:text/csv;base64,{base64.b64encode(MARK.encode()).decode()}")
        first = request("Responses", input=[picture, user(HELLO)])
        for body in [text, file(f"JVBERi0x{MARK}"), first, request("Responses", [picture])]:
            for target in ["Chat", "Messages", "Gemini"]:
                self.assertIn(MARK, json.dumps(self.forwarded("Responses", target, body)))
        for target in ["Chat", "Messages"]:
            self.assertIsNone(self.forwarded("Responses", target, file("data:video/mp4;base64,AAAA")))
        search = {"type": "web_search_20250305", "name": "web_search"}
        cited = {"type": "document", "source": {"type": "text", "data": "Text"}, "citations": {"enabled": True}}
        for body in [
            request("Messages") | {"tools": [search]},
            request("Messages", tools=[search], tool_choice={"type": "tool", "name": "web_search"}),
            request("Messages", [user(cited)]),
            request("Messages", thread={"type": "continue", "previous_message_id": "a"}),
        ]:
            self.assertIsNone(self.forwarded("Messages", "Chat", body))
        note = {"role": "system", "content": MARK, "clear_at": "next_user_message"}
        failed = user({"type": "tool_result", "tool_use_id": "c", "content": "No", "status": "failed"})
        self.assertIn(MARK, str(self.forwarded("Messages", "Chat", request("Messages", [note]))))
        sent = str(self.forwarded("Messages", "Chat", request("Messages", [note, failed])))
        self.assertEqual((MARK in sent, "Error: No" in sent), (False, True))

    def test_a_tool_gets_a_name_that_the_provider_accepts_and_the_client_gets_its_own_back(self):
        for name in ["mcp__" + "tracker_" * 12 + "search", "1st.tool:größe"]:
            history = [{"role": "assistant", "content": [{**tool_use(), "name": name}]}]
            twin = {"name": name[:20] + "_" + name[20:], "input_schema": SCHEMA}
            body = request("Messages", history, [twin], name, tool_choice={"type": "tool", "name": name})
            sent = self.forwarded("Messages", "Chat", body)
            renamed, other = (tool["function"]["name"] for tool in sent["tools"])
            self.assertRegex(renamed, "^[a-zA-Z_][a-zA-Z0-9_-]{0,63}$")
            self.assertEqual((json.dumps(sent).count(f'"{renamed}"'), renamed == other), (3, False))
            for (client, target), streams in itertools.product(itertools.permutations(CLIENTS, 2), [False, True]):
                self.provider.does(text="", calls=[(renamed, {})] * 2)
                received = self.send(client, target, request(client, name=name), streams).raw.decode()
                self.assertIn(renamed.encode(), self.provider.last.raw)
                self.assertEqual((f'"{name}"' in received, renamed in received), (True, False), received)

    def test_a_client_searches_for_tools_and_the_model_calls_what_was_found(self):
        search = {"type": "tool_search", "execution": "client", "parameters": SCHEMA}
        found = {"type": "namespace", "name": "mcp__" + "x" * 60, "tools": [{**FUNCTION, "defer_loading": True}]}

        def next_call(target, streams, history, name):
            self.provider.does(text="", calls=[(name, {"query": "ticket"})])
            response = self.send("Responses", target, request("Responses", history, [search]), streams)
            done = [event["item"] for event in response.events if event["type"] == "response.output_item.done"]
            return (done if streams else response.json["output"])[-1]

        for target, streams in itertools.product(["Chat", "Messages", "Gemini"], [False, True]):
            call = next_call(target, streams, [], "tool_search")
            expected = {"type": "tool_search_call", "execution": "client", "arguments": {"query": "ticket"}}
            self.assertLessEqual(expected.items(), call.items())
            history = [call, {"type": "tool_search_output", "call_id": call["call_id"], "tools": [found]}] * 2
            sent = self.forwarded("Responses", target, request("Responses", history, [search]))
            name = re.search("The tool `(.*?)` is available", str(sent))[1]
            self.assertEqual(str(sent["tools"]).count(name), 1)
            call = next_call(target, streams, history, name)
            self.assertEqual((call["type"], call["namespace"], call["name"]), ("function_call", found["name"], MARK))

    def test_tools_that_change_within_a_conversation_are_offered_as_at_its_end(self):
        added = {"type": "tool_definition", "definition": {"name": "g", "input_schema": SCHEMA}}
        first, history = {"type": "tool_reference", "name": "f"}, []
        for change, tool, offered in [("addition", added, "fg"), ("removal", first, "g"), ("addition", first, "fg")]:
            history.append({"role": "system", "content": [{"type": f"tool_{change}", "tool": tool}]})
            sent = self.forwarded("Messages", "Responses", request("Messages", history))
            self.assertEqual([tool["name"] for tool in sent["tools"]], list(offered))

    def test_output_limits_come_from_the_model_table(self):
        converse = self.provider.target(model="Converse", **TARGETS["Converse"])
        self.serve(ai(converse, self.provider.target("anthropic"), models={"*nova*": {"maxOutputTokens": 9000}}))
        for client in ["Chat", "Responses", "Gemini"]:
            for model, limit in [("claude-sonnet-5", 64000), ("claude-opus-4-1", 32000), ("unlisted", 4096)]:
                self.assertEqual(self.forwarded(client, model)["max_tokens"], limit)
            self.assertEqual(self.forwarded(client, "Converse")["inferenceConfig"]["maxTokens"], 9000)
        self.assertEqual(self.forwarded("Chat", "claude-sonnet-5", request("Chat", max_tokens=50))["max_tokens"], 50)
        long = request("Chat", [user("abc " * 140_000)])
        self.assertIn(self.forwarded("Chat", "claude-sonnet-4-0", long)["max_tokens"], range(4096, 60_000))

    def test_agents_get_cache_markers_unless_somebody_else_decides(self):
        def marked(client="Chat", body=None):
            sent = self.forwarded(client, "claude-sonnet-5", body)
            places = [sent.get("tools"), sent.get("system"), *sent["messages"]]
            return [json.dumps(place).count("cache_control") for place in places]

        own = {"cache_control": {"type": "ephemeral", "ttl": "1h"}}
        call = {"type": "function_call", "call_id": "c", "name": "f", "arguments": "{}"}
        result = {"type": "function_call_output", "call_id": "c", "output": "Done"}
        loop = request("Responses", [call, result] * 2, instructions="Be brief.")
        self.serve(ai(self.provider.target("anthropic")))
        self.assertEqual([marked(client) for client in CLIENTS], [[1, 0, 1], [1, 0, 1], [0, 0, 0], [1, 0, 1]])
        self.assertEqual(marked("Responses", loop), [0, 1, 0, 0, 1, 0, 1])
        self.assertEqual(marked(body={"messages": [user(HELLO)]}), [0, 0, 0])
        self.assertEqual(marked(body=request("Chat", [user(HELLO | own)])), [0, 0, 1])
        self.assertEqual(marked(body=request("Chat", **own)), [0, 0, 0])
        self.serve(ai(self.provider.target("openrouter")))
        self.assertEqual(marked("Responses", loop), [0, 0, 1, 0, 0, 1, 0, 1])
        self.assertEqual(marked("Messages", request("Messages", **own)), [0, 0, 1])
        self.serve(ai(self.provider.target("anthropic", parameters={"set": own})))
        self.assertEqual(marked(), [0, 0, 0])
        self.serve(ai(self.provider.target("anthropic"), models={"*": {"promptCaching": False}}))
        self.assertEqual(marked(), [0, 0, 0])


unittest.main()
