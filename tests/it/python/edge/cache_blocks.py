"""Bodies in the HTTP cache: ranges, large bodies, stalled fetches and slow clients; and what a 304 may change."""

import contextlib
import hashlib
import http.client
import json
import os
import re
import socket
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cache_origin import FRESH, ORIGIN, calls, on, unique
from support import ENTRY_POINTS, Case, eventually

TAGGED = [*FRESH, ("ETag", '"1"')]
STORED = {"Cache-Control": "only-if-cached"}
BROKEN = (http.client.HTTPException, ConnectionError)


def ranged(call, body, headers=TAGGED):
    """Responds as a file server does."""
    if call.headers["If-None-Match"]:
        return 304, b"", headers
    if not (match := re.fullmatch(r"bytes=(\d+)-(\d*)", call.headers["Range"] or "")):
        return 200, body, headers
    first, last = int(match[1]), int(match[2] or len(body) - 1)
    return 206, body[first : last + 1], [*headers, ("Content-Range", f"bytes {first}-{last}/{len(body)}")]


def file(body, headers=TAGGED):
    return on(lambda call: ranged(call, body, headers))


def begin(call, headers, data):
    """Without a `Content-Length` among `headers`, the body ends with the connection."""
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers)
    call.handler.wfile.write(f"HTTP/1.0 200 OK\r\n{lines}\r\n".encode() + data)


def ranges(path):
    return [call.headers["Range"] for call in calls(path)]


class Cached(Case):
    OPTIONS = {}

    def setUp(self):
        self.route({"plugin": {"httpCache": self.OPTIONS}}, service=ORIGIN)
        self.proceed = threading.Event()
        self.addCleanup(self.proceed.set)

    def open(self, path, headers=()):
        """A response whose body is not read yet."""
        connection = http.client.HTTPConnection(self.peers[0].web, timeout=30)
        self.addCleanup(connection.close)
        connection.connect()
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
        connection.request("GET", path, headers={"Host": "app.test", **dict(headers)})
        return connection.getresponse()

    def paused(self, body, sent, headers=TAGGED, has_length=True):
        """The first response stops after `sent` bytes, until `proceed` is set."""

        def respond(call):
            if len(calls(call.path)) > 1:
                return ranged(call, body, headers)
            begin(call, headers + [("Content-Length", len(body))] * has_length, body[:sent])
            self.proceed.wait(60)
            call.handler.wfile.write(body[sent:])
            return None

        return on(respond)

    def assert_body(self, path, body, status, headers=()):
        response = self.get(path, headers=headers)
        self.assertEqual((response.body == body, response.headers["X-Cache-Status"]), (True, status))


