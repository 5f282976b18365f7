"""A token's expiry ends streams but no download, behind every guard. A logout ends both."""

import datetime
import hashlib
import socket
import time
import unittest

from kit import harness
from login_support import CLIENT, Provider, User
from open_streams import is_open
from support import Case, Server, eventually

LIFETIME = 6
HEADERS = {
    "/file": b"Content-Type: text/plain\r\nContent-Length: 100000",
    "/archive": b'Content-Disposition: Attachment; filename="a.zip"',
    "/events": b"Content-Type: text/event-stream",
}


def hold(call):
    call.handler.wfile.write(b"HTTP/1.1 200 OK\r\n%s\r\n\r\n%s" % (HEADERS[call.path], b"x" * 2000))
    call.handler.rfile.read(1)


class WithoutRefresh(Provider):
    def redeem(self, call, form):
        status, tokens, headers = super().redeem(call, form)
        return status, {**tokens, "refresh_token": None}, headers


class Downloads(Case):
    def guard(self, *middlewares):
        self.route(*middlewares, service=harness.plain(Server(hold)))

    def open_all(self, header):
        """Returns a function that tells which responses are still open."""
        connections = {}
        for path in HEADERS:
            connection = self.enterContext(socket.create_connection(self.peers[0].web.split(":"), timeout=30))
            connection.sendall(f"GET {path} HTTP/1.1\r\nHost: app.test\r\n{header}\r\n\r\n".encode())
            self.assertIn(b" 200 ", connection.recv(4096))
            connection.setblocking(False)
            connections[path] = connection
        return lambda: [path for path, connection in connections.items() if is_open(connection)]

    def assert_only_downloads_outlast(self, still_open):
        eventually(lambda: "/events" not in still_open())
        time.sleep(2.5)  # Guards check each second.
        self.assertEqual(still_open(), ["/file", "/archive"])

    def log_in(self, provider):
        provider.lifetime = LIFETIME
        self.guard(provider.options())
        user = User(self, provider)
        user.log_in()
        return user, self.open_all("Cookie: " + "; ".join(map("=".join, user.cookies.items())))

    def check_token(self, provider):
        claims = {"sub": "ann", "exp": int(time.time()) + LIFETIME}
        token = provider.token(**claims)
        provider.introspected[token] = {"active": True, **claims}
        self.assert_only_downloads_outlast(self.open_all(f"Accept-Encoding: gzip\r\nAuthorization: Bearer {token}"))

    def test_jwt(self):
        provider = Provider()
        self.guard({"plugin": {"jwt": {"jwksUrl": f"{provider.url}/keys"}}})
        self.check_token(provider)

    def test_a_download_that_loses_its_length_behind_the_guard(self):
        provider = Provider()
        for editor in [{"compress": {}}, {"rewriteBody": {"rewrites": [{"regex": "y", "replacement": "z"}]}}]:
            self.guard({"plugin": {"jwt": {"jwksUrl": f"{provider.url}/keys"}}}, editor)
            self.check_token(provider)

    def test_introspection(self):
        provider = Provider()
        options = {"tokenSource": {"header": "Authorization"}, "clientConfig": {"url": f"{provider.url}/introspect"}}
        self.guard({"plugin": {"oAuthIntrospection": options}})
        self.check_token(provider)

    def test_a_bearer_token_of_oidc(self):
        provider = Provider()
        self.guard(provider.options(bearer={"audience": CLIENT}, userInfo=False))
        self.check_token(provider)

    def test_an_api_key(self):
        end = datetime.datetime.fromtimestamp(int(time.time()) + LIFETIME + 2, datetime.UTC)
        key = {"name": "ann", "sha256": hashlib.sha256(b"hush").hexdigest(), "expires": end.isoformat()}
        self.guard({"plugin": {"api-key": {"keys": [key]}}})
        self.assert_only_downloads_outlast(self.open_all("Authorization: Bearer hush"))

    def test_a_session_without_a_refresh_token(self):
        self.assert_only_downloads_outlast(self.log_in(WithoutRefresh())[1])

    def test_a_session_whose_provider_is_down_until_its_logout(self):
        user, still_open = self.log_in(Provider())
        user.provider.status = 503
        self.assert_only_downloads_outlast(still_open)
        user.get("/logout")
        eventually(lambda: not still_open())

    def test_a_rejected_refresh_ends_downloads_too(self):
        user, still_open = self.log_in(Provider())
        user.provider.grants.clear()
        eventually(lambda: not still_open())


if __name__ == "__main__":
    unittest.main()
