"""The HTTP cache on one peer: what is stored, for whom, and how concurrent misses share a fetch."""

import base64
import hashlib
import os
import socket
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from cache_origin import FRESH, ORIGIN, calls, on, unique
from kit.needs import needs
from support import APP, ENTRY_POINTS, Case, declare, eventually, request

CACHE = {"plugin": {"httpCache": {}}}
HASH = base64.b64encode(hashlib.sha1(b"secret").digest()).decode()
USERS = {"basicAuth": {"users": [f"ann:{{SHA}}{HASH}", f"bob:{{SHA}}{HASH}"], "removeHeader": True}}


def cache(**options):
    return {"plugin": {"httpCache": options}}


def basic(name):
    return {"Authorization": "Basic " + base64.b64encode(f"{name}:secret".encode()).decode()}


class Single(Case):
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "metrics": {"prometheus": {}},
        "experimental": declare(simple="traefik/plugin-simplecache", souin="darkweak/souin"),
    }

    def setUp(self):
        self.route(CACHE, service=ORIGIN)

    def status(self, *arguments, **more):
        return self.get(*arguments, **more).headers["Cache-Status"]

    def together(self, path, all_headers):
        with ThreadPoolExecutor(len(all_headers)) as pool:
            return list(pool.map(lambda headers: self.get(path, headers=headers), all_headers))

    def test_a_hit_has_the_stored_response_its_age_and_says_so(self):
        path = unique([*FRESH, ("ETag", '"1"'), ("X-Own", "a"), ("X-Own", "b")], b"0123456789")
        first, second = self.get(path), self.get(path)
        self.assertEqual(first.headers["Cache-Status"], "Pontoon; fwd=uri-miss; stored")
        self.assertRegex(second.headers["Cache-Status"], r"^Pontoon; hit; ttl=(60|59)$")
        self.assertEqual([one.headers["X-Cache-Status"] for one in (first, second)], ["MISS", "HIT"])
        self.assertEqual((second.body, second.headers.get_all("X-Own")), (b"0123456789", ["a", "b"]))
        self.assertIn(second.headers["Age"], "01")
        self.assertEqual(self.get(path, method="HEAD").headers["Content-Length"], "10")
        self.assertEqual(self.get(path, headers={"If-None-Match": 'W/"1"'}).status, 304)
        for headers, expected in [
            ({"Range": "bytes=-3"}, (206, b"789")),
            ({"Range": "bytes=10-"}, (416, b"")),
            ({"Range": "bytes=0-0", "If-Range": '"0"'}, (200, b"0123456789")),
        ]:
            part = self.get(path, headers=headers)
            self.assertEqual((part.status, part.body), expected)
            self.assertEqual("Cache-Control" in part.headers, part.status != 416)
        self.assertEqual(len(calls(path)), 1)

    def test_large_bodies_come_back_whole_and_a_range_request_fills_the_cache(self):
        body = os.urandom(3 << 20)
        path = on(
            lambda call: (206, body[:2], [*FRESH, ("Content-Range", f"bytes 0-1/{len(body)}")])
            if call.headers["Range"]
            else (200, body, FRESH)
        )
        self.assertEqual(self.get(path, headers={"Range": "bytes=0-1"}).status, 206)
        eventually(lambda: "hit" in self.status(path, method="HEAD"))
        self.assertEqual(self.get(path).body, body)
        self.assertEqual(self.get(path, headers={"Range": "bytes=70001-900000"}).body, body[70001:900001])

    def test_a_slow_range_request_does_not_fetch_what_was_stored_meanwhile(self):
        proceed = threading.Event()

        def respond(call):
            if not call.headers["Range"]:
                return 200, b"page", FRESH
            proceed.wait(20)
            return 206, b"pa", [*FRESH, ("Content-Range", "bytes 0-1/4")]

        path = on(respond)
        with ThreadPoolExecutor() as pool:
            part = pool.submit(self.get, path, headers={"Range": "bytes=0-1"})
            eventually(lambda: calls(path))
            self.assertIn("stored", self.status(path))
            proceed.set()
            self.assertEqual(part.result().body, b"pa")
        # A fetch in the background would have begun before this one.
        self.assertIn("fwd=request", self.status(path, headers={"Cache-Control": "no-cache"}))
        self.assertEqual([call.headers["Cache-Control"] for call in calls(path)], [None, None, "no-cache"])

    def test_each_refusal_is_explained(self):
        for headers, asked, detail, words in [
            ([], {}, "no-lifetime", "defaultTtl"),
            ([("Cache-Control", "max-age=60, private")], {}, "private", "`private`"),
            ([*FRESH, ("CDN-Cache-Control", "no-store")], {}, "no-store", "`no-store`"),
            ([*FRESH, ("Set-Cookie", "a=1")], {}, "set-cookie", "sets a cookie"),
            ([*FRESH, ("Vary", "*")], {}, "vary", "varies by"),
            ([*FRESH, ("Age", "100")], {}, "expired", "stale on arrival"),
            ([*FRESH, ("Content-Type", "text/event-stream")], {}, "stream", "event streams"),
            (FRESH, {"Authorization": "Bearer a"}, "authorization", "identified"),
            ([("Last-Modified", "Wed, 01 Jan 2020 00:00:00 GMT")], {"Cookie": "a=1"}, "cookie", "has a cookie"),
        ]:
            path = unique(headers)
            for _ in range(2):
                self.assertEqual(self.status(path, headers=asked), f"Pontoon; fwd=uri-miss; detail={detail}")
            self.assertIn(words, self.command("explain", f"http://app.test:{self.port()}{path}"))
        path = unique(FRESH)
        self.get(path)
        self.assertIn("stored, fresh for", self.command("explain", f"http://app.test:{self.port()}{path}"))
        anonymous = request(self.peers[0].api, f"/api/explain?url=http://app.test:{self.port()}{path}")
        self.assertNotIn(b"fresh for", anonymous.body)

    def port(self):
        return self.peers[0].web.split(":")[1]

    def test_whatever_may_shape_a_response_selects_it(self):
        path = on(lambda call: (200, str(len(calls(call.path))).encode(), [*FRESH, ("Vary", "X-A, X-B")]))
        variants = [
            {},
            {"Host": "other.test"},
            {"Host": "app.test:81"},
            {"X-Forwarded-Host": "evil.test"},
            {"X-Forwarded-Proto": "https"},
            {"X_Original_URL": "/admin"},
            {"X-HTTP-Method-Override": "DELETE"},
            {"Forwarded": "for=a;host=evil.test"},
            {"Origin": "https://evil.test"},
            {"X-A": ""},
            {"X-A": "1"},
            {"X-B": "1"},
            {"X-A": "1x-b"},
        ]
        bodies = [self.get(path, headers=headers).body for headers in variants]
        self.assertEqual(len(set(bodies)), len(variants))
        self.assertEqual([self.get(path, headers=headers).body for headers in variants], bodies)
        self.assertEqual(self.get(path, client="198.51.100.7").body, bodies[0])
        self.assertNotEqual(self.get(f"{path}?utm_source=a").body, bodies[0])

    def test_variants_are_bounded_and_equal_codings_share_one(self):
        path = unique([*FRESH, ("Vary", "Accept-Encoding, Cookie")])
        self.get(path, headers={"Accept-Encoding": "gzip, br"})
        self.assertIn("hit", self.status(path, headers={"Accept-Encoding": "br,gzip;q=0.9"}))
        for number in range(40):
            self.get(path, headers={"Cookie": f"id={number}"})
        kept = [self.get(path, headers={"Cookie": f"id={n}", "Cache-Control": "only-if-cached"}) for n in range(40)]
        self.assertEqual([one.status for one in kept], [504] * 24 + [200] * 16)

    def test_a_get_with_a_body_passes_by_and_its_body_is_no_request(self):
        path, smuggled = unique(FRESH), unique(FRESH)
        self.get(path)
        body = f"GET {smuggled} HTTP/1.1\r\nHost: app.test\r\n\r\n".encode()
        self.assertIn("request-body", self.status(path, body=body))
        self.assertEqual((calls(path)[-1].body, calls(smuggled)), (body, []))

    def test_a_user_whom_a_guard_has_admitted_gets_and_leaves_only_public_responses(self):
        own, public = unique(FRESH), unique([("Cache-Control", "public, max-age=60")])
        self.route(USERS, CACHE, service=ORIGIN)
        for name in ["ann", "bob"]:
            self.assertIn("authorization", self.status(own, headers=basic(name)))
            self.get(public, headers=basic(name))
        self.assertEqual((len(calls(own)), len(calls(public)), self.get(public).status), (2, 1, 401))
        self.assertIsNone(calls(own)[0].headers["Authorization"])

    def test_a_guard_behind_the_cache_is_never_skipped(self):
        path = unique([("Cache-Control", "public, max-age=60")])
        office = {"ipAllowList": {"sourceRange": ["127.0.0.1/32"]}}

        def serve(of_router, of_service):
            router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "s", "middlewares": of_router}
            middlewares = {"cache": CACHE, "users": USERS, "office": office}
            service = {**ORIGIN, **({"middlewares": of_service} if of_service else {})}
            self.write({"routers": {"all": router}, "services": {"s": service}, "middlewares": middlewares})

        serve(["cache"], ["users"])
        self.assertIn("stored", self.status(path, headers=basic("ann")))
        self.assertEqual(self.get(path).status, 401)
        for of_router, of_service in [(["cache", "office"], []), (["cache"], ["office"])]:
            # The guard is added while the response is stored.
            serve(["cache"], [])
            self.get(path)
            self.assertIn("hit", self.status(path))
            serve(of_router, of_service)
            self.assertIn("hit", self.status(path))
            self.assertEqual(self.get(path, source="127.0.0.9").status, 403)

    def test_vary_covers_a_credential_that_a_guard_has_removed(self):
        for chain in [(USERS, CACHE), (CACHE, USERS)]:
            self.route(*chain, service=ORIGIN)
            path = unique([("Cache-Control", "public, max-age=60"), ("Vary", "Authorization")])
            results = [self.get(path, headers=basic(name)).headers["X-Cache-Status"] for name in ["ann", "bob"] * 2]
            self.assertEqual(results, ["MISS", "MISS", "HIT", "HIT"])

    def test_routers_that_differ_by_client_share_nothing(self):
        path = unique(FRESH, b"inner")
        rules = {"inner": "ClientIP(`127.0.0.1`)", "outer": "PathPrefix(`/`)"}
        services = {"inner": ORIGIN, "outer": {"respond": {"body": "outer"}}}
        parent = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "middlewares": ["cache"]}
        side_by_side = {name: {**parent, "rule": rule, "service": name} for name, rule in rules.items()}
        children = {name: {"rule": rule, "service": name, "parentRefs": ["parent"]} for name, rule in rules.items()}
        for routers in [side_by_side, {"parent": parent, **children}]:
            self.write({"routers": routers, "services": services, "middlewares": {"cache": CACHE}})
            bodies = [self.get(path, source=source).body for source in ["127.0.0.1", "127.0.0.9"] * 2]
            self.assertEqual(bodies, [b"inner", b"outer"] * 2)

    def test_a_response_that_varies_by_a_header_from_behind_the_cache_is_not_shared(self):
        path = unique([*FRESH, ("Vary", "X-Client")])
        names = {"headers": {"variables": True, "customRequestHeaders": {"X-Client": "$remote_addr"}}}
        self.route(CACHE, names, service=ORIGIN)
        statuses = [self.get(path, source=f"127.0.0.{last}").headers["X-Cache-Status"] for last in [2, 3, 2]]
        self.assertEqual(statuses, ["MISS", "MISS", "HIT"])

    def test_concurrent_misses_share_one_fetch_for_each_variant(self):
        def respond(call):
            time.sleep(1)
            return 200, call.headers["X-A"].encode(), [*FRESH, ("Vary", "X-A")]

        path, values = on(respond), ["a", "b", "c"] * 10
        responses = self.together(path, [{"X-A": value} for value in values])
        self.assertEqual([one.body.decode() for one in responses], values)
        self.assertEqual(len(calls(path)), 3)

    def test_waiters_get_nothing_that_is_for_one_user_and_do_not_queue(self):
        for headers in [[*FRESH, ("Set-Cookie", "a=1")], [("Cache-Control", "private")], [], [("Vary", "*"), *FRESH]]:
            arrived = threading.Barrier(9, timeout=8)

            def respond(call, headers=headers, arrived=arrived):
                # All but the first must be here together.
                time.sleep(0.5) if len(calls(call.path)) == 1 else arrived.wait()
                return 200, call.headers["X-Who"].encode(), headers

            users = [str(number) for number in range(10)]
            responses = self.together(on(respond), [{"X-Who": user} for user in users])
            self.assertEqual([one.body.decode() for one in responses], users)

    def test_a_field_that_is_for_one_user_reaches_neither_waiters_nor_hits(self):
        def respond(_):
            time.sleep(0.5)
            return 200, b"page", [("Cache-Control", 'max-age=60, private="Set-Cookie"'), ("Set-Cookie", "a=1")]

        path = on(respond)
        responses = [*self.together(path, [{}] * 8), self.get(path)]
        self.assertEqual((sum("Set-Cookie" in one.headers for one in responses), len(calls(path))), (1, 1))

    def test_a_cookie_in_a_304_is_not_stored(self):
        headers = [("Cache-Control", "max-age=0"), ("ETag", '"1"')]
        path = on(
            lambda call: (304, b"", [*FRESH, ("Set-Cookie", f"a={len(calls(call.path))}")])
            if call.headers["If-None-Match"]
            else (200, b"page", headers)
        )
        seen = [(one.body, one.headers["Set-Cookie"]) for one in [self.get(path) for _ in range(3)]]
        self.assertEqual(seen, [(b"page", None), (b"page", "a=2"), (b"page", None)])

    def test_waiters_stream_and_the_fetch_outlives_its_first_client(self):
        for is_complete in [True, False]:
            proceed = threading.Event()

            def respond(call, proceed=proceed, is_complete=is_complete):
                out = call.handler.wfile
                out.write(b"HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTransfer-Encoding: chunked\r\n\r\n")
                out.write(b"5\r\nfirst\r\n")
                proceed.wait(20)
                out.write(b"4\r\nlast\r\n" + b"0\r\n\r\n" * is_complete)

            path = on(respond)
            with self.stream(path, {}) as (_, read_until):
                read_until(b"first")
            with self.stream(path, {}) as (_, read_until):
                self.assertIn(b"collapsed", read_until(b"first"))
                proceed.set()
                if is_complete:
                    read_until(b"0\r\n\r\n")
                else:
                    self.assertRaises((AssertionError, ConnectionError), read_until, b"0\r\n\r\n")
            stored = self.get(path, headers={"Cache-Control": "only-if-cached"})
            self.assertEqual((stored.status, len(calls(path))), (200 if is_complete else 504, 1))

    def test_a_client_that_reads_nothing_delays_nobody(self):
        body = os.urandom(12 << 20)
        path = unique(FRESH, body)
        with socket.create_connection(self.peers[0].web.split(":")) as idle:
            idle.sendall(f"GET {path} HTTP/1.1\r\nHost: app.test\r\n\r\n".encode())
            eventually(lambda: calls(path))
            self.assertEqual((self.get(path).body == body, len(calls(path))), (True, 1))

    def test_a_body_that_is_too_large_reaches_all_its_clients(self):
        self.route(cache(maxObjectSize="100k"), service=ORIGIN)
        body = os.urandom(4 << 20)

        def respond(call):
            time.sleep(0.5)
            call.handler.wfile.write(b"HTTP/1.0 200 OK\r\nCache-Control: max-age=60\r\n\r\n" + body)

        for path in [on(respond), unique(FRESH, body)]:
            self.assertEqual({one.body == body for one in self.together(path, [{}] * 4)}, {True})
            self.assertEqual(self.get(path, headers={"Cache-Control": "only-if-cached"}).status, 504)

    def test_stale_responses_bridge_revalidation_and_errors_only_where_allowed(self):
        def serving(control, later):
            return on(lambda call: (200, b"old", [("Cache-Control", control)]) if len(calls(call.path)) == 1 else later)

        behind = serving("max-age=1, stale-while-revalidate=60", (200, b"new", FRESH))
        bridged = [serving(control, (503, b"", [])) for control in ["max-age=1", "s-maxage=1, stale-if-error=60"]]
        strict = [serving(control, None) for control in ["max-age=1, must-revalidate", "max-age=1, stale-if-error=0"]]
        for path in [behind, *bridged, *strict]:
            self.get(path)
        time.sleep(1.2)
        self.assertEqual(self.get(behind).body, b"old")
        eventually(lambda: self.get(behind).body == b"new")
        self.assertEqual(len(calls(behind)), 2)
        for path in bridged:
            self.assertEqual(self.status(path), "Pontoon; fwd=stale; fwd-status=503; detail=stale-if-error")
        self.assertEqual([self.get(path).status for path in strict], [502, 502])

    def test_a_response_that_is_purged_during_a_fetch_replaces_no_error(self):
        def respond(call):
            if len(calls(call.path)) == 1:
                return 200, b"old", [("Cache-Control", "max-age=2, stale-if-error=60")]
            self.command("cache", "purge", call.path)
            return 503, b"", []

        path = on(respond)
        self.assertIn("stored", self.status(path))
        time.sleep(2.2)
        self.assertEqual(self.get(path).status, 503)

    def test_options(self):
        bare, missing, lasting = unique([]), unique(FRESH, status=404), unique(FRESH)
        options = {"defaultTtl": "1m", "maxTtl": 2, "excludedResponseCodes": ["400-499"], "excludedPaths": ["skip$"]}
        self.route(cache(**options, ignoreClientDirectives=True, varyHeaders=["X-A"]), service=ORIGIN)
        for path in [bare, missing, lasting]:
            self.get(path)
        self.assertIn("hit", self.status(bare, headers={"Cache-Control": "no-cache"}))
        self.assertIn("vary-miss", self.status(bare, headers={"X-A": "1"}))
        self.assertIn("detail=cookie", self.status(bare, headers={"Cookie": "a=1"}))
        self.assertIn("detail=status", self.status(missing))
        self.assertIn("excluded-path", self.status(f"{lasting}?skip"))
        eventually(lambda: "fwd=stale" in self.status(lasting), 5)
        self.route({"plugin": {"cache": {"disableCacheStatusHeader": "true", "maxStale": "5"}}}, service=ORIGIN)
        self.assertNotIn("Cache-Status", str(self.get(lasting).headers))
        for options, words in [({"store": {"memory": {"limit": 256}}}, "add a unit"), ({"maxTTLs": 1}, "maxTtl")]:
            (name,) = self.route(cache(**options), service=ORIGIN)
            self.assertIn(words, self.errors("middlewares", name))

    def test_a_reload_reaches_the_upstream_and_an_unrelated_change_keeps_the_entries(self):
        path = unique(FRESH)
        router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "s", "middlewares": ["cache"]}
        for more in [{}, {"other": {"compress": {}}}]:
            self.write({"routers": {"all": router}, "services": {"s": ORIGIN}, "middlewares": {"cache": CACHE, **more}})
            self.get(path)
        self.assertEqual(len(calls(path)), 1)
        self.assertIn("fwd=request", self.status(path, headers={"Cache-Control": "max-age=0"}))

    @needs("an empty cache", stage="it", alone=True)
    def test_size_stays_within_the_limit_and_shows_in_metrics(self):
        (name,) = self.route(cache(store={"memory": {"limit": "2Mi"}}), service=ORIGIN)
        path = unique(FRESH, os.urandom(60_000))
        for number in range(300):
            self.get(path)
            self.get(f"{path}?{number}")
        own = self.api("GET", "cache").json["middlewares"][name]
        self.assertTrue(1 << 20 < own["bytes"] <= 2 << 20, own)
        self.assertEqual(own["requests"]["hit"], 299)
        metrics = request(self.peers[0].api, "/metrics").body.decode()
        self.assertIn(f'pontoon_cache_requests_total{{middleware="{name}",result="hit"}} 299', metrics)
        self.assertRegex(self.command("cache", "status"), rf"{name} +49\.8%")

    def test_websockets_and_events_pass(self):
        self.route(cache(defaultTtl=60), service=APP)
        self.assert_streams()

    def test_the_go_plugins_options_are_understood(self):
        stated, bare = unique(FRESH), unique([])
        self.route({"plugin": {"simple": {"path": "/tmp", "maxExpiry": 30, "cleanup": 60}}}, service=ORIGIN)
        self.get(stated)
        self.assertRegex(self.status(stated), "hit; ttl=(30|29)")
        options = {"ttl": "20s", "stale": "1h", "allowed_http_verbs": ["GET"], "regex": {"exclude": "/api"}}
        self.route({"plugin": {"souin": {"default_cache": options, "log_level": "info"}}}, service=ORIGIN)
        self.get(bare)
        self.assertRegex(self.status(bare), "hit; ttl=(20|19)")
        self.assertIn("excluded-path", self.status("/api"))
        (name,) = self.route({"plugin": {"souin": {"default_cache": {"mode": "bypass"}}}}, service=ORIGIN)
        self.assertIn("default_cache.mode", self.errors("middlewares", name))


