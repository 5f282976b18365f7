"""The cache at the upstream's edge: what middlewares and services do on hits, and while servers fail."""

import base64
import gzip
import hashlib
import threading
import unittest

from cache_origin import FRESH, ORIGIN, calls, on, unique
from kit import harness
from support import Case, Server, eventually

CACHE, COMPRESS = {"plugin": {"httpCache": {}}}, {"compress": {}}
PUBLIC, GZIP = [("Cache-Control", "public, max-age=60")], {"Accept-Encoding": "gzip"}
# Stale on arrival, so that no test waits for an expiry.
STALE = [("Cache-Control", "max-age=10, stale-if-error=600"), ("Age", "20")]
HASH = base64.b64encode(hashlib.sha1(b"secret").digest()).decode()
USERS = {"users": [f"ann:{{SHA}}{HASH}", f"bob:{{SHA}}{HASH}"], "removeHeader": True}
TEXT = b"".join(b"%08d\n" % number for number in range(8000))


def basic(name):
    return {"Authorization": "Basic " + base64.b64encode(f"{name}:secret".encode()).decode()}


def rewrite(old, new):
    return {"rewriteBody": {"rewrites": [{"regex": old, "replacement": new}]}}


def response_headers(headers):
    return {"headers": {"customResponseHeaders": headers}}


def version(name, headers=FRESH):
    """A server that responds with its name, and with the status that the test sets."""
    server = Server(lambda _: (server.status, name, headers if server.status == 200 else []))
    server.status = 200
    return server


