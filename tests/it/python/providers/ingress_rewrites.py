"""nginx's `rewrite`, snippets that cannot be followed, and the path of the sticky cookie."""

import base64
import unittest

from ingresses import PASSWORD, Application, IngressCase, backend, ingress
from kit.server import Json

ANN = {"Authorization": "Basic " + base64.b64encode(b"ann:secret").decode()}


class Rewrites(IngressCase):
    def forwarded(self, url: str, headers: Json | None = None) -> tuple[str, Json]:
        response = self.get(url, headers)
        self.assertEqual(response.status, 200, url)
        return response.json["path"], response.json["query"]

    def redirect(self, url: str) -> tuple[int, str]:
        response = self.get(url)
        return response.status, response.headers["Location"]

    def test_a_rewritten_path_selects_the_location_and_its_guards(self) -> None:
        self.services["other"] = Application()
        snippet = r"""
            rewrite ^/.well-known/webfinger /index.php/.well-known/webfinger last;
            rewrite ^/.well-known/host-meta /public.php?service=host-meta last;
            rewrite ^/old/(.*)$ /$1 last;
            location ~ ^/data/ { deny all; }
        """
        admin = ingress("admin", PASSWORD, "/admin", host="a.test")
        admin["spec"]["rules"][0]["http"]["paths"][0]["backend"] = backend("other")
        raw = {"configuration-snippet": "if ($request_uri ~ ^/old) { return 403; }"}
        self.serve(
            ingress("a", {"server-snippet": snippet}),
            admin,
            ingress("short", {"configuration-snippet": "rewrite ^/short/(.*) /admin/$1;"}, "/short", host="a.test"),
            ingress("raw", raw, "/raw", host="a.test"),
        )
        self.assertEqual(self.forwarded("a.test/login"), ("/login", {}))
        self.assertEqual(
            self.forwarded("a.test/.well-known/webfinger?r=1"), ("/index.php/.well-known/webfinger", {"r": "1"})
        )
        self.assertEqual(
            self.forwarded("a.test/.well-known/host-meta?r=1"), ("/public.php", {"service": "host-meta", "r": "1"})
        )
        self.assert_statuses({"a.test/old/data/a": 403, "a.test/old/admin": 401, "a.test/short/a": 401})
        # One would need a third search, and the other the path as it was sent.
        self.assert_statuses({"a.test/old/short/a": 503, "a.test/old/raw": 503, "a.test/raw": 200})
        response = self.get("a.test/short/a", ANN).json
        self.assertEqual((response["path"], response["port"]), ("/admin/a", self.services["other"].port))

    def test_break_and_rewrite_target_keep_the_guards_and_make_a_query(self) -> None:
        snippet = "rewrite ^/find/(.*) /search?q=$1? break; rewrite ^/v1/(.*)$ /$1 break;"
        self.serve(
            ingress("a", {**PASSWORD, "configuration-snippet": snippet}),
            ingress("b", {"rewrite-target": "/index.php?q=$1"}, "/(.*)", "ImplementationSpecific"),
        )
        self.assert_statuses({"a.test/v1/a": 401})
        self.assertEqual(self.forwarded("a.test/v1/v1/a?b=1", ANN), ("/v1/a", {"b": "1"}))
        self.assertEqual(self.forwarded("a.test/find/a&admin=1+2?b=1", ANN), ("/search", {"q": "a&admin=1+2"}))
        self.assertEqual(self.forwarded("b.test/abc?b=1"), ("/index.php", {"q": "abc", "b": "1"}))

    def test_redirects(self) -> None:
        server = """
            if ($http_x_old = yes) { rewrite ^ https://new.test$request_uri? permanent; }
            location /docs { rewrite ^/docs/(.*) https://docs.test/$1; return 410; }
        """
        own = "rewrite ^(/board)$ $1/ redirect; rewrite ^/moved(.*) /$1 permanent;"
        self.serve(ingress("a", {"server-snippet": server, "configuration-snippet": own}))
        self.assertEqual(self.redirect("a.test/board?a=1"), (302, "/board/?a=1"))
        self.assertEqual(self.redirect("a.test/moved/elsewhere.test"), (301, "/elsewhere.test"))
        self.assertEqual(self.redirect("a.test/docs/a"), (302, "https://docs.test/a"))
        self.assertEqual(self.get("a.test/a?b", {"X-Old": "yes"}).headers["Location"], "https://new.test/a?b")
        self.assert_statuses({"a.test/board/": 200, "a.test/docs": 410})

    def test_what_cannot_be_followed_closes_only_the_requests_that_it_could_affect(self) -> None:
        partly = r"""
            rewrite ^/pcre/(?!open)(.*) /$1 last;
            rewrite ^/unknown/(.*) /$geo/$1 last;
            rewrite ^/one$ /two;
            rewrite ^/two$ /three last;
            if ($uri ~ ^/lua) { access_by_lua_file a.lua; }
            if (!-e $request_filename) { rewrite ^/files/(.*) /index.php last; }
        """
        origin = """
            set $known no;
            if ($http_origin ~* "^https://a") { set $known yes; }
            if ($known = yes) { add_header Access-Control-Allow-Origin $http_origin; }
            proxy_set_header X-Known $known;
        """
        blocked = "set $block 0; if ($http_user_agent ~ bot) { set $block 1; } if ($block = 1) { return 403; }"
        self.serve(
            ingress("server", {"server-snippet": partly}),
            ingress("own", {"configuration-snippet": partly}),
            ingress("raw", {"server-snippet": 'if ($request_uri ~* "^/raw.*=") { return 403; }'}),
            ingress("origin", {"configuration-snippet": origin}),
            ingress("blocked", {"configuration-snippet": blocked}),
        )
        for host in ["server.test", "own.test"]:
            self.assert_statuses({f"{host}/{it}": 503 for it in ["pcre/a", "unknown/a", "one", "lua", "files/a"]})
            self.assertEqual([self.forwarded(f"{host}/{it}")[0] for it in ["", "two"]], ["/", "/three"])
        response = self.get("origin.test/", {"X-Known": "yes"})
        self.assertEqual((response.status, response.json.get("x-known")), (200, None))
        self.assert_statuses({"blocked.test/": 503, "raw.test/Raw": 503, "raw.test/": 200})
        self.assert_logged("`$geo` is not supported", "add `last` or `break`", "`access_by_lua_file` is not supported")

    def test_each_service_has_its_own_sticky_cookie(self) -> None:
        self.services["api"] = Application()
        shop = ingress("shop", {"affinity": "cookie"})
        for path, service in [("/cart", "web"), ("/api", "api"), ("/rpc", "api")]:
            shop["spec"]["rules"][0]["http"]["paths"].append(
                {"path": path, "pathType": "Prefix", "backend": backend(service)}
            )
        self.serve(shop, ingress("chosen", {"affinity": "cookie", "session-cookie-path": "/"}, "/a"))
        expected = {
            "shop.test/": "/",
            "shop.test/cart": "/",
            "shop.test/api/a": "/api",
            "shop.test/rpc": "/rpc",
            "chosen.test/a": "/",
        }
        for url, path in expected.items():
            self.assertIn(f"; Path={path};", self.get(url).headers["Set-Cookie"], url)


if __name__ == "__main__":
    unittest.main(warnings="ignore")
