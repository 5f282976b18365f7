"""A key's list of models, and changes of keys."""

import functools
import hashlib
import json
import re
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.client import IncompleteRead

from harness import CHAT, PROGRAM, Case, ai, begin, call, eventually, plain, said
from kit.needs import needs
from provider import Provider

GEMINI = "/v1beta/models/m:generateContent"
# Fields of the SDKs that name a model of an earlier response, or none.
NOT_RUN = {"input.svg_usage.model", "messages.content.from.model", "messages.content.to.model", "fallback_credit_token"}
NAMED = [
    {"models": ["m", "X"]},
    {"model": "m,X"},
    {"fallbacks": ["X"]},
    {"tools": [{"type": "advisor_20260301", "name": "advisor", "model": "X"}]},
    {"tools": [{"type": "image_generation", "model": "X"}]},
    {"tools": [{"parameters": {"model": "X"}, "type": "openrouter:subagent"}]},
    {"tools": [{"type": "openrouter:fusion", "parameters": {"analysis_models": ["m", "X"]}}]},
    {
        "tools": [
            {"retrieval": {"vertexRagStore": {"ragRetrievalConfig": {"ranking": {"llmRanker": {"modelName": "X"}}}}}}
        ]
    },
    {"plugins": [{"id": "switchyard-router", "judge_model": "X"}]},
    {"generation_config": {"routingConfig": {"manualMode": {"model_name": "X"}}}},
    {"requests": [{"model": "models/X"}]},
    {"invented": {"draft_model": "X"}},
]
INDIRECT = {
    "@prompt/m1": {"prompt": {"id": "m1"}},
    "@preset/a-mini": {"preset": "a-mini"},
    "@preset/b": {"model": "m@preset/b"},
    "@default/fallbacks": {"fallbacks": "default"},
    "@default/image_generation": {"tools": [{"type": "image_generation"}]},
    "@default/openrouter:advisor": {"tools": [{"type": "openrouter:advisor", "model": "m"}]},
    "@default/routing": {"generationConfig": {"routingConfig": {"autoMode": {}}}},
}


def configured(name, **options):
    return {"name": name, "sha256": hashlib.sha256(name.encode()).hexdigest(), **options}


def places_in_sdks():
    """A body with the model `X` for each field of a request that is named like a model."""
    import typing_extensions as types
    from anthropic.types.beta.message_create_params import MessageCreateParamsBase
    from openai.types.chat.completion_create_params import CompletionCreateParamsBase
    from openai.types.image_generate_params import ImageGenerateParamsBase
    from openai.types.responses.response_create_params import ResponseCreateParamsBase

    fields = functools.cache(types.get_type_hints)

    def paths(kind, path, parents):
        for argument in types.get_args(kind):
            yield from paths(argument, path, parents)
        if types.is_typeddict(kind) and kind not in parents:
            for name, field in fields(kind).items():
                if re.search("model|fallback", name):
                    yield (*path, name)
                yield from paths(field, (*path, name), {*parents, kind})

    def nest(value, name):
        return {name: [value] if name in ("messages", "content", "input", "tools", "fallbacks") else value}

    roots = MessageCreateParamsBase, CompletionCreateParamsBase, ImageGenerateParamsBase, ResponseCreateParamsBase
    found = {path for root in roots for path in paths(root, (), set()) if ".".join(path) not in NOT_RUN}
    assert ("tools", "model") in found, found
    return [functools.reduce(nest, reversed(path), "X") for path in sorted(found)]