class Order(Case):
    def serve(self, *after, service=ORIGIN, **services):
        """The cache comes first, and keeps its name and so its entries."""
        named = {"cache": CACHE, **{f"m{place}": options for place, options in enumerate(after)}}
        router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "s", "middlewares": list(named)}
        self.write({"routers": {"all": router}, "services": {"s": service, **services}, "middlewares": named})

    def hit(self, *arguments, **more):
        response = self.get(*arguments, **more)
        self.assertEqual(response.headers["X-Cache-Status"], "HIT", response.headers["Cache-Status"])
        return response

    def test_the_firewall_and_maintenance_decide_on_hits(self):
        path = unique(FRESH)
        rules = ["SecRuleEngine On", 'SecRule REMOTE_ADDR "@ipMatch 127.0.0.9" "id:1,phase:1,deny,status:403"']
        self.serve()
        self.get(path)
        self.serve({"plugin": {"coraza": {"directives": rules}}})
        self.assertEqual((self.hit(path).status, self.get(path, source="127.0.0.9").status), (200, 403))
        self.command("maintenance", "on", "all", "--allow", "127.0.0.2/32")
        try:
            self.everywhere(503, path)
            self.hit(path, source="127.0.0.2")
        finally:
            self.command("maintenance", "off", "all")
            self.everywhere(200, path)

    def test_what_later_middlewares_send_upstream_selects_the_response(self):
        clients = [{"headers": basic("ann"), "source": "127.0.0.2"}, {"headers": basic("bob"), "source": "127.0.0.3"}]
        for name, middleware in [
            ("X-Who", {"basicAuth": {**USERS, "headerField": "X-Who"}}),
            ("X-Who", {"headers": {"variables": True, "customRequestHeaders": {"X-Who": "$remote_addr $request_id"}}}),
            ("Cookie", {"headers": {"variables": True, "customRequestHeaders": {"Cookie": "who=$remote_addr"}}}),
        ]:
            self.serve(middleware)
            path = on(lambda call, name=name: (200, call.headers[name].split()[0].encode(), PUBLIC))
            bodies = [self.get(path, **client).body for client in clients]
            self.assertNotEqual(*bodies)
            self.assertEqual([self.hit(path, **client).body for client in clients], bodies)

    def test_a_hit_has_the_response_headers_of_its_own_request(self):
        seen = {"headers": {"variables": True, "customResponseHeaders": {"X-Seen": "$remote_addr"}}}
        self.serve({"requestId": {}}, seen)
        path = unique(FRESH)
        first, second = self.get(path, source="127.0.0.2"), self.hit(path, source="127.0.0.3")
        self.assertEqual(second.headers["X-Seen"], "127.0.0.3")
        self.assertNotEqual(first.headers["X-Request-Id"], second.headers["X-Request-Id"])

    def test_later_response_headers_set_a_lifetime_and_publish_nothing_personal(self):
        public, bare = response_headers({**dict(PUBLIC), "Set-Cookie": ""}), [("Set-Cookie", "a=1")]
        for middlewares, headers, sent, fetches in [
            ([public], bare, {}, 1),
            ([{"responseHeaderModifier": {"set": dict(FRESH), "remove": ["Set-Cookie"]}}], bare, {}, 1),
            ([public], [("Cache-Control", "private")], {}, 2),
            ([public, {"basicAuth": USERS}], [], basic("ann"), 2),
            ([response_headers({"Cache-Control": "no-store"})], PUBLIC, {}, 2),
            ([response_headers({"Cache-Control": "private"})], PUBLIC, basic("ann"), 2),
            ([{"responseHeaderModifier": {"add": {"Cache-Control": "private"}}}], PUBLIC, {}, 2),
            ([response_headers({"Vary": "Accept-Language"})], PUBLIC, {}, 2),
        ]:
            self.serve(*middlewares)
            path = unique(headers)
            for language in ["de", "en"]:
                self.get(path, headers={**sent, "Accept-Language": language})
            self.assertEqual(len(calls(path)), fetches, middlewares)

    def test_a_body_is_compressed_once_and_its_strong_tag_names_the_plain_bytes(self):
        spool = {"buffering": {"memResponseBodyBytes": 9}}
        for chain in [[CACHE, COMPRESS], [COMPRESS, CACHE], [CACHE, COMPRESS, spool]]:
            name = self.route(*chain, service=ORIGIN)[chain.index(CACHE)]
            path, responses, sizes = unique([*FRESH, ("ETag", '"1"')], TEXT), [], []
            for _ in range(3):
                responses.append(self.get(path, headers=GZIP))
                sizes.append(self.api("GET", "cache").json["middlewares"][name]["bytes"])
            self.assertEqual({(gzip.decompress(it.body), it.headers["ETag"]) for it in responses}, {(TEXT, 'W/"1"')})
            self.assertTrue(sizes[0] + len(responses[2].body) <= sizes[1] == sizes[2], sizes)
            self.assertEqual(responses[2].headers["Content-Length"], str(len(responses[2].body)))
            part = self.hit(path, headers={**GZIP, "Range": "bytes=1000-", "If-Range": '"1"'})
            self.assertEqual((part.body, part.headers["ETag"]), (TEXT[1000:], '"1"'))
            unchanged = self.hit(path, headers={**GZIP, "If-None-Match": 'W/"1"'})
            self.assertEqual((unchanged.status, unchanged.headers["ETag"]), (304, 'W/"1"'))

    def test_a_changed_rewrite_applies_to_the_next_hit_and_no_range_evades_it(self):
        path = unique([*FRESH, ("ETag", '"1"')], TEXT)
        self.serve(COMPRESS)
        for _ in range(2):
            self.get(path, headers=GZIP)
        for new in ["rewritten", "00007XXX"]:
            self.serve(COMPRESS, rewrite("00007000", new))
            expected = TEXT.replace(b"00007000", new.encode())
            self.assertEqual(gzip.decompress(self.hit(path, headers=GZIP).body), expected)
            self.assertEqual(self.hit(path, headers={"Range": "bytes=0-"}).body, expected)
            self.assertEqual(self.hit(path, headers={"If-None-Match": 'W/"1"'}).headers["ETag"], 'W/"1"')

    def test_the_order_of_the_manual_gets_hits_from_an_upstream_that_compresses(self):
        self.serve(COMPRESS, rewrite("00007000", "x"), {"stripPrefix": {"prefixes": ["/app"]}})
        path = unique([*FRESH, ("Vary", "Accept-Encoding"), ("Content-Encoding", "gzip")], gzip.compress(TEXT))
        self.get(f"/app{path}", headers=GZIP)
        self.assertEqual(gzip.decompress(self.hit(f"/app{path}", headers=GZIP).body), TEXT.replace(b"00007000", b"x"))

    def test_each_version_has_its_own_responses(self):
        versions = {name: harness.plain(version(name.encode())) for name in ["stable", "canary"]}
        weighted = {"sticky": {"cookie": {"name": "v"}}, "services": [{"name": name} for name in versions]}
        self.serve(service={"weighted": weighted}, **versions)
        cookies = {it.body: it.headers["Set-Cookie"].split(";")[0] for it in [self.get("/") for _ in range(20)]}
        for body in [b"stable", b"canary"]:
            self.assertEqual(self.hit("/", headers={"Cookie": cookies[body]}).body, body)
        for name, service in versions.items():
            for kind in [service, {"respond": {"body": name, "headers": dict(FRESH)}}]:
                self.serve(service=kind)
                self.assertEqual([self.get("/").body, self.hit("/").body], [name.encode()] * 2)

    def test_a_hit_binds_a_new_client_to_a_server(self):
        service = harness.plain(version(b"page"), version(b"page"))
        service["loadBalancer"]["sticky"] = {"cookie": {"name": "server"}}
        self.serve(service=service)
        self.assertIn("server=", self.get("/").headers["Set-Cookie"])
        first, _second = {self.hit("/").headers["Set-Cookie"].split(";")[0] for _ in range(20)}
        self.assertIsNone(self.hit("/", headers={"Cookie": first}).headers["Set-Cookie"])

    def test_mirrors_and_error_pages_get_their_requests_on_hits(self):
        mirror, pages, path = version(b"mirror"), version(b"sorry"), unique(FRESH, status=404)
        self.serve(
            {"errors": {"status": ["404"], "service": "pages"}},
            service={"mirroring": {"service": "main", "mirrors": [{"name": "mirror", "percent": 100}]}},
            main=ORIGIN,
            mirror=harness.plain(mirror),
            pages=harness.plain(pages),
        )
        self.assertEqual([self.get(path).body for _ in range(3)], [b"sorry"] * 3)
        eventually(lambda: len(mirror.calls) == 3)
        self.assertEqual((len(calls(path)), len(pages.calls)), (1, 3))

    def test_stored_responses_are_served_while_no_server_is_healthy(self):
        server = version(b"old", STALE)
        leaf = harness.plain(server)
        leaf["loadBalancer"]["healthCheck"] = {"path": "/health", "interval": "100ms", "timeout": "5s"}
        children = {"healthCheck": {}, "services": [{"name": "leaf"}]}
        parents = [
            leaf,
            {"weighted": children},
            {"highestRandomWeight": children},
            {"failover": {"service": "leaf", "fallback": "spare", "healthCheck": {}}},
        ]
        for service in parents:
            server.status = 200
            self.serve(service=service, leaf=leaf, spare=leaf)
            self.everywhere(200, "/", method="POST")
            self.everywhere(200, "/")
            server.status = 500
            self.everywhere(503, "/absent")
            self.assertEqual(self.hit("/").body, b"old")

    def test_a_service_that_loses_all_its_servers_keeps_its_responses(self):
        path = unique(STALE)
        self.serve()
        self.get(path)
        self.serve(service={"loadBalancer": {"passHostHeader": True}})
        self.assertEqual((self.hit(path).body, self.get("/absent").status), (b"page", 503))

    def test_retries_and_fallbacks_come_before_a_stale_response(self):
        script = [(200, b"old", STALE), *[(503, b"", [])] * 3, (200, b"new", FRESH)]
        path = on(lambda _: script.pop(0))
        self.serve({"retry": {"attempts": 2, "status": ["503"]}})
        self.assertEqual([self.get(path).body for _ in range(3)], [b"old", b"old", b"new"])
        script += [(503, b"", FRESH), (200, b"page", FRESH)]
        self.assertEqual(self.get(f"{path}?stored-error").body, b"page")

        main, spare = version(b"main", STALE), version(b"spare")
        failover = {"service": "main", "fallback": "spare", "errors": {"status": ["503"]}}
        self.serve(service={"failover": failover}, main=harness.plain(main), spare=harness.plain(spare))
        self.get("/")
        main.status = spare.status = 503
        self.assertEqual(self.hit("/").body, b"main")
        spare.status = 200
        self.assertEqual([self.get("/").body, self.hit("/").body], [b"spare"] * 2)

    def test_an_open_circuit_breaker_serves_what_is_stored_and_hits_do_not_keep_it_closed(self):
        fresh, stale, broken = unique(FRESH), unique(STALE), unique([], status=500)
        expression = "ResponseCodeRatio(500, 600, 0, 600) > 0.5"
        self.serve({"circuitBreaker": {"expression": expression, "checkPeriod": "1ms", "fallbackDuration": "10m"}})
        self.get(stale)
        eventually(lambda: [self.get(path).status for path in [fresh, fresh, fresh, broken]][-1] == 503)
        self.assertEqual([self.hit(path).body for path in [fresh, stale]], [b"page"] * 2)
        self.assertEqual(self.get(stale, headers={"Cache-Control": "no-store"}).status, 503)
        self.assertEqual(len(calls(stale)), 1)

    def test_a_stale_response_replaces_a_timeout(self):
        done = threading.Event()
        self.addCleanup(done.set)
        path = on(lambda call: (200, b"old", STALE) if len(calls(call.path)) == 1 or done.wait(60) else None)
        self.serve()
        self.get(path)
        self.serve({"responseTimeout": {"timeout": "2s"}})
        self.assertIn("fwd-status=504", self.hit(path).headers["Cache-Status"])

    def test_a_background_revalidation_is_sent_as_the_middlewares_left_it(self):
        path = unique([("Cache-Control", "max-age=10, stale-while-revalidate=600"), ("Age", "20")])
        self.serve({"stripPrefix": {"prefixes": ["/app"]}}, {"headers": {"customRequestHeaders": {"X-Site": "a"}}})
        self.get(f"/app{path}")
        eventually(lambda: self.hit(f"/app{path}") and len(calls(path)) > 1)
        self.assertEqual({call.headers["X-Site"] for call in calls(path)}, {"a"})


if __name__ == "__main__":
    unittest.main()
