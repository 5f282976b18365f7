"""What the cache keeps while servers change, and what it must not do to requests with credentials."""

import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from cache_origin import FRESH, ORIGIN, calls, on, unique
from kit import harness
from kit.caps import uncapped
from support import Case, Server, eventually

CREDENTIALS = [{"Authorization": "Bearer a"}, {"Cookie": "session=a"}, {"X-Api-Key": "a"}]
PRIVATE = [("Cache-Control", "private")]


class Cached(Case):
    STARTUP = {**Case.STARTUP, "httpCache": {"directory": "cache"}}

    def serve(self, service, **services):
        router = {"entryPoints": ["web"], "rule": "PathPrefix(`/`)", "service": "s", "middlewares": ["cache"]}
        cache = {"cache": {"plugin": {"httpCache": {"defaultTtl": 600}}}}
        self.write({"routers": {"all": router}, "services": {"s": service, **services}, "middlewares": cache})


def replica(body):
    server = Server(lambda _: (server.status, body, [*FRESH, ("ETag", '"same"')]))
    server.status = 200
    return server


class Servers(Cached):
    def test_entries_survive_a_rollout_and_bridge_only_the_errors_of_a_replacement(self):
        first, second, third, new = map(replica, [b"old", b"second", b"third", b"new"])
        for servers in [[first], [first, second], [second], [], [second, third], [third]]:
            self.serve({"loadBalancer": {"passHostHeader": True, **harness.plain(*servers)["loadBalancer"]}})
            self.assertEqual(self.get().body, b"old")
        self.assertEqual(second.calls + third.calls, [])
        new.status = 503
        self.serve({"loadBalancer": {"passHostHeader": True, **harness.plain(new)["loadBalancer"]}})
        self.assertEqual(self.get().body, b"old")
        new.status = 200
        self.assertEqual([self.get().body, self.get().body], [b"new"] * 2)
        self.assertEqual([call.headers["If-None-Match"] for call in new.calls], [None] * 2)

    def test_entries_on_disk_are_fresh_after_a_restart_only_if_a_server_remains(self):
        (peer,), old, new = self.peers, replica(b"old"), replica(b"new")
        self.serve(harness.plain(old))
        self.get("/disk")
        eventually(lambda: self.api("GET", "cache").json["peers"][0]["disk"]["urls"])
        old.status = 404
        for servers, body in [([old, new], b"old"), ([new], b"new")]:
            self.serve(harness.plain(*servers))
            peer.process.terminate()
            peer.process.wait()
            self.start(peer)
            eventually(lambda: self.api("GET", "cache").json["peers"][0]["disk"]["urls"])
            self.everywhere(200, "/disk")
            self.assertEqual(self.get("/disk").body, body)

    def test_only_the_balancers_own_cookies_are_no_credentials(self):
        leaf = {"loadBalancer": {**ORIGIN["loadBalancer"], "sticky": {"cookie": {"name": "server"}}}}
        self.serve({"weighted": {"services": [{"name": "leaf"}], "sticky": {"cookie": {}}}}, leaf=leaf)
        path = unique([])
        own = "; ".join(line.split(";")[0] for line in self.get(path).headers.get_all("Set-Cookie"))
        for cookie, fetches in [(own, 1), (f"{own}; session=a", 2), (f"{own}; server=a-session", 3)]:
            self.get(path, headers={"Cookie": cookie})
            self.assertEqual(len(calls(path)), fetches, cookie)


class Expiry(Case):
    ENVIRONMENT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "3"}

    def stored(self, directives, *headers):
        path = unique([("Cache-Control", directives), *headers])
        # On a busy machine, a response may be stale on arrival.
        eventually(lambda: "; stored" in self.get(path).headers["Cache-Status"], 30)
        return path

    def is_in_memory(self, path):
        return "uri-miss" not in self.get(path, method="HEAD").headers["Cache-Status"]

    def test_only_responses_that_can_be_neither_served_nor_revalidated_leave_memory(self):
        self.route({"plugin": {"httpCache": {"maxStale": "10m", "staleIfError": "0s"}}}, service=ORIGIN)
        usable = [
            ("s-maxage=600",),
            ("max-age=2",),
            ("s-maxage=2, stale-if-error=600",),
            ("s-maxage=2, stale-while-revalidate=600",),
            ("s-maxage=2", ("ETag", '"1"')),
            ("s-maxage=2", ("Last-Modified", "Wed, 01 Jan 2020 00:00:00 GMT")),
        ]
        paths = {case: self.stored(*case) for case in usable}
        unusable = self.stored("s-maxage=3")
        # It gets five minutes of grace, and the cache is swept once a minute.
        eventually(lambda: not self.is_in_memory(unusable), 60 + uncapped(360))
        self.assertEqual([case for case, path in paths.items() if not self.is_in_memory(path)], [])


class Credentials(Cached):
    def setUp(self):
        self.serve(ORIGIN)

    def test_conditions_reach_the_server(self):
        for headers in CREDENTIALS:
            path = unique(PRIVATE)
            self.get(path, headers={**headers, "If-None-Match": '"mine"'})
            self.assertEqual(calls(path)[0].headers["If-None-Match"], '"mine"', headers)

    def test_no_request_waits_for_another(self):
        meeting = threading.Barrier(3, timeout=8)
        for headers in CREDENTIALS:
            path = on(lambda _: (200, meeting.wait(), PRIVATE))
            with ThreadPoolExecutor(3) as pool:
                sent = [pool.submit(self.get, path, headers=headers) for _ in range(3)]
            self.assertEqual({one.result().status for one in sent}, {200}, headers)

    def test_a_long_poll_ends_with_its_client(self):
        ended = threading.Semaphore(0)
        for headers in CREDENTIALS:
            path = on(lambda call: call.handler.rfile.read(1) or ended.release())
            with self.stream(path, headers):
                eventually(lambda path=path: calls(path))
            self.assertTrue(ended.acquire(timeout=20), headers)

    def test_a_camera_stream_is_not_stored(self):
        path = unique([("Content-Type", "multipart/x-mixed-replace; boundary=frame")])
        self.assertIn("detail=stream", self.get(path).headers["Cache-Status"])


if __name__ == "__main__":
    unittest.main()
