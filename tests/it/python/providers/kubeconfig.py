"""The forms of a kubeconfig that kubectl accepts, against a mock API server with TLS."""

import base64
import contextlib
import datetime
import json
import ssl
import unittest

from case import Case
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from kit.server import Connection, Json, Mock, Request
from kit.sources import Ingress

SECRET = "not-for-the-log"


def self_signed() -> tuple[bytes, bytes]:
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=api.test")
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("api.test")]), critical=False)
    pem = builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    return pem, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


CERTIFICATE, KEY = self_signed()


class Api(Ingress):
    def __init__(self) -> None:
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.authorization: str | None = f"Bearer {SECRET}"
        self.overload_status = 0
        self.seen: list[Request] = []
        super().__init__()

    def options(self) -> Json:
        return {}

    def serve(self, connection: Connection) -> None:
        with contextlib.suppress(OSError):
            super().serve(Connection(self.tls.wrap_socket(connection.stream, server_side=True)))

    def handle(self, request: Request, connection: Connection) -> None:
        self.seen.append(request)
        if self.overload_status:
            connection.respond(self.overload_status, {}, "Retry-After: 3\r\n")
        elif request.headers["Authorization"] == self.authorization:
            super().handle(request, connection)
        else:
            connection.respond(401, {"message": "Unauthorized"})