class Disk(Case):
    STARTUP = {"entryPoints": ENTRY_POINTS, "httpCache": {"directory": "cache", "diskLimit": "8Mi"}}

    def setUp(self):
        self.route(cache(store={"memory": {"limit": "2Mi"}}), service=ORIGIN)

    def files(self):
        return list((self.peers[0].home / "cache").glob("*/*.pontoon-cache"))

    def stored(self, headers, body):
        path = unique(headers, body)
        self.get(path)
        return path, eventually(lambda: next((file for file in self.files() if self.holds(file, body)), None))

    @staticmethod
    def holds(file, body):
        try:
            return file.read_bytes().endswith(body)
        except FileNotFoundError:
            return False

    def test_a_restart_keeps_responses_but_none_that_is_purged_or_damaged(self):
        bodies = [os.urandom(60_000) for _ in range(5)]
        (kept, _), (purged, _), (posted, gone), (flipped, one), (cut, other) = (
            self.stored([*FRESH, ("Cache-Tag", f"t{number}")], body) for number, body in enumerate(bodies)
        )
        self.get(posted, method="POST")
        self.command("cache", "purge", "--tag", "t1")
        self.assertFalse(gone.exists())
        self.peers[0].kill()
        one.write_bytes(one.read_bytes()[:-1] + bytes([bodies[3][-1] ^ 1]))
        other.write_bytes(other.read_bytes()[:50])
        time.sleep(1)
        self.start(*self.peers)
        responses = [self.get(path) for path in [kept, purged, posted, flipped, cut]]
        self.assertEqual([one.body for one in responses], bodies)
        self.assertEqual([one.headers["X-Cache-Status"] for one in responses], ["HIT"] + ["MISS"] * 4)
        self.assertGreaterEqual(int(responses[0].headers["Age"]), 1)

    def test_it_holds_more_than_memory_and_no_more_than_its_limit(self):
        paths = [self.stored(FRESH, os.urandom(60_000))[0] for _ in range(50)]
        self.assertEqual({self.get(path).headers["X-Cache-Status"] for path in paths}, {"HIT"})
        for _ in range(120):
            self.stored(FRESH, os.urandom(60_000))
        eventually(lambda: len(self.files()) * 60_000 <= 8 << 20)

    def test_a_disk_that_takes_no_file_costs_only_hits_and_is_a_problem(self):
        directory = self.peers[0].home / "cache"
        eventually(lambda: (directory / "lock").exists())
        directory.rename(directory.with_name("away"))
        directory.write_text("")
        self.addCleanup(lambda: (directory.unlink(), directory.with_name("away").rename(directory)))
        path = unique(FRESH)
        self.assertEqual([self.get(path).headers["X-Cache-Status"] for _ in range(2)], ["MISS", "HIT"])
        self.problem("disk tier")
        self.assertIn("failing: ", self.command("cache", "status"))


if __name__ == "__main__":
    unittest.main()
