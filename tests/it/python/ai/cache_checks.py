"""How the semantic cache confirms a candidate, shows its pairs, and does without a failing model."""

import json
import os
import threading
import unittest

from harness import Case, ai, call, eventually, plain, said
from kit.needs import needs
from provider import Provider

QUESTION, EDITED = "Convert 100 USD to EUR", "Please convert 100 usd to eur."
REVERSED, REWORDED = "Convert 100 EUR to USD", "How many euros are 100 dollars?"


def same_vector(_request):
    return {}, {"data": [{"embedding": [1.0]}]}


class CacheCase(Case):
    def setUp(self):
        self.provider, self.vectors = Provider(text="answer {n}"), Provider(reply=same_vector)

    def serve_cache(self, service=None, timeout=30, **options):
        model = {"baseUrl": self.vectors.url, "model": "e", "clientConfig": {"timeoutSeconds": timeout}}
        cache = {"semantic-cache": {"vectorizer": {"ollama": model}, **options}}
        self.serve(service or ai(self.provider.target()), cache)
        return f"m{Case.serial}-0@cluster"

    def statuses(self, *texts, peer=0, **more):
        return [self.ask(said(text, **more), peer=peer).headers["x-cache-status"] for text in texts]

    def failures(self, name, peer=0):
        return [one for one in self.api("GET", "ai", peer=peer).json["cacheFailures"] if one["middleware"] == name]


