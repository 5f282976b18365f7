"""Chromium logs in at LemonLDAP::NG: staff may use a site, and admins what is below `/admin`."""

import json
import time
import unittest
from pathlib import Path

from browser import Browser
from cryptography.hazmat.primitives import serialization
from kit.needs import needs
from login_support import new_key
from support import APP, ENTRY_POINTS, Case, eventually, free_port, listens, start_program

LIFETIME = 6
USERS = {"ann": ["staff", "admins"], "bob": ["staff"], "eve": ["staff-wiki-admins"]}
INI = """
[all]
logger = Lemonldap::NG::Common::Logger::Std
logLevel = warn
[configuration]
type = File
dirName = {home}
[portal]
staticPrefix = /static
templateDir = /usr/share/lemonldap-ng/portal/templates
languages = en
"""
OPEN, CLOSED = 1, 3


def configuration(home, issuer, callback):
    key, pem = new_key(), serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    public = key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo)
    storage = {"Directory": str(home), "LockDirectory": str(home)}
    storage["generateModule"] = "Lemonldap::NG::Common::Apache::Session::Generate::SHA256"
    client = {
        "ClientID": "wiki",
        "ClientSecret": "secret",
        "RedirectUris": callback,
        "IDTokenSignAlg": "RS256",
        "IDTokenExpiration": LIFETIME,
        "AccessTokenExpiration": LIFETIME,
        **dict.fromkeys(["BypassConsent", "AllowOffline", "RefreshToken"], 1),
    }
    return {
        # No captcha is shown, and the default module would need ImageMagick.
        "captcha": "::UserDB::Null",
        "cfgNum": 1,
        "locationRules": {"127.0.0.1": {"default": "accept"}},
        "cfgDate": 1,
        "portal": f"{issuer}/",
        "domain": "127.0.0.1",
        "key": "a key for the test",
        "whatToTrace": "uid",
        "authentication": "Demo",
        "userDB": "Same",
        "globalStorageOptions": storage,
        "persistentStorageOptions": storage,
        "localSessionStorageOptions": {"cache_root": str(home / "cache")},
        "issuerDBOpenIDConnectActivation": 1,
        "oidcServiceMetaDataIssuer": issuer,
        "oidcServiceIgnoreScopeForClaims": 1,
        "oidcServicePrivateKeySig": private.decode(),
        "oidcServicePublicKeySig": public.decode(),
        "oidcRPMetaDataOptions": {"wiki": {f"oidcRPMetaDataOptions{name}": value for name, value in client.items()}},
        "oidcRPMetaDataExportedVars": {"wiki": {"email": "mail", "groups": "groups"}},
    }


@needs("lemonldap-ng", stage="release")
class LemonLdap(Case):
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "api": {
            "insecure": True,
            "writable": True,
            "tokenFile": "../tokens",
            "login": {"middleware": "staff@file", "admin": "Contains(`groups`, `admins`)"},
        },
    }

    def setUp(self):
        self.url = f"http://app.localhost:{self.peers[0].web.split(':')[1]}"
        port = free_port()
        issuer, home = f"http://127.0.0.1:{port}", self.root / f"portal-{port}"
        home.mkdir()
        (home / "lmConf-1.json").write_text(json.dumps(configuration(home, issuer, f"{self.url}/callback")))
        (home / "ini").write_text(INI.format(home=home))
        self.set_users(USERS)
        variables = [f"LLNG_DEFAULTCONFFILE={home}/ini", f"USERS={self.root}/users"]
        server = ["plackup", "-E", "deployment", "-s", "Twiggy", "--listen", f"127.0.0.1:{port}"]
        start_program(self, "env", *variables, *server, Path(__file__).with_suffix(".psgi"))
        listens(port)
        client = {"issuer": issuer, "clientId": "wiki", "clientSecret": "secret", "redirectUrl": "/callback"}
        client |= {"scopes": ["email", "offline_access"], "usernameClaim": "sub"}
        middlewares = {
            group: {"plugin": {"oidc": {**client, "claims": f"Contains(`groups`, `{group}`)"}}}
            for group in ["staff", "admins"]
        }
        site = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "middlewares": ["staff"], "service": "app"}
        routers = {
            "site": site,
            "admin": {**site, "rule": "PathPrefix(`/admin`)", "middlewares": ["admins"]},
            "api": {**site, "rule": "PathPrefix(`/api`) || PathPrefix(`/dashboard`)", "service": "api@internal"},
        }
        self.write({"routers": routers, "middlewares": middlewares, "services": {"app": APP}})
        self.browser = Browser(self)

    def set_users(self, users):
        (self.root / "next-users").write_text(json.dumps(users))
        (self.root / "next-users").rename(self.root / "users")

    def log_in(self, name, path):
        self.browser.call("Storage.clearCookies")
        tab = self.browser.open(self.url + path)
        tab.fill(user=name, password=name)
        tab.run("document.querySelector('[name=user]').form.submit()")
        eventually(lambda: tab.run("location.origin") == self.url and tab.text())
        return tab

    def access(self, tab):
        """A script's request is never redirected to the provider, so 200 shows that the one login was enough."""
        return tab.run("Promise.all(['/page', '/admin/page'].map(path => fetch(path).then(it => it.status)))")

    def test_one_login_serves_two_rules_and_withdrawn_access_ends_pages_and_sockets(self):
        self.assertNotIn(200, self.access(self.log_in("eve", "/page")))
        self.assertEqual(self.access(self.log_in("bob", "/page")), [200, 403])
        tab = self.log_in("ann", "/admin/page")
        tab.shows('"target": "/admin/page"')
        self.assertEqual(self.access(tab), [200, 200])
        tab.run("sockets = ['/socket', '/admin/socket'].map(path => new WebSocket(`ws://${location.host}${path}`))")
        states = "sockets.map(socket => socket.readyState)"
        eventually(lambda: tab.run(states) == [OPEN, OPEN])
        # No page is requested during the lifetime, so the sockets have to notice by themselves.
        for users, sockets, pages in [({"ann": ["staff"]}, [OPEN, CLOSED], [200, 403]), ({}, [CLOSED] * 2, [401] * 2)]:
            self.set_users(users)
            changed = time.monotonic()
            eventually(lambda sockets=sockets: tab.run(states) == sockets)
            print(f"A socket ended after {time.monotonic() - changed:.1f} s; a token lasts {LIFETIME} s.", flush=True)
            self.assertEqual(self.access(tab), pages)

    def test_the_dashboard_recognizes_a_login_and_its_end(self):
        tab = self.log_in("ann", "/dashboard/")
        tab.shows("Sign out")
        self.command("logins", "end", "--user", "ann")
        tab.shows("Your login has ended")
        tab.run("calls = 0; fetch = (original => (...all) => (calls++, original(...all)))(fetch)")
        time.sleep(2.5)
        self.assertEqual(tab.run("calls"), 0)
        tab.press("Log in again")
        tab.shows("Healthy"), tab.shows("Sign out")


if __name__ == "__main__":
    unittest.main()