class Lists(Case):
    def setUp(self):
        self.provider = Provider()
        keys = [configured("few", models=["m*", "*-mini"]), configured("more", models=["m*", "X", *INDIRECT])]
        self.guard = {"api-key": {"keys": keys}}
        self.serve(plain(self.provider), self.guard)

    def assert_needs(self, model, body, path=CHAT, headers=None):
        self.provider.does()
        response = self.ask(body, path, key="few", headers=headers)
        self.assertEqual((response.status, self.provider.requests), (403, []), (path, body))
        self.assertIn(model, response.raw.decode())
        self.assertEqual(self.ask(body, path, key="more", headers=headers).status, 200, (path, body))

    def test_every_named_model_must_be_listed(self):
        for members in NAMED:
            for path in (CHAT, "/v1/responses", "/v1/messages", GEMINI):
                self.assert_needs("may only request", said(**members), path)

    @needs("time to load the SDKs")
    def test_the_sdks_name_no_model_elsewhere(self):
        for members in places_in_sdks():
            self.assert_needs("may only request", said(**members))

    def test_a_choice_of_the_provider_needs_its_own_entry(self):
        for name, members in INDIRECT.items():
            self.assert_needs(name, said(**members))
        self.assertEqual(self.ask({"Model": "m", "messages": []}, key="few").status, 403)

    def test_urls_forms_and_duplicates_count(self):
        for path in ("/openai/deployments/%58/chat/completions", "/v1/engines/X/completions", CHAT + "?model=X"):
            self.assert_needs("`X`", said(), path)
        for members in (b'"model": "m", "model": "X"', b'"model": "X", "model": "m"'):
            self.assert_needs("`X`", b'{"model": "m", "tools": [{%s}]}' % members)
        part = '--b\r\nContent-Disposition: form-data; name="%s"\r\n\r\n%s\r\n'
        for field in [("model", "X"), ("svg[model]", "X"), ("models[]", "X"), ("svg", '{"model": "X"}')]:
            form = (part % ("model", "m") + part % field + "--b--\r\n").encode()
            self.assert_needs("`X`", form, "/v1/images/edits", {"Content-Type": "multipart/form-data; boundary=b"})

    def test_the_data_of_users_selects_no_model(self):
        car = {"model": "Beetle"}
        schema = {"type": "object", "properties": {"model": {"type": "string"}}, "default": car}
        tools = [
            {"parameters": schema},
            {"function": {"parameters": schema}},
            {"input_schema": schema, "input_examples": [car]},
        ]
        content = [
            {"type": "tool_use", "input": car},
            {"type": "text", "text": json.dumps(car)},
            {"type": "fallback", "from": car},
        ]
        body = said(content, tools=tools, metadata=car, documents=[car]) | {"text": {"format": {"schema": schema}}}
        self.assertEqual(self.ask(body, key="few").status, 200)

    def test_a_key_sees_only_its_models(self):
        def listed(key, path="/v1/models", members=("data", "id")):
            response = call(
                self.peers[0].web, "GET", path, None, {"X-Goog-Api-Key" if "beta" in path else "X-Api-Key": key}
            )
            return sorted(model[members[1]] for model in response.json[members[0]])

        listing = {"data": [{"id": name} for name in "mXY"], "models": [{"name": f"models/{name}"} for name in "mXY"]}
        self.provider.does(reply=lambda _: ({}, listing))
        for service in (plain(self.provider), ai(*(self.provider.target(model=name) for name in "mXY"))):
            self.serve(service, self.guard)
            self.assertEqual((listed("few"), listed("more")), (["m"], ["X", "m"]))
            self.assertEqual(listed("few", "/v1beta/models", ("models", "name")), ["models/m"])
        self.assertEqual(call(self.peers[0].web, "GET", "/v1/models/X", None, {"X-Api-Key": "few"}).status, 404)

    def test_a_key_sees_the_models_that_it_names_at_a_target_with_a_pattern(self):
        guard = {"api-key": {"keys": [configured("ann", models=["m1", "m2*", "X", "@prompt/a"])]}}
        for pattern, expected in {"m*": ["m1"], "*": ["X", "m1"]}.items():
            self.serve(ai(self.provider.target(model=pattern)), guard)
            listing = call(self.peers[0].web, "GET", "/v1/models", None, {"X-Api-Key": "ann"}).json
            self.assertEqual([model["id"] for model in listing["data"]], expected)

    def test_a_misspelled_team_or_group_gets_a_warning(self):
        def warnings(*words):
            command = [PROGRAM, "ai", "key", *words, "--api", f"http://{self.peers[0].api}"]
            return subprocess.run(
                command, env={"PONTOON_TOKEN": self.token}, capture_output=True, text=True, check=True
            ).stderr

        guard = {"group": "default", "teams": {"search": {}}, "keys": [configured("bob", team="searchx")]}
        self.serve(plain(self.provider), {"api-key": guard})
        self.assertIn(b"did you mean `search`?", self.api("GET", "http/middlewares").raw)
        self.assertIn("did you mean `search`?", warnings("create", "ann", "--team", "searchx"))
        self.assertEqual(warnings("update", "ann", "--team", "search"), "")
        self.assertIn("accepts the group `defaultx`", warnings("update", "ann", "--group", "defaultx"))


