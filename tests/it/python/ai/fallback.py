"""Retries and fallback, on three peers."""
import unittest

from harness import CHAT, Case, ai, begin, eventually, said
from provider import Provider


class Fallback(Case):
    PEERS = 3

    def setUp(self):
        self.first, self.second = Provider(), Provider(text="the second")

    def both(self, **options):
        self.serve(ai(self.first.target("anthropic"), self.second.target(name="spare"), **options))

    def falls_back(self, *plans):
        for plan in plans:
            for streams in [True] if "fault" in plan else [False, True]:
                self.first.does(**plan)
                self.both(timeout="3s")
                answer = self.ask(said(stream=streams))
                self.assertEqual((answer.text, answer.headers["x-ai-target"], len(self.first.requests)), ("the second", "spare", 1), plan)

    def test_the_next_target_answers_alone_after_any_failure_before_the_first_output(self):
        self.falls_back({"status": 500}, {"status": 429}, {"status": 401}, {"status": 404}, {"status": 400, "message": "prompt is too long"},
                        {"status": 400, "code": "content_filter"}, {"stop": "refusal", "text": ""}, {"reply": lambda _: ({}, b"<html>")},
                        {"fault": "error", "after": 3}, {"fault": "close", "after": 3})

    def test_the_next_target_answers_alone_after_a_stream_goes_silent(self):
        self.falls_back({"fault": "silence", "after": 3})

    def test_the_next_target_answers_alone_after_a_timeout(self):
        self.falls_back({"delay": 60})

    def test_a_wrong_request_and_what_is_not_listed_go_to_the_client(self):
        self.both(fallbackOn=["status"])
        for message in ["no such role", "prompt is too long"]:
            self.first.does(status=400, message=message)
            self.assertEqual((self.ask().json["error"]["message"], self.second.requests), (message, []))

    def test_a_failed_target_rests_on_all_peers_and_is_asked_again_afterwards(self):
        self.first.does(status=429, headers={"Retry-After": "500"})
        self.both(cooldown="1s")
        self.ask()
        for peer in (1, 2):
            eventually(lambda: self.api("GET", "ai", peer=peer).json["targets"][f"s{Case.serial}@cluster/anthropic-1"]["restsSeconds"] > 400)
            self.assertEqual((self.ask(peer=peer).text, len(self.first.requests)), ("the second", 1))
        self.first.does(status=500, times=1, text="the first")
        self.both(cooldown="1s")
        eventually(lambda: self.ask().text == "the first", 20)

    def test_a_single_target_is_retried_unless_it_asks_for_long_patience(self):
        self.serve(ai(self.first.target(), retries=2))
        for plan, status, tries in [({"times": 2}, 200, 3), ({}, 503, 3), ({"headers": {"Retry-After": "60"}}, 503, 1)]:
            self.first.does(status=503, **plan)
            self.assertEqual(((answer := self.ask()).status, len(self.first.requests)), (status, tries))
        self.assertEqual(answer.headers["retry-after"], "60")

    def test_weights_share_and_the_rest_waits(self):
        unused = Provider()
        self.serve(ai(unused.target(weight=0), self.first.target(weight=1), self.second.target(weight=4), unused.target()))
        for _ in range(200):
            self.ask()
        self.assertEqual((10 < len(self.first.requests) < 75, unused.requests), (True, []))

    def test_silence_and_a_client_that_hangs_up_stop_the_provider(self):
        self.first.does(fault="silence", after=5)
        self.both()
        begin(self.peers[0].web, "POST", CHAT, said(stream=True)).close()
        eventually(lambda: self.first.last.is_cut)
        self.both(idleTimeout="500ms")
        self.assertEqual((self.ask(said(stream=True)).events[-1]["error"]["type"], self.second.requests), ("timeout_error", []))


unittest.main()
