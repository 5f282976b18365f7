"""The official SDKs, each against providers of all three families."""
import json, unittest

import anthropic, openai
from harness import Case, ai, call, plain, said
from provider import USUAL, Provider, vector

FAMILIES = ["compatible", "anthropic", "gemini"]
CALLS = [("weather", {"city": "Köln", "days": [1, 2]}), ("time", {}), ("weather", {"city": "Oslo"})]
SCHEMA = {"type": "object", "properties": {"city": {"type": "string"}}}
PICTURE = {"type": "image_url", "image_url": {"url": "data:image/png;base64,AAAA"}}
BLOCK = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "AAAA"}}
text = lambda words: {"type": "text", "text": words}
# One conversation in each format.
CHAT = {
    "model": "m", "max_tokens": 99, "stop": ["END"], "tool_choice": "required", "parallel_tool_calls": False, "user": "u",
    "tools": [{"type": "function", "function": {"name": "weather", "parameters": SCHEMA}}],
    "messages": [
        {"role": "system", "content": "Be brief."},
        {"role": "user", "content": [text("Where?"), PICTURE]},
        {"role": "assistant", "content": None, "tool_calls": [{"id": n, "type": "function", "function": {"name": "weather", "arguments": '{"city":"Oslo"}'}} for n in "ab"]},
        *({"role": "tool", "tool_call_id": n, "content": "cold"} for n in "ab"),
    ],
}
MESSAGES = {
    "model": "m", "max_tokens": 99, "stop_sequences": ["END"], "tool_choice": {"type": "any", "disable_parallel_tool_use": True}, "metadata": {"user_id": "u"},
    "tools": [{"name": "weather", "input_schema": SCHEMA}], "system": [text("Be brief.")],
    "messages": [
        {"role": "user", "content": [text("Where?"), BLOCK]},
        {"role": "assistant", "content": [{"type": "tool_use", "id": n, "name": "weather", "input": {"city": "Oslo"}} for n in "ab"]},
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": n, "content": [text("cold")]} for n in "ab"]},
    ],
}
RESPONSES = {
    "model": "m", "max_output_tokens": 99, "tool_choice": "required", "parallel_tool_calls": False, "user": "u", "instructions": "Be brief.",
    "tools": [{"type": "function", "name": "weather", "parameters": SCHEMA}],
    "input": [
        {"role": "user", "content": [{"type": "input_text", "text": "Where?"}, {"type": "input_image", "image_url": PICTURE["image_url"]["url"]}]},
        *({"type": "function_call", "call_id": n, "name": "weather", "arguments": '{"city":"Oslo"}'} for n in "ab"),
        *({"type": "function_call_output", "call_id": n, "output": "cold"} for n in "ab"),
    ],
}
GEMINI = {
    "systemInstruction": {"parts": [{"text": "Be brief."}]}, "generationConfig": {"maxOutputTokens": 99, "stopSequences": ["END"]},
    "tools": [{"functionDeclarations": [{"name": "weather", "parametersJsonSchema": SCHEMA}]}], "toolConfig": {"functionCallingConfig": {"mode": "ANY"}},
    "contents": [
        {"role": "user", "parts": [{"text": "Where?"}, {"inlineData": {"mimeType": "image/png", "data": "AAAA"}}]},
        {"role": "model", "parts": [{"functionCall": {"name": "weather", "args": {"city": "Oslo"}}}] * 2},
        {"role": "user", "parts": [{"functionResponse": {"name": "weather", "response": {"output": "cold"}}}] * 2},
    ],
}


