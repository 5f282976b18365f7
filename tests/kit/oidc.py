"""An OpenID provider that logs anybody in. The authorization code is the login's nonce, so it keeps no state."""

import base64
import hmac
import json
import time
from collections.abc import Callable, Mapping
from urllib.parse import parse_qsl, urlencode, urlsplit

CLIENT_ID, CLIENT_SECRET = "tests", "a-secret-that-protects-nothing-at-all"


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def jwt(claims: Mapping[str, object], sign: Callable[[bytes], bytes], **header: str) -> str:
    """It is valid for a day, unless the claims say otherwise. A claim that is None is left out."""
    now = int(time.time())
    every = {"iat": now, "exp": now + 86400, **claims}
    parts = [header, {name: value for name, value in every.items() if value is not None}]
    signed = ".".join(base64url(json.dumps(part).encode()) for part in parts)
    return f"{signed}.{base64url(sign(signed.encode()))}"


def discovery(issuer: str, *more_endpoints: str) -> dict[str, object]:
    endpoints = {f"{name}_endpoint": f"{issuer}/{name}" for name in ("authorization", "token", *more_endpoints)}
    return {"issuer": issuer, "jwks_uri": f"{issuer}/keys", **endpoints}


def respond(issuer: str, form: str, **claims: object) -> object:
    """The response to a request with the body `form`. Each login is a new user's, signed with the client's secret."""
    if not form:
        return {**discovery(issuer), "id_token_signing_alg_values_supported": ["HS256"]}
    code = dict(parse_qsl(form))["code"]
    claims |= {"iss": issuer, "aud": CLIENT_ID, "sub": code, "nonce": code}
    token = jwt(claims, lambda signed: hmac.digest(CLIENT_SECRET.encode(), signed, "sha256"), alg="HS256")
    return {"access_token": "any", "expires_in": 86400, "id_token": token}


def callback(location: str) -> str:
    """Where the provider sends a user who was redirected to `location`."""
    query = dict(parse_qsl(urlsplit(location).query))
    return "/callback?" + urlencode({"code": query["nonce"], "state": query["state"]})
