"""What an identity provider says: claims expire, unknown is not absent, and an outage is not a rejection."""

import base64
import json
import time
import unittest
from urllib.parse import parse_qsl

import login_support
from login_support import CLIENT, LOGOUT, NAVIGATION, SECRET, User, new_key
from open_streams import open_streams
from support import ENTRY_POINTS, JSON, Case, app, declare, eventually, request

STAFF, NO_GUEST = "Contains(`groups`, `staff`)", "!Contains(`groups`, `guests`)"
PAGE = b"<html>a page of a proxy</html>"


def template(text):
    return "{{`" + text + "`}}"


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


class Provider(login_support.Provider):
    """`fixed` maps paths to status and body."""

    def __init__(self):
        super().__init__()
        self.fixed, self.id_lifetime, self.renews_id_token = {"/revoke": (200, b"")}, 3600, True

    def token(self, **claims):
        return super().token(**{"exp": time.time() + self.id_lifetime, **claims})

    def respond(self, call):
        if fixed := self.fixed.get(call.path):
            return *fixed, JSON
        status, body, headers = super().respond(call)
        if "jwks_uri" in body:
            body |= {"introspection_endpoint": f"{self.url}/introspect", "revocation_endpoint": f"{self.url}/revoke"}
        if b"grant_type=refresh_token" in call.body and not self.renews_id_token:
            body.pop("id_token", None)
        return status, body, headers

    def forms(self, path):
        return [dict(parse_qsl(call.body.decode())) for call in self.server.calls if call.path == path]


class One(Case):
    STARTUP = {"entryPoints": ENTRY_POINTS, "experimental": declare(auth="sevensolutions/traefik-oidc-auth")}

    def setUp(self):
        self.provider = Provider()

    def guard(self, **options):
        self.route(self.provider.options(**options))

    def user(self):
        user = User(self, self.provider)
        self.assertEqual((user.log_in().status, user.get().status), (302, 200))
        return user

    def attempt(self):
        """The last response of a new login."""
        user = User(self, self.provider)
        callback = user.log_in()
        return user.get() if callback.status == 302 else callback


