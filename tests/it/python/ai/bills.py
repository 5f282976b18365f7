"""Budget, report, access log and metrics show the same bills, and rate limits leave responses whole."""

import http.client
import json
import time
import unittest

from harness import CHAT, Case, ai, begin, call, eventually, plain, said
from kit.needs import needs
from provider import Provider

# A token of input costs 0.001, and one of output 0.002: the usual response costs 0.026.
PRICE = {"input": 1000, "output": 2000}


def rate(limit, period="1h", kind="totalTokenLimit"):
    return {kind: {"limit": limit, "period": period}}


def cost_quota(**more):
    return {"ai-quota": {"costLimit": {"limit": 1000}, **more}}


class Bills(Case):
    STARTUP = {"accessLog": {"format": "json"}, "metrics": {"prometheus": {}}}

    def serve_key(self, name, service, *plugins):
        self.serve(service, {"api-key": {}}, *plugins)
        return self.api("POST", "ai/keys?wait=all", {"name": name, "quota": rate(10**6)}).json["key"]

    def logged(self, name):
        lines = eventually(lambda: [it for it in self.peers[0].log().splitlines() if f'"AIKey":"{name}"' in it])
        return json.loads(lines[0])

    def rows(self, name, query=""):
        return [row for row in self.api("GET", f"ai/usage?{query}").json["rows"] if row["key"] == name]

    def unpriced(self):
        return b"ai_unpriced" in self.api("GET", "problems").raw

    def hang_up(self, provider, key, body):
        client = http.client.HTTPConnection(self.peers[0].web)
        client.request("POST", CHAT, json.dumps(body), {"Authorization": f"Bearer {key}"})
        eventually(lambda: provider.requests)
        client.close()

    def assert_everywhere(self, name, cost, estimated):
        rows, line = eventually(lambda: self.rows(name)), self.logged(name)
        budgets = self.api("GET", "ai").json["budgets"]
        metrics = call(self.peers[0].api, "GET", "/metrics").raw.decode().splitlines()

        def metric(family):
            prefix = f'pontoon_ai_{family}_total{{key="{name}"'
            return sum(float(it.split()[-1]) for it in metrics if it.startswith(prefix))

        costs = [sum(row["cost"] for row in rows), line["AICost"], metric("cost")]
        costs.append(sum(it["used"] for it in budgets if it["source"] == f"key {name}"))
        self.assertEqual([round(it, 6) for it in costs], [round(cost, 6)] * 4, name)
        marks = [sum(row["estimatedRequests"] for row in rows), line["AIEstimatedCalls"], metric("estimated_calls")]
        self.assertEqual(marks, [estimated] * 3, name)

    def test_every_kind_of_attempt_costs_the_same_everywhere(self):
        good, own, expected = Provider(), cost_quota(prices={"m": PRICE}), {}
        judge = {"endpoint": Provider(text="unsafe").url + CHAT, "model": "judge", "price": PRICE}
        blocks = {"blockConditions": [{"condition": 'Contains("unsafe")'}]}
        embedder = {"ollama": {"baseUrl": good.url, "model": "embedder", "price": PRICE}}
        for kind, service, inner in [
            ("ai", lambda provider: ai(provider.target()), []),
            ("balancer", plain, []),
            ("completion", plain, [{"chat-completion": {}}]),
        ]:
            for what, body, plugins, cost in [
                ("whole", said(), [], 0.026),
                ("stream", said(stream=True), [], 0.026),
                ("blocked", said(), [{"llm-guard": {**judge, "request": blocks}}], 0.026),
                ("withheld", said(), [{"llm-guard": {**judge, "response": blocks}}], 0.052),
                ("cached", said(), [{"semantic-cache": {"vectorizer": embedder}}], 0.038),
            ]:
                key = self.serve_key(f"{kind}-{what}", service(good), own, *inner, *plugins)
                self.ask(body, key=key)
                if what == "cached":
                    self.assertEqual(self.ask(body, key=key).headers["x-cache-status"], "Hit")
                expected[f"{kind}-{what}"] = cost, 0
            slow = Provider(delay=60)
            self.hang_up(slow, self.serve_key(f"{kind}-gone", service(slow), own, *inner), said())
            expected[f"{kind}-gone"] = 0.016, 1
        late = ai(Provider(delay=60).target(price=PRICE), timeout="100ms", retries=0)
        self.assertEqual(self.ask(key=self.serve_key("late", late, cost_quota())).status, 504)
        stating = plain(Provider(reply=lambda _: ({}, {"fee": 0.5, "tokens": 70})))
        queries = {
            "costLimit": {"limit": 1000, "jsonQuery": ".fee"},
            "prices": {"m": PRICE},
        }
        counting = {"totalTokenLimit": {"limit": 9000, "jsonQuery": ".tokens"}, "sourceCriterion": {"global": True}}
        self.ask(path="/own", key=self.serve_key("stated", stating, {"ai-quota": queries}, {"ai-quota": counting}))
        expected |= {"late": (0.016, 1), "stated": (0.5, 0)}
        (row,) = eventually(lambda: self.rows("stated"))
        self.assertEqual(row["inputTokens"] + row["outputTokens"], 70)
        for name, (cost, estimated) in expected.items():
            self.assert_everywhere(name, cost, estimated)
        items = [(row["unit"], row["amount"], row["cost"]) for row in self.rows("ai-whole", "by=key,unit")]
        self.assertEqual(items, [("input", 12, 0.012), ("output", 7, 0.014)])
        self.assertRegex(self.command("ai", "usage", "--by", "key"), r"late .* ~0.016 ")

    def test_use_without_a_price_is_marked_and_is_a_problem_until_it_has_one(self):
        local = Provider().target("ollama", providerModel="llama")
        document = self.document(ai(Provider(status=503).target(price=PRICE), local), {"api-key": {}}, cost_quota())
        self.put(document)
        key = self.command("ai", "key", "create", "local")
        self.assertEqual(self.ask(key=key).status, 200)
        line = self.logged("local")
        self.assertEqual((line.get("AICost"), line["AIUnpricedCalls"]), (None, 1))
        eventually(self.unpriced)
        local["price"] = {}
        self.put(document)
        self.ask(key=self.command("ai", "key", "create", "free"))
        eventually(lambda: not self.unpriced())
        batches = plain(Provider(reply=lambda _: ({}, {"id": "batch_1"})))
        self.ask({"input_file_id": "file-1"}, "/v1/batches", key=self.serve_key("batch", batches, cost_quota()))
        (row,) = eventually(lambda: self.rows("batch"))
        self.assertEqual((row["tier"], row["unpricedRequests"]), ("batch", 1))
        eventually(self.unpriced)
        (row,) = self.rows("local")
        self.assertEqual((row["model"], row["providerModel"], row["unpricedRequests"]), ("m", "served", 1))
        lines = self.command("ai", "usage", "--by", "key", "--csv").splitlines()
        self.assertLessEqual({'"local",1,12,0,7,,1,0', '"free",1,12,0,7,0,0,0'}, set(lines))
        self.assertRegex(self.command("ai", "usage"), r"local +m +served .* unpriced ")


