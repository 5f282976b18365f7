"""`GET /v1/models` for targets with a pattern."""

import hashlib
import unittest

from harness import Case, ai, call
from provider import Provider

NAMES = ["big-1", "big-2", "small"]
OBJECTS = [{"id": name} for name in NAMES]


class Lists(Case):
    def listed(self, path="/v1/models", headers=None):
        found = call(self.peers[0].web, "GET", path, None, headers).json
        return [it["id"] for it in found["data"]] if "data" in found else [it["name"] for it in found["models"]]

    def test_each_kind_of_provider_is_asked_once_and_filtered_by_the_pattern(self):
        for kind, path, header, listing in [
            ("openai", "/v1/models", "authorization", {"data": OBJECTS}),
            ("compatible", "/v1/models", "authorization", OBJECTS),
            ("anthropic", "/v1/models?limit=1000", "anthropic-version", {"data": OBJECTS}),
            (
                "gemini",
                "/v1beta/models?pageSize=1000",
                "x-goog-api-key",
                {"models": [{"name": f"models/{it}"} for it in NAMES]},
            ),
        ]:
            provider = Provider(reply=lambda _, listing=listing: ({}, listing))
            self.serve(ai(provider.target(kind, model="big-*", token="t"), provider.target(model="named")))
            self.assertEqual(self.listed(), ["big-1", "big-2", "named"])
            self.assertEqual(self.listed("/v1beta/models"), ["models/big-1", "models/big-2", "models/named"])
            self.assertEqual([(it.path, header in it.headers) for it in provider.requests], [(path, True)])

    def test_a_key_sees_only_what_both_patterns_admit(self):
        key = {"name": "ann", "sha256": hashlib.sha256(b"ann").hexdigest(), "models": ["*-2", "s*"]}
        self.serve(ai(Provider(reply=lambda _: ({}, OBJECTS)).target(model="big-*")), {"api-key": {"keys": [key]}})
        self.assertEqual(self.listed(headers={"X-Api-Key": "ann"}), ["big-2"])

    def test_failing_providers_and_unused_names_are_left_out(self):
        working, failing = (
            Provider(reply=lambda _: ({}, OBJECTS)),
            [Provider(status=401), Provider(delay=90), Provider()],
        )
        unused = working.target(weight=0), working.target(providerModel="small")
        self.serve(ai(*(it.target() for it in failing), *unused, working.target(model="s*")))
        self.assertEqual([self.listed(), self.listed()], [["small"]] * 2)
        self.assertEqual([len(it.requests) for it in failing], [1] * 3)


unittest.main()
