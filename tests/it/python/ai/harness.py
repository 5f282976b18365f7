"""Peers of the program that PONTOON names, for one file of tests."""
import json

import kit.harness
from kit.harness import CHAT, PROGRAM, begin, call, eventually, free_port, plain, said


def ai(*targets, **options):
    return {"ai": {"targets": targets, **options}}


class Case(kit.harness.Case):
    def ask(self, body=None, path=CHAT, peer=0, key=None, headers=None):
        return call(self.peers[peer].web, "POST", path, body or said(), {**({"Authorization": f"Bearer {key}"} if key else {}), **(headers or {})})

    def openai(self, retries=0):
        import openai
        return self.enterContext(openai.OpenAI(base_url=f"http://{self.peers[0].web}/v1", api_key="of-the-client", max_retries=retries))

    def anthropic(self, retries=0):
        import anthropic
        return self.enterContext(anthropic.Anthropic(base_url=f"http://{self.peers[0].web}", api_key="of-the-client", max_retries=retries))

    def answers(self, text="Hi", limit=500):
        """What the SDKs make of each format, whole and as a stream: a function each that gives reasoning, text, calls, stop and tokens."""
        one, other = self.openai(), self.anthropic()

        def chat(streams):
            from openai.lib.streaming.chat import ChatCompletionStreamState
            more = {"stream": True, "stream_options": {"include_usage": True}} if streams else {}
            answer = one.chat.completions.create(**said(text), max_tokens=limit, temperature=0, **more)
            if streams:
                state = ChatCompletionStreamState()
                for chunk in answer:
                    state.handle_chunk(chunk)
                answer = state.current_completion_snapshot
            (choice,), usage = answer.choices, answer.usage
            calls = [(call.function.name, json.loads(call.function.arguments)) for call in choice.message.tool_calls or []]
            tokens = usage.prompt_tokens, usage.prompt_tokens_details.cached_tokens, usage.completion_tokens
            return getattr(choice.message, "reasoning_content", ""), choice.message.content or "", calls, choice.finish_reason, tokens

        def responses(streams):
            asked = {"model": "m", "input": text, "max_output_tokens": limit, "temperature": 0}
            if streams:
                with one.responses.stream(**asked) as stream:
                    events = list(stream)
                answer = events[-1].response
                self.assertEqual("".join(event.delta for event in events if event.type == "response.output_text.delta"), answer.output_text)
            else:
                answer = one.responses.create(**asked)
            calls = [(item.name, json.loads(item.arguments)) for item in answer.output if item.type == "function_call"]
            stop = answer.incomplete_details.reason.replace("max_output_tokens", "length") if answer.incomplete_details else "tool_calls" if calls else "stop"
            tokens = answer.usage.input_tokens, answer.usage.input_tokens_details.cached_tokens, answer.usage.output_tokens
            return "".join(item.summary[0].text for item in answer.output if item.type == "reasoning"), answer.output_text, calls, stop, tokens

        def messages(streams):
            asked = said(text, max_tokens=limit, extra_body={"temperature": 0})
            if streams:
                with other.messages.stream(**asked) as stream:
                    answer = stream.get_final_message()
            else:
                answer = other.messages.create(**asked)
            of, usage = lambda kind: [block for block in answer.content if block.type == kind], answer.usage
            stop = {"end_turn": "stop", "max_tokens": "length", "tool_use": "tool_calls", "refusal": "content_filter"}[answer.stop_reason]
            tokens = usage.input_tokens + usage.cache_read_input_tokens, usage.cache_read_input_tokens, usage.output_tokens
            return "".join(b.thinking for b in of("thinking")), "".join(b.text for b in of("text")), [(b.name, b.input) for b in of("tool_use")], stop, tokens

        return {(way.__name__, streams): lambda way=way, streams=streams: way(streams) for way in (chat, responses, messages) for streams in (False, True)}
