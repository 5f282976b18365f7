"""Endpoints that are passed through, Vertex AI with Google's login, and the file of models."""

import contextlib
import email
import json
import unittest
from urllib.parse import parse_qs

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from harness import Case, ai, eventually
from kit.needs import needs
from provider import Provider

AUDIO = bytes(range(256)) * 4000 + b"\r\n--\r\n"


def replying(body, headers=None):
    return Provider(reply=lambda _: (headers or {}, body))


def fields(seen):
    form = email.message_from_bytes(f"Content-Type: {seen.headers['content-type']}\r\n\r\n".encode() + seen.raw)
    named = [(part.get_param("name", header="content-disposition"), part) for part in form.get_payload()]
    return [(name, part.get_filename(), part.get_payload(decode=True)) for name, part in named]


class PassThrough(Case):
    def client(self, key):
        return self.openai().with_options(api_key=key)

    def used(self):
        return [it["used"] for it in self.api("GET", "ai").json["budgets"] if f"m{Case.serial}-" in it["owner"]]

    def test_images_fall_back_and_are_charged(self):
        import openai

        usage = {"input_tokens": 100, "output_tokens": 4000}
        provider = replying({"created": 1, "data": [{"b64_json": "QUJD" * 100_000}], "usage": usage})
        targets = [Provider(status=500).target(), Provider().target("gemini")]
        targets.append(provider.target("openai", providerModel="gpt-image-1", token="of-the-gateway"))
        self.serve(ai(*targets), {"ai-quota": {"totalTokenLimit": {"limit": 4100}}})
        self.assertEqual(len(self.openai().images.generate(model="m", prompt="A pier").data[0].b64_json), 400_000)
        seen = provider.last
        self.assertEqual(
            (seen.path, seen.body["model"], seen.headers["authorization"]),
            ("/v1/images/generations", "gpt-image-1", "Bearer of-the-gateway"),
        )
        self.assertEqual(self.used(), [4100])
        self.assertRaises(openai.RateLimitError, self.openai().images.generate, prompt="Another")

    def test_a_picture_without_usage_is_not_charged_by_its_size(self):
        provider = replying({"created": 1, "data": [{"b64_json": "QUJD" * 100_000}]})
        self.serve(ai(provider.target()), {"ai-quota": {"totalTokenLimit": {"limit": 1_000_000}}})
        self.openai().images.generate(model="m", prompt="A pier")
        self.assertTrue(1024 < self.used()[0] < 1100, self.used())

    def test_an_upload_is_routed_limited_and_charged_by_its_model(self):
        import openai

        provider = replying({"text": "Hello", "usage": {"input_tokens": 70, "output_tokens": 7}})
        target = provider.target(model="listen*", providerModel="whisper")
        self.serve(ai(target), {"api-key": {}})
        key = self.command("ai", "key", "create", "ears", "--model", "listen", "--quota", "77/24h")
        create = self.client(key).audio.transcriptions.create
        self.assertRaises(openai.PermissionDeniedError, create, model="listen-large", file=("a.wav", AUDIO))
        self.assertEqual(create(model="listen", file=("ä b.wav", AUDIO), language="en").text, "Hello")
        sent = [(name, content) for name, _, content in fields(provider.last)]
        self.assertEqual(sent, [("model", b"whisper"), ("language", b"en"), ("file", AUDIO)])
        self.assertIn('filename="ä b.wav"'.encode(), provider.last.raw)
        self.assertRaises(openai.RateLimitError, create, model="listen", file=("a.wav", AUDIO))

    def test_speech_and_rerank_pass_unchanged(self):
        voice, ranker = replying(AUDIO, {"Content-Type": "audio/mpeg"}), replying({"results": [{"index": 1}]})
        self.serve(ai(voice.target(model="voice"), ranker.target(model="rank")))
        self.assertEqual(self.openai().audio.speech.create(model="voice", voice="alloy", input="Hi").content, AUDIO)
        ranked = self.ask({"model": "rank", "query": "a", "documents": ["b", "a"]}, "/v1/rerank")
        self.assertEqual((ranked.json, ranker.last.path), ({"results": [{"index": 1}]}, "/v1/rerank"))
        self.assertEqual(self.ask({"model": "other"}, "/v1/rerank").json["error"]["code"], "model_not_found")

    def test_files_and_batches_reach_the_account_that_has_them(self):
        import openai

        without, provider = Provider(status=404), replying({"id": "file-1", "data": []})
        self.serve(ai(without.target(), provider.target("openai")))
        client = self.openai()
        file = client.files.create(file=("in.jsonl", AUDIO), purpose="batch").id
        self.assertIn(("file", "in.jsonl", AUDIO), fields(provider.last))
        client.batches.create(input_file_id="file-1", endpoint="/v1/embeddings", completion_window="24h")
        client.batches.cancel("batch_1")
        client.files.content("file-2")
        self.assertEqual(client.files.delete(file).id, file)
        paths = ["/v1/batches", "/v1/batches/batch_1/cancel", "/v1/files/file-2/content", "/v1/files/file-1"]
        self.assertEqual([seen.path for seen in provider.requests[1:]], paths)
        self.assertRaises(openai.PermissionDeniedError, client.files.list)
        self.serve(ai(provider.target("openai"), allowListing=True))
        self.assertEqual(client.files.list(purpose="batch").data, [])
        self.assertEqual(provider.last.path, "/v1/files?purpose=batch&limit=10000")

    def test_a_stored_response_belongs_to_its_key(self):
        provider = replying({"id": "resp_raw", "status": "completed", "output": []})
        self.serve(ai(provider.target("openai"), strictIds=True), {"api-key": {}})
        owner, other = (self.command("ai", "key", "create", name) for name in ("owner", "other"))
        body = {"model": "m", "input": "Hi"}
        sealed = self.ask(body, "/v1/responses", key=owner).json["id"]
        for key, named, status in ((owner, sealed, 200), (other, sealed, 404), (other, "resp_raw", 403)):
            self.assertEqual(self.ask({**body, "previous_response_id": named}, "/v1/responses", key=key).status, status)
        self.assertEqual([seen.body.get("previous_response_id") for seen in provider.requests], [None, "resp_raw"])

    def test_a_batch_evades_no_budget_and_no_list_of_models(self):
        provider, batch = replying({"id": "batch_1"}), {"input_file_id": "file-1", "model": "m"}
        key = self.command("ai", "key", "create", "only-m", "--model", "m")
        for plugin in ({"api-key": {}}, {"ai-quota": {"totalTokenLimit": {"limit": 9000}}}):
            self.serve(ai(provider.target("openai"), provider.target("anthropic")), plugin)
            for path in ("/v1/batches", "/v1/%62atches/", "/v1/messages/batches"):
                self.assertEqual(self.ask(batch, path, key=key).status, 403, path)
        self.serve(ai(provider.target("openai", model="m")))
        self.assertEqual((self.ask(batch, "/v1/batches").status, provider.requests), (404, []))


