"""SmolLM2 in llama-server, asked in each of its formats by clients of all: LLAMA_SERVER and MODEL name them."""
import os, socket, subprocess, unittest

from harness import Case, ai, call, eventually


class RealModel(Case):
    def test_all_formats_get_the_same_words_and_tokens(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        command = [os.environ["LLAMA_SERVER"], "-m", os.environ["MODEL"], "--host", "127.0.0.1", "--port", str(port), "-c", "512", "-t", "1", "-np", "1", "--jinja"]
        server = self.enterContext(subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        self.addCleanup(server.kill)

        def is_up():
            try:
                return call(f"127.0.0.1:{port}", "GET", "/health").status == 200
            except OSError:
                self.assertIsNone(server.poll(), command)

        eventually(is_up, 120)
        seen = set()
        for provider in ("llama.cpp", "anthropic"):
            self.serve(ai({"provider": provider, "baseUrl": f"http://127.0.0.1:{port}"}), {"ai-quota": {"totalTokenLimit": {"limit": 9000}}})
            for answer in self.answers("What is the capital of France?", limit=6).values():
                _, text, _, stop, (prompt, _, output) = answer()
                seen.add((text, stop, prompt, output))
        self.assertEqual(seen, {("The capital of France is Paris", "length", prompt, 6)})
        self.assertEqual([one["used"] for one in self.api("GET", "ai").json["budgets"]], [6 * (prompt + 6)] * 2)


unittest.main()