class Alone(CacheCase):
    def test_each_format_gets_the_answer_to_its_own_question(self):
        self.serve_cache(includeCachedUsage=False)
        template = "Be brief and polite. " * 100
        formats = {
            "/v1/chat/completions": lambda text: said(f"{template}\nQuestion: {text.removeprefix('Please ')}"),
            "/v1/messages": lambda text: said([{"type": "text", "text": text}], max_tokens=99),
            "/v1/responses": lambda text: {"model": "m", "input": text},
            "/v1beta/models/m:streamGenerateContent?alt=sse": lambda text: {"contents": [{"parts": [{"text": text}]}]},
            "/v1beta/models/m:generateContent": lambda it: {"contents": [{"role": "user", "parts": [{"text": it}]}]},
        }
        for path, body in formats.items():
            answers = [self.ask(body(text), path) for text in (REVERSED, QUESTION, EDITED, QUESTION)]
            self.assertEqual([one.headers["x-cache-status"] for one in answers], ["Miss", "Miss", "Hit", "Hit"], path)
            self.assertEqual(answers[2].headers["x-cache-id"], answers[3].headers["x-cache-id"])
        self.assertEqual(answers[2].json["usageMetadata"]["promptTokenCount"], 0)
        self.assertEqual(self.api("GET", "ai/cache/shadow").json["pairs"], [])

    def test_only_a_clear_yes_of_the_verifier_is_a_hit(self):
        verifier = Provider()
        for provider in ("anthropic", "gemini", "openai"):
            verifier.does(text="Yes.")
            name = self.serve_cache(verifier={provider: {"baseUrl": verifier.url, "model": "v"}})
            self.assertEqual(self.statuses(QUESTION, EDITED, REWORDED, "And 200?"), ["Miss", "Hit", "Hit", "Miss"])
            self.assertEqual(len(verifier.requests), 1)
        sent = json.loads(verifier.last.body["messages"][1]["content"])
        self.assertEqual(sent, {"first": QUESTION, "second": REWORDED})
        for plan in [{"text": "NO"}, {"text": "Yes, but no"}, {"text": "Yes", "stop": "length"}, {"status": 401}]:
            verifier.does(**plan)
            self.assertEqual(self.statuses(QUESTION, EDITED, REWORDED, user=str(plan)), ["Miss", "Hit", "Miss"], plan)
        self.assertEqual([one["role"] for one in self.failures(name)], ["verifier"])

    def test_distance_alone_serves_whatever_is_near(self):
        vectors = {REWORDED: [1, 0.3], EDITED: [1, -0.4]}  # at 0.042 and 0.072 from all others
        self.vectors.does(reply=lambda it: ({}, {"data": [{"embedding": vectors.get(it.body["input"], [1, 0])}]}))
        self.serve_cache(distanceOnly=True)
        self.assertEqual(self.statuses(QUESTION, REVERSED, REWORDED, EDITED), ["Miss", "Hit", "Hit", "Miss"])
        self.assertEqual(self.statuses(*(it.center(2000, ".") for it in ("up", "no"))), ["Miss"] * 2)
        self.serve_cache(maxDistance=0.05)
        self.assertEqual(self.statuses("Hello", QUESTION, EDITED), ["Miss"] * 3)
        name = self.serve_cache(distanceOnly=True, maxDistance=0.1, shadow=True)
        self.assertEqual(self.statuses(QUESTION, EDITED), ["Miss", "Shadow"])
        self.assertIn("confirmed by distance", self.command("ai", "shadow"))
        self.api("DELETE", f"ai/cache?middleware={name}")
        self.refused("needs a `vectorizer`", plain(self.provider), {"semantic-cache": {"distanceOnly": True}})

    def test_questions_beyond_what_one_request_compares_still_hit(self):
        self.vectors.does(
            reply=lambda it: ({}, {"data": [{"embedding": [float(name in it.body["input"]) for name in names]}]})
        )
        names = ["Paris", "London", "Berlin", "Madrid", "Vienna", "Lisbon", "Dublin"]
        texts = [f"Describe {name} {'x' * 15_000} briefly" for name in names]
        self.serve_cache()
        self.assertEqual(self.statuses(*texts, *(it + "." for it in texts)), ["Miss"] * 7 + ["Hit"] * 7)

    def test_a_stored_question_that_cannot_be_embedded_is_tried_once(self):
        self.vectors.does(reply=lambda it: ({}, {}) if it.body["input"] == QUESTION else same_vector(it))
        self.serve_cache()
        self.assertEqual(self.statuses("Hello", QUESTION, EDITED, QUESTION + ".", QUESTION), ["Miss"] * 3 + ["Hit"] * 2)
        self.assertEqual([it.body["input"] for it in self.vectors.requests].count(QUESTION), 1)

    def test_a_hanging_vectorizer_delays_only_the_first_request(self):
        released = threading.Event()
        self.vectors.does(reply=lambda request: released.wait() and same_vector(request))
        name = self.serve_cache(timeout=1)
        self.assertEqual(self.statuses(QUESTION, REVERSED, EDITED, QUESTION), ["Miss", "Miss", "Miss", "Hit"])
        self.assertFalse({one.body["input"] for one in self.vectors.requests} & {REVERSED, EDITED})
        self.assertIn("no complete response", self.failures(name)[0]["error"])
        released.set()
        eventually(lambda: not self.failures(name))
        eventually(lambda: self.statuses(QUESTION, EDITED, user=os.urandom(4).hex()) == ["Miss", "Hit"])

    def test_a_rejected_text_disables_the_vectorizer_only_if_the_probe_fails_too(self):
        name = self.serve_cache()
        self.vectors.does(status=400, times=1, reply=same_vector)
        self.assertEqual(self.statuses(REVERSED, QUESTION, EDITED), ["Miss", "Miss", "Hit"])
        self.vectors.does(status=400)
        eventually(lambda: self.statuses(QUESTION, EDITED, user=os.urandom(4).hex()) and self.failures(name))
        self.serve_cache()
        eventually(lambda: not self.failures(name))

    def test_the_answer_of_a_fallback_is_not_stored(self):
        first = Provider(status=503, delay=0.1)
        for streams in (False, True):
            self.serve_cache(ai(first.target(), self.provider.target(), keepAlive="10ms"))
            answers = [self.ask(said(stream=streams)).text for _ in range(3)]
            self.assertEqual(len(set(answers)), 3, answers)
        self.serve_cache(ai(first.target(weight=1000), self.provider.target(weight=1)))
        self.assertEqual(self.statuses(QUESTION, QUESTION), ["Miss", "Hit"])
        failover = {"failover": {"service": "a", "fallback": "b", "errors": {"status": ["503"]}}}
        document = self.document(failover, {"semantic-cache": {}})
        document["services"].update(a=plain(first), b=plain(self.provider))
        self.put(document)
        self.assertIn("answer", self.ask(said(QUESTION)).text)
        first.does()
        self.assertEqual(self.statuses(QUESTION, QUESTION), ["Miss", "Hit"])


