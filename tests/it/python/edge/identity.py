"""What a request carries about its client, and what guards, streams, the API and logs make of it."""

import base64
import gzip
import hashlib
import hmac
import json
import re
import socket
import time
import unittest

from kit.oidc import base64url
from login_support import Provider, User
from support import APP, ENTRY_POINTS, JSON, Case, Server, application, declare, eventually

SECRET = "0123456789abcdef" * 2
UPGRADE = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a"}
KEY = {"name": "ann", "sha256": hashlib.sha256(b"hush").hexdigest()}


def token(**claims):
    signed = ".".join(base64url(json.dumps(part).encode()) for part in [{"alg": "HS256"}, {"sub": "ann", **claims}])
    return f"{signed}.{base64url(hmac.digest(SECRET.encode(), signed.encode(), 'sha256'))}"


def bearer(value):
    return {"Authorization": f"Bearer {value}"}


def jwt(**options):
    return {"plugin": {"jwt": {"signingSecret": SECRET, **options}}}


def md5(*parts):
    return hashlib.md5(":".join(parts).encode()).hexdigest()


class Guards(Case):
    def digest(self, target, uri):
        fields = dict(re.findall(r'(\w+)="([^"]*)"', self.get(target).headers["WWW-Authenticate"]))
        proof = md5(md5("ann", "traefik", "hush"), fields["nonce"], "00000001", "c", "auth", md5("GET", uri))
        fields |= {"username": "ann", "uri": uri, "nc": "00000001", "cnonce": "c", "response": proof}
        return {"Authorization": "Digest " + ", ".join(f'{name}="{value}"' for name, value in fields.items())}

    def test_a_guard_sees_the_original_target_wherever_it_is(self):
        middlewares = {
            "prefix": {"addPrefix": {"prefix": "/inner"}},
            "digest": {"digestAuth": {"users": [f"ann:traefik:{md5('ann', 'traefik', 'hush')}"]}},
            "chain": {"chain": {"middlewares": ["digest"]}},
        }
        services = {
            "guarded": {**APP, "middlewares": ["chain"]},
            "weighted": {"weighted": {"services": [{"name": "guarded"}]}},
            "random": {"highestRandomWeight": {"services": [{"name": "guarded"}]}},
            "mirroring": {"mirroring": {"service": "guarded"}},
            "failover": {"failover": {"service": "guarded", "fallback": "guarded", "errors": {"status": ["500"]}}},
        }
        routers = {name: {"rule": f"Path(`/{name}`)", "middlewares": ["prefix"], "service": name} for name in services}
        routers["parent"] = {"rule": "Path(`/parent`)", "middlewares": ["prefix"]}
        routers["child"] = {"rule": "PathPrefix(`/`)", "parentRefs": ["parent"], "service": "guarded"}
        self.write({"routers": routers, "services": services, "middlewares": middlewares})
        for target in [f"/{name}" for name in [*services, "parent"]]:
            found = [self.get(target, headers=self.digest(target, uri)).status for uri in [target, f"/inner{target}"]]
            self.assertEqual(found, [200, 401], target)

    def test_a_guard_may_run_twice_and_in_a_retry(self):
        flaky = Server(lambda call: (503, b"", []) if len(flaky.calls) % 2 else application(call))
        edits = {"removeHeader": True, "headerField": "X-User"}
        hashed = base64.b64encode(hashlib.sha1(b"hush").digest()).decode()
        for guard, headers in [
            ({"basicAuth": {"users": [f"ann:{{SHA}}{hashed}"], **edits}}, {"Authorization": "Basic YW5uOmh1c2g="}),
            ({"digestAuth": {"users": [f"ann:traefik:{md5('ann', 'traefik', 'hush')}"], **edits}}, None),
            (jwt(forwardHeaders={"X-User": "sub"}), bearer(token())),
            ({"plugin": {"api-key": {"keys": [KEY], "headerField": "X-User"}}}, bearer("hush")),
        ]:
            service = {"loadBalancer": {"servers": [{"url": flaky.url}]}, "middlewares": ["guard"]}
            router = {"rule": "Path(`/`)", "middlewares": ["retry", "guard"], "service": "app"}
            middlewares = {"guard": guard, "retry": {"retry": {"attempts": 2, "status": ["503"]}}}
            self.write({"routers": {"all": router}, "services": {"app": service}, "middlewares": middlewares})
            response = self.get(headers={**(headers or self.digest("/", "/")), "X-User": "forged"})
            self.assertEqual([response.status, self.get().status], [200, 401], guard)
            seen = response.json["headers"]
            self.assertEqual([seen["x-user"], seen.get("authorization")], ["ann", None], guard)

    def test_each_jwt_applies_its_own_keys_and_rule(self):
        self.route(jwt(), jwt(claims="!Contains(`groups`, `guests`)"))
        for claims, status, words in [
            ({"groups": "former-guests"}, 200, ""),
            ({"groups": "guests"}, 403, "!Contains(`groups`, `guests`) is false"),
            ({"_claim_names": {"groups": "src1"}}, 403, "cannot be decided"),
        ]:
            response = self.get(headers=bearer(token(**claims)))
            self.assertEqual(response.status, status, claims)
            self.assertIn(words, response.body.decode())
        self.route(jwt(), jwt(signingSecret="x" * 32))
        self.assertEqual(self.get(headers=bearer(token())).status, 401)


