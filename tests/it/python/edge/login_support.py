"""An OpenID provider that signs whatever a test tells it to, and a client with a cookie jar."""

import base64
import hashlib
import os
import time
from urllib.parse import parse_qsl, quote_plus, urlencode, urlsplit

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from kit.oidc import base64url, discovery, jwt
from support import JSON, Server, request

CLIENT, SECRET = "wiki app", "s3cret/+&%"
NAVIGATION = {"Accept": "text/html", "Sec-Fetch-Mode": "navigate"}
LOGOUT = {"http://schemas.openid.net/event/backchannel-logout": {}}


def new_key():
    return rsa.generate_private_key(65537, 2048)


class Provider:
    """Codes and refresh tokens are good once. `claims` go into the next ID tokens, where None removes one."""

    def __init__(self):
        self.server, self.key, self.kid = Server(self.respond), new_key(), "1"
        self.url, self.grants = self.server.url, {}
        self.claims, self.user_info, self.introspected = {}, {}, {}
        self.lifetime, self.delay, self.status, self.signer = 3600, 0, None, self.sign

    def options(self, **more):
        own = {"issuer": self.url, "clientId": CLIENT, "clientSecret": SECRET, "redirectUrl": "/callback"}
        return {"plugin": {"oidc": {**own, "logoutUrl": "/logout", **more}}}

    def sign(self, claims, key=None, alg="RS256"):
        def signature(signed):
            return b"" if alg == "none" else (key or self.key).sign(signed, padding.PKCS1v15(), hashes.SHA256())

        return jwt(claims, signature, alg=alg, kid=self.kid)

    def token(self, **claims):
        return self.signer({"iss": self.url, "aud": CLIENT, "exp": int(time.time()) + 3600, **claims})

    def authorize(self, url, user):
        """The callback's target."""
        asked, code = dict(parse_qsl(urlsplit(url).query)), os.urandom(8).hex()
        self.grants[code] = {**asked, "sub": user, "sid": f"sid-{code}"}
        self.sid = f"sid-{code}"
        return f"{urlsplit(asked['redirect_uri']).path}?{urlencode({'code': code, 'state': asked['state']})}"

    def refreshes(self):
        return [call for call in self.server.calls if b"grant_type=refresh_token" in call.body]

    def respond(self, call):
        form = dict(parse_qsl(call.body.decode()))
        if self.status:
            return self.status, b"down", []
        if call.path == "/token":
            return self.redeem(call, form)
        numbers = self.key.public_key().public_numbers()
        key = {"kty": "RSA", "kid": self.kid, "n": base64url(numbers.n.to_bytes(256)), "e": "AQAB"}
        documents = {
            "/.well-known/openid-configuration": discovery(self.url, "userinfo", "end_session"),
            "/keys": {"keys": [key]},
            "/userinfo": self.user_info or {"sub": (call.headers["Authorization"] or "").partition("access-")[2][17:]},
            "/introspect": self.introspected.get(form.get("token"), {"active": False}),
        }
        return 200, documents[call.path], JSON

    def redeem(self, call, form):
        pair = f"{quote_plus(CLIENT)}:{quote_plus(SECRET)}".encode()
        if call.headers["Authorization"] != f"Basic {base64.b64encode(pair).decode()}":
            return 401, {"error": "invalid_client"}, JSON
        grant = self.grants.pop(form.get("code") or form["refresh_token"], None)
        challenge = base64url(hashlib.sha256(form.get("code_verifier", "").encode()).digest())
        is_own = grant and (grant["code_challenge"], grant["redirect_uri"]) == (challenge, form.get("redirect_uri"))
        if not grant or ("code" in form and not is_own):
            return 400, {"error": "invalid_grant"}, JSON
        time.sleep(self.delay)
        refresh = os.urandom(8).hex()
        self.grants[refresh] = grant
        claims = {name: grant[name] for name in ["sub", "sid", "nonce"]}
        tokens = {"access_token": f"access-{refresh}-{grant['sub']}", "id_token": self.token(**claims | self.claims)}
        return 200, {**tokens, "refresh_token": refresh, "expires_in": self.lifetime}, JSON


class User:
    """Each request goes to the next running peer."""

    def __init__(self, case, provider, name="ann"):
        self.case, self.provider, self.name, self.cookies, self.turn = case, provider, name, {}, 0

    def get(self, target="/", headers=(), peer=None, **more):
        self.turn += 1
        running = self.case.running()
        cookie = {"Cookie": "; ".join(map("=".join, self.cookies.items()))} if self.cookies else {}
        address = (peer or running[self.turn % len(running)]).web
        response = request(address, target, headers={**cookie, **dict(headers)}, **more)
        for line in response.headers.get_all("Set-Cookie") or []:
            name, _, value = line.split(";")[0].partition("=")
            self.cookies.pop(name, None) if "Max-Age=0" in line else self.cookies.update({name: value})
        return response

    def begin(self, target="/"):
        """The callback's target."""
        redirect = self.get(target, NAVIGATION)
        self.case.assertEqual(redirect.status, 302, redirect.body)
        return self.provider.authorize(redirect.headers["Location"], self.name)

    def log_in(self, target="/"):
        return self.get(self.begin(target), NAVIGATION)

    def statuses(self, *arguments):
        return [self.get(*arguments, peer=peer).status for peer in self.case.running()]
