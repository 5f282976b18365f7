"""Every usage field of the providers' SDKs is classified, and the gateway bills it accordingly."""

import gc
import itertools
import json
import time
import unittest

from billing import Mock, request, response
from harness import Case, ai, eventually, said
from kit.needs import needs
from usage_samples import SAMPLES, USAGE, classified

TEXT = {"input": 2, "output": 11, "cachedInput": 0.3, "cacheWrite": 3, "cacheWriteLong": 5}
MEDIA = {"audioInput": 13, "imageInput": 17, "videoInput": 19, "cachedAudioInput": 0.7, "cachedImageInput": 0.9}
MEDIA |= {"audioOutput": 23, "imageOutput": 29, "videoOutput": 31}
COUNTED = {"second": 0.001, "character": 37, "image": 0.04, "rerank": 0.002, "fileSearch": 0.003, "mapsSearch": 0.025}
COUNTED |= {"codeExecution": 0.03, "otherTool": 0.005, "guardrail": 0.007}
TIERS = {
    "priority": 2,
    "flex": 0.5,
    "scale": 0.9,
    "ultrafast": 3,
    "batch": 0.4,
    "fast": 6,
    "us": 1.1,
    "reserved": 0.1,
    "offpeak": 0.3,
    "optimized": 1.25,
}
PROVIDERS = {"chat": "vllm", "messages": "anthropic", "gemini": "gemini", "converse": "bedrock", "vertex": "vertex"}
PATHS = {
    "embeddings": "embeddings",
    "vertex": "embeddings",
    "images": "images/generations",
    "speech": "audio/speech",
    "rerank": "rerank",
}
COST_LIMIT = {"ai-quota": {"costLimit": {"limit": 1000}}}


def expected(sample, is_priced):
    """Amount and cost of each charge; the cost is None where it is unpriced."""
    rates = TEXT | MEDIA | (COUNTED | {"search": 0.01} if is_priced else {})
    factor = (TIERS | {"standard": 1, "fast+us": 6.6})[sample.tier] if is_priced else 1
    charges = {} if is_priced or sample.tier == "standard" else {"tierSurcharge": (1, None)}
    for name, amount in sample.charges.items():
        model, _, unit = name.rpartition("/")
        scale = 0 if model == "declined" else factor / 1e6 if unit in (*TEXT, *MEDIA, "character") else 1
        charges[name] = amount, round(amount * rates[unit] * scale, 9) if unit in rates else None
    return charges


@needs(stage="release", libraries=("frameworks",))
class Sdks(unittest.TestCase):
    def test_each_usage_field_is_classified(self):
        from usage_fields import in_sdks

        # Collecting garbage would double the time that the SDKs take to load.
        gc.disable()
        fields = set(in_sdks())
        gc.freeze()
        self.assertGreater(len(fields), 200)
        self.assertEqual(fields - classified(), set(), "add these to usage_samples.py")


