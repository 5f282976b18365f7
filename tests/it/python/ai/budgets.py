"""Budgets on three peers."""
import http.client, unittest
from concurrent.futures import ThreadPoolExecutor

from harness import CHAT, Case, ai, begin, eventually, plain, said
from provider import Provider

quota = lambda limit, kind="totalTokenLimit", **more: {"ai-quota": {kind: {"limit": limit, "period": "1h"}, **more}}


class Budgets(Case):
    PEERS = 3

    def used(self, peer=0):
        return sum(one["used"] for one in self.api("GET", "ai", peer=peer).json["budgets"] if one["owner"].startswith(f"m{Case.serial}-"))

    def crowd(self, streams, kills):
        """Fifty clients ask until they are refused: the tokens that they got."""
        provider, got = Provider(words=400 if streams else 40, pause=0.02), [0] * 50
        self.serve(ai(provider.target()), quota(10_000))
        leader = self.peers[int(self.api("GET", "cluster").json["leader"][-1]) - 1]

        def client(n):
            while True:
                with begin(self.peers[n % 3].web, "POST", CHAT, said(stream=streams, max_tokens=400 if streams else 40)) as response:
                    if response.status != 200:
                        return self.assertEqual(response.status, 429, response.read())
                    got[n] += 12
                    for line in response:
                        got[n] += line.count(b"tok ")
                        last = line.strip() or last
                    if self.peers[n % 3] is not leader or not kills:
                        self.assertEqual(last, b"data: [DONE]" if streams else b"}")

        with ThreadPoolExecutor(50) as pool:
            clients = [pool.submit(client, n) for n in range(50)]
            if kills:
                eventually(lambda: sum(got) > 4000)
                leader.kill()
                self.addCleanup(self.start, leader)
        for n, one in enumerate(clients):
            if not (kills and self.peers[n % 3] is leader and isinstance(one.exception(), (OSError, http.client.HTTPException))):
                one.result()
        print(f"streams: {streams}, leader killed: {kills}: {sum(got)} of 10000 tokens")
        self.assertTrue(7000 < sum(got) < 10_200, sum(got))

    def test_fifty_streams_stay_within_the_quota(self):
        self.crowd(streams=True, kills=False)

    def test_fifty_streams_stay_within_the_quota_when_the_leader_dies(self):
        self.crowd(streams=True, kills=True)

    def test_fifty_whole_answers_at_a_time_stay_within_the_quota(self):
        self.crowd(streams=False, kills=False)

    def test_each_measure_is_settled_with_the_real_usage(self):
        provider, price = Provider(input=1000, cached=400, output=300), {"input": 1000, "cachedInput": 100, "output": 2000}
        for service, limit, used in [
            (plain(provider), quota(9000), 1300), (plain(provider), quota(9000, "inputTokenLimit"), 1000), (plain(provider), quota(9000, "outputTokenLimit"), 300),
            (ai(provider.target("anthropic", model="m", price=price)), quota(9, "costLimit"), 1.24), (plain(provider), quota(9, "costLimit", prices={"m*": price}), 1.24),
        ]:
            self.serve(service, limit)
            self.ask(peer=1)
            self.assertNotIn(b"usage", self.ask(said(stream=True), peer=2).raw)
            eventually(lambda: self.used() == 2 * used)
        self.assertEqual(self.ask(said(model="x")).json["error"]["code"], "model_without_price")
        self.serve(plain(Provider(reply=lambda _: ({}, {"spent": [5, 6]}))), {"ai-quota": {"totalTokenLimit": {"limit": 999, "jsonQuery": ".spent[]"}}})
        self.assertEqual(self.ask({"text": "Hi"}, "/own").headers["x-ratelimit-remaining-tokens"], "988")

    def test_refusals_tell_sdks_whether_to_wait(self):
        import openai
        provider = Provider(output=500)
        self.serve(ai(provider.target()), quota(500, sourceCriterion={"requestHeaderName": "X-Team"}))
        self.assertIn(b"prompt alone", self.ask(said("word " * 500)).raw)
        self.ask()
        with self.assertRaises(openai.RateLimitError) as raised:
            self.openai(2).chat.completions.create(**said())
        headers = raised.exception.response.headers
        self.assertEqual((raised.exception.code, headers["x-should-retry"], int(headers["retry-after"]) > 3000), ("insufficient_quota", "false", True))
        self.assertEqual(self.ask(path="/v1/messages", peer=1).json["error"]["type"], "rate_limit_error")
        self.assertEqual((self.ask(headers={"X-Team": "other"}).status, len(provider.requests)), (200, 2))
        self.serve(ai(provider.target()), {"ai-rate-limit": {"totalTokenLimit": {"limit": 100, "period": "1s"}}})
        self.assertEqual([self.ask().status, self.ask().status], [200, 429])
        self.assertEqual(self.openai(2).chat.completions.create(**said()).model, "served")

    def test_an_answer_ends_properly_where_the_budget_does(self):
        provider = Provider(words=400, stop="length")
        for way, answer in self.answers().items():
            self.serve(ai(provider.target("anthropic")), quota(100, "outputTokenLimit"))
            _, text, _, stop, (_, _, output) = answer()
            self.assertEqual((stop, output, text.count("tok") in (99, 100)), ("length", 100, True), way)

    def test_what_others_have_only_reserved_is_waited_for(self):
        provider = Provider(words=100, pause=0.02, delay=0.5)
        self.serve(ai(provider.target()), quota(8000))
        with begin(self.peers[0].web, "POST", CHAT, said(stream=True)) as stream, ThreadPoolExecutor() as pool:
            wholes = pool.map(lambda peer: self.ask(said(max_tokens=8192), peer=peer).text.count("tok"), range(3))
            self.assertEqual([stream.read().count(b"tok "), *wholes], [100] * 4)
        eventually(lambda: self.used(1) == 4 * 112)

    def test_a_bucket_refills_behind_a_stream(self):
        self.serve(ai(Provider(words=300, pause=0.01).target()), {"ai-rate-limit": {"totalTokenLimit": {"limit": 200, "period": "1s"}}})
        self.assertEqual(self.ask(said(stream=True)).text.count("tok"), 300)

    def test_nothing_that_a_client_says_gets_around_a_budget(self):
        provider = Provider(words=4000)
        self.serve(plain(provider), quota(2000, "outputTokenLimit"))
        self.assertEqual((self.ask({"model": "m", "background": True}, "/v1/responses").status, self.ask().text.count("tok")), (400, 2000))
        fixed = {"chat-completion": {"model": "big", "allowParamsOverride": False, "params": {"maxTokens": 3000}}}
        self.serve(plain(provider), quota(100, "outputTokenLimit"), fixed)
        self.assertEqual(self.ask(said(max_tokens=1)).text.count("tok"), 100)
        self.serve(plain(provider), quota(9, "costLimit", prices={"m": {"output": 1}, "big": {"output": 1000}}), fixed)
        self.assertEqual((self.ask().status, self.used()), (200, 3))
        events = b'data: {"choices":[{"index":0,"delta":{},"finish_reason":"stop"}]}\n\n' + b'data: {"choices":[{"index":1,"delta":{"content":"tok "}}]}\n\n' * 500
        self.serve(plain(Provider(reply=lambda _: ({"Content-Type": "text/event-stream"}, events))), quota(100, "outputTokenLimit"))
        self.assertEqual(self.ask(said(n=2, stream=True)).text.count("tok"), 100)

    def test_a_lowered_limit_is_one_that_the_provider_takes(self):
        self.serve(plain(provider := Provider()), quota(5000, "outputTokenLimit"))
        self.ask(said(max_tokens=9000, thinking={"type": "enabled", "budget_tokens": 8000}), "/v1/messages")
        self.assertEqual((provider.last.body["max_tokens"], provider.last.body["thinking"]["budget_tokens"]), (5000, 2500))
        self.ask(said(max_completion_tokens=9000))
        self.assertEqual(provider.last.body, said(max_completion_tokens=4993))

    def test_a_default_does_not_replace_the_lowered_limit_of_a_client(self):
        self.serve(plain(provider := Provider()), quota(900, "outputTokenLimit"), {"chat-completion": {"params": {"maxTokens": 50}}})
        self.ask(said(max_tokens=2000))
        self.ask()
        self.assertEqual([seen.body["max_tokens"] for seen in provider.requests], [900, 50])

    def test_a_client_that_hangs_up_pays_and_a_failure_is_free(self):
        provider = Provider(status=400)
        self.serve(ai(provider.target()), quota(1000, "outputTokenLimit"), quota(1000, "inputTokenLimit"))
        self.assertEqual((self.ask().status, self.used()), (400, 0))
        provider.does(words=99, fault="silence", after=41)
        with begin(self.peers[0].web, "POST", CHAT, said(stream=True)) as response:
            for _ in range(2 * 41):
                response.readline()
        eventually(lambda: 50 < self.used(1) < 80)

    def test_a_quota_outlives_a_restart_of_all_peers_and_waits_for_a_majority(self):
        self.serve(ai(Provider(output=500).target()), quota(500, onNoQuorum="deny", sourceCriterion={"requestHeaderName": "X-Team"}))
        self.ask()
        # A checkpoint may have been on its way.
        for team in "ab":
            before = self.api("GET", "cluster").json["revision"]
            self.ask(headers={"X-Team": team})
            eventually(lambda: self.api("GET", "cluster").json["revision"] > before)
        for peer in self.peers[1:]:
            peer.kill()
        self.assertEqual(self.ask(headers={"X-Team": "new"}).status, 503)
        self.peers[0].kill()
        self.start(*self.peers)
        self.assertEqual([self.ask(peer=2).status, self.ask(headers={"X-Team": "new"}).status], [429, 200])


unittest.main()
