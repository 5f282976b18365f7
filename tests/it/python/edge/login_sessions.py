"""Sessions of `plugin.oidc`: shared by middlewares, behind open streams, without a quorum, and across releases."""

import contextlib
import html
import os
import re
import signal
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from unittest.mock import patch
from urllib.parse import parse_qsl, urlsplit

from kit.needs import needs
from login_support import NAVIGATION, Provider, User
from support import APP, ENTRY_POINTS, Case, Server, declare, eventually, harness, request

STAFF, ADMINS = ({"claims": f"OneOf(`groups`, `{group}`)"} for group in ["staff", "admins"])
UPGRADE = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a2V5"}


def tick(call):
    """A tunnel or a stream that never ends by itself."""
    if not call.path.endswith("/ticks"):
        return 200, b"page", []
    tunnel = b"101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade"
    events = b"200 OK\r\nContent-Type: text/event-stream\r\nConnection: close"
    call.handler.wfile.write(b"HTTP/1.1 %s\r\n\r\n" % (tunnel if call.headers["Upgrade"] else events))
    while True:
        call.handler.wfile.write(b"<%d>" % time.time())
        time.sleep(0.1)


def cookie(user):
    return {"Cookie": "; ".join(map("=".join, user.cookies.items()))}


class Site(Case):
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "metrics": {"prometheus": {}},
        "ping": {},
        "experimental": declare(jail="tomMoulard/fail2ban"),
    }

    def setUp(self):
        self.provider = Provider()
        self.provider.claims = {"groups": ["staff"]}

    def site(self, service=APP, **middlewares):
        """The middleware NAME guards `/NAME`; `site` guards the rest, with the callback."""
        routers = {
            name: {"rule": f"PathPrefix(`/{name.removeprefix('site')}`)", "middlewares": [name]} for name in middlewares
        }
        self.write(
            {
                "routers": {name: {**it, "entryPoints": ["web"], "service": "app"} for name, it in routers.items()},
                "services": {"app": service},
                "middlewares": {name: self.provider.options(**it) for name, it in middlewares.items()},
            }
        )

    def user(self, name="ann", target="/"):
        user = User(self, self.provider, name)
        self.assertEqual(user.log_in(target).headers["Location"], f"http://app.test{target}")
        return user

    def lifetimes(self, user):
        """In seconds, of each stored session."""
        listed = [login for login in self.api("GET", "logins").json if login["user"] == user]
        return [datetime.fromisoformat(login["until"]).timestamp() - time.time() for login in listed]

    def count(self, metric, middleware, result):
        text = request(self.peers[0].api, "/metrics").body.decode()
        return int(re.search(rf'{metric}{{middleware="{middleware}@file",result="{result}"}} (\d+)', text)[1])

    def codes(self):
        return sum(b"grant_type=authorization_code" in call.body for call in self.provider.server.calls)