class KeyCase(Case):
    def setUp(self):
        self.provider = Provider(input=900, output=100)
        self.serve(ai(self.provider.target("openai")), {"api-key": {}})

    def write(self, method, name, body=None, peer=0):
        # 503: the peers are between two leaders.
        return eventually(lambda: (it := self.api(method, f"ai/keys/{name}?wait=all", body, peer)).status != 503 and it)


class Changes(KeyCase):
    def test_an_acknowledged_change_is_in_effect(self):
        # These make the peer slow to load its keys.
        for number in range(20):
            large = {"name": f"large-{number}", "models": [f"m{n}" for n in range(400)]}
            self.assertEqual(self.api("POST", "ai/keys", large).status, 201)
        for _ in range(30):
            key = self.api("POST", "ai/keys", {"name": "brief"}).json["key"]
            self.assertEqual(self.ask(key=key).status, 200)
            for method, body, status in [("PATCH", {"models": ["other"]}, 403), ("DELETE", None, 401)]:
                self.assertTrue(self.write(method, "brief", body).json["applied"])
                self.assertEqual(self.ask(key=key).status, status)

    def test_a_key_keeps_its_objects_in_another_team(self):
        self.provider.does(
            reply=lambda _: ({}, {"id": "resp_1", "object": "response", "status": "completed", "output": []})
        )
        key, other = (self.command("ai", "key", "create", name, "--team", name) for name in ("moved", "other"))
        path = "/v1/responses/" + self.ask({"model": "m", "input": "Hi"}, "/v1/responses", key=key).json["id"]
        self.assertEqual(self.write("PUT", "moved", {"team": "new"}).status, 200)
        self.assertEqual(
            [call(self.peers[0].web, "GET", path, None, {"X-Api-Key": it}).status for it in (key, other)], [200, 404]
        )

    def test_a_key_gets_no_cached_response_of_its_old_team(self):
        self.serve(ai(self.provider.target("openai")), {"api-key": {}}, {"semantic-cache": {}})
        key = self.command("ai", "key", "create", "cached", "--team", "old")
        eventually(lambda: self.ask(key=key).headers["X-Cache-Status"] == "Hit")
        self.assertEqual(self.write("PATCH", "cached", {"team": "new"}).status, 200)
        self.assertEqual(self.ask(key=key).headers["X-Cache-Status"], "Miss")

    def test_put_replaces_and_a_mistake_changes_nothing(self):
        self.command("ai", "key", "create", "bob", "--model", "m", "--rate", "9/1m")
        before = self.api("GET", "ai/keys/bob").json
        mistakes = [
            b"",
            b"null",
            b"[]",
            {"name": "x"},
            {"sha256": "0" * 64},
            {"modls": []},
            {"quota": {"costLimit": {"limit": 0}}},
        ]
        for method in ("PUT", "PATCH"):
            self.assertEqual([self.write(method, "bob", body).status for body in mistakes], [422] * len(mistakes))
            self.assertEqual(self.write(method, "nobody", {}).status, 404)
            self.assertEqual(call(self.peers[0].api, method, "/api/ai/keys/bob", {}).status, 401)
            self.assertEqual(self.api("GET", "ai/keys/bob").json, before)
            self.assertEqual(self.write(method, "bob", before).status, 200)
        self.assertNotIn("sha256", self.write("PUT", "bob", {"team": "a", "by": "x"}).json)
        self.assertEqual(
            self.api("GET", "ai/keys/bob").json,
            {"name": "bob", "team": "a", "by": "tests", "created": before["created"]},
        )

    def test_an_open_stream_follows_a_change(self):
        self.provider.does(fault="silence", after=1)
        self.serve(plain(self.provider), {"api-key": {}})
        streams = []
        for name, value in {"group": "other", "expires": "2020-01-01"}.items():
            headers = {"X-Api-Key": self.command("ai", "key", "create", name)}
            streams.append(self.enterContext(begin(self.peers[0].web, "GET", "/events?alt=sse", None, headers)))
            self.write("PATCH", name, {name: value})
        for stream in streams:
            self.assertRaises((IncompleteRead, ConnectionResetError), stream.read)