class Memory(Cached):
    def test_concurrent_ranges_share_a_fetch(self):
        body = os.urandom(30_000)

        def respond(call):
            time.sleep(0.3)
            return ranged(call, body)

        for starts, fetches in [([0] * 6, 1), (range(1000, 7000, 1000), 2)]:
            path = on(respond)
            with ThreadPoolExecutor(6) as pool:
                parts = [pool.submit(self.get, path, headers={"Range": f"bytes={start}-"}) for start in starts]
            for start, part in zip(starts, (part.result() for part in parts), strict=True):
                self.assertEqual((part.status, part.headers["Content-Range"]), (206, f"bytes {start}-29999/30000"))
                self.assertEqual(part.body, body[start:])
            whole = self.get(path)
            self.assertEqual((whole.status, whole.headers["Content-Range"], whole.body), (200, None, body))
            self.assertEqual(len(calls(path)), fetches)

    def test_ranges_of_what_cannot_be_stored_pass_unchanged(self):
        path, asked = file(b"0123456789", [("Cache-Control", "private")]), ["bytes=2-3", "bytes=0-", "bytes=8-"]
        self.assertEqual([self.get(path, headers={"Range": one}).body for one in asked], [b"23", b"0123456789", b"89"])
        self.assertEqual(ranges(path), asked)

    def test_an_error_about_a_range_is_not_stored_for_the_url(self):
        path = on(lambda call: (400 if call.headers["Range"] else 200, b"", FRESH))
        self.assertEqual([self.get(path, headers=one).status for one in [{"Range": "x"}, {}]], [400, 200])

    def test_clients_leave_a_stalled_fetch_and_the_next_one_is_stored(self):
        body = os.urandom(1000)
        paths = [self.paused(body, 100, headers, length) for headers in [TAGGED, FRESH] for length in [True, False]]
        first, joined = ([self.open(path) for path in paths] for _ in range(2))
        self.assertEqual([one.read() for one in joined], [body] * 4)
        for path in paths:
            eventually(lambda path=path: self.get(path).body == body == self.get(path, headers=STORED).body)
        self.proceed.set()
        self.assertEqual([one.read() for one in first], [body] * 4)

    def test_a_client_that_falls_behind_an_oversized_response_still_gets_it(self):
        self.route({"plugin": {"httpCache": {"maxObjectSize": "100k"}}}, service=ORIGIN)
        body = os.urandom(12 << 20)
        path = self.paused(body, 100, FRESH, has_length=False)
        slow, fast = self.open(path), self.open(path)
        self.proceed.set()
        self.assertTrue(fast.read() == body)
        self.assertTrue(slow.read() == body)

    def test_an_object_size_that_no_tier_takes_is_reported(self):
        (name,) = self.route({"plugin": {"httpCache": {"maxObjectSize": "1Gi"}}}, service=ORIGIN)
        self.assertIn("no effect beyond 16Mi", self.errors("middlewares", name))

    def test_variants_that_are_requested_once_do_not_evict_one_in_use(self):
        for name, count, hits in [("Cookie", 20, 0), ("Accept-Language", 70, 1)]:
            path = unique([*FRESH, ("Vary", name)])
            for headers in [{}] * (1 + hits) + [{name: f"a={number}"} for number in range(count)]:
                self.get(path, headers=headers)
            self.assert_body(path, b"page", "HIT")
            self.assertEqual(self.get(path, headers={**STORED, name: "a=0"}).status, 504)

    def revalidated(self, first, later, client):
        path = on(lambda call: (304, b"", later) if call.headers["If-None-Match"] else (200, b"page", TAGGED + first))
        self.get(path, headers=client)
        response = self.get(path, headers={**client, "Cache-Control": "max-age=0"})
        self.assertEqual((response.body, calls(path)[-1].headers["If-None-Match"]), (b"page", '"1"'))
        return path, response

    def test_a_304_never_widens_who_gets_a_body(self):
        ann, bearer = {"Cookie": "user=ann"}, {"Authorization": "Bearer a"}
        for first, later, other in [
            ([("Vary", "Cookie")], [], {}),
            ([("Vary", "Cookie")], [("Vary", "Accept-Encoding")], {}),
            ([("Vary", "Cookie")], [("Vary", "")], {"Cookie": "user=bob"}),
            ([], [("Cache-Control", "public, max-age=60")], bearer),
            ([], [("CDN-Cache-Control", "s-maxage=60")], bearer),
            ([], [("Vary", "Cookie")], {}),
        ]:
            with self.subTest(first=first, later=later):
                path, response = self.revalidated(first, later, ann)
                self.assertEqual([self.get(path, headers={**STORED, **one}).status for one in [other, ann]], [504, 200])
                self.assertEqual("Cookie" in response.headers.get_all("Vary", []), other != bearer)

    def test_a_response_that_is_not_stored_still_confirms_the_clients_copy(self):
        headers = [("Cache-Control", "private"), ("ETag", '"1"'), ("Set-Cookie", "a=1")]
        for tag, expected in [('"1"', (304, b"", "a=1")), ('"0"', (200, b"page", "a=1"))]:
            response = self.get(on(lambda _: (200, b"page", headers)), headers={"If-None-Match": tag})
            self.assertEqual((response.status, response.body, response.headers["Set-Cookie"]), expected)

    def test_a_304_can_withdraw_a_body(self):
        for later in [("Cache-Control", "private"), ("Cache-Control", "no-store"), ("Vary", "*")]:
            path, _ = self.revalidated([], [later], {"Cookie": "user=ann"})
            self.assertEqual(self.get(path, headers=STORED).status, 504, later)

    def test_a_304_changes_neither_the_tag_nor_which_fields_are_private(self):
        later = [*FRESH, ("X-User", "ann"), ("ETag", '"2"')]
        path, own = self.revalidated([("Cache-Control", 'private="X-User"')], later, {})
        hit = self.get(path, headers=STORED)
        self.assertEqual((own.headers["X-User"], hit.headers["X-User"], hit.headers["ETag"]), ("ann", None, '"1"'))


