"""Two users and a stranger, and what they can prove themselves with."""

from __future__ import annotations

import base64
import functools
from dataclasses import dataclass

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils
from kit.oidc import base64url, jwt

from .wire import Headers

KEY = ec.generate_private_key(ec.SECP256R1())
PASSWORD = "sesame"


@dataclass(frozen=True)
class Person:
    """`name` and `address` are the markers that nobody else may receive."""

    name: str
    # The connection comes from a trusted proxy at `source`, which reports `address`.
    source: str
    address: str


ANN = Person("user.ann", "127.0.0.2", "203.0.113.2")
BOB = Person("user.bob", "127.0.0.3", "203.0.113.3")
STRANGER = Person("stranger", "127.0.0.4", "198.51.100.4")
USERS = (ANN, BOB)


def public_key() -> dict[str, str]:
    point = KEY.public_key().public_numbers()
    x, y = (base64url(number.to_bytes(32, "big")) for number in (point.x, point.y))
    return {"kty": "EC", "crv": "P-256", "kid": "1", "x": x, "y": y}


def signed_token(**claims: str) -> str:
    def sign(signed: bytes) -> bytes:
        numbers = utils.decode_dss_signature(KEY.sign(signed, ec.ECDSA(hashes.SHA256())))
        return b"".join(number.to_bytes(32, "big") for number in numbers)

    return jwt(claims, sign, alg="ES256", kid="1")


@functools.cache
def credential(kind: str, user: Person) -> Headers:
    """`digest` and `login` need a challenge first. Any other unknown kind is a header with the user's name."""
    if kind == "basic":
        return {"authorization": "Basic " + base64.b64encode(f"{user.name}:{PASSWORD}".encode()).decode()}
    if kind == "bearer":
        return {"authorization": "Bearer " + signed_token(sub=user.name)}
    return {} if kind in ("digest", "login") else {kind: user.name}
