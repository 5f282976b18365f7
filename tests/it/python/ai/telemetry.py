"""What metrics, traces and the API tell of the gateway."""
import gzip, subprocess, unittest

from harness import Case, ai, call, eventually, plain, said
from provider import Provider
from kit.needs import needs

COLLECTOR = Provider(reply=lambda _: ({}, b""))
OTLP = {"http": {"endpoint": COLLECTOR.url}}


def collected(signal):
    return b"".join(gzip.decompress(seen.raw) if seen.headers["content-encoding"] else seen.raw for seen in COLLECTOR.requests if signal in seen.path)


@needs("promtool")
class Telemetry(Case):
    PEERS, STARTUP = 3, {"metrics": {"prometheus": {}, "otlp": {**OTLP, "pushInterval": "1s"}}, "tracing": {"otlp": OTLP}}

    def test_calls_are_counted_once_by_model_key_and_target(self):
        good, key = Provider(), self.command("ai", "key", "create", "search", "--rate", "900/1000h")
        # With weights the second target is no fallback, so its response is cached.
        targets = Provider(status=404).target(weight=10**9), good.target("anthropic", weight=1, price={"input": 1000, "output": 2000})
        self.serve(ai(*targets), {"api-key": {}}, {"chat-completion": {}}, {"semantic-cache": {}})
        for peer, streams in [(0, True), (1, False), (2, False)]:
            self.assertEqual(self.ask(said("private", stream=streams), key=key, peer=peer).status, 200)
        usage = self.api("GET", "ai").json["usage"]
        self.assertEqual(usage["models"]["m"], usage["keys"]["search"])
        self.assertEqual([usage["models"]["m"][name] for name in ("requests", "errors", "inputTokens", "outputTokens", "cost", "cacheHits", "streams")], [4, 2, 24, 14, 0.052, 1, 1])
        eventually(lambda: self.api("GET", "ai").json["budgets"][0]["used"] == 38)
        self.assertRegex(self.command("ai", "status"), r"(?s)anthropic-2 +2 +0 .* 0.052.*search +rate limit +38 +900")
        self.serve(plain(good), {"chat-completion": {}})
        self.ask(said(model='odd"\nname'))
        text = call(self.peers[0].api, "GET", "/metrics").raw.decode()
        for line in [r'gen_ai_client_token_usage_sum\{gen_ai_operation_name="chat",gen_ai_provider_name="anthropic",gen_ai_request_model="m",gen_ai_response_model="served",gen_ai_token_type="output",.*\} 7',
                     r'gen_ai_client_token_usage_bucket\{.*"odd\\"\\nname".*"input".*le="16"\} 1', r'gen_ai_client_operation_duration_seconds_count\{error_type="not_found_error".*\} 1',
                     r'gen_ai_client_operation_time_to_first_chunk_seconds_bucket\{.*le="81.92"\} 1', r'pontoon_ai_cost_total\{key="search".*\} 0.026']:
            self.assertRegex(text, f"(?m)^{line}$")
        own = "".join(line for line in text.splitlines(True) if "_ai_" in line)
        subprocess.run(["promtool", "check", "metrics"], input=own, text=True, check=True)
        eventually(lambda: all(word in collected("metrics") for word in (b"gen_ai.client.token.usage", b"{token}", b"gen_ai.provider.name")))
        eventually(lambda: all(word in collected("traces") for word in (b"chat m", b"gen_ai.usage.output_tokens", b"not_found_error")))
        self.assertNotIn(b"private", collected(""))


unittest.main()
