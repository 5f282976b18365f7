"""Agent frameworks, each through a tool loop of three turns with reasoning, against each strict provider."""

import asyncio
import json
import os
import subprocess
import unittest
from pathlib import Path

from harness import Case, ai, eventually, said
from kit.needs import needs
from strict import Strict

MODELS = [
    ("anthropic", "claude-opus-4-8"),
    ("anthropic", "claude-haiku-4-5"),
    ("openai", "gpt-5.6-sol"),
    ("openai", "gpt-4.1"),
    ("gemini", "gemini-3-pro-preview"),
    ("deepseek", "deepseek-v4-pro"),
    ("mistral", "mistral-large-latest"),
    ("bedrock", "eu.anthropic.claude-opus-4-8-v1:0"),
    ("bedrock", "amazon.nova-pro-v1:0"),
    ("vertex", "claude-sonnet-4-5@20250929"),
    ("vertex", "gemini-3-flash-preview"),
]
QUESTION, RESULT = "Add 1 and 2, then add 2 more.", "It is 5."
KEYS = {"AWS_ACCESS_KEY_ID": "AKIDEXAMPLE", "AWS_SECRET_ACCESS_KEY": "not a real key", "AWS_SESSION_TOKEN": "session"}


def add(a: int, b: int) -> int:
    """Adds two numbers."""
    return a + b


async def langchain(url, api, streams):
    from langchain_anthropic import ChatAnthropic
    from langchain_core.messages import HumanMessage
    from langchain_core.tools import tool
    from langchain_openai import ChatOpenAI

    if api == "messages":
        model = ChatAnthropic(model="m", base_url=url, api_key="k", max_tokens=9000, thinking={"type": "adaptive"})
    else:
        options = {"reasoning_effort": "medium", "use_responses_api": api == "responses"}
        model = ChatOpenAI(model="m", base_url=f"{url}/v1", api_key="k", **options)
    model, history = model.bind_tools([add]), [HumanMessage(QUESTION)]
    for _ in range(3):
        first, *rest = model.stream(history) if streams else [model.invoke(history)]
        message = sum(rest, first)
        history += [message, *(tool(add).invoke(call) for call in message.tool_calls)]
    return message.text


async def pydantic_ai(url, api, streams):
    from pydantic_ai import Agent
    from pydantic_ai.models.anthropic import AnthropicModel
    from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
    from pydantic_ai.providers.anthropic import AnthropicProvider
    from pydantic_ai.providers.openai import OpenAIProvider

    if api == "messages":
        model = AnthropicModel("m", provider=AnthropicProvider(base_url=url, api_key="k"))
    else:
        kind = OpenAIChatModel if api == "chat" else OpenAIResponsesModel
        # For a model name that it does not know, it would not return the reasoning.
        profile = {"openai_supports_encrypted_reasoning_content": True}
        model = kind("m", provider=OpenAIProvider(base_url=f"{url}/v1", api_key="k"), profile=profile)
    settings = {"openai_reasoning_effort": "medium", "anthropic_thinking": {"type": "adaptive"}, "max_tokens": 9000}
    agent = Agent(model, tools=[add], model_settings=settings)
    if not streams:
        return (await agent.run(QUESTION)).output
    async with agent.run_stream(QUESTION) as result:
        return await result.get_output()


async def agents_sdk(url, api, streams):
    import agents
    import openai

    agents.set_tracing_disabled(True)
    kind = agents.OpenAIChatCompletionsModel if api == "chat" else agents.OpenAIResponsesModel
    async with openai.AsyncOpenAI(base_url=f"{url}/v1", api_key="k") as client:
        settings = agents.ModelSettings(reasoning={"effort": "medium"})
        agent = agents.Agent("a", model=kind("m", client), tools=[agents.function_tool(add)], model_settings=settings)
        if not streams:
            return (await agents.Runner.run(agent, QUESTION)).final_output
        result = agents.Runner.run_streamed(agent, QUESTION)
        async for _ in result.stream_events():
            pass
        return result.final_output


async def google_sdk(url, _api, streams):
    from google import genai

    client = genai.Client(api_key="k", http_options={"base_url": url})
    asked = {"model": "m", "contents": QUESTION, "config": {"tools": [add]}}
    parts = client.models.generate_content_stream(**asked) if streams else [client.models.generate_content(**asked)]
    parts = [part for one in parts for part in one.candidates[0].content.parts or []]
    return "".join(part.text for part in parts if part.text and not part.thought)


