"""What a release needs around it to show all of its features: a server, a country database and a rule set."""

from __future__ import annotations

import io
import tarfile
import time
from pathlib import Path
from urllib.parse import parse_qsl

from kit.ca import openssl
from kit.oidc import base64url, discovery, jwt
from kit.web import Call, Reply, Responder

CLIENT_ID = "wiki"
CROWDSEC_BANNED = "198.51.100.9"
FILE = {"id": "file-a", "object": "file"}


class Server(Responder):
    """An upstream, a language model, an OpenID provider and CrowdSec's Local API. Needs openssl."""

    protocol = "HTTP/1.0"

    def __init__(self, address: tuple[str, int], directory: Path, clock_offset_seconds: int = 0) -> None:
        super().__init__(self.respond, address)
        self.clock_offset_seconds = clock_offset_seconds
        self.key = directory / f"provider-{self.server_port}.pem"
        openssl("genpkey", "-algorithm", "ed25519", "-out", self.key)

    def keys(self) -> object:
        public = openssl("pkey", "-in", self.key, "-pubout", "-outform", "DER")[-32:]
        return {"keys": [{"kty": "OKP", "crv": "Ed25519", "x": base64url(public)}]}

    def tokens(self, nonce: str) -> object:
        now = int(time.time()) + self.clock_offset_seconds
        claims = {"iss": self.url, "aud": CLIENT_ID, "sub": "ann", "nonce": nonce, "iat": now, "exp": now + 3600}
        return {"access_token": "a", "id_token": jwt(claims, self.sign, alg="EdDSA"), "expires_in": 3600}

    def sign(self, signed: bytes) -> bytes:
        # openssl signs with Ed25519 only what is in a file.
        message = self.key.with_suffix(".message")
        message.write_bytes(signed)
        return openssl("pkeyutl", "-sign", "-rawin", "-inkey", self.key, "-in", message)

    def respond(self, call: Call) -> Reply:
        """Without `Date`, which would disagree with a shifted clock."""
        value = self.post(call) if call.method == "POST" else self.get(call.path)
        content_type = "text/plain" if isinstance(value, bytes) else "application/json"
        return 200, value, [("Content-Type", content_type), ("Cache-Control", "max-age=86400")]

    def get(self, path: str) -> object:
        if path == "/.well-known/openid-configuration":
            return discovery(self.url)
        if path == "/v1/decisions/stream":
            return {"new": [{"id": 1, "type": "ban", "scope": "Ip", "value": CROWDSEC_BANNED, "duration": "24h"}]}
        return self.keys() if path == "/keys" else str(self.server_port).encode()

    def post(self, call: Call) -> object:
        if call.path == "/token":
            return self.tokens(dict(parse_qsl(call.body.decode()))["code"])
        if call.path.endswith("/embeddings"):
            return {"data": [{"index": 0, "embedding": [1.0, 0.0]}]}
        if call.path.endswith("/files"):
            return FILE
        choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "a"}}
        usage = {"prompt_tokens": 1000, "completion_tokens": 1, "total_tokens": 1001}
        completion = {"id": "a", "object": "chat.completion", "model": "a", "choices": [choice]}
        return completion if call.path.startswith("/no-usage/") else {**completion, "usage": usage}


def geoip_database(record: dict[str, object]) -> bytes:
    """A MaxMind DB file that has `record` for 128.0.0.0/1."""
    metadata = {
        "binary_format_major_version": (5, 2),
        "binary_format_minor_version": (5, 0),
        "build_epoch": (9, 1_700_000_000),
        "database_type": "Test",
        "description": {},
        "ip_version": (5, 4),
        "languages": [],
        "node_count": 1,
        "record_size": (5, 24),
    }
    # One node: the node count means "not found", and 16 more points to the first record.
    tree = bytes([0, 0, 1, 0, 0, 17])
    return tree + bytes(16) + mmdb_field(record) + b"\xab\xcd\xefMaxMind.com" + mmdb_field(metadata)


def mmdb_field(value: object) -> bytes:
    """Encodes a value whose size is below 29. A tuple is the format's type number and an integer."""
    if isinstance(value, str):
        kind, size, content = 2, len(value), value.encode()
    elif isinstance(value, dict):
        kind, size, content = 7, len(value), b"".join(mmdb_field(part) for pair in value.items() for part in pair)
    elif isinstance(value, list):
        kind, size, content = 11, len(value), b"".join(map(mmdb_field, value))
    else:
        kind, number = value if isinstance(value, tuple) else (6, value)
        size = (number.bit_length() + 7) // 8
        content = number.to_bytes(size, "big")
    return bytes([kind << 5 | size] if kind < 8 else [size, kind - 7]) + content


def rule_set() -> bytes:
    """An archive for `pontoon waf install`, whose rule denies a parameter with the value `attack`."""
    files = {
        "set/crs-setup.conf.example": b'SecAction "id:900990,phase:1,pass,nolog"\n',
        "set/rules/a.conf": b'SecRule ARGS_GET "@streq attack" "id:1001,phase:1,deny,status:403"\n',
    }
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()
