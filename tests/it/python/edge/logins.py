"""`plugin.oidc` and `plugin.oAuthIntrospection` on three peers, with a provider that can be made to misbehave."""

import json
import signal
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, urlencode, urlsplit

from kit.needs import needs
from login_support import CLIENT, LOGOUT, NAVIGATION, SECRET, Provider, User, new_key
from support import APP, ENTRY_POINTS, Case, declare, eventually

ROLES = {"middleware": "sso@file", "admin": "Equals(`sub`, `root`)", "read": "Contains(`groups`, `staff`)"}


class Three(Case):
    PEERS = 3
    ENVIRONMENT = {"WIKI_SECRET": SECRET}
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "api": {"insecure": True, "writable": True, "tokenFile": "../tokens", "login": ROLES},
        "experimental": declare(auth="sevensolutions/traefik-oidc-auth"),
    }

    def setUp(self):
        self.provider = Provider()

    def guard(self, **options):
        return self.route(self.provider.options(**options))[0]

    def user(self, name="ann"):
        user = User(self, self.provider, name)
        self.assertEqual(user.log_in().status, 302)
        return user


class Logins(Three):
    def test_a_login_works_at_every_peer_at_once_and_the_upstream_learns_only_the_truth(self):
        self.guard(forwardHeaders={"X-User": "sub", "X-Groups": "groups", "X-Mail": "email", "X-None": "none"})
        self.provider.claims = {"groups": ["a", "b\r\nX-Evil: 1"]}
        self.provider.user_info = {"sub": "ann", "email": "ann@example.com"}
        for _ in range(10):
            ann = User(self, self.provider)
            self.assertEqual(ann.log_in("/page?a=1").headers["Location"], "http://app.test/page?a=1")
            self.assertEqual(ann.statuses(), [200] * 3)
        ann.cookies["own"] = "1"
        seen = ann.get(headers={"X-User": "root", "X_User": "root", "X-None": "root"}).json["headers"]
        self.assertEqual(
            [seen.get(name) for name in ["x-user", "x_user", "x-none", "x-mail", "x-groups", "x-evil", "cookie"]],
            ["ann", None, "", "ann@example.com", "a, b  X-Evil: 1", None, "own=1"],
        )
        stored = b"".join(file.read_bytes() for file in (self.peers[0].home / "data").rglob("*") if file.is_file())
        self.assertFalse(any(token.encode() in stored for token in self.provider.grants))

    def test_bad_tokens_make_no_session(self):
        self.guard(userInfo=True)
        provider, other = self.provider, new_key()
        for words, claims, signer in [
            ("another issuer", {"iss": "https://evil.test"}, provider.sign),
            ("another audience", {"aud": "other"}, provider.sign),
            ("another client", {"aud": [CLIENT, "other"], "azp": "other"}, provider.sign),
            ("nonce", {"nonce": "other"}, provider.sign),
            ("nonce", {"nonce": None}, provider.sign),
            ("expired", {"exp": int(time.time()) - 600}, provider.sign),
            ("`exp`", {"exp": None}, provider.sign),
            ("`iat`", {"iat": None}, provider.sign),
            ("`sub`", {"sub": None}, provider.sign),
            ("another user", {"sub": "root"}, provider.sign),
            ("not signed", {}, lambda claims: provider.sign(claims, key=other)),
            ("not signed", {}, lambda claims: provider.sign(claims, alg="none")),
            ("not signed", {}, lambda claims: provider.sign(claims, alg="HS256")),
        ]:
            provider.claims, provider.signer, user = claims, signer, User(self, provider)
            refused = user.log_in()
            self.assertEqual((refused.status, user.statuses()), (401, [401] * 3), words)
            self.assertIn(words, refused.body.decode())

    def test_a_callback_counts_only_in_its_browser_and_once(self):
        self.guard()
        ann, victim = User(self, self.provider), User(self, self.provider)
        callback = ann.begin()
        victim.begin()
        self.assertEqual([victim.get(callback).status, victim.get("/callback").status], [400, 400])
        self.assertEqual(ann.get(f"{callback}&iss=https://evil.test").status, 401)
        shown = ann.get(f"{callback}&error=access_denied&error_description=<script>")
        self.assertEqual((shown.status, shown.headers.get_content_type()), (401, "text/plain"))
        self.assertEqual([ann.get(callback).status, ann.get(callback).status], [302, 302])
        self.assertEqual([call.path for call in self.provider.server.calls].count("/token"), 1)

    def test_scripts_get_401_tabs_share_one_state_cookie_and_redirects_stay_here(self):
        self.guard(disableAuthRedirectionPaths=["/api"])
        ann = User(self, self.provider)
        script = {"Accept": "text/html", "Sec-Fetch-Mode": "cors"}
        refused = [
            ann.get(),
            ann.get("/", script),
            ann.get("/api/a", NAVIGATION),
            ann.get("/", NAVIGATION, method="PUT"),
        ]
        self.assertEqual(([one.status for one in refused], ann.cookies), ([401] * 4, {}))
        targets = ["/a", "//evil.test/", "/%5Cevil.test", "/long?" + "a" * 3000, *(f"/{n}" for n in range(30))]
        callbacks = [ann.begin(target) for target in targets]
        self.assertEqual(len(ann.cookies), 1)
        returns = [ann.get(callback).headers["Location"] for callback in callbacks]
        self.assertEqual({urlsplit(url).netloc for url in returns}, {"app.test"})
        self.assertEqual([returns[0], returns[3]], ["http://app.test/a", "http://app.test/long"])
        self.assertEqual(len(ann.cookies), 2)

    def test_a_cookie_opens_no_other_host_and_claims_hold_for_each_request(self):
        named = {"session": {"name": "same"}}
        router = {"entryPoints": ["web"], "service": "app"}
        routers = {name: {**router, "rule": f"Host(`{name}.test`)", "middlewares": [name]} for name in ["app", "admin"]}

        def serve(**options):
            middlewares = {"app": self.provider.options(**named, **options), "admin": self.provider.options(**named)}
            self.write({"routers": routers, "services": {"app": APP}, "middlewares": middlewares})

        serve()
        ann = self.user()
        self.assertEqual(ann.statuses("/", {"Host": "admin.test"}), [401] * 3)
        serve(claims="Equals(`sub`, `bob`)")
        self.assertEqual(ann.statuses() + self.user("bob").statuses(), [403] * 3 + [200] * 3)
        group, secret, _ = ann.cookies["same"].split(".")
        for forged in [f"{group}.{'A' * 43}.1", f"{group}.{secret[:-1]}.1", f"{group}.{'A' * 43}.{2**63}", "é"]:
            ann.cookies["same"] = forged
            self.assertEqual(ann.statuses(), [401] * 3)

    def test_a_hundred_requests_at_three_peers_use_a_refresh_token_once(self):
        self.guard(headerTemplates={"X-Token": "{{`{{ .accessToken }}`}}"})
        self.provider.lifetime = 1
        ann = self.user()
        self.provider.lifetime, self.provider.delay = 3600, 2.5
        time.sleep(1.2)
        with ThreadPoolExecutor(100) as pool:
            responses = list(pool.map(lambda number: ann.get(peer=self.peers[number % 3]), range(100)))
        self.assertEqual(({one.status for one in responses}, len(self.provider.refreshes())), ({200}, 1))
        (token,) = {one.json["headers"]["x-token"] for one in responses}
        self.assertIn(token.split("-")[1], self.provider.grants)

    def test_a_provider_that_is_down_is_503_and_a_rejected_refresh_ends_the_session(self):
        self.guard()
        self.provider.status = 500
        down = User(self, self.provider).get("/", NAVIGATION)
        self.assertEqual((down.status, down.body), (503, b"the login provider is unavailable; try again shortly\n"))
        self.problem("discovery", lambda: self.get("/", headers=NAVIGATION))
        self.provider.status, self.provider.lifetime = None, 1
        eventually(lambda: User(self, self.provider).statuses("/", NAVIGATION) == [302] * 3)
        ann, bob = self.user(), self.user("bob")
        self.provider.status, self.provider.lifetime = 503, 3600
        time.sleep(1.2)
        self.assertEqual(ann.statuses(), [503] * 3)
        self.provider.status = None
        eventually(lambda: ann.statuses() == [200] * 3)
        self.provider.grants.clear()
        self.assertEqual(bob.statuses(), [401] * 3)

    def test_a_logout_holds_everywhere_when_it_is_acknowledged_and_closes_websockets(self):
        self.guard(postLogoutRedirectUrl="/bye")
        for _ in range(10):
            ann = self.user()
            stolen = dict(ann.cookies)
            location = ann.get("/logout", NAVIGATION).headers["Location"]
            self.assertEqual(len(ann.cookies), 1)
            ann.cookies = stolen
            self.assertEqual(ann.statuses(), [401] * 3)
        asked = dict(parse_qsl(urlsplit(location).query))
        self.assertEqual((asked["post_logout_redirect_uri"], asked["id_token_hint"][:2]), ("http://app.test/bye", "ey"))
        ann = self.user()
        cookie = "; ".join(map("=".join, ann.cookies.items()))
        upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a2V5", "Cookie": cookie}
        with self.stream("/socket", upgrade) as (_, read_until):
            self.assertIn(b" 101 ", read_until(b"\r\n\r\n"))
            self.assertEqual(ann.get("/logout", method="DELETE").status, 204)
            self.assertRaises((AssertionError, ConnectionError), read_until, b"never")
        self.assert_streams({"Cookie": "; ".join(map("=".join, self.user().cookies.items()))})

    def test_a_peer_that_was_down_or_suspended_admits_nobody_who_has_logged_out(self):
        self.guard()
        peer = self.peers[2]
        for is_killed in [True, False]:
            ann, bob = self.user(), self.user("bob")
            self.assertEqual(ann.statuses(), [200] * 3)
            stolen = dict(ann.cookies)
            peer.kill() if is_killed else peer.process.send_signal(signal.SIGSTOP)
            self.assertEqual(ann.get("/logout", method="DELETE", peer=self.peers[0]).status, 204)
            ann.cookies = stolen
            if is_killed:
                peer.spawn(), peer.wait()
            else:
                peer.process.send_signal(signal.SIGCONT)
            self.assertNotEqual(ann.get(peer=peer).status, 200)
            self.start()
            eventually(lambda ann=ann, bob=bob: ann.statuses() + bob.statuses() == [401] * 3 + [200] * 3)

    @needs("faketime")
    def test_a_peer_with_a_wrong_clock_logs_in_admits_and_logs_out(self):
        self.guard()
        for offset in ["-2h", "+2h"]:
            self.set_clock(self.peers[2], offset)
            for peer in self.peers:
                ann = User(self, self.provider)
                callback = self.provider.authorize(ann.get("/", NAVIGATION, peer=peer).headers["Location"], "ann")
                self.assertEqual(ann.get(callback, NAVIGATION, peer=peer).status, 302, offset)
                self.assertEqual(ann.statuses(), [200] * 3, offset)
                stolen = dict(ann.cookies)
                self.assertEqual(ann.get("/logout", method="DELETE", peer=peer).status, 204)
                ann.cookies = stolen
                self.assertEqual(ann.statuses(), [401] * 3, offset)
        self.assertFalse(self.provider.refreshes())

    def test_the_provider_and_operators_end_logins(self):
        name = self.guard(backchannelLogoutUrl="/ended", usernameClaim="name")
        self.provider.claims = {"name": "Ann \x1b[31m"}
        first, sid = self.user(), self.provider.sid
        second, third = self.user(), self.user()
        self.provider.claims = {"name": "Bob"}
        bob, cid = self.user("bob"), self.user("cid")

        def post(**claims):
            token = self.provider.token(**{"events": LOGOUT, "exp": None, **claims})
            return self.get("/ended", method="POST", body=urlencode({"logout_token": token}), peer=1).status

        bad = [{"sub": "ann", "events": {}}, {"sub": "ann", "nonce": "n"}, {"sub": "ann", "aud": "other"}, {}]
        self.assertEqual([post(**claims) for claims in [*bad, {"sub": "ann", "iat": 1}]], [400] * 5)
        self.assertEqual((post(sid=sid), first.statuses(), second.statuses()), (200, [401] * 3, [200] * 3))
        listing = self.command("logins", "list", name)
        self.assertEqual((listing.count("Ann"), "\x1b" in listing), (2, False))
        self.assertEqual((post(sub="ann"), second.statuses(), third.statuses()), (200, [401] * 3, [401] * 3))
        (login,) = [one for one in self.api("GET", f"logins?search={name}").json if one["subject"] == "cid"]
        self.assertEqual((self.command("logins", "end", login["id"]), cid.statuses()), ("1 login ended", [401] * 3))
        self.assertEqual((self.api("DELETE", "logins").status, bob.statuses()), (400, [200] * 3))
        self.command("logins", "end", "--user", "Bob", "--middleware", name)
        self.assertEqual(bob.statuses(), [401] * 3)

    def use_beyond_expiry(self, slides):
        self.guard(session={"expiry": 3, "sliding": slides})
        ann, end = self.user(), time.monotonic() + 4
        while time.monotonic() < end:
            status = ann.get().status
            time.sleep(0.2)
        self.assertEqual(status, 200 if slides else 401)

    def test_a_session_slides_if_asked(self):
        self.use_beyond_expiry(slides=True)

    def test_a_session_does_not_slide_unless_asked(self):
        self.use_beyond_expiry(slides=False)

    def test_cookie_attributes_csrf_and_the_login_url(self):
        self.guard(csrf={"headerName": "X-Csrf"}, loginUrl="/login", postLoginRedirectUrl="/home")
        ann = User(self, self.provider)
        self.assertEqual(ann.get("/", NAVIGATION).status, 401)
        secure = {**NAVIGATION, "X-Forwarded-Proto": "https"}
        done = ann.get(self.provider.authorize(ann.get("/login", secure).headers["Location"], "ann"), secure)
        self.assertEqual(
            (done.headers["Location"], done.headers["Cache-Control"]), ("https://app.test/home", "no-store")
        )
        self.assertRegex(done.headers["Set-Cookie"], "; Max-Age=86400; Path=/; HttpOnly; SameSite=Lax; Secure$")
        tokens = [{}, {"X-Csrf": "other"}, {"X-Csrf": ann.cookies["hub-csrf-token"]}]
        self.assertEqual([ann.get("/", headers, method="POST").status for headers in tokens], [403, 403, 200])

    def test_new_keys_of_the_provider_are_fetched(self):
        self.guard()
        self.user(), self.user(), self.user()
        self.provider.key, self.provider.kid = new_key(), "2"
        eventually(lambda: User(self, self.provider).log_in().status == 302)

    def test_the_api_takes_logins_with_roles(self):
        router = {"entryPoints": ["web"], "service": "api@internal"}
        routers = {
            name: {**router, "rule": f"Host(`{host}`)", "middlewares": [name]}
            for name, host in [("sso", "app.test"), ("other", "other.test")]
        }
        self.write({"routers": routers, "middlewares": dict.fromkeys(routers, self.provider.options())})
        nobody, root = self.user("nobody"), self.user("root")
        self.provider.claims = {"groups": ["staff"]}
        staff, intent = self.user("staff"), {"X-Requested-With": "test"}

        def purge(user, headers):
            return user.get("/api/cache/purge", headers, method="POST", body=json.dumps({"all": True})).status

        self.assertEqual([user.get("/api/logins").status for user in [nobody, staff, root]], [403, 200, 200])
        self.assertEqual([purge(staff, intent), purge(root, {}), purge(root, intent)], [403, 403, 200])
        self.assertEqual(root.get("/api/tokens/self").json["login"], {"user": "root", "logoutUrl": "/logout"})
        shown = root.get("/api/http/middlewares/sso@file").body + root.get("/api/rawdata").body
        self.assertNotIn(SECRET.encode(), shown)
        elsewhere, host = User(self, self.provider, "root"), {**NAVIGATION, "Host": "other.test"}
        elsewhere.get(self.provider.authorize(elsewhere.get("/", host).headers["Location"], "root"), host)
        self.assertEqual([elsewhere.get(path, host).status for path in ["/api/version", "/api/logins"]], [200, 401])

    def test_the_go_plugins_options_are_understood(self):
        options = {
            "Secret": "x" * 32,
            "Provider": {
                "Url": self.provider.url,
                "ClientId": CLIENT,
                "ClientSecret": "${WIKI_SECRET}",
                "UsePkce": True,
            },
            "Authorization": {"AssertClaims": [{"Name": "realm.roles", "AnyOf": ["a", "b"], "AllOf": ["c"]}]},
            "Headers": [{"Name": "X-User", "Value": "{{`{{ .claims.sub }}`}}"}],
        }
        self.route({"plugin": {"auth": options}})
        self.provider.claims = {"realm": {"roles": ["b", "c"]}}
        ann = self.user()
        self.assertEqual(ann.get("/logout-not").json["headers"]["x-user"], "ann")
        self.provider.claims = {"realm": {"roles": ["a", "b"]}}
        self.assertEqual(self.user("bob").get().status, 403)
        self.assertIn("app.test%2Foidc%2Fcallback", ann.get("/logout", NAVIGATION).headers["Location"])
        self.assertEqual(ann.get("/oidc/callback").headers["Location"], "http://app.test/")
        (name,) = self.route({"plugin": {"auth": {**options, "BypassAuthenticationRule": "Path(`/a`)"}}})
        self.assertIn("BypassAuthenticationRule", self.errors("middlewares", name))

    def test_introspection_admits_only_active_tokens_and_fails_closed(self):
        client = {"url": f"{self.provider.url}/introspect", "maxRetries": 0, "headers": {"Authorization": "Basic YTpi"}}
        client["headers"]["X-Tenant"] = '{{`{{ .Request.Header.Get "x-tenant" }}`}}'
        options = {
            "tokenSource": {"header": "Authorization", "query": "token"},
            "clientConfig": client,
            "claims": "SplitContains(`scope`, ` `, `read`)",
            "forwardHeaders": {"X-User": "sub"},
            "cacheDuration": "1s",
        }
        self.route({"plugin": {"oAuthIntrospection": options}})
        good = {"active": True, "sub": "ann", "scope": "read write"}
        self.provider.introspected = {
            "good": good,
            "weak": {**good, "scope": "write"},
            "text": {**good, "active": "true"},
            "old": {**good, "exp": 1},
        }

        def get(token):
            return self.get(headers={"Authorization": f"Bearer {token}", "X-User": "root", "X-Tenant": "t"})

        self.assertEqual([get(token).status for token in ["weak", "text", "old", "other", ""]], [403] + [401] * 4)
        seen, before = get("good").json["headers"], len(self.provider.server.calls)
        self.assertEqual((seen["x-user"], seen.get("authorization")), ("ann", None))
        self.assertEqual(self.get("/?token=good&a=1", headers={"X-Tenant": "t"}).json["target"], "/?a=1")
        self.assertEqual(len(self.provider.server.calls), before)
        sent = self.provider.server.calls[-1].headers
        self.assertEqual((sent["Authorization"], sent["X-Tenant"]), ("Basic YTpi", "t"))
        self.provider.status = 500
        eventually(lambda: get("good").status == 503)
        self.provider.status, self.provider.introspected = None, {}
        self.assertEqual(get("good").status, 401)