@needs("time")
class Cluster(KeyCase):
    PEERS = 3

    def await_budget(self, name, used, limit):
        def budgets(peer):
            return [
                (it["used"], it["limit"])
                for it in self.api("GET", "ai", peer=peer).json["budgets"]
                if it["source"] == name
            ]

        eventually(lambda: all(budgets(peer) == [(used, limit)] for peer in range(3)))

    def test_a_changed_key_keeps_its_secret_and_what_it_has_spent(self):
        key = self.command("ai", "key", "create", "ann", "--quota", "1000/24h", "--model", "m")
        self.assertEqual([self.ask(said(model=model), key=key).status for model in "mmn"], [200, 429, 403])
        self.command("ai", "key", "update", "ann", "--quota", "2000/24h", "--model", "n", peer=1)
        self.await_budget("ann", 1000, 2000)
        self.assertEqual([self.ask(said(model=model), key=key, peer=2).status for model in "nnm"], [200, 429, 403])
        self.await_budget("ann", 2000, 2000)
        self.command("ai", "key", "update", "ann", "--quota", "1999/720h", "--clear", "model")
        self.await_budget("ann", 2000, 1999)
        self.assertEqual(self.ask(key=key, peer=1).status, 429)

    def test_concurrent_changes_all_apply_and_undo_no_revocation(self):
        key = self.command("ai", "key", "create", "eve")
        limits = [
            (kind, f"{unit}TokenLimit") for kind in ("quota", "rateLimit") for unit in ("input", "output", "total")
        ]
        with ThreadPoolExecutor(6) as pool:
            writes = [
                pool.submit(self.write, "PATCH", "eve", {kind: {name: {"limit": 9}}}, n % 3)
                for n, (kind, name) in enumerate(limits)
            ]
            self.assertEqual({it.result().status for it in writes}, {200})
            stored = self.api("GET", "ai/keys/eve").json
            self.assertEqual([stored[kind][name] for kind, name in limits], [{"limit": 9}] * 6)
            methods = ["PUT", "PATCH", "DELETE", "PUT", "PATCH", "PUT"]
            writes = [
                pool.submit(self.write, it, "eve", None if it == "DELETE" else {"team": f"t{n}"}, n % 3)
                for n, it in enumerate(methods)
            ]
            self.assertLessEqual({it.result().status for it in writes}, {200, 404})
        self.assertEqual(self.api("GET", "ai/keys/eve").status, 404)
        eventually(lambda: all(self.ask(key=key, peer=peer).status == 401 for peer in range(3)))


if __name__ == "__main__":
    unittest.main()
