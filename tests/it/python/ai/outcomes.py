"""Targets are judged by their outcomes, for each model and key."""

import contextlib
import hashlib
import http.client
import json
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from harness import CHAT, Case, ai, eventually, free_port, said
from provider import Provider

KEYS = {"api-key": {"keys": [{"name": it, "sha256": hashlib.sha256(it.encode()).hexdigest()} for it in "abcd"]}}
FAILURES = [
    *({"status": status, "message": "hush"} for status in (400, 401, 402, 403, 404, 408, 413, 422, 429, 500, 503)),
    {"status": 400, "message": "prompt is too long"},
    {"status": 400, "code": "content_filter"},
    {"reply": lambda _: ({}, b"<html>")},
    *({"fault": fault, "after": after} for fault in ("error", "close") for after in (1, 3)),
]


class Judged(Case):
    def served(self, keys, peer=0, **more):
        return [self.ask(said(**more), peer=peer, key=key).headers["x-ai-target"] for key in keys]

    def problem(self, peer=0):
        wanted = "ai_target_failing", f"s{Case.serial}@cluster"
        problems = self.api("GET", "problems", peer=peer).json
        return "".join(it["detail"] for it in problems if (it["kind"], it["object"]["name"]) == wanted)

    def abandon(self, keys, have_arrived=lambda: True, **more):
        """Sends a request for each of `keys`, and hangs up after a silence that counts."""
        with contextlib.ExitStack() as stack:
            for key in keys:
                connection = stack.enter_context(contextlib.closing(http.client.HTTPConnection(self.peers[0].web)))
                connection.request("POST", CHAT, json.dumps(said(**more)), {"Authorization": f"Bearer {key}"})
            eventually(have_arrived)
            time.sleep(4)

    def cooldown(self, peer=0):
        return self.api("GET", "ai", peer=peer).json["targets"][f"s{Case.serial}@cluster/first"]["restsSeconds"]


class Mocked(Judged):
    def setUp(self):
        self.first, self.spare = Provider(), Provider()

    def both(self, *plugins, cooldown="10m", **options):
        targets = self.first.target(name="first"), self.spare.target(name="spare")
        self.serve(ai(*targets, cooldown=cooldown, keepAlive="0s", **options), *plugins)


class Alone(Mocked):
    def test_any_failure_that_repeats_moves_only_its_key_and_model(self):
        for plan in FAILURES:
            with self.subTest(plan):
                self.both(KEYS)
                self.first.does(**plan)
                self.served("aaa", stream="fault" in plan)
                self.assertEqual(len(self.first.requests), 3)
                self.first.does()
                self.assertEqual(self.served("aba") + self.served("a", model="other"), ["spare", "first"] * 2)
                detail = eventually(self.problem)
                self.assertIn(f"first ({self.first.url}) fails with the model `m` for the key `a`", detail)
                self.assertNotIn("hush", detail)

    def test_single_invalid_requests_of_several_keys_move_nobody(self):
        self.both(KEYS)
        self.first.does(status=400)
        self.assertEqual(self.served("abcd"), ["first"] * 4)

    def test_clients_that_give_up_move_a_silent_target(self):
        for plan in [{"delay": 60}, {"fault": "silence", "after": 1}, {"fault": "silence", "after": 3}]:
            self.both(KEYS)
            self.first.does(**plan)
            self.abandon("abc", lambda: len(self.first.requests) == 3, stream="fault" in plan)
            eventually(self.cooldown)
            self.assertEqual(self.served("d"), ["spare"])
            self.assertIn("not responded in time", eventually(self.problem))

    def test_a_trial_falls_back_on_any_error_and_its_success_ends_the_problem(self):
        self.both(cooldown="200ms")
        self.first.does(status=400)
        self.assertEqual([self.ask().status for _ in range(4)], [400, 400, 400, 200])
        eventually(lambda: self.assertEqual(self.ask().status, 200) or len(self.first.requests) > 5)
        eventually(self.problem)
        self.first.does()
        eventually(lambda: self.served([None]) == ["first"])
        self.first.does(delay=0.2)
        self.assertEqual(list(ThreadPoolExecutor(4).map(self.served, [[None]] * 4)), [["first"]] * 4)
        eventually(lambda: not self.problem())

    def test_what_fallback_on_omits_never_reaches_the_fallback(self):
        for listed, message in [("status", "prompt is too long"), ("status", "content filter"), ("timeout", "no")]:
            self.both(fallbackOn=[listed])
            self.first.does(status=400, message=message)
            self.assertEqual(self.served([None] * 5), ["first"] * 5)

    def test_the_retries_of_a_request_count_once(self):
        self.both(retries=2)
        for provider in (self.first, self.spare):
            provider.does(status=503)
        self.assertEqual((self.ask().status, len(self.first.requests), self.cooldown()), (503, 3, 0))

    def test_a_failover_leaves_a_service_that_fails_its_callers_without_keys(self):
        document = self.document({"failover": {"service": "a", "fallback": "b"}})
        first, spare = self.first.target(name="first", model="m"), self.spare.target(name="spare")
        document["services"].update(a=ai(first, retries=0, cooldown="10m"), b=ai(spare))
        self.put(document)
        self.first.does(status=500)
        self.assertEqual(self.served([None] * 4), ["first"] * 3 + ["spare"])

    def test_a_failover_leaves_a_service_only_for_the_key_that_it_fails(self):
        for model, status in [("m", 500), ("*", 401)]:
            document = self.document({"failover": {"service": "a", "fallback": "b"}}, KEYS)
            first, spare = self.first.target(name="first", model=model), self.spare.target(name="spare")
            document["services"].update(a=ai(first, retries=0, cooldown="10m"), b=ai(spare))
            self.put(document)
            self.first.does(status=status)
            self.assertEqual(self.served("aaaab"), ["first"] * 3 + ["spare", "first"])


class Cluster(Mocked):
    PEERS = 2

    def assert_everybody_moves(self, reason):
        eventually(lambda: self.cooldown(peer=1))
        self.first.does()
        self.assertEqual(self.served("d") + self.served("d", peer=1), ["spare"] * 2)
        self.assertIn(reason, eventually(lambda: self.problem(peer=1)))

    def test_several_keys_a_pause_and_an_unreachable_target_move_everybody(self):
        for keys, status, headers in [("aaabbb", 400, {}), ("abc", 401, {}), ("a", 429, {"Retry-After": "500"})]:
            self.both(KEYS)
            self.first.does(status=status, headers=headers)
            self.served(keys)
            self.assertEqual(len(self.first.requests), len(keys))
            self.assert_everybody_moves(f"status {status}")
        self.first.url = f"http://127.0.0.1:{free_port()}"
        self.both(KEYS)
        self.served("a")
        self.assert_everybody_moves("cannot be reached")


if __name__ == "__main__":
    unittest.main()