class Kubeconfig(Case):
    def setUp(self) -> None:
        super().setUp()
        for name, content in {"cert": CERTIFICATE, "key": KEY, "token": f"{SECRET}\n".encode()}.items():
            (self.root / name).write_bytes(content)
        self.server = Api()
        self.server.tls.load_cert_chain(self.root / "cert", self.root / "key")
        self.url = f"https://{self.server.address}"
        self.cluster: Json = {"server": self.url, "certificate-authority": "cert", "tls-server-name": "api.test"}
        self.environment["KUBECONFIG"] = "../config"

    def tearDown(self) -> None:
        self.assertNotRegex(self.peers[0].log() + str(self.problems()), f"{SECRET}|panicked")

    def document(self, user: Json) -> str:
        contexts = [{"name": name, "context": {"cluster": name, "user": name}} for name in "ab"]
        clusters, users = [{"name": "b", "cluster": self.cluster}], [{"name": "b", "user": user}]
        return json.dumps({"current-context": "b", "contexts": contexts, "clusters": clusters, "users": users})

    def launch(self, config: Json | bytes) -> None:
        """Takes the user, or the whole file."""
        (self.root / "config").write_bytes(config if isinstance(config, bytes) else self.document(config).encode())
        self.add_peer(self.server, clustered=False, log={"level": "DEBUG"})
        self.start()

    def serves(self) -> None:
        self.until(lambda: self.statuses(self.server, "one"), {200})

    def works(self, config: Json | bytes) -> None:
        self.launch(config)
        self.serves()

    def logs(self, words: str) -> None:
        self.until(lambda: words in self.peers[0].log())

    def fails(self, config: Json | bytes, cause: str) -> None:
        self.launch(config)
        self.until(lambda: cause in str(self.problems()))

    def require_certificate(self) -> None:
        self.server.authorization, self.server.tls.verify_mode = None, ssl.CERT_REQUIRED
        self.server.tls.load_verify_locations(self.root / "cert")

    def plugin(self, script: str, **more: object) -> Json:
        (self.root / "plugin").write_text(f"#!/bin/sh\n{script}\n")
        (self.root / "plugin").chmod(0o755)
        return {"exec": {"command": "./plugin", "env": None, "interactiveMode": "Never", **more}}

    def test_wrapped_base64(self) -> None:
        self.require_certificate()
        data, key = base64.encodebytes(b"\xef\xbb\xbf" + CERTIFICATE).decode(), base64.encodebytes(KEY).decode()
        self.cluster |= {"certificate-authority-data": data, "certificate-authority": "missing"}
        self.works({"client-certificate-data": data, "client-key-data": key.replace("\n", "\r\n")})

    def test_certificate_files_beside_empty_data(self) -> None:
        self.require_certificate()
        self.cluster["certificate-authority-data"] = ""
        empty = dict.fromkeys(["client-certificate-data", "client-key-data", "token"], "")
        self.works({"client-certificate": "cert", "client-key": str(self.root / "key"), **empty})

    def test_empty_fields_beside_a_token(self) -> None:
        self.cluster |= {"certificate-authority": "", "proxy-url": "", "insecure-skip-tls-verify": True}
        empty = dict.fromkeys(["username", "password", "tokenFile", "client-certificate", "client-key", "as"], "")
        self.works({"token": SECRET, **empty})
        self.assertNotIn("Impersonate-User", self.server.seen[0].headers)

    def test_a_token_file_beside_an_old_token(self) -> None:
        self.works({"token": "old", "tokenFile": "token"})

    def test_a_token_beside_a_missing_file(self) -> None:
        self.works({"token": SECRET, "tokenFile": "missing"})

    def test_a_password(self) -> None:
        self.server.authorization = "Basic " + base64.b64encode(f"ann:{SECRET}".encode()).decode()
        self.works({"username": "ann", "password": SECRET, "token": "old"})

    def test_the_oidc_provider(self) -> None:
        self.works({"token": "old", "auth-provider": {"name": "oidc", "config": {"id-token": SECRET}}})

    def test_the_gcp_provider(self) -> None:
        self.works({"auth-provider": {"name": "gcp", "config": {"cmd-path": "cat", "cmd-args": "../token"}}})

    def test_impersonation_and_a_path_prefix(self) -> None:
        self.cluster["server"] += "/k8s/"
        self.works({"token": SECRET, "as": "ann", "as-uid": "7", "as-groups": ["g", "h"]})
        request = self.server.seen[0]
        sent = [request.headers.get_all(f"Impersonate-{name}") for name in ("User", "Uid", "Group")]
        self.assertEqual((sent, request.path[:8]), ([["ann"], ["7"], ["g", "h"]], "/k8s/api"))

    def test_several_files_and_documents(self) -> None:
        (self.root / "first").write_text("current-context: ''\nclusters: null")
        (self.root / "last").write_text(self.document({"token": "old"}))
        self.environment["KUBECONFIG"] = "../first:../missing::../config:../last"
        self.works((self.document({"token": SECRET}) + "\n---\ncurrent-context: a").encode("utf-16"))

    def test_no_proxy_covers_the_server(self) -> None:
        # Unlike the usual names of the loopback address, this one is proxied by default.
        self.cluster["server"] = f"https://127.1:{self.server.port}"
        proxy = Mock()
        self.environment |= {"HTTPS_PROXY": proxy.url, "NO_PROXY": ",10.0.0.0/99, 127.1"}
        self.works({"token": SECRET})
        self.assertEqual(proxy.requests, 0)

    def test_https_proxy_applies_otherwise(self) -> None:
        self.cluster["server"] = f"https://127.1:{self.server.port}"
        self.environment |= {"HTTPS_PROXY": f"not a URL:{SECRET}", "NO_PROXY": "other.test"}
        self.fails({"token": SECRET}, "HTTPS_PROXY")

    def test_token_and_ca_files_are_read_again(self) -> None:
        self.cap_waits(3)
        (self.root / "cert").write_bytes(self_signed()[0])
        self.fails({"tokenFile": "token"}, "certificate")
        self.server.authorization = "Bearer new"
        (self.root / "token").write_text("new")
        (self.root / "cert").write_bytes(CERTIFICATE)
        self.serves()

    def test_a_plugin_runs_again_after_a_401(self) -> None:
        script = 'echo "status: {token: $(cat next || echo old)}"; cp ../token next; echo $KUBERNETES_EXEC_INFO >>runs'
        self.works(self.plugin(script, provideClusterInfo=True))
        first = (self.peers[0].home / "runs").read_text().splitlines()[0]
        data = base64.b64encode(CERTIFICATE).decode()
        expected = {"server": self.url, "tls-server-name": "api.test", "certificate-authority-data": data}
        self.assertEqual(json.loads(first)["spec"]["cluster"], expected)

    def test_a_plugin_in_the_path_issues_a_certificate(self) -> None:
        self.require_certificate()
        status = {"clientCertificateData": CERTIFICATE.decode(), "clientKeyData": KEY.decode()}
        self.works({"token": "", "exec": {"command": "printf", "args": ["%s", json.dumps({"status": status})]}})

    def test_a_failed_plugin_is_reported(self) -> None:
        self.fails(self.plugin("cat ../token; echo log in first >&2; exit 1"), "log in first")

    def test_invalid_yaml_is_not_quoted(self) -> None:
        self.fails(f"kind: Config\nusers: {SECRET}".encode(), "invalid at line 2")

    def test_an_invalid_token_is_not_quoted(self) -> None:
        self.fails({"token": f"{SECRET}\nmore"}, "invalid bearer token")

    def test_a_key_needs_its_certificate(self) -> None:
        self.fails({"client-key": "key"}, "failed to load client certificate")

    def test_an_empty_file_has_no_context(self) -> None:
        self.fails(b"", "failed to determine current context")

    def test_retries_are_logged(self) -> None:
        self.server.overload_status = 429
        self.launch({"token": SECRET})
        self.logs("unavailable; retrying status=429")
        self.server.overload_status = 503
        self.logs("unavailable; retrying status=503")


if __name__ == "__main__":
    unittest.main()
