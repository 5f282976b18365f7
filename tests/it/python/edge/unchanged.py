"""Responses pass as they are unless a middleware reads them, and HSTS follows the scheme of a trusted proxy."""

import gzip
import unittest

from kit.harness import plain
from support import Case, Server

STORED = gzip.compress(b"hello world\n" * 100)
STORE = Server(lambda _: (200, STORED, [("Content-Type", "text/plain"), ("Content-Encoding", "gzip")]))


class Unchanged(Case):
    def test_a_stored_gzip_object_is_decompressed_only_for_a_middleware_that_reads_it(self):
        self.route(service=plain(STORE))
        # `http.client` would add `Accept-Encoding: identity`.
        with self.stream("/object", {}) as (_, read_until):
            self.assertIn(b"Content-Length: %d\r\n" % len(STORED), read_until(STORED))
        self.route({"rewriteBody": {"rewrites": [{"regex": "world", "replacement": "moon"}]}}, service=plain(STORE))
        self.assertEqual(self.get().body, b"hello moon\n" * 100)
        self.assertEqual([call.headers["Accept-Encoding"] for call in STORE.calls], [None, None])

    def test_hsts_is_sent_if_a_trusted_proxy_has_ended_tls(self):
        def hsts(source, scheme):
            return self.get(headers={"X-Forwarded-Proto": scheme}, source=source).headers["Strict-Transport-Security"]

        # `allowedHosts` makes the middleware take its general path.
        for options in [{}, {"allowedHosts": ["app.test"]}]:
            self.route({"headers": {"stsSeconds": 60, **options}})
            results = [hsts("127.0.0.1", "https"), hsts("127.0.0.1", "http"), hsts("127.0.0.2", "https")]
            self.assertEqual(results, ["max-age=60", None, None])


if __name__ == "__main__":
    unittest.main()
