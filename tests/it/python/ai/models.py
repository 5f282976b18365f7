"""What a target does for each model: parameters, cooldown, accounts and streams that stay alive."""

import gzip
import json
import unittest

from harness import CHAT, Case, ai, begin, call, eventually, said
from provider import Provider

RESPONSES = "/v1/responses"


def thinks(pings):
    """A stream of Anthropic's with so many pings, 0.2 s apart, before its output."""

    class Thinking(Provider):
        def __init__(self, **plan):
            super().__init__(pause=0.2, text="Hi", **plan)

            class Handler(self.RequestHandlerClass):
                def stream(self, plan, events, seen):
                    super().stream(plan, [events[0], *[{"type": "ping"}] * pings, *events[1:]], seen)

            self.RequestHandlerClass = Handler

    return Thinking


class Models(Case):
    PEERS = 3

    def kept_alive(self, path, ping):
        self.serve(ai(thinks(20)().target("anthropic"), timeout="3s", keepAlive="300ms"))
        with begin(self.peers[0].web, "POST", path, said(stream=True, max_tokens=9)) as response:
            self.assertEqual((response.status, response.readline()), (200, ping))
            rest = response.read()
        self.assertGreater(rest.count(ping), 3)
        self.assertIn(b'"Hi"', rest)

    def test_a_stream_that_thinks_is_kept_alive_and_outlasts_the_timeout(self):
        self.kept_alive(CHAT, b": keep-alive\n")

    def test_a_stream_that_thinks_is_kept_alive_in_the_messages_format(self):
        self.kept_alive("/v1/messages", b"event: ping\n")

    def test_fallback_goes_on_behind_a_keep_alive_and_the_last_failure_is_an_event(self):
        first, second = thinks(5)(fault="error", after=1), Provider(text="the second")
        self.serve(ai(first.target("anthropic"), second.target(), keepAlive="200ms", cooldown="0s", retries=0))
        self.assertEqual(self.ask(said(stream=True)).text, "the second")
        second.does(status=400, message="no such role")
        response = self.ask(said(stream=True))
        self.assertEqual((response.status, response.events[-1]["error"]["message"]), (200, "no such role"))

    def test_one_failure_begins_a_cooldown_only_with_retry_after_and_only_for_its_model(self):
        first, second, pause = Provider(), Provider(), {"Retry-After": "500"}
        for status, headers in [(401, {}), (403, {}), (429, {}), (429, pause)]:
            first.does(status=status, times=1, headers=headers)
            self.serve(ai(first.target(name="first"), second.target(name="second")))
            asked = [self.ask(said(model=model)).headers["x-ai-target"] for model in ("a", "a", "b")]
            self.assertEqual(asked, ["second", "second" if headers else "first", "first"])

    def test_a_conversation_stays_on_its_account_at_any_peer(self):
        from strict import Strict

        self.serve(ai(*(Strict("openai").target("gpt-5-mini", weight=1) for _ in range(2))))
        for _ in range(12):
            first = self.ask({"model": "m", "input": "Hi", "stream": True}, RESPONSES).events[-1]["response"]["id"]
            second = self.ask({"model": "m", "input": "More", "previous_response_id": first}, RESPONSES, peer=1)
            self.assertEqual(second.status, 200, second.raw)
            self.assertEqual(call(self.peers[2].web, "GET", f"{RESPONSES}/{first}").json, {"id": first})

    def test_translated_items_are_found_at_any_peer_by_their_key_alone(self):
        provider = Provider(text="My name is Ada.")
        keys = [self.command("ai", "key", "create", name) for name in ("owner", "stranger")]
        self.serve(ai(provider.target("anthropic")), {"api-key": {}})
        item = self.ask({"model": "m", "input": "Who?"}, RESPONSES, key=keys[0]).json["output"][0]["id"]
        again = {"model": "m", "input": [{"type": "item_reference", "id": item}, {"role": "user", "content": "Who?"}]}
        self.assertEqual(self.ask(again, RESPONSES, peer=1, key=keys[0]).status, 200)
        self.assertIn(b"Ada", provider.last.raw)
        self.assertIn(b"store: false", self.ask(again, RESPONSES, key=keys[1]).raw)

    def test_the_table_and_parameters_can_be_overridden(self):
        provider, parameters = Provider(), {"drop": ["seed"], "set": {"service_tier": "flex"}, "max": {"top_p": 0.5}}
        target = provider.target("azure", providerModel="prod", baseModel="gpt-4o", parameters=parameters)
        self.serve(ai(target, models={"gpt-4*": {"maxOutputTokens": 77}}))
        self.ask(said(seed=1, top_p=1, max_tokens=500, reasoning_effort="low"))
        self.assertEqual(provider.last.body, said(model="prod", top_p=0.5, max_tokens=77, service_tier="flex"))
        self.refused("withoutReasoning", ai(target, models={"a": {"sampling": "some"}}))

    def test_what_a_provider_offers_or_limits_beside_its_format(self):
        provider = Provider(reply=lambda _: ({}, {"input_tokens": 54321}))
        self.serve(ai(provider.target("anthropic", headers={"anthropic-beta": "ours", "X-Key": "Bearer long-secret"})))
        counted = self.ask(path="/v1/messages/count_tokens", headers={"anthropic-beta": "theirs, ours"})
        self.assertEqual(
            (counted.json["input_tokens"], provider.last.headers["anthropic-beta"]), (54321, "ours,theirs")
        )
        provider.does(status=400, message="long-secret is wrong")
        packed = self.ask(gzip.compress(json.dumps(said()).encode()), headers={"Content-Encoding": "gzip"})
        self.assertEqual(packed.json["error"]["message"], "… is wrong")
        provider.does()
        self.serve(ai(provider.target("gemini")))
        vectors = self.ask({"model": "m", "input": ["text"] * 250}, "/v1/embeddings").json["data"]
        self.assertEqual(([one["index"] for one in vectors], len(provider.requests)), ([*range(250)], 3))
        provider.does(stop="abort", text="")
        self.assertEqual(self.ask().status, 502)

    def test_keys_expire_and_are_limited_to_models(self):
        self.serve(ai(Provider().target()), {"api-key": {}})
        old = self.command("ai", "key", "create", "old", "--expires", "2020-01-01")
        small = self.command("ai", "key", "create", "small", "--model", "mini-*", "--expires", "2999-01-01T00:00:00Z")
        self.assertEqual(self.ask(key=old).json["error"]["code"], "expired_api_key")
        statuses = [self.ask(said(model=model), key=small).status for model in ("mini-1", "large", "")]
        self.assertEqual(statuses, [200, 403, 403])
        self.assertEqual(self.ask({"model": "mini-1"}, "/v1/batches/batch_1/cancel", key=small).status, 403)
        gemini = {"model": "mini-1", "contents": [{"parts": [{"text": "Hi"}]}]}
        self.assertEqual(self.ask(gemini, "/v1beta/models/large:generateContent", key=small).status, 403)
        self.assertEqual(self.ask(said(model="mini-1"), key=small, headers={"X-Api-Key": "stale"}).status, 200)