class Formats(Case):
    STARTUP = {"hub": {"aigateway": {"maxRequestBodySize": 100_000}}}

    def test_a_stream_equals_the_whole_answer_in_every_pair_of_formats(self):
        provider, ways = Provider(), self.answers()
        for family in FAMILIES:
            self.serve(ai(provider.target(family)))
            for plan, stop in [({"reasoning": "Let me see.", "calls": CALLS, "odd": True}, "tool_calls"), ({"stop": "length"}, "length"),
                               ({"whole": True, "packed": True}, "stop"), ({"stop": "refusal", "text": ""}, "content_filter")]:
                provider.does(cached=5, **plan)
                for way, answer in ways.items():
                    with self.subTest(family=family, way=way, stop=stop):
                        self.assertEqual(answer(), (*map(provider.plan.get, ["reasoning", "text", "calls"]), stop, (12, 5, 7)))

    def test_streams_of_responses_pass_untranslated_and_are_counted_masked_cut_and_cached(self):
        provider, answer = Provider(reasoning="Let me see.", calls=CALLS, cached=5), self.answers()["responses", True]
        quota = lambda limit: {"ai-quota": {"outputTokenLimit": {"limit": limit}}}
        self.serve(ai(provider.target("openai")), quota(1000), {"semantic-cache": {}})
        one, other = (self.ask({"model": "m", "input": "Hi", "stream": True}, "/v1/responses") for _ in range(2))
        self.assertEqual((one.raw, other.raw, len(provider.requests), other.headers["x-ratelimit-remaining-tokens"]), (provider.last.sent, one.raw, 1, "993"))
        self.assertEqual(answer(), ("Let me see.", USUAL["text"], CALLS, "tool_calls", (12, 5, 7)))
        provider.does(text="To ann@example.com", calls=[("mail", {"to": "ann@example.com"})], odd=True)
        self.serve(ai(provider.target("openai")), {"content-guard": {"response": {"rules": [{"entities": ["EMAIL_ADDRESS"]}]}}})
        self.assertEqual(answer()[1:3], ("To " + "*" * 15, [("mail", {"to": "*" * 15})]))
        provider.does(fault="close", after=5)
        self.assertRaisesRegex(openai.APIError, "ended unexpectedly", answer)
        provider.does(words=400)
        self.serve(ai(provider.target(nativeFormats=["responses"])), quota(100))
        self.assertEqual((answer()[1:4], provider.last.path), (("tok " * 100, [], "length"), "/v1/responses"))

    def test_tools_images_and_system_prompts_reach_each_family(self):
        provider = Provider()
        for family, expected, header in zip(FAMILIES, [CHAT, MESSAGES, GEMINI], ["authorization", "x-api-key", "x-goog-api-key"]):
            self.serve(ai(provider.target(family, token="of-the-gateway", providerModel="gemini-2.5-pro" if family == "gemini" else "", headers={"X-Team": "a"})))
            for create, body in [(self.openai().chat.completions.create, CHAT), (self.anthropic().messages.create, MESSAGES)]:
                create(**body, extra_body={"novel": [1]})
                is_kept = expected is body or family == "compatible"
                self.assertEqual(provider.last.body, {**expected, **({"novel": [1]} if is_kept else {})})
                self.assertEqual((provider.last.headers[header].split()[-1], provider.last.headers["x-team"]), ("of-the-gateway", "a"))
                self.assertNotIn("of-the-client", str(provider.last.headers))
        self.assertEqual(provider.last.path, "/v1beta/models/gemini-2.5-pro:generateContent")
        self.serve(ai(provider.target("anthropic")))
        self.openai().responses.create(**RESPONSES, extra_body={"stop_sequences": ["END"]})
        self.assertEqual(provider.last.body, MESSAGES)
        self.ask(said(model="claude-haiku-4-5", reasoning_effort="low", response_format={"type": "json_schema", "json_schema": {"schema": SCHEMA}}))
        self.assertEqual((provider.last.body["thinking"]["budget_tokens"], provider.last.body["output_config"]["format"]["schema"]), (2048, {**SCHEMA, "additionalProperties": False}))
        self.ask(said([{"type": "thinking", "thinking": "of another", "signature": ""}, text("Hi")]), "/v1/messages")
        self.assertEqual(provider.last.body, said([text("Hi")]))
        self.assertIn(b"`n` above 1", self.ask(said(n=2)).raw)

    def test_bytes_pass_unchanged_where_the_formats_agree(self):
        provider = Provider(odd=True, headers={"Set-Cookie": "a=1", "X-Request-Id": "r1"})
        self.serve(ai(provider.target("vllm", nativeFormats=["messages"])))
        for path in ["/v1/chat/completions", "/v1/messages"]:
            for more in [b', "stream": true, "stream_options": {"include_usage": true}', b""]:
                sent = b'{ "novel":1.50e0,\n"messages":[], "model":"m"' + more + b" }"
                answer = self.ask(sent, path)
                self.assertEqual((provider.last.path, provider.last.raw, answer.raw), (path, sent, provider.last.sent))
        self.assertEqual((answer.headers["set-cookie"], answer.headers["x-request-id"]), (None, "r1"))
        self.assertNotIn(b"usage", self.ask(said(stream=True)).raw)
        self.assertIn(b"usage", provider.last.sent)
        self.serve(ai(provider.target("azure", streamUsage=False, token="k", baseUrl=f"{provider.url}/openai/deployments/d?api-version=1")))
        self.ask(said(stream=True))
        self.assertEqual((provider.last.body, provider.last.headers["api-key"]), (said(stream=True), "k"))
        self.assertEqual(provider.last.path, "/openai/deployments/d/chat/completions?api-version=1")

    def test_errors_are_those_of_the_sdk_and_it_retries_by_them(self):
        provider = Provider()
        for family in FAMILIES:
            self.serve(ai(provider.target(family), retries=0))
            for sdk, create in [(openai, self.openai(1).chat.completions.create), (anthropic, self.anthropic(1).messages.create)]:
                for status, error, words, tries in [(400, sdk.BadRequestError, "why not", 1), (429, sdk.RateLimitError, "why not", 2), (401, sdk.InternalServerError, "gateway", 1)]:
                    provider.does(status=status, message="why not", headers={"retry-after-ms": "1"})
                    self.assertRaisesRegex(error, words, create, **said(max_tokens=9))
                    self.assertEqual(len(provider.requests), tries)
                provider.does(status=503, times=1, headers={"retry-after-ms": "1"})
                self.assertEqual(create(**said(max_tokens=9)).model, "served")

    def test_a_stream_that_breaks_off_raises_in_the_sdk_and_nobody_else_is_asked(self):
        provider, spare, ways = Provider(), Provider(), self.answers()
        for family in FAMILIES:
            self.serve(ai(provider.target(family), spare.target(), cooldown="0s"))
            for fault in ["close", "end", "error"]:
                provider.does(fault=fault, after=5)
                for way in ["chat", "responses", "messages"]:
                    with self.subTest(family=family, fault=fault, way=way), self.assertRaises((openai.APIError, anthropic.APIStatusError)) as raised:
                        ways[way, True]()
                    self.assertIsNotNone(raised.exception.body)
        self.assertEqual(spare.requests, [])

    def test_embeddings_and_models(self):
        provider = Provider()
        self.serve(ai(provider.target(model="a/b"), provider.target("gemini", model="g*")))
        for model in ["a/b", "g1"]:
            self.assertEqual(self.openai().embeddings.create(model=model, input="floating bridge").data[0].embedding, vector("floating bridge"))
        for client in [self.openai(), self.anthropic()]:
            self.assertEqual(([model.id for model in client.models.list()], client.models.retrieve("a/b").id), (["a/b"], "a/b"))
        self.assertRaisesRegex(openai.NotFoundError, "a/b", self.openai().chat.completions.create, **said())
        self.assertGreater(self.anthropic().messages.count_tokens(**said("word " * 100)).input_tokens, 100)
        self.assertEqual(self.ask(said(model="g/../../x")).status, 400)

    def test_bad_bodies_are_refused_by_their_cause(self):
        self.serve(ai((provider := Provider()).target("anthropic")))
        for body, status, words in [(b"{", 400, b"not a JSON"), (b'{"model":"a","Model":"b"}', 400, b"duplicate member"), (b'{"model":"m"}', 400, b"messages"),
                                    (b'{"messages":' + b"[" * 9000 + b"]" * 9000 + b"}", 400, b"recursion"), (said("x" * 100_000), 413, b"maxRequestBodySize")]:
            answer = self.ask(body)
            self.assertEqual((answer.status, words in answer.raw, provider.requests), (status, True, []), answer.raw)
        self.assertEqual(self.ask(b"\xef\xbb\xbf" + json.dumps(said()).encode()).text, USUAL["text"])
        self.refused("baseUrl", ai({"provider": "vllm"}))
        self.refused("transport", ai(provider.target(), serversTransport="none"))

    def test_the_model_in_the_body_chooses_the_router(self):
        servers = {name: Provider(reply=lambda _, name=name: ({}, name.encode())) for name in ["gpt", "below", "rest", "upload"]}
        rules = {"gpt": "Model(`gpt-*`) && PathPrefix(`/v1`)", "rest": "PathPrefix(`/`)", "upload": "PathPrefix(`/upload/of/a/longer/rule/than/all`)"}
        routers = {name: {"rule": rule, "service": name, "entryPoints": ["web"]} for name, rule in rules.items()}
        routers |= {"above": {"rule": "PathPrefix(`/team`)", "priority": 99, "entryPoints": ["web"]}, "below": {"rule": "Model(`m`)", "service": "below", "parentRefs": ["above"]}}
        self.put({"routers": routers, "services": {name: plain(server) for name, server in servers.items()}})
        large = said("x" * 100_000)
        for body, path, name in [(said(model="gpt-4o"), "/v1", "gpt"), (said(), "/v1", "rest"), (said(), "/team", "below"), (large, "/upload/of/a/longer/rule/than/all", "upload")]:
            self.assertEqual((self.ask(body, path).raw.decode(), servers[name].last.body), (name, body))
        self.assertEqual((self.ask(b"x" * 200_000).raw, len(servers["rest"].last.raw)), (b"rest", 200_000))
        self.assertEqual([self.ask(large).status, self.ask(b'{"model":"a","model":"gpt-4"}').status, self.ask(said(model="x"), "/team").status], [413, 400, 404])

    def test_the_middlewares_of_hub_set_key_model_and_parameters(self):
        provider, options = Provider(), {"token": "k", "model": "fixed", "params": {"temperature": "0.5", "maxTokens": 50}}
        for more, expected in [({}, {"model": "fixed", "temperature": 1}), ({"allowModelOverride": True, "allowParamsOverride": False}, {"temperature": 0.5})]:
            self.serve(plain(provider), {"chat-completion": {**options, **more}})
            self.assertEqual(self.ask(said(temperature=1), key="own").text, USUAL["text"])
            self.assertEqual((provider.last.body, provider.last.headers["authorization"]), (said(max_tokens=50, **expected), "Bearer k"))
        self.assertEqual(call(self.peers[0].web, "GET", "/v1/files").status, 400)
        self.serve(plain(provider), {"messages-api": {"token": "k", "system": "Be brief.", "anthropicVersion": "2030-01-01", "params": {"topK": 3}}})
        self.assertEqual(self.answers()["messages", True]()[1], USUAL["text"])
        self.assertEqual(provider.last.body, said([{**text("Hi"), "cache_control": {"type": "ephemeral"}}], max_tokens=500, temperature=0, stream=True, top_k=3, system="Be brief."))
        self.assertEqual([provider.last.headers[name] for name in ("x-api-key", "anthropic-version")], ["k", "2030-01-01"])
        self.serve(ai(provider.target()), {"responses-api": {"instructions": "Be brief.", "maxTools": 0, "params": {"maxOutputTokens": 5}}})
        self.openai().responses.create(model="m", input="Hi")
        self.assertEqual((provider.last.body["messages"][0]["content"], provider.last.body["max_tokens"]), ("Be brief.", 5))
        self.assertRaisesRegex(openai.BadRequestError, "tools", self.openai().responses.create, **RESPONSES)


unittest.main()