@needs(stage="release", libraries=("frameworks",))
class Frameworks(Case):
    ENVIRONMENT = {**KEYS, "AWS_EC2_METADATA_DISABLED": "true"}

    def setUp(self):
        self.providers = {model: Strict(kind) for kind, model in MODELS}
        targets = [it.target(model, token="token-of-the-gateway") for model, it in self.providers.items()]
        self.targets = dict(zip(self.providers, targets))
        self.url = f"http://{self.peers[0].web}"

    def each_model(self):
        for model, provider in self.providers.items():
            self.serve(ai(self.targets[model], retries=0))
            yield model, provider

    def passes(self, run, *apis):
        for model, provider in self.each_model():
            for api in apis:
                for streams in (False, True):
                    with self.subTest(model=model, api=api, streams=streams):
                        provider.requests.clear()
                        self.assertEqual(
                            (asyncio.run(run(self.url, api, streams)), len(provider.requests)), (RESULT, 3)
                        )

    def test_langchain(self):
        self.passes(langchain, "chat", "responses", "messages")

    def test_pydantic_ai(self):
        self.passes(pydantic_ai, "chat", "responses", "messages")

    def test_openai_agents_sdk(self):
        self.passes(agents_sdk, "chat", "responses")

    def test_google_sdk(self):
        self.passes(google_sdk, "gemini")

    def test_vercel_ai_sdk(self):
        script = Path(__file__).with_name("vercel.mjs").read_text()
        command = ["node", "--input-type=module", "--eval", script, self.url]
        for model, _ in self.each_model():
            with self.subTest(model=model):
                results = subprocess.check_output(command, cwd=os.environ["NODE_FRAMEWORKS"], timeout=120)
                self.assertEqual(json.loads(results), [RESULT] * 6)

    def test_requests_shaped_like_those_of_coding_agents(self):
        schema = {"type": "object", "properties": {"a": {"type": "integer", "minimum": 1}}}
        function = {"type": "function", "name": "add", "parameters": schema}
        claude_code = said(
            max_tokens=128000,
            system=[{"type": "text", "text": "Be brief.", "cache_control": {"type": "ephemeral"}}],
            thinking={"type": "adaptive"},
            output_config={"effort": "max"},
            metadata={"user_id": "0" * 150},
            tools=[{"name": "add", "input_schema": schema}],
            stream=True,
        )
        others = [{"type": "namespace", "name": "n", "description": "", "tools": [{**function, "name": "more"}]}]
        others += [{"type": "custom", "name": "apply_patch"}, {"type": "web_search"}]
        codex = {"model": "m", "input": QUESTION, "tools": [function, *others], "store": False, "stream": True}
        codex.update(reasoning={"effort": "xhigh"}, include=["reasoning.encrypted_content"], client_metadata={"a": "b"})
        for model, _ in self.each_model():
            for path, body, end in [
                ("messages", claude_code, "message_stop"),
                ("responses", codex, "response.completed"),
            ]:
                with self.subTest(model=model, path=path):
                    response = self.ask(body, f"/v1/{path}")
                    self.assertEqual([event["type"] for event in response.events[-1:]], [end], response.raw)
                    self.assertIn(b'"add"', response.raw)

    def test_bedrock_gets_the_signature_that_botocore_computes(self):
        from botocore.auth import SigV4Auth
        from botocore.awsrequest import AWSRequest
        from botocore.credentials import Credentials

        provider = Strict("bedrock")
        document = self.document(ai(provider.target("arn:aws:bedrock:eu-west-1:1:application-inference-profile/a1")))
        self.assertIn(b"needs a `token`", self.put(document).raw)
        document["routers"]["all"]["priority"] = 1000
        del document["middlewares"]
        path = self.root / "dynamic/bedrock.yml"
        path.write_text(json.dumps({"http": document}))
        self.addCleanup(eventually, lambda: self.api("GET", "http/routers/all@file").status == 404)
        self.addCleanup(path.unlink)
        eventually(lambda: self.api("GET", "http/routers/all@file").status == 200)
        self.assertEqual(self.ask().text, RESULT)
        seen = provider.requests[-1]
        headers = {name: seen.headers[name] for name in ("x-amz-date", "x-amz-security-token")}
        request = AWSRequest("POST", f"http://{seen.headers['host']}{seen.path}", headers, seen.raw)
        request.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(Credentials(*KEYS.values()), "bedrock", "eu-west-1")
        signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
        self.assertEqual(seen.headers["authorization"].rpartition("Signature=")[2], signature)


if __name__ == "__main__":
    unittest.main()
