"""What a release needs around it to show all of its features: a server, a country database and a rule set."""

from __future__ import annotations

import base64
import http.server
import io
import json
import subprocess
import tarfile
import threading
import time
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

CLIENT_ID = "wiki"
CROWDSEC_BANNED = "198.51.100.9"
FILE = {"id": "file-a", "object": "file"}


class Server(http.server.ThreadingHTTPServer):
    """An upstream, a language model, an OpenID provider and CrowdSec's Local API. Needs openssl."""

    def __init__(self, address: tuple[str, int], directory: Path, clock_offset_seconds: int = 0) -> None:
        super().__init__(address, Handler)
        self.url = f"http://{address[0]}:{self.server_port}"
        self.clock_offset_seconds = clock_offset_seconds
        self.key = directory / f"provider-{self.server_port}.pem"
        openssl("genpkey", "-algorithm", "ed25519", "-out", self.key)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def keys(self) -> object:
        public = openssl("pkey", "-in", self.key, "-pubout", "-outform", "DER")[-32:]
        return {"keys": [{"kty": "OKP", "crv": "Ed25519", "x": base64url(public)}]}

    def tokens(self, nonce: str) -> object:
        now = int(time.time()) + self.clock_offset_seconds
        claims = {"iss": self.url, "aud": CLIENT_ID, "sub": "ann", "nonce": nonce, "iat": now, "exp": now + 3600}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in [{"alg": "EdDSA"}, claims])
        # openssl signs with Ed25519 only what is in a file.
        message = self.key.with_suffix(".message")
        message.write_text(signed)
        signature = openssl("pkeyutl", "-sign", "-rawin", "-inkey", self.key, "-in", message)
        return {"access_token": "a", "id_token": f"{signed}.{base64url(signature)}", "expires_in": 3600}


class Handler(http.server.BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        path, url = urlsplit(self.path).path, self.server.url
        if path == "/.well-known/openid-configuration":
            endpoints = {f"{name}_endpoint": f"{url}/{name}" for name in ("authorization", "token")}
            self.respond({"issuer": url, "jwks_uri": f"{url}/keys", **endpoints})
        elif path == "/keys":
            self.respond(self.server.keys())
        elif path == "/v1/decisions/stream":
            ban = {"id": 1, "type": "ban", "scope": "Ip", "value": CROWDSEC_BANNED, "duration": "24h"}
            self.respond({"new": [ban]})
        else:
            self.respond(str(self.server.server_port), "text/plain")

    do_HEAD = do_GET

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if self.path == "/token":
            self.respond(self.server.tokens(dict(parse_qsl(body))["code"]))
            return
        if self.path.endswith("/embeddings"):
            self.respond({"data": [{"index": 0, "embedding": [1.0, 0.0]}]})
            return
        if self.path.endswith("/files"):
            self.respond(FILE)
            return
        choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "a"}}
        usage = {"prompt_tokens": 1000, "completion_tokens": 1, "total_tokens": 1001}
        completion = {"id": "a", "object": "chat.completion", "model": "a", "choices": [choice]}
        self.respond(completion if self.path.startswith("/no-usage/") else {**completion, "usage": usage})

    def respond(self, value: object, content_type: str = "application/json") -> None:
        body = (value if isinstance(value, str) else json.dumps(value)).encode()
        # Without `Date`, which would disagree with a shifted clock.
        self.send_response_only(200)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "max-age=86400")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


def callback(location: str) -> str:
    """Where the provider sends a user who was redirected to `location`. The code is the nonce, so it keeps no state."""
    query = dict(parse_qsl(urlsplit(location).query))
    return "/callback?" + urlencode({"code": query["nonce"], "state": query["state"]})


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


def openssl(*arguments: str | Path) -> bytes:
    return subprocess.run(["openssl", *arguments], check=True, capture_output=True).stdout


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
