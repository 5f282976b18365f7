"""In a seeded run on three peers, the providers' own invoice, the budget and the report agree.

The mock has its own price list and its own count of tokens. `SEED` in the environment chooses another run.
"""

import http.client
import json
import os
import random
import re
import threading
import time
import unittest
from collections import Counter
from contextlib import closing, suppress
from types import SimpleNamespace

from billing import Mock, request
from harness import Case, ai, eventually

SEED, REQUESTS = int(os.environ.get("SEED", "1")), 70
GPT, OPUS, ADVISOR, GEMINI, SPARE = "gpt-5.4", "claude-opus-5", "claude-fable-5", "gemini-3.5-flash", "gpt-4.1"
# Dollars for a million tokens of input, cached input and output, and for one web search.
PRICES = {
    GPT: (2.5, 0.25, 15, 0.01),
    OPUS: (5, 0.5, 25, 0.01),
    ADVISOR: (10, 1, 50, 0),
    GEMINI: (1.5, 0.15, 9, 0.014),
    SPARE: (2, 0.5, 8, 0),
}
FACTORS = {
    (GPT, "priority"): 2,
    (GPT, "flex"): 0.5,
    (OPUS, "fast"): 2,
    (GEMINI, "priority"): 1.8,
    (GEMINI, "flex"): 0.5,
}
FILE_SEARCH = 0.0025
NATIVE = {"chat": "openai", "responses": "openai", "messages": "anthropic", "gemini": "gemini"}
# What happens at the first target. The last three end before the provider's count.
FATES = {"answered": 75, "overloaded": 8, "failed after work": 5, "left stream": 5, "left early": 4, "broken stream": 3}
UNCOUNTED = list(FATES)[-3:]
WORDS = ["a", "an", "the", "cat", "dog", "ran", "home", "today"]
TOOLS = {
    "responses": [{"type": "web_search"}, {"type": "file_search"}],
    "messages": [
        {"type": "web_search_20250305", "name": "web_search"},
        {"type": "advisor_20260301", "name": "advisor", "model": ADVISOR},
    ],
    "gemini": [{"googleSearch": {}}],
}


def plan(rng, number):
    (fate,), client = rng.choices(list(FATES), FATES.values()), rng.choice(list(NATIVE))
    provider = (
        "gemini" if fate == "failed after work" else rng.choice([NATIVE[client], rng.choice(list(NATIVE.values()))])
    )
    more = {}
    if provider == NATIVE[client] and fate not in ("overloaded", "failed after work"):
        if rng.random() < 0.6:
            tier = rng.choice(["priority", "flex"])
            more |= {"openai": {"service_tier": tier}, "anthropic": {"speed": "fast"}, "gemini": {"serviceTier": tier}}[
                provider
            ]
        if client in TOOLS and rng.random() < 0.6 and (fate == "answered" or client == "responses"):
            more["tools"] = TOOLS[client]
    streams = "stream" in fate or (fate in ("answered", "overloaded") and rng.random() < 0.5)
    prompt, text = (" ".join(rng.choices(WORDS, k=rng.randint(*span))) for span in ((1000, 3000), (50, 300)))
    path, body = request(client, provider, f"job-{number} {prompt}", streams, **more)
    return SimpleNamespace(
        fate=fate, path=path, body=body, text=f"{text} END", rng=random.Random(rng.random()), arrived=threading.Event()
    )