class Spend(Case):
    PEERS, STARTUP = 3, {"accessLog": {"format": "json"}}

    def rows(self, by, peer=0):
        return self.api("GET", f"ai/usage?by={by}", peer=peer).json.get("rows", [])

    def test_spend_is_logged_limited_by_team_and_survives_a_restart(self):
        refusing = Provider(stop="refusal", text="", input=80_000, output=4_000)
        provider = Provider(input=200_000, output=25_000)
        targets = (
            refusing.target("anthropic", providerModel="claude-opus-4-8"),
            provider.target("openai", providerModel="gpt-4o"),
        )
        teams = {"search": {"quota": {"costLimit": {"limit": 2.5}}}}
        self.serve(ai(*targets), {"api-key": {"teams": teams}})
        keys = [self.command("ai", "key", "create", name, "--team", "search") for name in ("ann", "bob")]
        for peer, key in enumerate(keys):
            self.assertEqual(self.ask(said(model="=1+1", stream=bool(peer)), peer=peer, key=key).status, 200)
            line = eventually(lambda peer=peer: [it for it in self.peers[peer].log().splitlines() if '"AICost"' in it])
            fields = [json.loads(line[0])[f"AI{name}"] for name in ("Model", "Team", "InputTokens", "Cost")]
            self.assertEqual(fields, ["=1+1", "search", 280_000, 1.25])
        eventually(lambda: [it["used"] for it in self.api("GET", "ai", peer=2).json["budgets"]] == [2.5])
        self.assertEqual(self.ask(peer=2, key=keys[0]).status, 429)
        eventually(lambda: [row["cost"] for row in self.rows("team")] == [2.5])
        for peer in self.peers:
            peer.kill()
        self.start(*self.peers)
        self.assertEqual(
            [(row["key"], row["cost"]) for row in eventually(lambda: self.rows("key", 2))],
            [("ann", 1.25), ("bob", 1.25)],
        )
        lines = self.command("ai", "usage", "--by", "model", "--csv").splitlines()
        self.assertEqual(lines[1:], ['"\'=1+1",4,560000,0,58000,2.5,0,0'])
        self.assertEqual(self.api("GET", "ai/usage?from=yesterday").status, 400)


if __name__ == "__main__":
    unittest.main()
