"""The HTTP cache on three peers: purges that no peer can miss, invalidation, and one fetch for the cluster."""

import signal
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from cache_origin import FRESH, ORIGIN, calls, on, unique
from kit.needs import needs
from support import ENTRY_POINTS, Case, eventually


class Page:
    """Its body is its version when the request arrives."""

    def __init__(self, *headers):
        self.version, self.hold = 1, None
        self.path = on(lambda _: self.respond([*FRESH, *headers]))

    def respond(self, headers):
        version, hold, self.hold = self.version, self.hold, None
        if hold:
            hold.wait(20)
        return 200, str(version).encode(), headers


class Three(Case):
    PEERS = 3
    STARTUP = {"entryPoints": ENTRY_POINTS, "httpCache": {"directory": "cache"}}

    def setUp(self):
        self.cache()

    def cache(self, **options):
        self.route({"plugin": {"httpCache": options}}, service=ORIGIN)
        path = unique(FRESH)
        eventually(lambda: all("hit" in self.get(path, peer=n).headers["Cache-Status"] for n in range(3)))

    def versions(self, page, peers=range(3)):
        return [int(self.get(page.path, peer=peer).body) for peer in peers]

    def purge(self, peer=0, **what):
        def purged():
            answer = self.api("POST", "cache/purge?wait=all", what, peer)
            return answer.status == 200 and answer.json["applied"]

        eventually(purged)

    def test_each_kind_of_purge_holds_at_all_peers_and_spares_the_rest(self):
        other = Page(("Cache-Tag", "other"))
        self.versions(other)
        other.version = 2
        for place, (header, what) in enumerate(
            [
                (("Cache-Tag", "a, b"), lambda _: {"tags": ["b"]}),
                (("Surrogate-Key", "c d"), lambda _: {"tags": ["x", "d"]}),
                (("Cache-Groups", '"e", "f"'), lambda _: {"tags": ["f"]}),
                (("X", ""), lambda path: {"urls": [f"https://APP.test:8443{path}"]}),
                (("X", ""), lambda path: {"urls": [path]}),
                (("X", ""), lambda path: {"prefixes": [f"app.test{path[:-2]}"]}),
            ]
        ):
            page = Page(header)
            self.versions(page)
            page.version = 2
            self.assertEqual(self.versions(page), [1] * 3)
            self.purge(place % 3, **what(page.path))
            self.assertEqual(self.versions(page) + self.versions(page), [2] * 6)
            self.assertEqual(len(calls(page.path)), 6)
        self.assertEqual(self.versions(other), [1] * 3)
        self.command("cache", "purge", "--all")
        self.assertEqual(self.versions(other), [2] * 3)
        self.fails("not a wildcard", "cache", "purge", "/images/*")
        self.assertEqual(self.api("POST", "cache/purge", {"tag": ["a"]}).status, 400)

    def test_a_fetch_that_began_before_a_purge_serves_nobody_who_comes_after_it(self):
        page = Page(("Cache-Tag", "slow"))
        page.hold = hold = threading.Event()
        with ThreadPoolExecutor() as pool:
            first = pool.submit(self.versions, page, [1])
            eventually(lambda: calls(page.path))
            page.version = 2
            self.purge(tags=["slow"])
            second = pool.submit(self.versions, page, [1])
            time.sleep(0.3)
            hold.set()
            self.assertEqual(first.result() + second.result() + self.versions(page), [1, 2, 2, 2, 2])

    def test_a_peer_that_was_down_or_suspended_serves_nothing_that_was_purged_meanwhile(self):
        peer = self.peers[2]
        for is_killed in [True, False]:
            purged, kept = Page(("Cache-Tag", "missed")), Page()
            self.versions(purged), self.versions(kept)
            eventually(
                lambda path=kept.path: any(path.encode() in f.read_bytes() for f in peer.home.glob("cache/*/*-cache"))
            )
            peer.kill() if is_killed else peer.process.send_signal(signal.SIGSTOP)
            purged.version = kept.version = 2
            self.purge(tags=["missed"])
            if is_killed:
                peer.spawn(), peer.wait()
            else:
                peer.process.send_signal(signal.SIGCONT)
            self.assertEqual(self.versions(purged, [2] * 20), [2] * 20)
            eventually(lambda kept=kept: self.versions(kept, [2]) == [1])
            self.assertEqual(self.versions(purged), [2] * 3)
            self.start()

    @needs("faketime")
    def test_a_peer_with_a_wrong_clock_caches_and_purges(self):
        for offset in ["-2h", "+2h"]:
            self.set_clock(self.peers[2], offset)
            self.cache()
            for purger in [0, 2]:
                page = Page(("Cache-Tag", "timed"))
                self.versions(page)
                page.version = 2
                self.assertEqual(self.versions(page), [1] * 3, offset)
                self.purge(purger, tags=["timed"])
                self.assertEqual(self.versions(page), [2] * 3, offset)

    def test_hits_need_no_quorum(self):
        page = Page()
        self.versions(page)
        page.version = 2
        self.addCleanup(self.start, *self.peers[1:])
        for peer in self.peers[1:]:
            peer.kill()
        eventually(lambda: self.api("POST", "cache/purge", {"tags": ["a"]}).status == 503)
        self.assertEqual(self.versions(page, [0]), [1])

    def test_purges_name_missed_peers_and_work_without_a_quorum(self):
        self.cache(purgeSourceRange=["127.0.0.1"])
        pages = [Page(("Cache-Tag", tag), ("CDN-Cache-Control", "max-age=300")) for tag in ["a", "alone", "b", "c"]]
        everywhere, tagged, named, kept = pages
        for page in pages:
            self.versions(page)
            page.version = 2
        eventually(lambda: self.get(everywhere.path, method="PURGE", peer=1).body == b"purged\n")
        self.assertEqual(self.versions(everywhere), [2] * 3)
        for peer in self.peers[1:]:
            self.addCleanup(peer.process.send_signal, signal.SIGCONT)
        self.peers[2].process.send_signal(signal.SIGSTOP)

        def names_the_peer():
            response = self.api("POST", "cache/purge?wait=all", {"tags": ["other"]}).json
            return response.get("missingPeers") == ["edge-3"] and "edge-3" in str(response.get("warnings"))

        eventually(names_the_peer)
        self.peers[1].process.send_signal(signal.SIGSTOP)
        eventually(lambda: not self.api("GET", "cluster").json.get("leader"))
        self.fails("edge-2, edge-3 did not confirm", "cache", "purge", "--tag", "alone")
        self.assertIn(b"edge-2, edge-3 did not confirm", self.get(named.path, method="PURGE").body)
        eventually(lambda: [self.versions(page, [0]) for page in [tagged, named, kept]] == [[2], [2], [1]])
        self.problem("waiting for a quorum")
        for peer in self.peers[1:]:
            peer.process.send_signal(signal.SIGCONT)
        eventually(lambda: b"waiting for a quorum" not in self.api("GET", "problems").raw)
        eventually(lambda: [self.versions(page) for page in [kept, tagged, named]] == [[1] * 3, [2] * 3, [2] * 3])

    @needs("its own peers, since an invalidation may share a hash slot with any URL", stage="it", alone=True)
    def test_with_shared_fetch_neither_a_writer_nor_a_reload_gets_an_old_copy(self):
        self.cache(sharedFetch=True)
        pages = [Page() for _ in range(20)]
        for page in pages:
            self.versions(page, [1])
            page.version = 2
        for control in ["no-cache", "max-age=0", "min-fresh=600"]:
            self.assertEqual(self.get(pages.pop().path, headers={"Cache-Control": control}).body, b"2")
        # Invalidations are sent in batches, so most of these reads come before theirs.
        for page in pages:
            self.get(page.path, method="PUT")
            self.assertEqual(self.versions(page, [0]), [2])

    def test_a_post_invalidates_its_url_at_all_peers_without_the_log(self):
        page = Page()
        self.versions(page)
        page.version, revision = 2, self.api("GET", "cluster").json["revision"]
        for _ in range(20):
            self.get(page.path, method="POST", peer=1)
        self.assertEqual(self.versions(page, [1]), [2])
        eventually(lambda: self.versions(page) == [2] * 3, 3)
        self.assertLess(self.api("GET", "cluster").json["revision"], revision + 5)

    def test_with_shared_fetch_the_upstream_is_asked_once_for_each_variant(self):
        self.cache(sharedFetch=True)

        def serving(*headers):
            return on(lambda call: time.sleep(0.5) or (200, call.headers["X-A"].encode(), [*FRESH, *headers]))

        def together(path, values):
            with ThreadPoolExecutor(len(values)) as pool:
                got = pool.map(lambda n: self.get(path, peer=n % 3, headers={"X-A": values[n]}), range(len(values)))
                self.assertEqual([one.body.decode() for one in got], values)
            return len(calls(path))

        plain = serving(("Cache-Tag", "shared"))
        self.assertEqual(together(plain, ["a"] * 30), 1)
        self.purge(tags=["shared"])
        self.assertEqual(together(plain, ["b"] * 30), 2)
        self.assertEqual(together(serving(("Vary", "X-A")), ["a", "b"] * 15), 2)
        self.assertEqual(together(serving(("Set-Cookie", "a=1")), [str(n) for n in range(30)]), 30)

    def test_with_shared_fetch_an_earlier_fetch_causes_no_second_one(self):
        self.cache(sharedFetch=True)
        # The peer that fetched it before begins just after the others have found it without the response.
        with ThreadPoolExecutor(12) as pool:
            for _ in range(40):
                page = Page(("Cache-Tag", "again"))
                self.versions(page, [2])
                self.purge(tags=["again"])
                page.version = 2
                got = [pool.submit(self.versions, page, [peer]) for peer in [0, 1] * 4 + [2]]
                self.assertEqual(([one.result() for one in got], len(calls(page.path))), ([[2]] * 9, 2))

    def test_with_shared_fetch_a_variant_is_found_at_the_peer_that_fetched_it_last(self):
        self.cache(sharedFetch=True)
        page = Page(("Cache-Tag", "moved"), ("Vary", "X-A"))
        self.versions(page, [0])
        self.purge(tags=["moved"])
        page.version = 2
        self.assertEqual((self.versions(page, [1, 2, 0]), len(calls(page.path))), ([2] * 3, 2))


if __name__ == "__main__":
    unittest.main()