class Sharing(Site):
    def test_one_login_serves_each_rule_and_one_logout_ends_it(self):
        self.site(site=STAFF, admin={**ADMINS, "forwardHeaders": {"X-Mail": "email"}, "csrf": {}})
        for first in ["/", "/admin"]:
            self.provider.claims, self.provider.user_info = {"groups": ["staff"]}, {}
            ann = self.user("ann", first)
            denied = ann.get("/admin")
            self.assertEqual((ann.get().status, denied.status), (200, 403))
            self.assertIn(ADMINS["claims"], denied.body.decode())
            self.provider.claims = {"groups": ["staff", "admins"]}
            self.provider.user_info = {"sub": "root", "email": "root@example.com"}
            root = self.user("root", first)
            seen = [root.get(path).json["headers"] for path in ["/", "/admin"]]
            self.assertEqual([headers.get("x-mail") for headers in seen], [None, "root@example.com"])
            self.assertNotIn("-session", str(seen))
            tokens = [{}, {"Hub-Csrf-Token": root.cookies["hub-csrf-token"]}]
            self.assertEqual([root.get("/admin", it, method="POST").status for it in tokens], [403, 200])
            stolen = cookie(root)
            root.get("/logout", method="DELETE")
            self.assertNotIn("-session", str(root.cookies))
            self.assertEqual([root.get(path, stolen).status for path in ["/", "/admin"]], [401, 401])
            self.command("logins", "end", "--middleware", "site")
            self.assertEqual(ann.get().status, 401)
        self.assertEqual(self.codes(), 4)

    def test_a_weaker_login_does_not_satisfy_a_stricter_middleware(self):
        stronger = {
            "scope": {"scopes": ["admin"]},
            "param": {"authParams": {"scope": "openid admin"}},
            "acr": {"authParams": {"acr_values": "mfa"}},
            "age": {"authParams": {"max_age": "600"}},
            "prompt": {"authParams": {"prompt": "login"}},
        }
        different = {
            "expiry": {"session": {"expiry": 600}},
            "limit": {"session": {"maxAge": 600}},
            "fixed": {"session": {"sliding": False}},
            "stale": {"session": {"refresh": False}},
            "browser": {"session": {"persistent": False}},
            "audience": {"authParams": {"audience": "bank"}},
            "tenant": {"disableIssuerCheck": True},
            "insecure": {"clientConfig": {"tls": {"insecureSkipVerify": True}}},
        }
        token = {"headerTemplates": {"X-Token": "{{`{{ .accessToken }}`}}"}}
        self.site(site={}, token=token, client={"clientId": "other"}, **stronger, **different)
        self.provider.claims = {"auth_time": int(time.time())}
        for name in stronger | different:
            ann, bob = self.user(), self.user("bob", f"/{name}")
            self.assertEqual([ann.get(it).status for it in [f"/{name}", "/client", "/token"]], [401, 401, 200], name)
            renamed = {"Cookie": f"{name}-session={ann.cookies['site-session']}"}
            self.assertEqual(ann.get(f"/{name}", renamed).status, 401)
            ann.log_in(f"/{name}")
            self.assertEqual([ann.get(f"/{name}").status, ann.get().status], [200, 200], name)
            self.assertEqual([bob.get().status, bob.get("/token").status], [200 if name in stronger else 401, 401])
        ann = self.user()
        self.site(site=stronger["acr"], acr=stronger["acr"])
        self.assertEqual(ann.get("/acr").status, 401, "a session keeps the terms of its login")

    def test_rewritten_paths_and_repeated_logins_return_to_the_browsers_url(self):
        login, headers = self.provider.options(), {**NAVIGATION, "X-Forwarded-Host": "public.test"}
        for first in [
            {"addPrefix": {"prefix": "/app"}},
            {"stripPrefix": {"prefixes": ["/a"]}},
            {"replacePath": {"path": "/index.php"}},
            {"replacePathRegex": {"regex": "^/(.*)", "replacement": "/v1/$1"}},
            login,
        ]:
            self.route(first, login)
            ann = User(self, self.provider)
            url = ann.get("/a/b?c=d", headers).headers["Location"]
            self.assertEqual(dict(parse_qsl(urlsplit(url).query))["redirect_uri"], "http://public.test/callback")
            back = ann.get(self.provider.authorize(url, "ann"), headers)
            self.assertEqual(back.headers["Location"], "http://public.test/a/b?c=d", first)
            self.assertEqual(ann.get("/a/b", headers).status, 200, first)

    def test_logins_that_cannot_complete_are_problems(self):
        self.route(*(self.provider.options(session={"name": "same", "expiry": it}) for it in [600, 700]))
        ann = self.user()
        self.problem("its own `session.name`", lambda: self.assertEqual(ann.get("/", NAVIGATION).status, 503))
        self.site(site={}, other={"issuer": Provider().url}, narrow={"session": {"path": "/else"}})
        self.problem("its own `redirectUrl`", lambda: self.assertEqual(ann.log_in("/other").status, 503))
        self.problem("`session.path`", lambda: self.assertEqual(ann.get("/narrow", NAVIGATION).status, 503))

    def test_a_host_outside_of_the_cookies_domain_is_a_problem(self):
        self.route(self.provider.options(session={"domain": ".corp.test"}))
        for host in ["corp.test", "wiki.corp.test:8443"]:
            self.assertEqual(self.get(headers={**NAVIGATION, "Host": host}).status, 302)
        self.problem("outside of `session.domain`", lambda: self.assertEqual(self.get(headers=NAVIGATION).status, 503))

    def test_a_negated_function_that_names_no_claim_admits_nobody(self):
        self.site(site={"claims": "!OneOf(`staff`)"})
        denied = self.user().get()
        self.assertEqual(denied.status, 403)
        self.assertIn(b"only one argument", denied.body)

    def test_a_negated_function_does_not_admit_a_group_within_a_string(self):
        self.site(site={"claims": "!OneOf(`groups`, `guests`, `admins`)"})
        for groups, status in [("staff,wiki-admins", 200), ("staff,admins", 403)]:
            self.provider.claims = {"groups": groups}
            self.assertEqual(self.user().get().status, status)

    def test_an_error_page_does_not_get_the_session_of_a_rejected_user(self):
        pages = Server(tick)
        service = {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{pages.server_port}"}]}}
        self.route({"errors": {"status": ["403"], "service": "main"}}, self.provider.options(**ADMINS), service=service)
        ann = self.user()
        ann.cookies["theme"] = "dark"
        self.assertEqual(ann.get().status, 403)
        self.assertEqual(pages.calls[-1].headers["Cookie"], "theme=dark")

    def test_mistakes_in_options_are_reported(self):
        login, rule = self.provider.options, "!OneOf(`staff`)"
        urls = ["redirect", "login", "logout", "backchannelLogout", "postLoginRedirect", "postLogoutRedirect"]
        cases = [
            *((login(**{f"{name}Url": "auth/page"}), f"`{name}Url` names the host `auth`") for name in urls),
            (login(claims=rule), "only one argument"),
            (login(claims="OneOf(groups, staff)"), "backticks"),
            ({"plugin": {"jwt": {"signingSecret": "s" * 32, "claims": rule}}}, "only one argument"),
            ({"plugin": {"mcp": {"policies": [{"match": rule, "action": "allow"}]}}}, "only one argument"),
            ({"plugin": {"httpCache": {"defaultTtl": "1h"}}}, "capped at 300 seconds"),
        ]
        for name, (_, words) in zip(self.route(*(options for options, _ in cases)), cases, strict=True):
            self.assertIn(words, self.errors("middlewares", name))


class Lifetimes(Site):
    def test_denied_and_unrenewable_logins_take_little_room(self):
        self.site(site=STAFF, admin=ADMINS)
        early = [self.user("early", "/admin") for _ in range(5)][-1]
        self.assertEqual([left < 310 for left in self.lifetimes("early")], [True, True])
        self.assertEqual(self.count("pontoon_logins_total", "admin", "denied"), 5)
        self.assertEqual(early.get().status, 200)
        eventually(lambda: max(self.lifetimes("early")) > 80_000)
        redeem = self.provider.redeem

        def without_refresh_token(*arguments):
            status, tokens, headers = redeem(*arguments)
            return status, {**tokens, "refresh_token": None}, headers

        self.provider.redeem = without_refresh_token
        self.assertEqual(self.user("brief").get().status, 200)
        self.assertEqual([left < 3610 for left in self.lifetimes("brief")], [True])

    def test_a_busy_session_ends_at_its_maximum_age_and_its_cookie_with_the_browser(self):
        self.site(site={"session": {"maxAge": 4, "persistent": False}})
        ann = User(self, self.provider)
        self.assertNotIn("Max-Age", ann.log_in().headers["Set-Cookie"])
        self.assertEqual(ann.get().status, 200)
        eventually(lambda: ann.get().status == 401)

    def test_a_callback_is_redeemed_once_and_is_no_dead_end(self):
        self.site(site={}, slow={"stateCookie": {"maxAge": 1}})
        ann, self.provider.delay = User(self, self.provider), 0.3
        late, callback = ann.begin("/slow?a=1&b='"), ann.begin("/page")
        before = {**NAVIGATION, **cookie(ann)}
        with ThreadPoolExecutor() as pool:
            self.assertEqual(sorted(pool.map(lambda _: ann.get(callback, before).status, range(3))), [302, 400, 400])
        time.sleep(2)
        for target, back in [(callback, "/page"), (late, "/slow?a=1&b='"), ("/callback?state=lost", "/")]:
            self.assertEqual(ann.get(target, NAVIGATION).headers["Location"], f"http://app.test{back}")
            page = ann.get(target, before)
            link = html.unescape(re.search('href="([^"]*)"', page.body.decode())[1])
            self.assertEqual((page.status, link), (400, f"http://app.test{back}"))
        self.assertEqual((self.codes(), self.count("pontoon_logins_total", "slow", "rejected")), (1, 1))
        self.assertNotIn(b"<script>", ann.get(f"{callback}&error=<script>", NAVIGATION).body)

    def test_an_absent_session_bans_nobody_and_a_wrong_token_does(self):
        rules = {"enabled": True, "bantime": "1m", "findtime": "1m", "maxretry": 2, "statuscode": "401"}
        for number, ban in enumerate(
            [
                lambda: [{"ban": {"status": ["401"], "maxFailures": 2}}],
                lambda: [{"ban": {"rejectedBy": [f"m{Case.serial}-1"], "maxFailures": 2}}],
                lambda: [{"plugin": {"jail": {"rules": rules}}}],
                lambda: [
                    {"ban": {"status": ["401"], "maxFailures": 2}},
                    {"errors": {"status": ["401"], "service": "main", "query": "/page"}},
                ],
            ]
        ):
            self.route(*ban(), self.provider.options(bearer={}))
            client, wrong = f"198.51.100.{number + 1}", {"Authorization": "Bearer wrong"}
            polls = [self.get(client=client) for _ in range(5)]
            self.assertEqual({(it.status, it.headers["Pontoon-Login"]) for it in polls}, {(401, "required")}, number)
            self.assertIn([self.get(client=client, headers=wrong).status for _ in range(5)][-1], [403, 429])

    def test_bearer_tokens_are_accepted_only_where_configured(self):
        api = {**STAFF, "bearer": {"audience": "api"}, "forwardHeaders": {"X-User": "sub"}}
        self.site(site={}, api=api, named={"bearer": {"header": "X-Token", "cookie": "token"}})

        def get(path, **claims):
            token = self.provider.token(**{"sub": "job", "aud": "api", "groups": ["staff"], **claims})
            return self.get(path, headers={"Authorization": f"Bearer {token}", "X-User": "root"})

        self.assertEqual(get("/api").json["headers"]["x-user"], "job")
        wrong = [get("/"), get("/named"), get("/api", aud="other"), get("/api", exp=1), get("/api", groups=["guests"])]
        self.assertEqual([response.status for response in wrong], [401, 401, 401, 401, 403])
        token = self.provider.token(sub="job")
        places = [{"X-Token": token}, {"Cookie": f"token={token}"}, {**NAVIGATION, "Cookie": "token=old"}]
        self.assertEqual([self.get("/named", headers=it).status for it in places], [200, 200, 302])
        own = self.user().get("/api", {"Authorization": "Bearer of-the-application"})
        self.assertEqual(own.json["headers"]["authorization"], "Bearer of-the-application")


class Streams(Site):
    def setUp(self):
        super().setUp()
        self.ticks = harness.plain(Server(tick))

    def open(self, headers, target="/ticks"):
        readers = [self.enterContext(self.stream(target, {**headers, **kind}))[1] for kind in [UPGRADE, {}]]
        for read_until in readers:
            read_until(b"<")
        return readers

    def are_open(self, readers):
        def is_open(read_until):
            now = time.time()
            with contextlib.suppress(AssertionError, ConnectionError):
                while not any(int(at) > now for at in re.findall(rb"<(\d+)>", read_until(b">"))):
                    pass
                return True
            return False

        return [is_open(reader) for reader in readers]

    def assert_closes(self, readers):
        eventually(lambda: not any(self.are_open(readers)))

    def test_streams_renew_their_session_and_end_with_the_users_access(self):
        session = {"session": {"expiry": 5}}
        self.site(self.ticks, site={**STAFF, **session}, admin={**ADMINS, **session})
        self.provider.lifetime, self.provider.claims = 3, {"groups": ["staff", "admins"]}
        ann, expiry = cookie(self.user()), time.time() + 5
        staff, admin = self.open(ann), self.open(ann, "/admin/ticks")
        self.provider.claims = {"groups": ["staff"]}
        self.assert_closes(admin)
        time.sleep(max(0, expiry - time.time()))
        self.assertEqual(self.are_open(staff), [True, True])
        self.provider.redeem = lambda *_: (400, {"error": "invalid_grant"}, [])
        self.assert_closes(staff)
        self.assertEqual(self.count("pontoon_login_refreshes_total", "site", "rejected"), 1)

    def test_an_outage_ends_streams_with_their_token_but_keeps_the_session(self):
        self.site(self.ticks, site={"bearer": {}})
        self.provider.lifetime = 3
        ann, token = self.user(), self.provider.token(sub="job", exp=int(time.time()) + 5)
        readers = self.open({"Authorization": f"Bearer {token}"}) + self.open(cookie(ann))
        self.provider.status = 503
        self.assert_closes(readers)
        self.assertGreater(self.count("pontoon_login_refreshes_total", "site", "unavailable"), 0)
        self.provider.status = None
        eventually(lambda: ann.get().status == 200)

    def test_a_changed_rule_ends_streams_and_another_change_does_not(self):
        self.site(self.ticks, site=STAFF, admin=STAFF)
        ann = self.user()
        kept, ended = self.open(cookie(ann)), self.open(cookie(ann), "/admin/ticks")
        self.site(self.ticks, site={**STAFF, "forwardHeaders": {"X-User": "sub"}}, admin=ADMINS)
        self.assertEqual([ann.get().status, ann.get("/admin").status], [200, 403])
        self.assert_closes(ended)
        self.assertEqual(self.are_open(kept), [True, True])


class WithoutQuorum(Site):
    PEERS = 3
    ENVIRONMENT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "3"}

    def test_refreshes_keep_their_sessions_and_a_logout_is_completed_later(self):
        self.site(site={})
        place = int(eventually(lambda: self.api("GET", "cluster").json.get("leader"))[-1]) - 1
        leader, cid = self.peers[place], self.user("cid")
        others, stolen = [peer for peer in self.peers if peer is not leader], cookie(cid)
        self.provider.lifetime = 1
        ann, bob, redeem = self.user(), self.user("bob"), self.provider.redeem
        self.provider.lifetime = 3600

        def lose_quorum(*arguments):
            for peer in others:
                peer.kill()
            self.provider.redeem = redeem
            return redeem(*arguments)

        self.provider.redeem = lose_quorum
        time.sleep(1.2)
        with ThreadPoolExecutor() as pool:
            rotated = pool.submit(ann.get, peer=leader)
            eventually(lambda: self.provider.redeem is redeem)
            unsent = pool.submit(bob.get, peer=leader)
            logout = cid.get("/logout", NAVIGATION, peer=leader)
        self.assertEqual([rotated.result().status, unsent.result().status, logout.status], [503] * 3)
        self.assertNotIn("site-session", cid.cookies)
        self.assertIn(b"/end_session?", logout.body)
        eventually(lambda: b"which logins need" in self.api("GET", "cluster", peer=place).raw)
        self.assertEqual(request(leader.api, "/ready/fit").status, 200, "the last peer stays in traffic")
        self.start(*others)
        eventually(lambda: ann.statuses() + bob.statuses() + cid.statuses("/", stolen) == [200] * 6 + [401] * 3)
        self.assertEqual(len(self.provider.refreshes()), 2)


