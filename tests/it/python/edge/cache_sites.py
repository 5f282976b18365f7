"""What the HTTP cache does for real sites: cookies, parameters, origins, guessed lifetimes and `PURGE`."""

import unittest

from cache_origin import FRESH, ORIGIN, calls, on, unique
from support import Case

OLD = [("Last-Modified", "Wed, 01 Jan 2020 00:00:00 GMT")]


class Sites(Case):
    def cache(self, *before, **options):
        return self.route(*before, {"plugin": {"httpCache": options}}, service=ORIGIN)[-1]

    def result(self, target, headers=()):
        return self.get(target, headers=headers).headers["X-Cache-Status"]

    def test_ignored_cookies_reach_neither_key_nor_upstream_and_a_session_bypasses(self):
        for ignored in ["_ga*", "*"]:
            self.cache(defaultTtl=60, ignoredCookies=[ignored], bypassCookies=["*_session"])
            for headers in [[], [*FRESH, ("Vary", "Cookie")], [("Cache-Control", "public, max-age=60")]]:
                path = on(lambda call, headers=headers: (200, call.headers.get("Cookie", "").encode(), headers))
                self.assertEqual(self.get(path, headers={"Cookie": "_ga=1; _ga_X=2"}).body, b"")
                for cookie in ["_ga=1; my_session=ann", "my_session=\xe9", "a=\xe9;my_session"]:
                    own = self.get(path, headers={"Cookie": cookie})
                    self.assertEqual(own.body.decode(), cookie)
                    self.assertIn("bypass-cookie", own.headers["Cache-Status"])
                for visitor in [{}, {"Cookie": "_ga=3"}, {"Cookie": "_gat=4", "Accept": "*/*"}]:
                    response = self.get(path, headers=visitor)
                    self.assertEqual((response.headers["X-Cache-Status"], response.body), ("HIT", b""))
                self.assertEqual(self.get(path, method="POST", headers={"Cookie": "_ga=5"}).body, b"_ga=5")
        self.assertIn("is not a name", self.errors("middlewares", self.cache(bypassCookies=["^wordpress_.*"])))

    def test_other_cookies_still_select_a_variant(self):
        self.cache(ignoredCookies=["_ga"])
        path = unique([*FRESH, ("Vary", "Cookie")])
        results = [self.result(path, {"Cookie": it}) for it in ["_ga=1; l=de", "l=de; _ga=2", "l=de", "l=fr; _ga=1"]]
        self.assertEqual(results, ["MISS", "HIT", "HIT", "MISS"])

    def test_ignored_parameters_count_neither_for_lookups_nor_for_purges(self):
        self.cache(ignoredQueryParameters=["utm_*", "fbclid"], purgeSourceRange=["127.0.0.1"])
        path = unique(FRESH)
        queries = ["?fbclid=1", "", "?utm_a=1&fbclid=2", "?utm_a=1&p=2", "?p=2&fbclid"]
        self.assertEqual([self.result(path + it) for it in queries], ["MISS", "HIT", "HIT", "MISS", "HIT"])
        self.assertEqual([call.target for call in calls(path)], [path, f"{path}?p=2"])
        for remove in [
            lambda target: self.get(target, method="POST"),
            lambda target: self.get(target, method="PURGE"),
            lambda target: self.command("cache", "purge", target),
        ]:
            remove(f"{path}?fbclid=9")
            self.assertEqual([self.result(path), self.result(f"{path}?p=2")], ["MISS", "HIT"])

    def test_origins_share_only_what_is_the_same_for_all(self):
        anybody, one = ("Access-Control-Allow-Origin", "*"), ("Access-Control-Allow-Origin", "https://0.test")
        for is_ignored in [False, True]:
            self.cache(ignoreOrigin=is_ignored)
            cases = [([anybody], 1), ([anybody, ("Vary", "Origin")], 3), ([one], 3), ([], 1 if is_ignored else 3)]
            for headers, fetches in cases:
                path = unique([*FRESH, *headers])
                for number in [0, 1, 2] * 2:
                    self.get(path, headers={"Origin": f"https://{number}.test"})
                self.assertEqual((len(calls(path)), self.result(path)), (fetches, "MISS"), headers)

    def test_a_guessed_lifetime_is_only_for_requests_without_credentials(self):
        names = ["Cookie", "Authorization", "X-Api-Key", "X_Auth", "Apikey", "Private-Token", "Remote-User"]
        for options, more in [({}, ["X-Shop"]), ({"defaultTtl": 60}, [])]:
            self.cache(**options)
            for headers in [OLD, [*OLD, ("Cache-Control", "public")]]:
                for name in names + more:
                    path = on(lambda call, name=name, more=headers: (200, call.headers.get(name, "").encode(), more))
                    bodies = [self.get(path, headers=it).body for it in [{name: "a=1"}, {}, {name: "a=2"}, {}]]
                    self.assertEqual((bodies, len(calls(path))), ([b"a=1", b"", b"a=2", b""], 3), name)
                path = unique(headers)
                self.assertEqual([self.result(f"{path}?api_key=1") for _ in range(2)], ["MISS"] * 2)

    def test_purge_is_accepted_from_listed_addresses_for_the_requested_host(self):
        self.cache()
        path = unique(FRESH)
        self.assertEqual(self.get(path, method="PURGE").status, 501)
        self.cache({"headers": {"customRequestHeaders": {"Host": "other.test"}}}, purgeSourceRange=["127.0.0.1"])
        other = {"Host": "other.test"}
        self.get(path)
        self.get(path, headers=other)
        for status, more in [
            (403, {"source": "127.0.0.9", "client": "127.0.0.1"}),
            (403, {"client": "198.51.100.7"}),
            (400, {"headers": {"Host": ""}}),
            (400, {"headers": {"X-Magento-Tags-Pattern": ".*"}}),
            (400, {"headers": {"X-Purge-Method": "regex"}}),
        ]:
            self.assertEqual((self.get(path, method="PURGE", **more).status, self.result(path)), (status, "HIT"))
        for target, headers in [
            (path, {}),
            (f"http://app.test{path}", {}),
            (f"{path[:-2]}*", {}),
            ("/.*", {"X-Purge-Method": "regex"}),
        ]:
            self.assertEqual(self.get(target, method="PURGE", headers=headers).body, b"purged\n")
            self.assertEqual([self.result(path), self.result(path, other)], ["MISS", "HIT"], target)


if __name__ == "__main__":
    unittest.main()
