"""Gemini's API, Vertex AI and Bedrock, against Google's SDK and botocore's service model."""

import json
import re
import unittest

import botocore.session
import classified
from botocore.validate import validate_parameters
from classified import OMITTED, REJECTED, TRANSLATED
from google import genai
from google.genai import errors, types
from harness import Case, ai, eventually, said
from kit.needs import needs
from provider import Provider

BEDROCK = botocore.session.get_session().get_service_model("bedrock-runtime")
PROFILE = "arn:aws:bedrock:eu-west-1:123456789012:application-inference-profile/a1"
NOVA, LLAMA = "eu.amazon.nova-pro-v1:0", "us.meta.llama4-scout-17b-instruct-v1:0"
GENERATE = "/v1beta/models/m:generateContent"
# Valid as text and as Base64.
MARK = "TUFSS0VS"
PICTURE = {"inlineData": {"mimeType": "image/png", "data": MARK}}
PDF = {"inlineData": {"mimeType": "application/pdf", "data": MARK}}
FUNCTIONS = {"functionDeclarations": [{"name": "read"}, {"name": "files.write"}]}
CLAUDE = {"id": "a", "content": [{"type": "text", "text": "Hi"}], "stop_reason": "end_turn", "usage": {}}
METADATA = "videoMetadata documentMetadata spreadsheetMetadata audioMetadata"
MORE_METADATA = f"{METADATA} imageMetadata speechMetadata audioTranscription"
SERVER_STEPS = "executableCode codeExecutionResult toolCall toolResponse"


def rows(kind, names):
    return {name: (kind, {name: {"x": MARK}}) for name in names.split()}


def members(model):
    return {field.alias for field in model.model_fields.values()}


def turn(role, *parts):
    return {"role": role, "parts": list(parts)}


def tool_loop(*attachments, after=(), **more):
    result = {"name": "read", "response": {"output": "ok"}, "parts": list(attachments)}
    call = turn("model", {"functionCall": {"name": "read", "args": {}}})
    return {
        "contents": [turn("user", {"text": "Hi"}), call, turn("user", {"functionResponse": result}, *after)],
        **more,
    }


def conversed(*blocks, stop="end_turn"):
    return {"output": {"message": {"role": "assistant", "content": [{"text": "Hi"}, *blocks]}}, "stopReason": stop}


def generated(*parts, stop="STOP"):
    return {"candidates": [{"content": turn("model", {"text": "Hi"}, *parts), "finishReason": stop}]}


def vectors(seen):
    one, body = {"values": [0.5]}, seen.body
    if "input" in body:
        return {}, {"data": [{"embedding": [0.5]} for _ in body["input"]], "usage": {"prompt_tokens": 6}}
    if "instances" in body:
        counted = {"embeddings": {**one, "statistics": {"token_count": 3}}}
        return {}, {"predictions": [counted for _ in body["instances"]]}
    found = {"embeddings": [one for _ in body["requests"]]} if "requests" in body else {"embedding": one}
    return {}, {**found, "usageMetadata": {"promptTokenCount": 6}}


