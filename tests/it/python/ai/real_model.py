"""SmolLM2 in llama-server, asked in each of its formats by clients of all: LLAMA_SERVER and MODEL name them."""
import os, signal, subprocess, unittest

from harness import ai, call, eventually, free_port, said
from outcomes import KEYS, Judged
from provider import Provider
from kit.needs import needs

TEMPLATE = (
    "{% if tools %}<|im_start|>system\nTools: {{ tools | tojson }}<|im_end|>\n{% endif %}"
    "{% for m in messages %}<|im_start|>{{ 'user' if m.role == 'tool' else m.role }}\n{{ m.content or '' }}"
    "{% for c in m.tool_calls or [] %}<tool_call>\n{\"name\": \"{{ c.function.name }}\", \"arguments\": {{ c.function.arguments | tojson }}}\n</tool_call>{% endfor %}"
    "<|im_end|>\n{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)


@needs("llama-server", stage="release", given="PONTOON_TEST_MODEL")
class RealModel(Judged):
    def start_server(self, *more):
        port = free_port()
        command = [os.environ["LLAMA_SERVER"], "-m", os.environ["MODEL"], "--host", "127.0.0.1", "--port", str(port), "-c", "1024", "-t", "1", "-np", "1", "--jinja", *more]
        server = self.enterContext(subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        self.addCleanup(server.kill)
        self.server = server

        def is_up():
            try:
                return call(f"127.0.0.1:{port}", "GET", "/health").status == 200
            except OSError:
                self.assertIsNone(server.poll(), command)

        eventually(is_up, 120)
        return port

    def test_a_tool_loop_from_another_format(self):
        # The model's own template has no tools. This one has Hermes's markup, to which the server binds the model with a grammar.
        template = self.root / "tools.jinja"
        template.write_text(TEMPLATE)
        port = self.start_server("--chat-template-file", template)
        self.serve(ai({"provider": "llama.cpp", "baseUrl": f"http://127.0.0.1:{port}"}))
        schema = {"type": "object", "properties": {"country": {"type": "string", "enum": ["Norway"]}}, "required": ["country"]}
        asked = said("What is the password of Norway?", max_tokens=40, extra_body={"temperature": 0}, tools=[{"name": "password", "input_schema": schema}])
        # A model of this size needs an example.
        asked["messages"][:0] = [
            {"role": "user", "content": "What is the password of Chile?"},
            {"role": "assistant", "content": [{"type": "tool_use", "id": "first", "name": "password", "input": {"country": "Chile"}}]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "first", "content": "The password of Chile is apple."}]},
            {"role": "assistant", "content": "It is apple."},
        ]
        with self.anthropic().messages.stream(**asked, tool_choice={"type": "any", "disable_parallel_tool_use": True}) as stream:
            first = stream.get_final_message()
        self.assertEqual(first.stop_reason, "tool_use", first)
        use = first.content[-1]
        self.assertEqual((use.name, use.input), ("password", {"country": "Norway"}))
        result = {"type": "tool_result", "tool_use_id": use.id, "content": "The password of Norway is banana."}
        asked["messages"] += [{"role": "assistant", "content": first.content}, {"role": "user", "content": [result]}]
        self.assertIn("banana", self.anthropic().messages.create(**asked, tool_choice={"type": "none"}).content[0].text)

    def test_a_failing_conversation_moves_one_key_and_a_stopped_server_all(self):
        targets = {"name": "first", "provider": "llama.cpp", "baseUrl": f"http://127.0.0.1:{self.start_server()}"}, Provider().target(name="spare")
        self.serve(ai(*targets, cooldown="10m"), KEYS)
        picture = [{"type": "image_url", "image_url": {"url": "data:image/png;base64,iVBORw0KGgo="}}]
        for _ in range(3):
            self.assertEqual(self.served("aaaa", text=picture) + self.served("bb", max_tokens=1), ["spare"] * 4 + ["first"] * 2)
        self.assertIn("for the key `a`: a request has failed with status 500", eventually(self.problem))

        self.serve(ai(*targets, cooldown="8s"), KEYS)
        self.server.send_signal(signal.SIGSTOP)
        self.abandon("aaabbb", max_tokens=1)
        eventually(self.cooldown)
        self.assertEqual(self.served("ab", max_tokens=1), ["spare"] * 2)
        self.assertIn("not responded in time", eventually(self.problem))
        self.server.send_signal(signal.SIGCONT)
        eventually(lambda: self.served("ab", max_tokens=1) == ["first"] * 2, 60)
        eventually(lambda: not self.problem())

    def test_all_formats_get_the_same_words_and_tokens(self):
        port, seen = self.start_server(), set()
        for provider in ("llama.cpp", "anthropic"):
            # An unknown model at `anthropic` gets no temperature, and would answer at random.
            service = ai({"provider": provider, "baseUrl": f"http://127.0.0.1:{port}"}, models={"m": {"sampling": "all"}})
            self.serve(service, {"ai-quota": {"totalTokenLimit": {"limit": 9000}}})
            for answer in self.answers("What is the capital of France?", limit=6).values():
                _, text, _, stop, (prompt, _, output) = answer()
                seen.add((text, stop, prompt, output))
        self.assertEqual(seen, {("The capital of France is Paris", "length", prompt, 6)})
        self.assertEqual([one["used"] for one in self.api("GET", "ai").json["budgets"]], [6 * (prompt + 6)] * 2)


unittest.main()