class Files(Case):
    @classmethod
    def setUpClass(cls):
        cls.ENVIRONMENT = {"GOOGLE_APPLICATION_CREDENTIALS": "../google.json", "GCE_METADATA_HOST": "127.0.0.1:9"}
        super().setUpClass()

    @contextlib.contextmanager
    def from_file(self, service):
        path = self.root / "dynamic/ai.yml"
        document = self.document(service)
        del document["middlewares"]
        path.write_text(json.dumps({"http": document}))
        try:
            eventually(lambda: self.api("GET", "http/routers/all@file").status == 200)
            yield
        finally:
            path.unlink()
            eventually(lambda: self.api("GET", "http/routers/all@file").status == 404)

    @needs("an empty log", stage="it", alone=True)
    def test_vertex_gets_the_token_of_the_service_account(self):
        from strict import Strict

        key = rsa.generate_private_key(65537, 2048)
        pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        login, provider = replying({"access_token": "ya29.mock", "expires_in": 3600}), Strict("vertex")
        account = {"type": "service_account", "client_email": "gateway@shop.test", "private_key": pem.decode()}
        service = ai(provider.target("gemini-3-pro-preview"), retries=0)
        self.refused("needs a `token`", service)
        with self.from_file(service):
            self.assertEqual(self.ask().json["error"]["code"], "provider_credentials")
            eventually(lambda: "google.json" in self.peers[0].log())
            (self.root / "google.json").write_text(json.dumps({**account, "token_uri": f"{login.url}/token"}))
            self.assertEqual([self.ask().text for _ in range(3)], ["It is 5."] * 3)
        self.assertEqual({seen.headers["authorization"] for seen in provider.requests}, {"Bearer ya29.mock"})
        (assertion,) = [parse_qs(seen.raw.decode())["assertion"][0] for seen in login.requests]
        claims = jwt.decode(assertion, key.public_key(), ["RS256"], audience=f"{login.url}/token")
        self.assertEqual(claims["iss"], account["client_email"])

    def test_vertex_embeds_in_batches(self):
        one = {"embeddings": {"values": [0.5], "statistics": {"token_count": 3, "truncated": False}}}
        provider = Provider(reply=lambda seen: ({}, {"predictions": [one for _ in seen.body["instances"]]}))
        target = provider.target("vertex", project="shop", token="given", providerModel="text-embedding-005")
        with self.from_file(ai(target)):
            response = self.openai().embeddings.create(model="m", input=["text"] * 101, dimensions=1)
        self.assertEqual((len(response.data), response.data[100].embedding), (101, [0.5]))
        self.assertEqual(response.usage.prompt_tokens, 303)
        path = "/v1/projects/shop/locations/global/publishers/google/models/text-embedding-005:predict"
        body = {"instances": [{"content": "text"}], "parameters": {"outputDimensionality": 1}}
        self.assertEqual((provider.last.path, provider.last.body), (path, body))

    def test_a_file_replaces_prices(self):
        path, provider = self.root / "models.yml", Provider(input=1_000_000, output=0, cached=0)
        service = ai(provider.target("openai", providerModel="gpt-4o"), modelsFile=str(path))
        self.refused("outside a configuration file", service)
        path.write_bytes("\ufeff# Our contract\r\ngpt-4o:\r\n  price: {input: 1.75}\r\n".encode())
        with self.from_file(service):
            self.assertEqual(self.ask().status, 200)
            rows = eventually(lambda: self.api("GET", "ai/usage?by=model").json["rows"])
            self.assertEqual([row["cost"] for row in rows], [1.75])
        path.write_text("gpt-4o:\n  prize: {input: 1}\n")
        with self.from_file(service):
            self.assertEqual(self.ask().status, 404)
            eventually(lambda: b"models.yml:2" in self.api("GET", "problems").raw)


if __name__ == "__main__":
    unittest.main()