class Logins(One):
    def test_claims_follow_userinfo_or_expire_if_a_refresh_has_no_id_token(self):
        provider = self.provider
        provider.claims, provider.id_lifetime, provider.renews_id_token = {"groups": ["staff"]}, 1, False
        provider.user_info = {"sub": "ann", "groups": ["staff"]}
        self.guard(claims=STAFF)
        ann = self.user()
        eventually(lambda: self.assertEqual(ann.get().status, 200) or len(provider.refreshes()) > 1)
        provider.user_info = {"sub": "ann", "groups": ["alumni"]}
        eventually(lambda: ann.get().status == 403)
        provider.user_info = {"sub": "ann"}
        eventually(lambda: ann.get("/", NAVIGATION).status == 302)

    def test_userinfo_that_fails_leaves_its_claims_unknown(self):
        for options, status in [
            ({"claims": NO_GUEST, "userInfo": True}, 503),
            ({"claims": NO_GUEST}, 503),
            ({"claims": f"{STAFF} || Equals(`sub`, `ann`)", "forwardHeaders": {"X-Name": "name"}}, 200),
        ]:
            self.guard(**options)
            for fault in [(401, {}), (403, PAGE), (404, PAGE), (200, PAGE), (200, {"error": "busy"}), (200, [])]:
                self.provider.fixed["/userinfo"] = fault
                self.assertEqual(self.attempt().status, status, (options, fault))

    def test_userinfo_expires_during_an_outage_and_the_session_survives(self):
        self.guard(claims=NO_GUEST)
        self.provider.lifetime = 1
        ann = self.user()
        self.provider.fixed["/userinfo"] = 403, PAGE
        eventually(lambda: ann.get().status == 503)
        self.provider.fixed.clear()
        eventually(lambda: ann.get().status == 200)

    def test_only_a_refusal_of_the_grant_ends_a_session(self):
        passing = [(403, PAGE), (400, b""), (400, {"error": "unauthorized_client"}), (403, {"error": "Forbidden"})]
        final = [(400, {"error": "invalid_grant"}), (400, {"error": "invalid_request"})]
        self.guard()
        self.provider.lifetime = 1
        users = [self.user() for _ in passing + final]
        for user, fault in zip(users, passing + final, strict=True):
            self.provider.fixed["/token"] = fault
            eventually(lambda user=user, fault=fault: user.get().status == (401 if fault in final else 503))
        self.provider.fixed.clear()
        eventually(lambda: [user.get().status for user in users] == [200] * 4 + [401] * 2)

    def test_a_session_survives_a_new_key_that_cannot_be_fetched(self):
        self.guard()
        self.provider.lifetime = 1
        ann = self.user()
        self.provider.fixed["/keys"] = 503, PAGE
        self.provider.key, self.provider.kid = new_key(), "2"
        eventually(lambda: ann.get().status == 503)
        self.provider.fixed.clear()
        eventually(lambda: ann.get().status == 200)

    def test_the_upstream_gets_no_expired_id_token(self):
        self.guard(headerTemplates={"X-Token": template("{{ .idToken }}")})
        self.provider.id_lifetime = 2
        ann = self.user()

        def expiry():
            payload = ann.get().json["headers"]["x-token"].split(".")[1]
            return json.loads(base64.urlsafe_b64decode(payload + "=="))["exp"]

        first = expiry()
        eventually(lambda: time.time() > first + 1)
        self.assertGreater(expiry(), first)

    def test_templates_get_userinfo_and_a_logout_revokes_the_refresh_token(self):
        self.guard(headerTemplates={"X-Name": template("{{ .claims.name }}")})
        self.provider.user_info = {"sub": "ann", "name": "Ann"}
        ann = self.user()
        self.assertEqual(ann.get().json["headers"]["x-name"], "Ann")
        self.assertEqual(ann.get("/logout", method="DELETE").status, 204)
        (form,) = eventually(lambda: self.provider.forms("/revoke"))
        self.assertEqual([form["token"]], list(self.provider.grants))

    def test_max_age_is_checked_and_errors_are_described(self):
        self.guard(authParams={"max_age": "300"})
        for authenticated, status in [(time.time() - 100, 200), (time.time() - 900, 401), (None, 401)]:
            self.provider.claims = {"auth_time": authenticated}
            self.assertEqual(self.attempt().status, status)
        self.provider.fixed["/token"] = 400, {"error": "invalid_grant", "error_description": f"no\nluck for {SECRET}"}
        self.assertIn(b"invalid_grant: no luck for ***", self.attempt().body)


