"""A hit of the AI cache has the shape of its miss."""

import hashlib
import itertools
import unittest

from harness import CHAT, Case, ai, plain, said
from provider import Provider

LIMIT = {"totalTokenLimit": {"limit": 10**7, "period": "1h"}}
KEY = {"api-key": {"keys": [{"name": "ann", "sha256": hashlib.sha256(b"ann").hexdigest(), "quota": LIMIT}]}}
CACHE, QUOTA = {"semantic-cache": {}}, {"ai-quota": LIMIT}
CHATS = [
    (CHAT, said()),
    (CHAT, said(stream=True)),
    *((CHAT, said(str(it), stream=True, stream_options={"include_usage": it})) for it in (False, True)),
]
OTHERS = [
    *(("/v1/messages", said(max_tokens=99, stream=it)) for it in (False, True)),
    *(("/v1/responses", {"model": "m", "input": "Hi", "stream": it}) for it in (False, True)),
    *(
        (f"/v1beta/models/m:{it}", {"contents": [{"parts": [{"text": "Hi"}]}]})
        for it in ("generateContent", "streamGenerateContent?alt=sse")
    ),
    ("/v1/embeddings", {"model": "m", "input": "Hi"}),
]


class Shapes(Case):
    def assert_equal_shapes(self, path, body):
        miss = self.ask(body, path, key="ann")
        self.assertEqual((miss.status, miss.headers["x-cache-status"]), (200, "Miss"))
        hit = self.ask(body, path, key="ann")
        self.assertEqual(hit.headers["x-cache-status"], "Hit")
        self.assertEqual((hit.headers["content-type"], hit.raw), (miss.headers["content-type"], miss.raw))

    def test_in_every_format_and_order(self):
        provider = Provider()
        guard = {"content-guard": {"response": {"rules": [{"entities": ["EMAIL_ADDRESS"], "block": True}]}}}
        chains = [
            *itertools.permutations([CACHE, QUOTA, {"ai-rate-limit": LIMIT}]),
            [KEY, CACHE],
            [KEY, QUOTA, guard, CACHE],
        ]
        cases = [(chain, CHATS + OTHERS) for chain in chains]
        cases += [(chain, CHATS) for chain in itertools.permutations([CACHE, QUOTA, {"chat-completion": {}}])]
        for service, (chain, calls) in itertools.product([plain(provider), ai(provider.target())], cases):
            self.serve(service, *chain)
            for path, body in calls:
                with self.subTest(service=[*service], chain=[[*it] for it in chain], path=path, body=body):
                    self.assert_equal_shapes(path, body)

    def test_clients_that_share_an_entry_get_usage_only_if_they_ask(self):
        self.serve(ai(Provider().target()), QUOTA, CACHE)
        self.ask(said(stream=True))
        for asks in (True, False):
            hit = self.ask(said(stream=True, stream_options={"include_usage": asks}))
            self.assertEqual((hit.headers["x-cache-status"], "usage" in hit.events[-1]), ("Hit", asks))

    def test_the_refusal_of_a_guard_has_no_usage_that_only_a_budget_asked_for(self):
        blocks = {"rules": [{"entities": ["EMAIL_ADDRESS"], "block": True}], "onDenyResponse": {"statusCode": 200}}
        self.serve(ai(Provider().target()), QUOTA, {"content-guard": {"request": blocks}})
        events = self.ask(said("ann@example.com", stream=True)).events
        self.assertEqual({len(it["choices"]) for it in events}, {1})


unittest.main()