class Disk(Cached):
    STARTUP = {"entryPoints": ENTRY_POINTS, "httpCache": {"directory": "cache", "diskLimit": "16Mi"}}
    OPTIONS = {"store": {"memory": {"limit": "1Mi"}}}

    def setUp(self):
        super().setUp()
        # It returns once the disk tier is open.
        self.command("cache", "purge", "--all")
        eventually(lambda: not self.files())

    def files(self, magic=b""):
        """With their sizes."""
        found = {}
        for path in (self.peers[0].home / "cache").glob("*/*.pontoon-cache"):
            with contextlib.suppress(FileNotFoundError), path.open("rb") as opened:
                if opened.read(len(magic)) == magic:
                    found[path] = path.stat().st_size
        return found

    def stored(self, path, body):
        """Returns the file of the body."""
        before = self.files(b"PHB1")
        self.assert_body(path, body, "MISS")
        (new,) = self.files(b"PHB1").keys() - before.keys()
        return new

    def test_a_body_larger_than_memory_is_served_revalidated_and_kept_at_a_restart(self):
        body = os.urandom((2 << 20) + 5)
        paths = [file(body), on(lambda call: begin(call, FRESH, body))]
        bodies = {self.stored(path, body) for path in paths}
        eventually(lambda: len(self.files(b"PHC1")) == 2)
        self.peers[0].kill()
        self.start(*self.peers)
        for path in paths:
            eventually(lambda path=path: self.get(path, method="HEAD", headers=STORED).status == 200)
            self.assert_body(path, body, "HIT")
            for first, last in [(0, 0), (131071, 131072), (70001, 900000), (2 << 20, len(body) - 1)]:
                self.assert_body(path, body[first : last + 1], "HIT", {"Range": f"bytes={first}-{last}"})
            several = self.get(path, headers={"Range": "bytes=-20,5-24"}).body
            self.assertLess(several.index(body[-20:]), several.index(body[5:25]))
            beyond = self.get(path, headers={"Range": "bytes=9999999-"})
            self.assertEqual((beyond.status, beyond.headers.get("Cache-Control")), (416, None))
            self.assertEqual(len(calls(path)), 1)
        part = self.get(paths[0], headers={"Cache-Control": "no-cache", "Range": "bytes=1-9"})
        self.assertEqual((part.body, "fwd-status=304" in part.headers["Cache-Status"]), (body[1:10], True))
        self.assert_body(paths[0], body, "HIT")
        self.assertEqual(self.files(b"PHB1").keys(), bodies)

    def test_a_seek_does_not_wait_for_the_fetch(self):
        body = os.urandom(4 << 20)
        path = self.paused(body, 300_000)
        whole = self.open(path)
        start = whole.read(300_000)
        self.assert_body(path, body[5:290_000], "HIT", {"Range": "bytes=5-289999"})
        self.assert_body(path, body[4_000_000:], "MISS", {"Range": "bytes=4000000-"})
        self.proceed.set()
        self.assertTrue(start + whole.read() == body)
        self.assertEqual(ranges(path), [None, "bytes=4000000-"])

    def test_a_damaged_body_costs_only_hits(self):
        body = os.urandom(600_000)
        for headers in [TAGGED, FRESH]:
            for damage, start in [(flip, 0), (flip, 200_000), (Path.unlink, 0), (lambda one: os.truncate(one, 9), 0)]:
                path = file(body, headers)
                damage(self.stored(path, body))
                self.assertTrue(self.get(path, headers={"Range": f"bytes={start}-"}).body == body[start:])
                self.get(path)
                self.assert_body(path, body, "HIT")
        self.problem("a file is damaged")

    def test_a_damaged_body_is_never_completed_with_another_version(self):
        old, new = os.urandom(600_000), os.urandom(600_000)
        for versions in [[(new, FRESH), (old, FRESH)], [(new, [*FRESH, ("ETag", '"2"')]), (old, TAGGED)]]:
            path = on(lambda call, versions=versions: ranged(call, *versions[len(calls(call.path)) == 1]))
            flip(self.stored(path, old))
            self.assertRaises(BROKEN, self.get, path)
            self.assert_body(path, new, "MISS")

    def test_large_bodies_stay_within_the_limit(self):
        body = os.urandom(6 << 20)
        for _ in range(3):
            self.stored(path := file(body), body)
            self.assert_body(path, body[-9:], "HIT", {"Range": "bytes=-9"})
            eventually(lambda: sum(self.files().values()) <= 16 << 20)
        self.assertIn("too-large", self.get(file(bytes(13 << 20))).headers["Cache-Status"])

    def test_slow_clients_hold_no_copy_delay_nobody_and_outlast_a_purge(self):
        def memory():
            status = Path(f"/proc/{self.peers[0].process.pid}/status").read_text()
            return int(re.search(r"RssAnon:\s+(\d+)", status)[1]) << 10

        body, before = os.urandom(11 << 20), memory()
        path = file(body)
        slow = [self.open(path) for _ in range(10)]
        self.assert_body(path, body, "HIT")
        self.assertLess(memory() - before, 40 << 20)
        self.command("cache", "purge", path)
        self.assertEqual(self.get(path, headers=STORED).status, 504)
        self.assertEqual((slow[0].read() == body, len(calls(path))), (True, 1))

    def test_a_restart_deletes_unfinished_bodies_and_entries_of_earlier_releases(self):
        self.get(path := unique(FRESH))
        (entry,) = eventually(lambda: self.files(b"PHC1"))
        self.open(self.paused(bytes(1 << 20), 500_000))
        eventually(lambda: self.files(b"PHB1"))
        self.peers[0].kill()
        record = json.loads(entry.read_bytes()[40:-4])
        del record["is_unedited"], record["is_personal"], record["body_file"]
        head = json.dumps(record).encode()
        entry.write_bytes(b"PHC1" + len(head).to_bytes(4, "little") + hashlib.sha256(head).digest() + head + b"page")
        self.start(*self.peers)
        eventually(lambda: not self.files())
        self.assert_body(path, b"page", "MISS")


def flip(path):
    data = bytearray(path.read_bytes())
    data[400_000] ^= 1
    path.write_bytes(data)


if __name__ == "__main__":
    unittest.main()