@needs(stage="release", libraries=("frameworks",))
class Clouds(Case):
    def setUp(self):
        self.provider = Provider()

    def target(self, kind, name="", **more):
        cloud = {"bedrock": {"region": "eu-west-1"}, "vertex": {"project": "shop"}}.get(kind, {})
        return self.provider.target(kind, token="of-the-gateway", providerModel=name, **cloud, **more)

    def use(self, *target, **more):
        self.serve(ai(self.target(*target, **more), retries=0))

    def reply(self, body):
        self.provider.does(reply=lambda _: ({}, body))

    def google(self, key="k"):
        options = {"base_url": f"http://{self.peers[0].web}"}
        return self.enterContext(genai.Client(api_key=key, vertexai=False, http_options=options)).models

    def sent(self, body, path=GENERATE, **more):
        answer = self.ask(body, path, **more)
        self.assertEqual(answer.status, 200, answer.raw)
        return self.provider.last.body

    def converse(self, *request):
        """What Bedrock gets, checked against its service model."""
        self.reply(conversed())
        body, shape = self.sent(*request), BEDROCK.shape_for("ConverseRequest")
        validate_parameters({"modelId": "m", **body}, shape)
        self.check_strings(body, shape)
        roles = [message["role"] for message in body["messages"]]
        self.assertEqual(roles, (["user", "assistant"] * len(roles))[: len(roles)])
        return body

    def check_strings(self, value, shape):
        """botocore leaves enums, patterns and maximums to the server."""
        if shape.type_name == "string":
            self.assertIn(value, shape.enum or [value])
            self.assertTrue(re.fullmatch(shape.metadata.get("pattern", "(?s).*"), value), value)
            self.assertLessEqual(len(value), shape.metadata.get("max", len(value)))
        elif shape.type_name == "list":
            for item in value:
                self.check_strings(item, shape.member)
        elif shape.type_name == "structure" and not shape.is_document_type:
            for name, item in value.items():
                self.check_strings(item, shape.members[name])

    def classify(self, place, in_sdk, table, attempt):
        """`attempt(*samples)` returns the gateway's response, and what has arrived on the other side."""
        classified.check(self, place, in_sdk, table)
        _, plain = attempt()
        for name, (kind, sample) in {**table, **rows(REJECTED, "invented")}.items():
            with self.subTest(place=place, name=name):
                answer, arrived = attempt(sample)
                self.assertEqual(answer.status == 200, kind != REJECTED, answer.raw)
                if kind == REJECTED:
                    self.assertIn(name, answer.json["error"]["message"])
                elif kind == OMITTED:
                    self.assertEqual(arrived, plain)
                else:
                    self.assertIn(MARK, json.dumps(arrived))

    def answered(self, body):
        self.reply(body)
        answer = self.ask()
        return answer, answer.json.get("choices")

    def test_gemini_requests_are_classified(self):
        def attempt(body):
            return self.ask(body, GENERATE), self.provider.last.body

        self.use("deepseek")
        media = {
            "inlineData": (TRANSLATED, PICTURE),
            "fileData": (TRANSLATED, {"fileData": {"mimeType": "image/png", "fileUri": f"https://a.test/{MARK}"}}),
            **rows(OMITTED, "mediaResolution mediaProcessing"),
            **rows(REJECTED, METADATA),
        }
        in_sdk = members(types.FunctionResponsePart)
        self.classify("Gemini result part", in_sdk, media, lambda *parts: attempt(tool_loop(*parts)))

        def with_parts(*parts):
            body = tool_loop()
            for part in parts:
                if "functionResponse" in part:
                    body["contents"].pop()
                is_model = "functionCall" in part or "thought" in part
                body["contents"].insert(1 if is_model else 3, turn("model" if is_model else "user", part))
            return attempt(body)

        parts = {
            **media,
            "text": (TRANSLATED, {"text": MARK}),
            "thought": (TRANSLATED, {"text": MARK, "thought": True}),
            "functionCall": (TRANSLATED, {"functionCall": {"name": MARK}}),
            "functionResponse": (TRANSLATED, {"functionResponse": {"name": "read", "response": {"x": MARK}}}),
            "thoughtSignature": (OMITTED, {"thoughtSignature": MARK}),
            **rows(OMITTED, "partMetadata"),
            **rows(REJECTED, f"{MORE_METADATA} {SERVER_STEPS}"),
        }
        self.classify("Gemini request part", members(types.Part), parts, with_parts)
        tools = {
            "functionDeclarations": (TRANSLATED, {"functionDeclarations": [{"name": MARK}]}),
            **rows(OMITTED, "googleSearch googleSearchRetrieval enterpriseWebSearch"),
            **rows(OMITTED, "parallelAiSearch exaAiSearch urlContext"),
            **rows(REJECTED, "retrieval computerUse fileSearch googleMaps codeExecution mcpServers"),
        }
        self.classify("Gemini tool", members(types.Tool), tools, lambda *it: attempt(tool_loop(tools=[FUNCTIONS, *it])))
        stored = {"fileData": {"mimeType": "image/png", "fileUri": "gs://bucket/a.png"}}
        for body in (tool_loop(tools=[{"googleSearch": {}}]), tool_loop(stored)):
            self.assertEqual(self.ask(body, GENERATE).status, 400)

    def test_responses_are_classified(self):
        self.use("gemini")
        parts = {
            "text": (TRANSLATED, {"text": MARK}),
            "thought": (TRANSLATED, {"text": MARK, "thought": True}),
            "functionCall": (TRANSLATED, {"functionCall": {"name": MARK}}),
            **rows(OMITTED, f"{SERVER_STEPS} partMetadata thoughtSignature"),
            **rows(REJECTED, f"{MORE_METADATA} inlineData fileData functionResponse mediaResolution mediaProcessing"),
        }
        self.classify("Gemini response part", members(types.Part), parts, lambda *it: self.answered(generated(*it)))
        self.use("bedrock", NOVA)
        call = {"toolUseId": "c", "name": MARK, "input": {}}
        blocks = {
            "text": (TRANSLATED, {"text": MARK}),
            "toolUse": (TRANSLATED, {"toolUse": call}),
            "reasoningContent": (TRANSLATED, {"reasoningContent": {"reasoningText": {"text": MARK}}}),
            "citationsContent": (TRANSLATED, {"citationsContent": {"content": [{"text": MARK}]}}),
            "server_tool_use": (OMITTED, {"toolUse": {**call, "type": "server_tool_use"}}),
            **rows(OMITTED, "toolResult searchResult citation cachePoint"),
            **rows(REJECTED, "image document video audio guardContent toolAddition toolRemoval"),
        }
        in_sdk = [name for end in ("", "Start", "Delta") for name in BEDROCK.shape_for(f"ContentBlock{end}").members]
        in_sdk += BEDROCK.shape_for("ToolUseType").enum
        self.classify("Converse response block", in_sdk, blocks, lambda *it: self.answered(conversed(*it)))

    def test_stop_reasons_are_classified(self):
        meanings = {
            "stop": "STOP FINISH_REASON_UNSPECIFIED end_turn stop_sequence",
            "tool_calls": "tool_use",
            "length": "MAX_TOKENS CONTINUATION max_tokens model_context_window_exceeded",
            "content_filter": "SAFETY RECITATION LANGUAGE BLOCKLIST PROHIBITED_CONTENT SPII IMAGE_SAFETY ESCALATION "
            "IMAGE_PROHIBITED_CONTENT IMAGE_RECITATION MODEL_ARMOR guardrail_intervened content_filtered",
            REJECTED: "OTHER IMAGE_OTHER NO_IMAGE MALFORMED_FUNCTION_CALL UNEXPECTED_TOOL_CALL TOO_MANY_TOOL_CALLS "
            "MISSING_THOUGHT_SIGNATURE MALFORMED_RESPONSE PUP_LIMITED_DISABLED malformed_model_output "
            "malformed_tool_use invented",
        }
        table = {word: meaning for meaning, words in meanings.items() for word in words.split()}
        for kind, write, words in [
            ("gemini", generated, types.FinishReason.__members__),
            ("bedrock", conversed, BEDROCK.shape_for("StopReason").enum),
        ]:
            self.use(kind)
            for word in [*words, "invented"]:
                answer, choices = self.answered(write(stop=word))
                self.assertEqual(choices[0]["finish_reason"] if choices else REJECTED, table.get(word), word)
                self.assertTrue(choices or word in answer.json["error"]["message"], answer.raw)

    def test_base_model_chooses_the_api(self):
        self.reply(CLAUDE)
        asked = said(max_tokens=9000, thinking={"type": "enabled", "budget_tokens": 4000})
        for kind, name, end in [("bedrock", PROFILE, "/invoke"), ("vertex", "ours", ":rawPredict")]:
            self.use(kind, name, baseModel="claude-sonnet-4-5")
            self.assertEqual(self.sent(asked, "/v1/messages")["thinking"], asked["thinking"])
            self.assertTrue(self.provider.last.path.endswith(end))
        self.use("bedrock", PROFILE)
        self.assertIn(b"set `baseModel`", self.api("GET", "http/services").raw)

    def test_clouds_get_only_their_beta_flags(self):
        long, search = "context-1m-2025-08-07", "tool-search-tool-2025-10-19"
        flags = f"claude-code-20250219,{long},advanced-tool-use-2025-11-20,prompt-caching-scope-2026-01-05"
        system = [{"type": "text", "text": "Hi", "cache_control": {"type": "ephemeral", "scope": "global"}}]
        self.reply(CLAUDE)
        for kind in ("bedrock", "vertex"):
            for options, expected in [
                ({"headers": {"anthropic-beta": "ours"}}, f"ours,{long},{search}"),
                ({"parameters": {"drop": [f"anthropic_beta.{long}"]}}, search),
                ({"parameters": {"drop": ["anthropic_beta"]}}, ""),
            ]:
                self.use(kind, "claude-sonnet-4-5", **options)
                body = self.sent(said(max_tokens=9, system=system), "/v1/messages", headers={"anthropic-beta": flags})
                found = ",".join(body.get("anthropic_beta", [])), self.provider.last.headers.get("anthropic-beta", "")
                self.assertEqual(found, (expected, "") if kind == "bedrock" else ("", expected))
                self.assertEqual(body["system"][0]["cache_control"], {"type": "ephemeral"})

    def test_converse_gets_valid_conversations(self):
        def kinds(body):
            return [" ".join(name for block in message["content"] for name in block) for message in body["messages"]]

        self.use("bedrock", NOVA)
        body = self.converse(tool_loop(PICTURE, PDF, after=[PDF], systemInstruction=turn("user", {"text": "Help."})))
        self.assertEqual(kinds(body), ["text cachePoint", "toolUse", "toolResult document document text"])
        result, first, second, _ = body["messages"][2]["content"]
        self.assertIn("image", result["toolResult"]["content"][1])
        self.assertNotEqual(first["document"]["name"], second["document"]["name"])
        self.assertEqual(body["toolConfig"]["tools"][0]["toolSpec"]["name"], "read")
        self.assertEqual(body["system"][1], {"cachePoint": {"type": "default"}})
        self.assertEqual(body["inferenceConfig"], {"maxTokens": 10000})
        media = [{"inlineData": {"mimeType": it, "data": MARK}} for it in ("image/jpg", "audio/wav", "video/quicktime")]
        contents = [
            turn("model", {"text": "Hi"}),
            turn("user", *media),
            turn("model", {"text": " "}),
            turn("user", PDF),
        ]
        body = self.converse({"contents": contents, "tools": FUNCTIONS, "generationConfig": {"stopSequences": [""]}})
        self.assertEqual(kinds(body)[:2], ["text", "text"])
        self.assertTrue(kinds(body)[2].startswith("image audio cachePoint video document"), kinds(body))
        rejected = self.ask(tool_loop({"inlineData": {"mimeType": "image/heic", "data": MARK}}), GENERATE)
        self.assertIn("image/heic", rejected.json["error"]["message"])
        self.assertIn(b"embeddings", self.ask({"model": "m", "input": "a"}, "/v1/embeddings").raw)
        self.use("bedrock", LLAMA)
        body = self.converse(tool_loop(after=[{"text": "And?"}]))
        self.assertEqual(kinds(body), ["text", "toolUse", "toolResult", "text", "text"])

    def test_converse_gets_the_reasoning_effort(self):
        asked = said(reasoning_effort="low"), "/v1/chat/completions"
        for base, expected in {
            "amazon.nova-2-lite-v1:0": {"reasoningConfig": {"type": "enabled", "maxReasoningEffort": "low"}},
            "openai.gpt-oss-120b-1:0": {"reasoning_effort": "low"},
            "gpt-5.6": {"reasoning": {"effort": "low"}},
            "qwen.qwen3-32b-v1:0": {"reasoning_config": "low"},
            LLAMA: None,
        }.items():
            self.use("bedrock", PROFILE, baseModel=base)
            self.assertEqual(self.converse(*asked).get("additionalModelRequestFields"), expected)
        self.serve(ai(self.target("bedrock", "new"), models={"new": {"reasoning": "effort"}}))
        self.assertEqual(self.converse(*asked)["outputConfig"], {"effort": "low"})

    def test_an_alias_bridges_generations_of_gemini(self):
        models = self.google()
        for base, given, expected in [
            ("gemini-2.5-pro", {"thinking_level": "HIGH"}, {"thinking_budget": 8192}),
            ("gemini-2.5-pro", {"thinking_budget": 0}, {}),
            ("gemini-2.5-pro", {"thinking_budget": -1}, {"thinking_budget": -1}),
            ("gemini-2.5-flash", {"thinking_budget": 32768}, {"thinking_budget": 24576}),
            ("gemini-3-pro", {"thinking_level": "MINIMAL"}, {"thinking_level": "LOW"}),
            ("gemini-2.0-flash", {"thinking_level": "HIGH"}, None),
        ]:
            self.use("gemini", "ours", baseModel=base)
            models.generate_content(
                model="m", contents="Hi", config={"thinking_config": given, "max_output_tokens": 10**6}
            )
            config = types.GenerationConfig(**self.provider.last.body["generationConfig"])
            self.assertEqual(config.model_dump(exclude_none=True).get("thinking_config"), expected)
            self.assertLessEqual(config.max_output_tokens, 65536)
            _, call, result = self.sent(tool_loop(PICTURE))["contents"]
            is_new = base == "gemini-3-pro"
            self.assertEqual(("thoughtSignature" in call["parts"][0], PICTURE not in result["parts"]), (is_new, is_new))

    def test_an_error_in_a_gemini_stream_is_bare_json(self):
        models = self.google()
        quota = {"ai-quota": {"totalTokenLimit": {"limit": 10**6}}}
        guard = {"content-guard": {"response": {"rules": [{"entities": ["EMAIL_ADDRESS"]}]}}}
        for kind, plugins in [("anthropic", ()), ("gemini", ()), ("anthropic", (quota, guard))]:
            self.serve(ai(self.target(kind), keepAlive="10ms", retries=0), *plugins)
            for plan in ({"status": 400, "delay": 0.1}, {"fault": "error", "after": 4 if kind == "anthropic" else 1}):
                self.provider.does(message="out of order", **plan)
                with self.assertRaisesRegex(errors.APIError, "out of order"):
                    list(models.generate_content_stream(model="m", contents="Hi"))
                raw = self.ask(tool_loop(), "/v1beta/models/m:streamGenerateContent?alt=sse").raw
                self.assertEqual(json.loads(raw.strip().splitlines()[-1])["error"]["message"], "out of order")

    def test_embeddings_arrive_as_googles_sdk_sends_them(self):
        models, config = self.google(), {"task_type": "RETRIEVAL_QUERY", "output_dimensionality": 1}
        self.provider.does(reply=vectors)
        for kind, name in [
            ("gemini", "gemini-embedding-001"),
            ("vertex", "gemini-embedding-001"),
            ("vertex", "text-embedding-005"),
        ]:
            self.use(kind, name)
            options = {"base_url": self.provider.url}
            direct = self.enterContext(genai.Client(api_key="k", vertexai=kind == "vertex", http_options=options))
            for texts in (["a"], ["a", "b"]):
                direct.models.embed_content(model=name, contents=texts, config=config)
                found = models.embed_content(model="m", contents=texts, config=config)
                self.assertEqual([one.values for one in found.embeddings], [[0.5]] * len(texts))
                self.assertEqual(*[(it.path.rpartition("/")[2], it.body) for it in self.provider.requests[-2:]])
        self.use("vertex", "ours", baseModel="gemini-embedding-001")
        found = self.ask({"model": "m", "input": ["a"] * 101}, "/v1/embeddings").json
        self.assertEqual((len(found["data"]), found["usage"]["prompt_tokens"]), (101, 12))
        self.use("openai", "small")
        self.assertEqual(len(models.embed_content(model="m", contents=["a", "b"], config=config).embeddings), 2)
        self.assertEqual(self.provider.last.body, {"model": "small", "input": ["a", "b"], "dimensions": 1})
        path = "/v1beta/models/m:embedContent"
        self.assertEqual(self.ask({"content": turn("user", {"text": "a"})}, path).json["embedding"], {"values": [0.5]})
        for body in ({"content": turn("user", PICTURE)}, {"input": "a"}, {"requests": [1]}):
            self.assertEqual(self.ask(body, path).status, 400)

    def test_tokens_are_counted_by_google_or_estimated(self):
        self.reply({"totalTokens": 54321})
        models, whole = self.google(), {"contents": [turn("user", {"text": "Hi"})], "tools": [FUNCTIONS]}
        for kind, expected in {
            "gemini": {"generateContentRequest": {**whole, "model": "models/g"}},
            "vertex": whole,
        }.items():
            self.use(kind, "g")
            self.assertEqual(models.count_tokens(model="m", contents="Hi").total_tokens, 54321)
            asked = {"generateContentRequest": {**whole, "model": "models/m"}}
            self.assertEqual(self.sent(asked, "/v1beta/models/m:countTokens"), expected)
        self.use("openai")
        self.assertAlmostEqual(models.count_tokens(model="m", contents="abc " * 500).total_tokens, 500, delta=30)

    def test_gemini_endpoints_obey_keys_guards_and_budgets(self):
        guard = {"content-guard": {"request": {"rules": [{"entities": ["EMAIL_ADDRESS"], "block": True}]}}}
        targets = [self.target("gemini", model=name) for name in ("small", "large")]
        self.serve(ai(*targets), {"api-key": {}}, guard, {"ai-quota": {"totalTokenLimit": {"limit": 500}}})
        models = self.google(self.command("ai", "key", "create", "limited", "--model", "small"))
        self.assertEqual([model.name for model in models.list()], ["models/small"])
        self.assertEqual(models.get(model="small").name, "models/small")
        self.reply({"totalTokens": 1, "embeddings": [{"values": [1]}], "usageMetadata": {"promptTokenCount": 499}})
        for method in (models.count_tokens, models.embed_content):
            for model, text in [("large", "Hi"), ("small", "ann@example.com")]:
                with self.assertRaisesRegex(errors.ClientError, "^403"):
                    method(model=model, contents=text)
            method(model="small", contents="Hi")
        self.assertEqual(len(self.provider.requests), 2)
        eventually(lambda: 499 in [budget["used"] for budget in self.api("GET", "ai").json["budgets"]])
        with self.assertRaisesRegex(errors.ClientError, "^429"):
            models.embed_content(model="small", contents="Hi")
        self.assertEqual(models.count_tokens(model="small", contents="Hi").total_tokens, 1)

    def test_cached_embeddings_belong_to_the_model_in_the_path(self):
        self.provider.does(reply=vectors)
        self.serve(ai(self.target("gemini")), {"semantic-cache": {}})
        for model in ("one", "one", "other"):
            self.sent({"content": turn("user", {"text": "a"})}, f"/v1beta/models/{model}:embedContent")
            self.assertIn(model, self.provider.last.path)


if __name__ == "__main__":
    unittest.main()