@needs(stage="release", given="PONTOON_TEST_OLDER")
class Mixed(Site):
    PEERS = 3

    @classmethod
    def setUpClass(cls):
        with patch.object(harness, "PROGRAM", os.environ["PONTOON_TEST_OLDER"]):
            super().setUpClass()

    def upgrade(self, peer):
        peer.process.send_signal(signal.SIGTERM)
        peer.process.wait()
        self.start(peer)

    def test_both_releases_use_refresh_and_end_each_others_sessions(self):
        self.site(site=STAFF, admin=STAFF)
        users, (new, old, last) = [self.user("lasting")], self.peers
        self.provider.lifetime = 2
        users.append(self.user())
        self.upgrade(new)
        eventually(lambda: users[0].statuses() == [200] * 3)
        for begins, completes in [(old, new), (new, old)] * 2:
            users.append(user := User(self, self.provider))
            url = user.get("/", NAVIGATION, peer=begins).headers["Location"]
            self.assertEqual(user.get(self.provider.authorize(url, "bob"), peer=completes).status, 302)
            self.assertEqual(user.statuses() + user.statuses("/admin"), [200] * 3 + [401] * 3)
        for peer in [new, old]:
            time.sleep(2)
            for user in users:
                self.assertEqual([user.get(peer=peer).status, *user.statuses()], [200] * 4)
            stolen = cookie(user := users.pop())
            self.assertEqual(user.get("/logout", method="DELETE", peer=peer).status, 204)
            self.assertEqual(user.statuses("/", stolen), [401] * 3)
        self.assertEqual(len(self.api("GET", "logins", peer=1).json), len(users))
        self.upgrade(old)
        self.upgrade(last)
        eventually(lambda: all(user.statuses() == [200] * 3 for user in users))
        eventually(lambda: self.user().statuses("/admin") == [200] * 3)


if __name__ == "__main__":
    unittest.main()
