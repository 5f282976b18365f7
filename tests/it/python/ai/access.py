"""Keys, tokens, and credentials that must not be seen."""
import base64, gzip, hashlib, hmac, json, subprocess, time, unittest

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from harness import PROGRAM, Case, ai, call, eventually, plain, said
from provider import Provider

SECRET = "a secret that is long enough for any of the hashes " * 2


class Access(Case):
    PEERS, STARTUP, ENVIRONMENT = 3, {"log": {"level": "DEBUG"}, "accessLog": {"format": "json"}, "metrics": {"prometheus": {}}}, {"PROVIDER_KEY": "hush-of-the-environment"}

    def test_keys_are_made_listed_and_revoked_at_any_peer(self):
        self.serve(plain(provider := Provider(output=200)), {"api-key": {"headerField": "X-Key"}})
        key, other = self.command("ai", "key", "create", "search", "--quota", "300/1h", peer=1), self.command("ai", "key", "create", "admin", "--group", "staff")
        eventually(lambda: self.ask(peer=2, key=key, headers={"X-Key": "forged"}).status == 200)
        self.assertEqual([provider.last.headers["x-key"], provider.last.headers["authorization"]], ["search", None])
        self.assertEqual([self.ask(headers={"x-api-key": key}).status, *(self.ask(key=one).status for one in (key, other, "wrong", None))], [200, 429, 401, 401, 401])
        self.assertRegex(self.command("ai", "key", "list", peer=2), r"search +default +total tokens 300/1h")
        self.assertEqual([self.api("POST", "ai/keys", {"name": name}).status for name in ("search", "a|b")], [409, 422])
        self.assertEqual(call(self.peers[0].api, "POST", "/api/ai/keys", {"name": "x"}).status, 401)
        self.assertEqual(self.command("ai", "key", "revoke", "search", peer=2), "revoked on all peers")
        eventually(lambda: [self.ask(peer=n, key=key).status for n in range(3)] == [401] * 3)
        self.assertEqual(self.api("DELETE", "ai/keys/search").status, 404)
        self.serve(plain(provider), {"api-key": {"group": "staff"}})
        self.assertEqual(self.ask(key=other).status, 200)

    def test_listed_keys_are_the_only_ones(self):
        provider, made = Provider(), self.command("ai", "key", "create", "stranger")
        secret, listed = "{SHA}" + base64.b64encode(hashlib.sha1(b"foo").digest()).decode(), {"name": "a", "sha256": hashlib.sha256(b"bar").hexdigest()}
        self.serve(plain(provider), {"apiKey": {"keySource": {"header": "Authorization", "headerAuthScheme": "Bearer", "query": "k", "cookie": "c"}, "secretValues": [secret], "keys": [listed]}})
        self.assertEqual([self.ask(key=key).status for key in ("Zm9v", "Zm9v", "bar", "foo", made)], [200, 200, 200, 401, 401])
        self.assertEqual((self.ask(path="/x?a=1&k=bar").status, provider.last.path), (200, "/x?a=1"))
        self.assertEqual((self.ask(headers={"Cookie": "c=bar; d=1"}).status, provider.last.headers["cookie"]), (200, "d=1"))
        self.serve(plain(provider), {"apiKey": {"secretValues": [secret], "secretNonBase64Encoded": True}})
        self.assertEqual(self.ask(key="foo").status, 200)

    def test_tokens_of_each_algorithm_verify_by_pem_and_by_a_set(self):
        big, issuer, provider = rsa.generate_private_key(65537, 2048), Provider(), Provider()
        curves = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
        for name, key in {"RS256": big, "PS512": big, "EdDSA": ed25519.Ed25519PrivateKey.generate(), **{n: ec.generate_private_key(c) for n, c in curves.items()}}.items():
            pem = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
            keys = {"keys": [{**jwt.get_algorithm_by_name(name).to_jwk(key.public_key(), as_dict=True), "kid": name}]}
            issuer.does(reply=lambda _: ({}, keys))
            token = jwt.encode({"iss": issuer.url}, key, name, {"kid": name})
            signed = jwt.encode({"iss": issuer.url}, SECRET).rsplit(".", 1)[0]
            by_public_key = f"{signed}.{jwt.utils.base64url_encode(hmac.digest(pem, signed.encode(), 'sha256')).decode()}"
            changed = ".".join([token.split(".")[0], "e30", token.split(".")[2]])
            for options in [{"publicKey": pem.decode()}, {"jwksFile": json.dumps(keys)}, {"trustedIssuers": [{"issuer": issuer.url, "jwksUrl": "/keys"}]}]:
                self.serve(plain(provider), {"jwt": options})
                self.assertEqual([self.ask(key=one).status for one in (token, changed, by_public_key, jwt.encode({}, None, "none"))], [200, 401, 401, 401], (name, options))
        issuer.does(status=500, times=2, reply=lambda _: ({}, keys))
        self.serve(plain(provider), {"jwt": {"jwksUrl": issuer.url}})
        self.assertEqual(self.ask(key=token).status, 503)
        eventually(lambda: self.ask(key=token).status == 200)
        self.assertEqual(len(issuer.requests), 3)

    def test_claims_decide_go_to_the_server_and_have_budgets(self):
        provider, claims = Provider(output=200), {"iss": "i", "aud": ["x", "us"], "groups": ["dev"], "org": {"team": "a\r\nb"}, "exp": time.time() - 5}
        options = {"signingSecret": SECRET, "issuer": "i", "audience": "us", "leeway": "10m", "tokenKey": "t", "claims": "Contains(`groups`, `dev`)",
                   "forwardHeaders": {"X-Team": "org.team", "X-Role": "role"}}
        self.serve(plain(provider), {"jwt": options}, {"ai-quota": {"totalTokenLimit": {"limit": 200}, "sourceCriterion": {"jwtClaim": "org.team"}}})
        self.assertEqual(self.ask(key=jwt.encode(claims, SECRET), headers={"X-Role": "admin"}).status, 200)
        self.assertEqual([provider.last.headers[name] for name in ("x-team", "x-role", "authorization")], ["a  b", None, None])
        for change, status in [({"exp": 1}, 401), ({"exp": "never"}, 401), ({"nbf": 2**40}, 401), ({"aud": "x"}, 401), ({"iss": "j"}, 401), ({"groups": ["developer"]}, 403),
                               ({"sub": "another"}, 429), ({"org": {"team": "c"}}, 200)]:
            self.assertEqual(self.ask(path=f"/v1/chat/completions?t={jwt.encode({**claims, **change}, SECRET, 'HS512')}").status, status, change)

    def test_credentials_reach_the_provider_and_nothing_else(self):
        provider = Provider()
        (self.root / "key").write_bytes("hush-of-a-file\r\n".encode("utf-8-sig"))
        (self.root / "dynamic/ai.yml").write_text(f"""
http:
  routers:
    own: {{rule: "PathPrefix(`/own`)", service: own, middlewares: [cache]}}
    hub: {{rule: "PathPrefix(`/hub`)", service: plain, middlewares: [hub]}}
    closed: {{rule: "PathPrefix(`/closed`)", service: plain, middlewares: [keys]}}
  middlewares:
    hub: {{plugin: {{chat-completion: {{tokenEnv: PROVIDER_KEY}}}}}}
    tight: {{plugin: {{chat-completion: {{token:hush-without-a-blank}}}}}}
    text: {{plugin: {{chat-completion: token:hush-as-a-text}}}}
    keys: {{plugin: {{api-key: {{}}}}}}
    cache: {{plugin: {{semantic-cache: {{}}}}}}
  services:
    plain: {json.dumps(plain(provider))}
    own:
      ai:
        targets:
          - {{baseUrl: "{provider.url}", tokenEnv: MISSING}}
          - {{baseUrl: "{provider.url}?key=hush", tokenEnv: hush-in-the-wrong-place}}
          - {{baseUrl: "{provider.url}", tokenFile: ../key}}
""")
        self.serve(ai(provider.target(token="hush-of-a-value", headers={"X-Key": "hush-of-a-header"})), {"chat-completion": {"token": "hush-of-hub"}})
        self.assertLess(self.api("PUT", "config?wait=all", self.api("GET", "config").json).status, 300)
        eventually(lambda: self.ask(path="/closed", peer=1).status == 401)
        for path, token in [("/own", "hush-of-a-file"), ("/hub", "hush-of-the-environment"), ("/v1", "hush-of-a-value")]:
            self.ask(path=f"{path}/chat/completions", peer=1)
            self.assertEqual(provider.last.headers["authorization"], f"Bearer {token}")
        self.assertIn(b"`MISSING` is missing", self.api("GET", "http/services/own@file").raw)
        shown = []
        for plan in [{"status": 400}, {"status": 401}, {"fault": "error", "after": 3}]:
            provider.does(message="hush-of-a-value is wrong", **plan)
            shown.append(self.ask(said(stream=True)).raw)
        (self.root / "wrong.yml").write_text("http:\n  services: {a: {ai: {targets: [{token: hush-on-the-line, wieght: 1}]}}}")
        for file, words in [("../wrong.yml", b"`weight`"), ("../dynamic/ai.yml", b"`MISSING` is missing")]:
            shown.append(subprocess.run([PROGRAM, "check", file], cwd=self.peers[0].home, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout)
            self.assertIn(words, shown[-1])
        revision = self.api("GET", "config").headers["etag"].strip('"')
        paths = ["rawdata", "http/services", "http/middlewares", "http/routers/all@cluster", "config", f"config/http/services/s{Case.serial}", f"config/history/{revision}", "ai", "problems"]
        answers = [self.api("GET", path) for path in paths] + [call(self.peers[0].api, "GET", "/metrics")]
        self.assertEqual({answer.status for answer in answers}, {200})
        shown += [answer.raw for answer in answers] + [gzip.decompress(self.api("GET", "support-dump").raw)]
        shown += [file.read_bytes() for peer in self.peers for file in peer.home.rglob("*") if file.is_file()]
        self.assertEqual([one[max(0, one.find(b"hush") - 200):][:300] for one in shown if b"hush" in one], [])
        self.refused("configuration file", ai(provider.target(tokenEnv="PROVIDER_KEY")))
        self.refused("placeholder", ai(provider.target(token="hidden:12345678")))


unittest.main()
