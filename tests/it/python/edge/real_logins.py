"""Chromium logs in at oidc-provider and at Glewlwyd, through three peers whose leaders are killed."""

import itertools
import json
import sqlite3
import time
import unittest
from pathlib import Path

from browser import Browser
from cryptography.hazmat.primitives import serialization
from kit.needs import needs
from login_support import new_key
from support import APP, ENTRY_POINTS, Case, Server, eventually, free_port, listens, request, start_program

GLEWLWYD = """
port={port}
bind_address="127.0.0.1"
external_url="http://127.0.0.1:{port}"
login_url="login.html"
api_prefix="api"
log_mode="console"
cookie_secure=0
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="/usr/lib/glewlwyd/user"
client_module_path="/usr/lib/glewlwyd/client"
user_auth_scheme_module_path="/usr/lib/glewlwyd/scheme"
plugin_module_path="/usr/lib/glewlwyd/plugin"
hash_algorithm="SHA512"
database={{type="sqlite3"; path="{database}";}};
"""
STATUSES = "Promise.all(Array.from({{length: {}}}, (_, n) => fetch(`/${{n}}`).then(it => it.status)))"


@needs("identity providers, chromium", stage="release")
class Real(Case):
    PEERS = 3
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "api": {
            "insecure": True,
            "writable": True,
            "tokenFile": "../tokens",
            "login": {"middleware": "sso@file", "admin": "Equals(`email`, `ann@example.com`)"},
        },
    }

    def setUp(self):
        self.turns, self.dead = itertools.count(), None
        self.front = Server(self.balance)
        self.url = f"http://app.localhost:{self.front.server_port}"
        self.browser = Browser(self)
        self.addCleanup(self.revive)

    def balance(self, call):
        running = [peer for peer in self.peers if peer is not self.dead]
        peer = running[next(self.turns) % len(running)]
        response = request(peer.web, call.target, headers=call.headers, method=call.method, body=call.body or None)
        return (
            response.status,
            response.body,
            [pair for pair in response.headers.items() if pair[0] != "Content-Length"],
        )

    def revive(self):
        if self.dead:
            self.start(self.dead)
            self.dead = None

    def kill_leader(self):
        """The next step begins while there is none."""
        self.revive()
        self.dead = self.leader()
        self.dead.kill()

    def guard(self, **options):
        own = {"clientId": "wiki", "clientSecret": "secret", "redirectUrl": "/callback", "logoutUrl": "/logout"}
        router = {"entryPoints": ["web"], "middlewares": ["sso"], "service": "app"}
        routers = {
            "app": {**router, "rule": "PathPrefix(`/`)", "middlewares": ["sso", "cache"]},
            "api": {**router, "rule": "PathPrefix(`/api`) || PathPrefix(`/dashboard`)", "service": "api@internal"},
            "bye": {"entryPoints": ["web"], "rule": "Path(`/bye`) || Path(`/favicon.ico`)", "service": "bye"},
        }
        services = {"app": APP, "bye": {"respond": {"body": "Goodbye"}}}
        middlewares = {"sso": {"plugin": {"oidc": {**own, **options}}}, "cache": {"plugin": {"httpCache": {}}}}
        self.write({"routers": routers, "services": services, "middlewares": middlewares})

    def oidc_provider(self, **options):
        port = free_port()
        start_program(self, "node", Path(__file__).with_name("provider.mjs"), port, self.url)
        listens(port)
        issuer, headers = f"http://127.0.0.1:{port}", {"X-Mail": "email"}
        self.guard(issuer=issuer, scopes=["email"], forwardHeaders=headers, postLogoutRedirectUrl="/bye", **options)
        return f"127.0.0.1:{port}"

    def sign_in(self, tab):
        tab.fill(login="ann", password="any")
        tab.press("Sign-in")
        tab.press("Continue")

    def test_login_two_tabs_refresh_and_logout_survive_the_loss_of_the_leader_at_each_step(self):
        provider = self.oidc_provider(headerTemplates={"X-Token": "{{`{{ .accessToken }}`}}"})
        self.kill_leader()
        one, two = (self.browser.open(f"{self.url}/{name}") for name in ["one", "two"])
        one.shows("Sign-in"), two.shows("Sign-in")
        self.kill_leader()
        self.sign_in(one)
        one.shows('"target": "/one"'), one.shows('"x-mail": "ann@example.com"')
        self.kill_leader()
        two.fill(login="ann", password="any")
        two.press("Sign-in")
        eventually(lambda: '"target": "/two"' in two.text() or two.run("document.querySelector('button')?.click()"))
        self.assertLessEqual(len(self.browser.cookies("app.localhost")), 3)
        for _ in range(2):
            self.revive()
            time.sleep(8)
            before = json.loads(request(provider, "/counts").body)["refreshes"]
            self.kill_leader()
            self.assertEqual(one.run(STATUSES.format(30)), [200] * 30)
            self.assertEqual(json.loads(request(provider, "/counts").body), {"refreshes": before + 1, "errors": 0})
        token = one.run("fetch('/').then(it => it.json())")["headers"]["x-token"]
        stolen = {"Cookie": "; ".join(f"{it['name']}={it['value']}" for it in self.browser.cookies("app.localhost"))}
        self.kill_leader()
        one.go(f"{self.url}/logout")
        one.press("Yes, sign me out")
        one.shows("Goodbye")
        self.assertEqual(two.run(STATUSES.format(3)), [401] * 3)
        self.revive()
        self.assertEqual(self.statuses(headers=stolen), [401] * 3)
        client = {
            "url": f"http://{provider}/token/introspection",
            "headers": {"Authorization": "Basic d2lraTpzZWNyZXQ="},
        }
        self.route({"plugin": {"oAuthIntrospection": {"tokenSource": {"query": "token"}, "clientConfig": client}}})
        self.assertEqual(self.get(f"/?token={token}").status, 401)

    def test_a_strict_cookie_does_not_loop_and_the_dashboard_works_with_a_login(self):
        self.oidc_provider(session={"sameSite": "strict"})
        tab = self.browser.open(f"{self.url}/dashboard/")
        self.sign_in(tab)
        tab.shows("Overview")
        tab.go(f"{self.url}/dashboard/#/cache")
        tab.fill(subject="/page")
        tab.press("Purge URL")
        tab.shows("/page is purged, on every peer.")
        self.command("ban", "add", "192.0.2.1")
        tab.go(f"{self.url}/dashboard/#/bans")
        tab.press("Lift"), tab.shows("Lift the ban?"), tab.press("Lift")
        tab.shows("is lifted")
        tab.go(f"{self.url}/dashboard/#/logins")
        tab.shows("expires in")
        tab.press("End"), tab.shows("End the login?"), tab.press("End")
        eventually(lambda: tab.run(STATUSES.format(3)) == [401] * 3)

    def glewlwyd(self):
        """Its port, and a tab in which `admin` has logged in there."""
        port, database, key = free_port(), self.root / "glewlwyd.db", new_key()
        schema = Path("/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3").read_text()
        sqlite3.connect(database).executescript(schema).connection.close()
        (self.root / "glewlwyd.conf").write_text(GLEWLWYD.format(port=port, database=database))
        start_program(self, "glewlwyd", f"--config-file={self.root / 'glewlwyd.conf'}")
        listens(port)
        tab = self.browser.open(f"http://127.0.0.1:{port}/config")
        tab.shows("api_prefix")
        pem, formats = serialization.Encoding.PEM, (serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        parameters = {
            "iss": f"http://127.0.0.1:{port}/api/oidc",
            "jwt-type": "rsa",
            "jwt-key-size": "256",
            "key": key.private_bytes(pem, *formats).decode(),
            "cert": key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo).decode(),
            "access-token-duration": 4,
            "refresh-token-one-use": "always",
            "session-cookie-name": "SID",
            "session-cookie-expiration": 3600,
            "allowed-scope": ["openid"],
            "pkce-allowed": True,
            **dict.fromkeys(["jwks-show", "auth-type-code-enabled", "auth-type-refresh-enabled"], True),
            **dict.fromkeys(["session-management-allowed", "back-channel-logout-allowed"], True),
        }
        client = {
            "client_id": "wiki",
            "password": "secret",
            "confidential": True,
            "enabled": True,
            "scope": [],
            "redirect_uri": [f"{self.url}/callback"],
            "authorization_type": ["code", "refresh_token"],
            "token_endpoint_auth_method": ["client_secret_basic"],
            "backchannel_logout_uri": f"{self.front.url}/ended",
            "backchannel_logout_session_required": "true",
        }
        for method, path, body in [
            ("POST", "auth/", {"username": "admin", "password": "password"}),
            ("POST", "mod/plugin/", {"module": "oidc", "name": "oidc", "display_name": "", "parameters": parameters}),
            ("POST", "client/", client),
            ("PUT", "user/admin", {"enabled": True, "scope": ["g_admin", "g_profile", "openid"]}),
            ("PUT", "auth/grant/wiki", {"scope": "openid"}),
        ]:
            options = {"method": method, "headers": {"Content-Type": "application/json"}, "body": json.dumps(body)}
            told = tab.run(
                f"fetch('/api/{path}', {json.dumps(options)}).then(async it => [it.status, await it.text()])"
            )
            self.assertEqual(told[0], 200, (path, told))
        return port, tab

    def test_glewlwyd_ends_a_login_through_the_back_channel(self):
        port, at_provider = self.glewlwyd()
        options = {"authParams": {"g_continue": "1"}, "forwardHeaders": {"X-Sid": "sid"}}
        self.guard(issuer=f"http://127.0.0.1:{port}/api/oidc", backchannelLogoutUrl="/ended", **options)
        tab = self.browser.open(f"{self.url}/wiki")
        tab.shows('"target": "/wiki"')
        time.sleep(4)
        self.assertEqual(tab.run(STATUSES.format(30)), [200] * 30)
        sid = tab.run("fetch('/').then(it => it.json())")["headers"]["x-sid"]
        self.kill_leader()
        self.assertEqual(
            at_provider.run(f"fetch('/api/oidc/session/{sid}', {{method: 'DELETE'}}).then(it => it.ok)"), True
        )
        eventually(lambda: any(call.path == "/ended" for call in self.front.calls))
        eventually(lambda: not self.api("GET", "logins", peer=self.peers.index(self.leader())).json)
        self.assertEqual(tab.run(STATUSES.format(3)), [401] * 3)


if __name__ == "__main__":
    unittest.main()