class Charges(Case):
    def send(self, api, model, streams=False, audio=b"RIFF"):
        if api == "audio":
            field = '--b\r\nContent-Disposition: form-data; name="{}"\r\n\r\n'.format
            form = f"{field('model')}{model}\r\n{field('file')}".encode() + audio + b"\r\n--b--\r\n"
            return self.ask(
                form, "/v1/audio/transcriptions", headers={"Content-Type": "multipart/form-data; boundary=b"}
            )
        if api in PATHS:
            return self.ask(
                {"model": model, "input": "Grüße"} | ({"voice": "ash"} if api == "speech" else {}), f"/v1/{PATHS[api]}"
            )
        # With `chatTools`, a tool makes a chat request go to the Responses API.
        tools = {"tools": [{"type": "function", "function": {"name": "f"}}]} if api == "chat" else {}
        path, body = request(api, model, streams=streams, **tools)
        return self.ask(body, path)

    def rows(self, last, by):
        """The report, once it has the model that was requested last."""
        eventually(lambda: time.sleep(0.3) or f'"{last}"'.encode() in self.api("GET", "ai/usage?by=model").raw)
        return self.api("GET", f"ai/usage?by={by}").json["rows"]

    def used(self):
        return sum(
            it["used"] for it in self.api("GET", "ai").json["budgets"] if it["owner"].startswith(f"m{Case.serial}-")
        )

    def test_each_sample_is_priced_or_shown_as_unpriced(self):
        mock = Mock(
            lambda it: (
                it.send(b"ID3", "audio/mpeg")
                if sample.api == "speech"
                else it.answer(sample.api, "Hello", sample.members)
            )
        )
        targets = [
            mock.target(PROVIDERS.get(api, "openai"), name=api, model=f"{api}-*")
            for api in sorted({it.api for it in SAMPLES})
        ]
        sent = {}
        for is_priced in (True, False):
            price = TEXT | (
                {"search": 0.01, "units": MEDIA | COUNTED, "tiers": TIERS} if is_priced else {"units": MEDIA}
            )
            self.serve(ai(*targets, models={"*": {"price": price}, "responses-*": {"chatTools": "effortNone"}}))
            for n, sample in enumerate(SAMPLES):
                ways = [(sample.api.replace("converse", "messages"), False)]
                if is_priced and sample.api in USAGE:
                    # Other formats cannot carry the output of all server tools.
                    translated = (
                        []
                        if {"output", "content"} & set(sample.members)
                        else ["gemini" if sample.api == "chat" else "chat"]
                    )
                    ways = itertools.product([ways[0][0], *translated], (False, True))
                for client, streams in ways:
                    model = f"{sample.api}-{n}-{client}-{streams}-{is_priced}"
                    answer, sent[model] = self.send(client, model, streams), (sample, is_priced)
                    self.assertEqual(answer.status, 200, (model, answer.raw))
        report = self.rows(model, "model,providerModel,tier,unit")
        for model, (sample, is_priced) in sent.items():
            with self.subTest(model, members=sample.members):
                rows = [row for row in report if row["model"] == model]
                has_count = "input" in str(sample.charges)
                if not has_count:
                    # Estimated tokens count against token limits, and cost nothing if the real unit has a price.
                    rows = [row for row in rows if row["unit"] not in TEXT or (is_priced and row["cost"])]
                charges = {}
                for row in rows:
                    name = f"{row['providerModel']}/{row['unit']}".removeprefix(f"{model}/")
                    charges[name] = row["amount"], None if row["unpricedRequests"] else row["cost"]
                self.assertEqual(charges, expected(sample, is_priced))
                self.assertEqual(
                    {(row["tier"], row["estimatedRequests"]) for row in rows},
                    {(sample.tier, not (has_count or is_priced))},
                )

    def test_list_prices_cover_aliases_and_other_endpoints(self):
        mock = Mock(
            lambda it: (
                it.send(b"Hello", "text/plain")
                if "/audio/" in it.path
                else it.answer("chat", "Hello", {"usage": USAGE["chat"]})
            )
        )
        self.serve(ai(mock.target("openai")), COST_LIMIT)
        total = 0
        for send, dollars in [
            (lambda: self.ask({"input": "Hi"}, "/v1/moderations"), 0),
            (lambda: self.ask({"model": "omni-moderation-latest", "input": "Hi"}, "/v1/moderations"), 0),
            (lambda: self.ask(said(model="gpt-5.1-chat-latest")), 0.00225),
            # The mock does not confirm the tier.
            (lambda: self.ask(said(model="gpt-5.1", service_tier="flex")), 0.00225),
            (lambda: self.ask(said(model="gpt-5.1", service_tier="priority")), 0.0045),
            (lambda: self.send("speech", "tts-1"), 0.000075),
            (lambda: self.send("audio", "whisper-1", audio=bytes(150_000)), 0.001),
        ]:
            self.assertEqual(send().status, 200)
            total += dollars
            eventually(lambda total=total: abs(self.used() - total) < 1e-8)

    def test_seconds_count_against_a_token_quota(self):
        mock = Mock(lambda it: it.answer("audio", "", {"usage": {"type": "duration", "seconds": 60}}))
        self.serve(ai(mock.target("openai")), {"ai-quota": {"totalTokenLimit": {"limit": 1000}}})
        self.assertEqual([self.send("audio", "whisper-1").status for _ in range(3)], [200, 200, 429])

    def test_a_plain_service_counts_failed_responses_and_arrays(self):
        mock = Mock(lambda it: it.send(json.dumps(sent).encode()))
        service = {"loadBalancer": {"servers": [{"url": mock.target("gemini")["baseUrl"]}]}}
        usage = {"usageMetadata": USAGE["gemini"]}
        failed = {"candidates": [{"finishReason": "MALFORMED_FUNCTION_CALL"}], **usage}
        for sent in (failed, [response("gemini", "Hello", usage)]):
            self.serve(service, {"ai-quota": {"totalTokenLimit": {"limit": 100_000}}})
            self.assertEqual(self.send("gemini", "m").json, sent)
            eventually(lambda: self.used() == 1100)

    def test_a_cost_limit_rejects_choices_without_a_price(self):
        mock = Mock(lambda it: it.send(b"{}", status=500))
        self.serve(
            ai(
                mock.target("openai", providerModel="gpt-4o"),
                mock.target("anthropic", providerModel="claude-haiku-4-5"),
            ),
            COST_LIMIT,
        )
        advisor = {"type": "advisor_20260301", "name": "advisor", "model": "unheard-of"}
        for api, choice, named in [
            ("chat", {"service_tier": "ultrafast"}, "the tier `ultrafast`"),
            ("messages", {"speed": "fast"}, "the tier `fast`"),
            ("messages", {"tools": [advisor]}, "the model `unheard-of`"),
        ]:
            path, body = request(api, "m", **choice)
            answer = self.ask(body, path)
            self.assertEqual(answer.status, 400, answer.raw)
            self.assertIn(named, answer.json["error"]["message"])
        self.refused("unknown unit `seconds`", ai(mock.target("openai", price={"units": {"seconds": 1}})))

    def test_openrouter_reports_the_cost_of_a_model_without_a_price(self):
        usage = USAGE["chat"] | {"cost": 0.01, "is_byok": True, "cost_details": {"upstream_inference_cost": 0.2}}
        mock = Mock(lambda it: it.answer("chat", "Hello", {"model": "maker/second", "usage": usage}))
        self.serve(ai(mock.target("openrouter", providerModel="maker/first", price={"input": 1})))
        self.assertEqual(self.ask(said(model="routed", models=["maker/second"])).status, 200)
        (row,) = (row for row in self.rows("routed", "model,providerModel") if row["model"] == "routed")
        self.assertEqual((row["providerModel"], row["cost"], row["unpricedRequests"]), ("maker/second", 0.21, 0))


if __name__ == "__main__":
    unittest.main()