class Tokens(One):
    def introspection(self, url=None, **options):
        client = {"url": url or f"{self.provider.url}/introspect", "maxRetries": 0}
        own = {"tokenSource": {"header": "Authorization"}, "clientConfig": client, "cacheDuration": 0}
        return {"plugin": {"oAuthIntrospection": {**own, **options}}}

    def each_guard(self, **options):
        """Routes through each middleware that accepts tokens."""
        login = {"bearer": {"audience": CLIENT}, "userInfo": False, **options}
        for guard in [
            self.introspection(**options),
            {"plugin": {"jwt": {"jwksUrl": f"{self.provider.url}/keys", **options}}},
            self.provider.options(**login),
            self.provider.options(**login, claimSource="introspection"),
        ]:
            self.route(guard)
            yield guard

    def present(self, **claims):
        token = self.provider.token(sub="ann", **claims)
        self.provider.introspected[token] = {"active": True, "sub": "ann", "aud": CLIENT, **claims}
        return self.get(headers=bearer(token))

    def test_only_access_tokens_without_a_binding_are_admitted(self):
        for guard in self.each_guard():
            self.assertEqual(self.present(typ="Bearer", token_use="access", nbf=1).status, 200, guard)
            for claims in [
                {"token_type": "Bearer", "token_use": "refresh_token"},
                {"token_type": "Refresh Token"},
                {"typ": "Offline"},
                {"type": "refresh"},
                {"token_type": "DPoP"},
                {"cnf": {"jkt": "a"}},
                {"cnf": {"x5t#S256": "a"}},
                {"events": LOGOUT},
                {"nbf": time.time() + 600},
            ]:
                self.assertEqual(self.present(**claims).status, 401, (guard, claims))

    def test_unverified_addresses_are_unknown_and_lists_are_one_line(self):
        groups, email = [f"g{number}" for number in range(120)], "ann@example.com"
        forwarded = {"X-Email": "email", "X-Groups": "groups"}
        for guard in self.each_guard(forwardHeaders=forwarded):
            for verified, expected in [(True, email), (None, email), (False, ""), ("false", "")]:
                seen = self.present(email=email, email_verified=verified, groups=[*groups, "a,b"]).json["headers"]
                self.assertEqual(seen.get("x-email", ""), expected, guard)
                self.assertEqual(app.calls[-1].headers.get_all("X-Groups"), [", ".join([*groups, '"a,b"'])])
        for is_allowed, status in [(False, 403), (True, 200)]:
            for guard in self.each_guard(claims="!Equals(`email`, `bob@example.com`)", allowUnverifiedEmail=is_allowed):
                self.assertEqual(self.present(email=email, email_verified=False).status, status, guard)
        self.guard(forwardHeaders={"X-Email": "email", "X-Own": "id_token.email"})
        self.provider.claims = {"email": email, "email_verified": False}
        self.assertNotIn(email.encode(), self.user().get().body)

    def test_an_unknown_key_is_an_outage_while_the_key_set_is_down(self):
        self.route({"plugin": {"jwt": {"jwksUrl": f"{self.provider.url}/keys"}}})
        old, forged = self.provider.token(), self.provider.sign({}, key=new_key())
        self.assertEqual(self.get(headers=bearer(old)).status, 200)
        self.provider.fixed["/keys"], self.provider.kid = (503, PAGE), "2"
        new = self.provider.token()
        eventually(lambda: self.get(headers=bearer(new)).status == 503)
        self.assertEqual([self.get(headers=bearer(token)).status for token in [old, forged]], [200, 401])

    def test_withdrawn_access_ends_streams_and_a_short_outage_does_not(self):
        provider, good = self.provider, {"active": True, "groups": ["staff"]}
        provider.introspected = dict.fromkeys(["valid", "revoked", "demoted"], good)
        self.route(self.introspection(keepStreams=True))
        kept = open_streams(self, bearer("revoked"))
        self.route(self.introspection(claims=STAFF))
        valid, revoked, demoted = [open_streams(self, bearer(token)) for token in provider.introspected]
        provider.fixed["/introspect"] = 503, PAGE
        provider.server.calls.clear()
        eventually(lambda: {"token": "valid"} in provider.forms("/introspect"))
        provider.introspected = {"valid": good, "demoted": {**good, "groups": []}}
        provider.fixed.clear()
        eventually(lambda: revoked() + demoted() == [False] * 4)
        self.assertEqual(valid() + kept(), [True] * 4)

    def test_the_password_of_the_introspection_url_is_sent_and_not_shown(self):
        guard = self.introspection(f"http://app:hunter2@{self.provider.server.host}/introspect")
        name, _ = self.route(guard, guard)
        self.assertEqual(self.present().status, 200)
        self.assertEqual(self.provider.server.calls[-1].headers["Authorization"], "Basic YXBwOmh1bnRlcjI=")
        for path in [f"http/middlewares/{name}", "rawdata"]:
            shown = request(self.peers[0].api, f"/api/{path}").body
            self.assertEqual((b"/introspect" in shown, b"hunter2" in shown), (True, False))