class Cluster(CacheCase):
    PEERS = 2

    def test_only_admins_see_the_shadow_pairs_of_all_peers(self):
        name, escape = self.serve_cache(shadow=True), "\x1b[2J "
        texts = [escape + text for text in (QUESTION, QUESTION + ".", QUESTION + "?")]
        self.assertEqual(self.statuses(texts[0], texts[0], texts[1], texts[1]), ["Miss"] + ["Shadow"] * 3)
        self.assertEqual(self.statuses(texts[2], escape + REVERSED, peer=1), ["Shadow", "Miss"])
        pairs = self.api("GET", "ai/cache/shadow").json["pairs"]
        found = sorted((one["peer"], one["cached"], one["asked"]) for one in pairs)
        self.assertEqual(found, [("edge-1", texts[0], texts[1]), ("edge-2", texts[0], texts[2])])
        printed = self.command("ai", "shadow", "--middleware", name, peer=1)
        self.assertEqual((printed.count(QUESTION), "\x1b" in printed), (4, False))
        self.assertIn("no pairs", self.command("ai", "shadow", "--middleware", "other@file"))
        writer = self.command("token", "create", "writer", "--role", "write")
        for headers, status in [({}, 401), ({"Authorization": f"Bearer {writer}"}, 403)]:
            self.assertEqual(call(self.peers[0].api, "GET", "/api/ai/cache/shadow", None, headers).status, status)
        self.assertNotIn(QUESTION.encode(), self.api("GET", "ai/cache").raw)
        self.api("DELETE", f"ai/cache?middleware={name}")
        self.assertEqual(self.api("GET", "ai/cache/shadow").json["pairs"], [])

    def test_the_embedder_is_called_only_if_an_entry_could_match(self):
        verifier = {"verifier": {"openai": {"baseUrl": Provider(text="No").url, "model": "v"}}}
        for options, others in [
            ({}, ["Send 100 USD to EUR", REVERSED]),
            (verifier, ["And 200?"]),
            ({"distanceOnly": True}, []),
        ]:
            self.serve_cache(**options)
            self.statuses("The first question checks the model.")
            for user in map(str, range(8)):
                self.vectors.does(reply=same_vector)
                self.assertEqual(
                    (set(self.statuses(QUESTION, *others, user=user)), self.vectors.requests), ({"Miss"}, [])
                )
                self.assertEqual(self.statuses(EDITED, EDITED, user=user), ["Hit"] * 2)
                self.assertEqual([it.body["input"] for it in self.vectors.requests], [EDITED, QUESTION, EDITED])

    def test_a_missing_model_shows_where_operators_look(self):
        self.vectors.does(status=404)
        name = self.serve_cache()
        self.assertEqual(self.statuses(QUESTION), ["Miss"])
        eventually(lambda: b"ai_cache_vectorizer" in self.api("GET", "problems", peer=1).raw)
        eventually(lambda: "it returned 404" in self.command("ai", "status", peer=1))
        eventually(lambda: "the semantic cache cannot use a model" in self.peers[0].log())
        shown = self.api("GET", f"http/middlewares/{name}").json
        self.assertEqual((shown["status"], shown["error"]), ("warning", [f"{name} cannot use its vectorizer"]))


@needs(stage="release", given="PONTOON_TEST_OLDER")
class Mixed(CacheCase):
    PEERS = 2

    @classmethod
    def start(cls, *peers):
        cls.peers[1].program = os.environ["PONTOON_TEST_OLDER"]
        super().start(*peers)

    def test_an_entry_at_a_previous_peer_is_never_served_unconfirmed(self):
        self.serve_cache()
        edited = set()
        for user in map(str, range(24)):
            self.assertEqual(self.statuses(QUESTION, EDITED, user=user, peer=1), ["Miss", "Hit"])
            self.assertEqual(self.statuses(REVERSED, QUESTION, QUESTION, user=user), ["Miss", "Miss", "Hit"])
            self.assertEqual(self.statuses("Is it causal?", "Is it casual?", user=user), ["Miss", "Miss"])
            edited.update(self.statuses(EDITED, user=user))
        self.assertEqual(edited, {"Hit", "Miss"})
        self.assertEqual(self.api("GET", "ai/cache/shadow").json["missingPeers"], ["edge-2"])


unittest.main()