class LostPeers(Three):
    ENVIRONMENT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "3"}

    def test_a_refresh_whose_peer_dies_is_not_repeated(self):
        self.guard(clientConfig={"timeoutSeconds": 2})
        self.provider.lifetime = 1
        ann, self.provider.delay = self.user(), 1
        time.sleep(1.2)
        self.addCleanup(self.start, self.peers[0])
        with ThreadPoolExecutor() as pool:
            pool.submit(ann.get, peer=self.peers[0])
            eventually(self.provider.refreshes)
            self.peers[0].kill()
        self.assertEqual((ann.statuses(), len(self.provider.refreshes())), ([401] * 2, 1))

    def test_a_valid_login_needs_no_quorum_and_a_logout_does(self):
        self.guard()
        ann = self.user()
        self.assertEqual(ann.statuses(), [200] * 3)
        self.addCleanup(self.start, *self.peers[1:])
        for peer in self.peers[1:]:
            peer.kill()
        copy = {"Cookie": "; ".join(map("=".join, ann.cookies.items()))}
        with ThreadPoolExecutor() as pool:
            logout = pool.submit(ann.get, "/logout", method="DELETE")
            while not logout.done():
                started = time.monotonic()
                self.assertEqual(self.get(headers=copy).status, 200)
                time.sleep(max(0, started + 0.2 - time.monotonic()))
        self.assertEqual(logout.result().status, 503)


if __name__ == "__main__":
    unittest.main()