class GoPlugin(One):
    def adapter(self, provider=(), **options):
        (self.root / "client-secret").write_text(f"\ufeff{SECRET}\r\n")
        own = {"Url": self.provider.url, "ClientId": CLIENT, "ClientSecret": f"${{file:{self.root}/client-secret}}"}
        return self.route({"plugin": {"auth": {"Provider": own | dict(provider), **options}}})[0]

    def test_documented_paths_templates_and_cookies_work(self):
        assertions = [
            {"Name": "['my:zitadel:grants']", "AnyOf": ["a"]},
            {"Name": '$["https://example.com/x"].list[1]', "AnyOf": ["b"]},
            {"Name": "store.book[*].price", "AllOf": [22.99, 8.99]},
        ]
        values = template("{{ .claims.groups | withPrefix .claims.sub | withSuffix 1 | mapToJsonArray }}")
        self.adapter(
            {"TokenRenewalThreshold": 0.5},
            Authorization={"AssertClaims": assertions},
            Headers=[{"Name": "X-Group", "Values": values, "IncludeWhen": "Always"}],
            RequestedResources=["urn:api"],
        )
        claims = {
            "my:zitadel:grants": ["a"],
            "https://example.com/x": {"list": ["a", "b"]},
            "store": {"book": [{"price": 8.99}, {"price": 22.99}]},
        }
        for groups, lines in [(["a", 'b"'], ["anna1", 'annb"1']), ("a", ["anna1"]), (None, None)]:
            self.provider.claims = {**claims, "groups": groups}
            self.user().get(headers={"X-Group": "root"})
            self.assertEqual(app.calls[-1].headers.get_all("X-Group"), lines)
        cookies = User(self, self.provider).log_in().headers.get_all("Set-Cookie")
        self.assertEqual(["Max-Age" in line for line in cookies if "-session=" in line], [False])
        for sent in [*self.provider.grants.values(), *self.provider.forms("/token")]:
            self.assertEqual(sent["resource"], "urn:api")
        for name in claims:
            self.provider.claims = {**claims, name: {"list": ["b"], "book": [{"price": 8.99}]}}
            self.assertEqual(self.attempt().status, 403, name)

    def test_token_validation_selects_the_source_of_claims(self):
        rule = {"Authorization": {"AssertClaims": [{"Name": "roles", "AnyOf": ["a"]}]}}
        self.provider.claims, self.provider.user_info = {"roles": ["a"]}, {"sub": "ann", "roles": ["a"]}
        self.adapter({"TokenValidation": "Introspection"}, **rule)
        for response, status in [({"active": True, "roles": "a"}, 200), ({"active": True}, 403), (PAGE, 503)]:
            self.provider.fixed["/introspect"] = 200, response
            self.assertEqual(self.attempt().status, status, response)
        for uses_user_info, status in [(False, 403), (True, 200)]:
            self.adapter({"TokenValidation": "AccessToken", "UseClaimsFromUserInfo": uses_user_info}, **rule)
            self.assertEqual(self.attempt().status, status)
        places = {"AuthorizationHeader": {"Name": "X-Token"}, "AuthorizationCookie": {"Name": "token"}}
        self.adapter({"ValidAudience": "api"}, **places, **rule)
        for audience, role, status in [("api", "a", 200), ("api", "b", 403), ("other", "a", 401)]:
            token = self.provider.token(sub="ann", aud=audience, roles=[role])
            for headers in [{"X-Token": token}, {"Cookie": f"token={token}"}]:
                self.assertEqual(self.get(headers=headers).status, status)

    def test_assertions_that_cannot_apply_are_errors(self):
        assertions = {"AssertClaims": [{"Name": "roles"}]}
        for options in [
            assertions,
            {"provider": {"Authorization": assertions}},
            {"Authorization": {"AssertClaims": [{"Name": "roles", "OneOf": ["a"]}]}},
            {"Authorization": {**assertions, "AnyOf": ["a"]}},
            {"Authorisation": assertions},
            {"Authorization": {"AssertClaim": [{"Name": "roles"}]}},
            {"Authorization": {"AssertClaims": [{"Name": "$..roles"}]}},
        ]:
            self.assertIn("AssertClaim", self.errors("middlewares", self.adapter(**options)), options)
            self.assertEqual(self.get("/", headers=NAVIGATION).status, 503)


if __name__ == "__main__":
    unittest.main()