class RateLimits(Case):
    def test_no_bucket_shortens_a_response(self):
        provider = Provider(words=150)
        service = ai(provider.target(price=PRICE))
        for limit in [rate(100), rate(100, kind="outputTokenLimit"), rate(0.2, kind="costLimit")]:
            for owner, more in [
                ("key", {"max_tokens": 4000}),
                ("team", {"stream": True}),
                ("middleware", {}),
                ("middleware", {"stream": True, "max_tokens": 4000}),
            ]:
                name = f"n{Case.serial}"
                teams = {name: {"rateLimit": limit if owner == "team" else rate(10**6)}}
                limiters = [{"ai-rate-limit": limit}] if owner == "middleware" else []
                self.serve(service, {"api-key": {"teams": teams}}, *limiters)
                options = {"name": name, "team": name, "rateLimit": limit if owner == "key" else {}}
                key = self.api("POST", "ai/keys?wait=all", options).json["key"]
                whole, second = (self.ask(said(**more), key=key) for _ in range(2))
                seen = whole.text.count("tok"), provider.last.body.get("max_tokens"), second.status
                self.assertEqual(seen, (150, more.get("max_tokens"), 429), (limit, owner))
                self.assertGreater(int(second.headers["retry-after"]), 1800, "the debt is repaid first")

    def test_retry_after_covers_the_slowest_limit_and_is_absent_if_waiting_is_useless(self):
        limits = rate(100, "10m", "inputTokenLimit") | rate(100, "1h", "outputTokenLimit")
        self.serve(plain(Provider(input=200, output=200)), {"ai-rate-limit": limits})
        self.ask()
        self.assertAlmostEqual(int(self.ask(said(max_tokens=10)).headers["retry-after"]), 3960, delta=60)
        large = self.ask(said("word " * 100))
        advice = large.headers["retry-after"], large.headers["x-should-retry"]
        self.assertEqual((large.status, *advice), (429, None, "false"))

    def test_the_end_of_a_quota_is_announced(self):
        for streams in (False, True):
            self.serve(ai(Provider(words=200).target()), {"ai-quota": rate(110, kind="outputTokenLimit")})
            whole, cut = (self.ask(said(max_tokens=tokens, stream=streams)) for tokens in (10, 200))
            self.assertEqual([it.headers["x-ai-output-limit"] for it in (whole, cut)], [None, "100"])
            self.assertEqual((cut.text.count("tok"), b"a quota is spent" in cut.raw), (100, streams))


class Cluster(Case):
    PEERS = 3

    def test_one_peers_retry_after_holds_at_the_others(self):
        self.serve(ai(Provider(words=100, input=1900).target()), {"ai-rate-limit": rate(1000, "1s")})
        for peer in range(3):
            body = said(stream=peer == 1, max_tokens=5000)
            while (response := self.ask(body, peer=peer)).status == 200:
                self.assertEqual(response.text.count("tok"), 100)
            self.assertEqual(response.status, 429)
            time.sleep(int(response.headers["retry-after"]))
            self.assertEqual(self.ask(body, peer=(peer + 1) % 3).text.count("tok"), 100)


@needs("time")
class LostQuorum(Case):
    PEERS = 3

    def test_a_stream_ends_with_an_error_instead_of_length(self):
        quota = {"ai-quota": {**rate(10**6, kind="outputTokenLimit"), "onNoQuorum": "deny"}}
        self.serve(ai(Provider(words=20_000, pause=0.003).target()), quota)
        with begin(self.peers[0].web, "POST", CHAT, said(stream=True)) as stream:
            for peer in self.peers[1:]:
                peer.kill()
            self.assertIn(b'"budget_unavailable"', stream.read().strip().splitlines()[-1])


if __name__ == "__main__":
    unittest.main()