class Providers:
    def __init__(self, jobs):
        self.jobs, self.invoice, self.uncounted, self.seen = jobs, Counter(), Counter(), set()

    def charge(self, model, tier, *amounts):
        """Charges for input, cached input, output and searches."""
        *tokens, searches = (amount * price for amount, price in zip(amounts, PRICES[model], strict=True))
        self.invoice[model, tier] += sum(tokens) / 1e6 * FACTORS.get((model, tier), 1) + searches

    def respond(self, handler):
        body, (number, prompt) = handler.body, re.search(rb'job-(\d+)([^"]*)', handler.raw).groups()
        job, model = self.jobs[int(number)], body.get("model", GEMINI)
        api = next(api for api in NATIVE if api in handler.path)
        fate, rng = "answered" if model == SPARE else job.fate, job.rng
        self.seen.add(fate)
        if fate == "overloaded":
            return handler.send(b'{"error": {"message": "overloaded"}}', status=503)
        tier = body.get("service_tier") or body.get("serviceTier") or body.get("speed") or "standard"
        if fate == "answered" and tier == "priority" and rng.random() < 0.3:
            tier = "standard"
        tokens, output = len(prompt.split()), 0 if fate == "left early" else len(job.text.split())
        cached = rng.choice([0, 512]) if fate == "answered" else 0
        searches = rng.randint(1, 3) if "tools" in body and output else 0
        self.charge(model, tier, tokens - cached, cached, output, searches)
        self.uncounted[model, tier] += fate in UNCOUNTED
        self.seen |= {f"{api} tools"} if searches else set()
        members = getattr(self, api)(
            SimpleNamespace(model=model, tier=tier, input=tokens, cached=cached, output=output, searches=searches)
        )
        if fate == "failed after work":
            handler.send(json.dumps({**members, "candidates": [{"finishReason": "MALFORMED_FUNCTION_CALL"}]}).encode())
        elif fate != "left early":
            handler.answer(api, job.text, members, ends=fate == "answered")
        job.arrived.set()
        if fate.startswith("left"):
            with suppress(OSError):
                handler.rfile.read()
        return None

    def chat(self, run):
        usage = {
            "prompt_tokens": run.input,
            "completion_tokens": run.output,
            "prompt_tokens_details": {"cached_tokens": run.cached},
        }
        return {"model": run.model, "service_tier": run.tier.replace("standard", "default"), "usage": usage}

    def responses(self, run):
        self.invoice[run.model, run.tier] += run.searches * FILE_SEARCH
        usage = {
            "input_tokens": run.input,
            "output_tokens": run.output,
            "input_tokens_details": {"cached_tokens": run.cached},
        }
        return self.chat(run) | {
            "usage": usage,
            "output": [{"type": "web_search_call"}, {"type": "file_search_call"}] * run.searches,
        }

    def messages(self, run):
        usage = {
            "input_tokens": run.input - run.cached,
            "cache_read_input_tokens": run.cached,
            "output_tokens": run.output,
        }
        if run.searches:
            self.charge(ADVISOR, "standard", run.input, 0, 400, 0)
            self.charge(run.model, run.tier, 5000, 0, 200, 0)
            advice = {"type": "advisor_message", "model": ADVISOR, "input_tokens": run.input, "output_tokens": 400}
            iterations = [
                {"type": "compaction", "input_tokens": 5000, "output_tokens": 200},
                advice,
                {"type": "message", **usage},
            ]
            usage |= {"iterations": iterations, "server_tool_use": {"web_search_requests": run.searches}}
        return {"model": run.model, "usage": usage | {"speed": run.tier}}

    def gemini(self, run):
        usage = {
            "promptTokenCount": run.input,
            "cachedContentTokenCount": run.cached,
            "candidatesTokenCount": run.output,
            "serviceTier": run.tier,
        }
        return {
            "modelVersion": run.model,
            "usageMetadata": usage,
            "groundingMetadata": {"webSearchQueries": list("abc"[: run.searches])},
        }


class Invoice(Case):
    PEERS = 3

    def run_job(self, job, peer):
        with closing(http.client.HTTPConnection(peer.web, timeout=60)) as connection:
            connection.request("POST", job.path, json.dumps(job.body), {"Content-Type": "application/json"})
            if job.fate == "left early":
                self.assertTrue(job.arrived.wait(60))
                return
            with connection.getresponse() as response:
                self.assertEqual(response.status, 200, response.status != 200 and (job.fate, job.path, response.read()))
                self.assertTrue(any(b"END" in line for line in response), (job.fate, job.path))
                if job.fate != "left stream":
                    response.read()

    def compare(self, providers):
        rows = {
            (row["providerModel"], row["tier"]): row
            for row in self.api("GET", "ai/usage?by=providerModel,tier", peer=1).json["rows"]
        }
        self.assertEqual(
            {name: row["estimatedRequests"] for name, row in rows.items()},
            {name: providers.uncounted[name] for name in providers.invoice},
        )
        for name, row in rows.items():
            self.assertEqual(row["unpricedRequests"], 0, name)
            self.assertAlmostEqual(
                row["cost"],
                providers.invoice[name],
                delta=row["cost"] * 0.05 if row["estimatedRequests"] else 1e-6,
                msg=name,
            )
        invoice, report = providers.invoice.total(), sum(row["cost"] for row in rows.values())
        self.assertAlmostEqual(report, invoice, delta=invoice / 100)
        for peer in range(self.PEERS):
            self.assertAlmostEqual(
                sum(it["used"] for it in self.api("GET", "ai", peer=peer).json["budgets"]), report, delta=1e-6
            )
        print(f"invoice {invoice:.6f}, report and budget {report:.6f}, {providers.uncounted.total()} estimates")

    def test_invoice_budget_and_report_agree(self):
        rng = random.Random(SEED)
        providers = Providers([plan(rng, number) for number in range(REQUESTS)])
        mock = Mock(providers.respond)
        models = {"openai": GPT, "anthropic": OPUS, "gemini": GEMINI}
        targets = [mock.target(name, name=name, model=name, providerModel=model) for name, model in models.items()]
        spare = mock.target("openai", name="spare", providerModel=SPARE)
        self.serve(ai(*targets, spare, retries=0, cooldown="0s"), {"ai-quota": {"costLimit": {"limit": 1000}}})
        for job in providers.jobs:
            self.run_job(job, rng.choice(self.peers))
        self.assertEqual(providers.seen, {*FATES, *(f"{api} tools" for api in TOOLS)})
        self.assertLessEqual({"priority", "flex", "fast"}, {tier for _, tier in providers.invoice})

        def agrees():
            time.sleep(0.3)
            with suppress(AssertionError):
                self.compare(providers)
                return True
            return False

        try:
            eventually(agrees)
        except AssertionError:
            self.compare(providers)


if __name__ == "__main__":
    unittest.main()
