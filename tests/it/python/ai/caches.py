"""The cache of three peers."""
import itertools, unittest

import jwt
from harness import Case, ai, eventually, plain, said
from provider import Provider

QUESTION, ALIKE = "Which rivers carry floating bridges?", "So, which rivers carry floating bridges"


class Caches(Case):
    PEERS = 3

    def setUp(self):
        self.provider, self.vectors = Provider(text="answer {n}"), Provider()

    def cache(self, **options):
        return {"semantic-cache": {"vectorizer": {"ollama": {"baseUrl": self.vectors.url, "model": "e"}}, **options}}

    def status(self, *body, **more):
        return self.ask(*body, **more).headers["x-cache-status"]

    def test_exact_comes_first_and_any_peer_answers_for_free(self):
        self.serve(ai(self.provider.target()), {"ai-quota": {"totalTokenLimit": {"limit": 9000}}}, self.cache())
        self.assertEqual([self.status(said(QUESTION), peer=n) for n in range(3)], ["Miss", "Hit", "Hit"])
        self.assertEqual(len(self.vectors.requests), 1)
        near = self.ask(said(ALIKE))
        self.assertEqual((near.text, near.headers["x-cache-distance"], near.headers["x-ratelimit-remaining-tokens"]), ("answer 1", "0.0000", "8981"))
        self.assertEqual(self.status(said(QUESTION, stream=True)), "Miss")
        self.assertTrue(eventually(lambda: (one := self.ask(said(QUESTION, stream=True), peer=1)).headers["x-cache-status"] == "Hit" and one).raw.endswith(b"[DONE]\n\n"))
        self.vectors.does(status=500)
        self.assertEqual([self.status(said("Others")) for _ in range(2)], ["Miss", "Hit"])

    def test_what_vectors_miss_must_agree(self):
        self.serve(ai(self.provider.target()), self.cache(maxDistance=2))
        texts = [f"Which rivers {middle} floating bridges?" for middle in ["carry", "don't carry", "carry 2", "carry 3", "carry two", "carry 'old'", "carry 'new'", "carry 2 + 3", "carry 2 - 3"]]
        bodies = [said(text) for text in texts + ["filler " * 200 + end for end in ("up", "down")]]
        bodies += [said(QUESTION, **more) for more in [{"model": "x"}, {"temperature": 1}, {"tools": [{"type": "function"}]}, {"user": "u"}, {"novel": 1}]]
        bodies += [said(messages=[{"role": role, "content": "Hm."}, *said(QUESTION)["messages"]]) for role in ("system", "assistant")]
        self.assertEqual([self.status(body) for body in bodies], ["Miss"] * len(bodies))
        self.assertEqual([self.status(said(text)) for text in ("Something quite different", ALIKE)], ["Miss", "Hit"])

    def test_two_users_never_get_the_answers_of_each_other(self):
        keys, secret = [self.command("ai", "key", "create", name) for name in ("ann", "ann2")], "s" * 32
        bearer = lambda *values: [{"Authorization": f"Bearer {value}"} for value in values]
        tokens = [jwt.encode(claims, secret) for claims in [{"sub": "a"}, {"sub": "b"}, {"sub": "a", "iss": "other"}, {"sub": "a", "org": 2}, {"jti": "1"}, {"jti": "2"}]]
        loose = self.cache(maxDistance=2, ignoreSystem=True, ignoreAssistant=True, messageHistory=1)
        unchecked = [*bearer("a", "A"), {"x-api-key": "a"}, {"X-User": "a"}, {"X-Use": "ra"}, {"Cookie": "s=1"}, {"Cookie": "s=2"}, {"Host": "other"}, {"Accept": "*/*"}]
        for plugins, users in [([loose], unchecked), ([{"jwt": {"signingSecret": secret}}, loose], bearer(*tokens)), ([loose, {"api-key": {}}], bearer(*keys)), ([{"api-key": {}}, loose], bearer(*keys))]:
            self.serve(plain(self.provider), *plugins)
            owners, hits = {}, 0
            for peer, text, streams, user in itertools.product(range(3), [QUESTION, ALIKE], [False, True], users):
                answer = self.ask(said(text, stream=streams, user="ann"), peer=peer, headers=user)
                self.assertEqual((answer.status, owners.setdefault(answer.text, user)), (200, user))
                hits += answer.headers["x-cache-status"] == "Hit"
            self.assertEqual(hits > 0, plugins[-1] is loose)
        self.command("ai", "key", "revoke", "ann")
        heir = self.command("ai", "key", "create", "ann")
        self.assertEqual((self.ask(said(QUESTION, user="ann"), key=keys[0]).status, self.status(said(QUESTION, user="ann"), key=heir)), (401, "Miss"))

    def test_nothing_is_kept_in_front_of_forward_auth(self):
        document = self.document(plain(self.provider), self.cache(), {})
        document["middlewares"][f"m{Case.serial}-1"] = {"forwardAuth": {"address": Provider().url}}
        self.put(document)
        self.assertEqual([self.ask().text for _ in range(2)], ["answer 1", "answer 2"])

    def test_entries_are_spread_listed_and_dropped(self):
        self.serve(plain(self.provider), {"semantic-cache": {}})
        path = f"ai/cache?middleware=m{Case.serial}-0@cluster"
        for n in range(60):
            self.ask(said(f"private {n}"))
        listed = self.api("GET", path, peer=1)
        self.assertEqual((listed.json["total"], len({one["peer"] for one in listed.json["entries"]}), b"private" in listed.raw), (60, 3, False))
        self.assertEqual(self.api("DELETE", f"ai/cache?id={self.ask(said('private 0')).headers['x-cache-id']}", peer=2).json["dropped"], 1)
        self.assertEqual((self.api("DELETE", path).json["dropped"], self.status(said("private 1"))), (59, "Miss"))

    def test_only_complete_answers_are_kept(self):
        self.serve(plain(self.provider), self.cache())
        for plan in [{"status": 500}, {"stop": "length"}, {"stop": "abort"}, {"fault": "end", "after": 3}, {"fault": "error", "after": 3}]:
            self.provider.does(**plan)
            self.assertEqual([self.status(said(QUESTION, stream="fault" in plan)) for _ in range(2)], ["Miss"] * 2, plan)
        self.provider.does(calls=[("f", {})])
        self.assertEqual([self.status(said(text)) for text in (QUESTION, QUESTION, ALIKE)], ["Miss", "Hit", "Miss"])

    def test_a_nearly_spent_budget_finds_answers_and_leaves_no_shortened_ones(self):
        quota = {"ai-quota": {"outputTokenLimit": {"limit": 900}, "sourceCriterion": {"requestHeaderName": "X-Team"}}}
        cache = {"semantic-cache": {"ignoreHeaders": ["X-Team"]}}
        for between in [[], [quota], [{"chat-completion": {"params": {"maxTokens": 3000}}}]]:
            self.provider.does()
            self.serve(plain(self.provider), quota, *between, cache)
            for more, second in [({}, "Hit"), ({"max_tokens": 2000}, "Hit"), ({"max_tokens": 2001}, "Hit"), ({"reasoning_effort": "high"}, "Miss")]:
                self.assertEqual([self.status(said(**more)) for _ in range(2)], ["Miss", second], (between, more))
            # This provider says `stop` even at the limit.
            self.provider.does(words=2000)
            answers = [self.ask(said("Go on"), headers={"X-Team": team}) for team in "ab"]
            self.assertEqual([(one.headers["x-cache-status"], one.text.count("tok")) for one in answers], [("Miss", 900)] * 2)

    def test_options(self):
        earlier = lambda role: {"body": said(messages=[{"role": role, "content": "Hm."}, *said(QUESTION)["messages"]])}
        for options, second, status in [
            ({"shadow": True}, {}, "Shadow"), ({"readOnly": True}, {}, "Miss"), ({"vectorDB": {"redis": {"ttl": "1ns"}}}, {}, "Miss"),
            ({"allowBypass": True}, {"headers": {"Cache-Control": "no-cache"}}, "Bypass"), ({"ignoreHeaders": ["X-Try"]}, {"headers": {"x-try": "2"}}, "Hit"),
            ({"ignoreAssistant": True}, earlier("assistant"), "Hit"), ({"ignoreTool": True}, earlier("tool"), "Hit"), ({"messageHistory": 1}, earlier("user"), "Hit"),
            ({}, {"body": said("Which rivers carry heavy boats?")}, "Miss"), ({"includeCachedUsage": False}, {}, "Hit"),
        ]:
            self.serve(plain(self.provider), self.cache(**options))
            one, other = self.ask(said(QUESTION)), self.ask(**{"body": said(QUESTION), **second})
            self.assertEqual((other.headers["x-cache-status"], one.text == other.text), (status, status == "Hit"), options)
        self.assertEqual(other.json["usage"]["total_tokens"], 0)
        self.serve(plain(self.provider), self.cache(contentTemplate="{{ .q }}"))
        self.assertEqual([self.status({"q": text, "n": n}, "/own") for text, n in [(QUESTION, 1), (ALIKE, 1), (ALIKE, 2)]], ["Miss", "Hit", "Miss"])


unittest.main()