class Streams(Case):
    def open(self, credential, headers=UPGRADE):
        connection = self.enterContext(socket.create_connection(self.peers[0].web.split(":"), timeout=15))
        lines = "".join(f"{name}: {value}\r\n" for name, value in {**bearer(credential), **headers}.items())
        connection.sendall(f"GET /events HTTP/1.1\r\nHost: app.test\r\n{lines}\r\n".encode())
        self.assertIn(b" 101 " if headers else b" 200 ", connection.recv(4096))
        return connection

    def assert_ends(self, connection):
        self.assertFalse(b"".join(iter(lambda: connection.recv(4096), b"")).endswith(b"0\r\n\r\n"))

    def assert_echoes(self, connection):
        connection.sendall(b"\x81\x85\0\0\0\0hello")
        self.assertIn(b"hello", connection.recv(4096))

    def test_a_socket_ends_with_its_token_unless_streams_are_kept(self):
        self.route(jwt(keepStreams=True))
        kept = self.open(token(exp=time.time() + 3))
        self.route(jwt())
        valid, expiring = self.open(token(exp=time.time() + 3600)), self.open(token(exp=time.time() + 4))
        self.assert_ends(expiring)
        self.assert_echoes(kept)
        self.assert_echoes(valid)

    def test_a_revoked_key_ends_only_its_own_streams(self):
        self.route({"plugin": {"api-key": {"group": "default", "keys": [KEY]}}})
        revoked, valid = (self.command("ai", "key", "create", name) for name in ["revoked", "valid"])
        self.everywhere(200, headers=bearer(valid))
        staying, ending = [self.open(valid), self.open("hush")], [self.open(revoked), self.open(revoked, {})]
        self.command("ai", "key", "revoke", "revoked")
        for connection in ending:
            self.assert_ends(connection)
        for connection in staying:
            self.assert_echoes(connection)


class Logs(Case):
    collector = Server(lambda _: (200, b"", []))
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "accessLog": {"format": "json", "fields": {"headers": {"names": {"Referer": "keep"}}}},
        "tracing": {
            "safeQueryParams": ["t", "page"],
            "capturedRequestHeaders": ["Referer"],
            "otlp": {"http": {"endpoint": f"{collector.url}/v1/traces"}},
        },
        "experimental": declare(gojwt="traefik-plugins/traefik-jwt-plugin", badger="fosrl/badger"),
    }

    def spans(self):
        calls = self.collector.calls
        return b"".join(gzip.decompress(it.body) if it.headers["Content-Encoding"] else it.body for it in calls)

    def test_a_token_in_the_query_reaches_neither_log_nor_trace(self):
        url = Server(lambda _: (200, {"active": True, "sub": "bob"}, JSON)).url
        badger = {"apiBaseUrl": url, "userSessionCookieName": "s", "resourceSessionRequestParam": "t"}
        plugins = [
            jwt(tokenKey="t")["plugin"],
            {"api-key": {"keys": [KEY], "keySource": {"query": "t"}}},
            {"oAuthIntrospection": {"tokenSource": {"query": "t"}, "clientConfig": {"url": url}}},
            {"gojwt": {"Keys": [url], "JwtQueryKey": "t"}},
            {"badger": badger},
            {"badger": {**badger, "resourceSessionRequestParam": "r", "accessTokenQueryParam": "t"}},
        ]
        for page, plugin in enumerate(plugins):
            self.route({"ipAllowList": {"sourceRange": ["127.0.0.1"]}}, {"plugin": plugin})
            # From the second address, the request does not get as far as the middleware.
            for source in ["127.0.0.1", "127.0.0.2"]:
                self.get(f"/?page={page}&t=hush", headers={"Referer": "http://app.test/?t=hush"}, source=source)
        log = self.peers[0].log
        eventually(lambda: log().count("/?page=") >= 2 * len(plugins) and self.spans().count(b"page=5&t=") >= 2)
        self.assertNotIn("hush", log())
        self.assertNotIn(b"hush", self.spans())
        for name in ["ann", "bob"]:
            self.assertIn(f'"ClientUsername":"{name}"', log())


class Api(Case):
    ROLES = {"middleware": "sso@file", "read": "Contains(`groups`, `staff`)"}
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "api": {"insecure": True, "writable": True, "tokenFile": "../tokens", "login": ROLES},
        "cluster": {"dataDir": "data"},
    }

    def test_tokens_pass_only_the_login_of_the_api(self):
        provider = Provider()
        routes = [("app", "sso", "api@internal"), ("other", "other", "api@internal"), ("site", "sso", "site")]
        routers = {
            host: {"rule": f"Host(`{host}.test`)", "middlewares": [login], "service": service, "entryPoints": ["web"]}
            for host, login, service in routes
        }
        middlewares = dict.fromkeys(["sso", "other"], provider.options())
        self.write({"routers": routers, "middlewares": middlewares, "services": {"site": APP}})
        limited = self.command("token", "create", "shop", "--set", "shop", "--host", "shop.test")
        for credential, host, expected in [
            (self.token, "app", [200, 200, 200]),
            (limited, "app", [200, 403, 403]),
            ("wrong", "app", [401] * 3),
            (self.token, "other", [401] * 3),
            (self.token, "site", [401] * 3),
        ]:
            headers = {**bearer(credential), "Host": f"{host}.test"}
            found = [self.get(f"/api/{it}", headers=headers).status for it in ["tokens/self", "rawdata", "problems"]]
            self.assertEqual(found, expected, host)
            self.assertEqual(self.get("/api/sites", headers=headers).status, expected[-1], host)
        provider.claims, user = {"groups": "former-staff"}, User(self, provider)
        user.log_in()
        self.assertIn(b"no role: the condition Contains(`groups`, `staff`) is false", user.get("/api/logins").body)


if __name__ == "__main__":
    unittest.main()
