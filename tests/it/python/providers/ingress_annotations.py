"""What clients, applications and authentication servers see of ingress-nginx's annotations."""

import unittest
from pathlib import Path

from ingresses import PASSWORD, IngressCase, ingress
from kit import harness

INVALID = "-(\u00e9\n1"


class Annotations(IngressCase):
    maxDiff = None

    def test_guards_fail_closed_and_no_other_annotation_takes_a_site_down(self) -> None:
        text = Path(__file__).with_suffix(".txt").read_text().replace("AUTH", self.app.url)
        ingresses, expected = [], {}
        for line in (line for line in text.splitlines() if not line.startswith("#")):
            kind, _, rest = line.partition(" ")
            annotations = dict(part.split("=", 1) for part in rest.split(" | "))
            name = next(iter(annotations))
            if kind == "works" and ("HTTPS" in rest or "=ca" in rest):
                # The application has no TLS.
                annotations = {name: annotations[name]}
            if kind == "guard":
                ingresses.append(ingress(f"valid-{name}", annotations))
                expected[f"valid-{name}"] = {401, 403}
            if name.startswith("canary-"):
                ingresses.append(ingress(f"main-{name}", {}, host=f"{name}.test"))
            ingresses.append(ingress(name, {**annotations, name: INVALID}))
            expected[name] = {200, 301, 302, 401} if kind in ("works", "reported") else {500, 503}
        self.serve(*ingresses)
        found = {name: self.get(f"{name}.test").status for name in expected}
        self.assertEqual({name: status for name, status in found.items() if status not in expected[name]}, {})
        # Warnings are far more numerous, and must not displace an outage from the list.
        self.until(lambda: any("`server-snippet.test/` returns 503" in it["detail"] for it in self.api("problems")))

    def test_authentik_and_authelia_are_told_the_real_request(self) -> None:
        common = {"auth-url": f"{self.app.url}/yes", "auth-response-headers": "Remote-User"}
        self.serve(
            ingress("authentik", {**common, "auth-snippet": "proxy_set_header X-Forwarded-Host $http_host;"}),
            ingress("authelia", {**common, "auth-snippet": "proxy_set_header X-Forwarded-Method $request_method;"}),
            ingress("rewritten", {**common, "rewrite-target": "/other", "upstream-vhost": "$http_x_tenant"}),
            ingress("login", {"auth-url": f"{self.app.url}/no", "auth-signin": "https://a.test?rm=$request_method"}),
            allowSnippetAnnotations=False,
        )
        for host in ["authentik.test", "authelia.test", "rewritten.test"]:
            expected = {
                "X-Original-URL": [f"http://{host}/private?a=1"],
                "X_Original_URL": None,
                "X-Original-URI": ["/private?a=1"],
                "X-Original-Method": ["PUT"],
                "X-Forwarded-Method": ["PUT"],
                "X-Forwarded-Host": [host],
                "X-Auth-Request-Redirect": ["/private?a=1"],
                "X-Sent-From": ["nginx-ingress-controller"],
                "X-Real-IP": ["127.0.0.1"],
            }
            forged = dict.fromkeys([*expected, "Remote-User", "X-Tenant"], "public")
            response = self.get(f"{host}/private?a=1", forged, "PUT")
            self.assertEqual({name: self.app.questions[-1].headers.get_all(name) for name in expected}, expected)
            self.assertEqual((response.json["remote-user"], response.headers["Set-Cookie"]), ("ann", "s=1"))
            self.assertEqual(response.json["host"], "public" if host == "rewritten.test" else host)
        headers = self.get("login.test/a").headers
        self.assertEqual(headers["Location"], "https://a.test?rm=GET&rd=http://login.test%2Fa")
        self.assertEqual(headers["Set-Cookie"], "s=1")

    def test_snippets_set_headers_from_variables(self) -> None:
        snippet = """
            auth_request_set $user $upstream_http_remote_user;
            proxy_set_header X-User $user;
            set $where "$host$uri";
            more_set_headers "X-Where: $where" "X-Id: $req_id";
            add_header Content-Security-Policy "default-src 'self';
                img-src *";
            sub_filter a b;
        """
        auth = {
            "auth-url": f"{self.app.url}/yes",
            "auth-snippet": "proxy_set_header X-Path $uri; proxy_set_header Cookie ''; proxy_set_header Host b.test;",
            "auth-proxy-set-headers": "headers",
        }
        annotations = {"configuration-snippet": snippet}
        self.serve(ingress("a", annotations | auth), ingress("open", annotations))
        forged = {"X-User": "eve", "Remote-User": "eve", "Cookie": "a=b"}
        response = self.get("a.test/x", forged)
        self.assertEqual([response.json.get(name) for name in ["x-user", "cookie", "x-path"]], ["ann", "a=b", None])
        self.assertEqual(response.headers["X-Where"], "a.test/x")
        self.assertIn("img-src", response.headers["Content-Security-Policy"])
        sent = [self.app.questions[-1].headers[name] for name in ["X-Path", "X-Own", "Cookie", "Host", "X-Request-ID"]]
        self.assertEqual(sent, ["/x", "GET", None, "b.test", response.headers["X-Id"]])
        response = self.get("open.test/x", forged)
        self.assertEqual((response.status, response.json.get("x-user")), (200, None))
        self.assert_logged("`sub_filter` is ignored", "`X-User` is removed")

    def test_snippets_restrict_the_whole_host(self) -> None:
        snippet = """
            if ($http_user_agent ~* "crawler") { return 429; }
            if ($request_method !~ ^(GET|HEAD)$) { return 405; }
            location ~* ^/api/metrics { deny all; }
            location = /robots.txt { default_type text/x-robots; return 200 "Disallow: /\\n"; }
            location /old { return 301 https://$host/new$is_args$args; }
            location /lua { content_by_lua_file a.lua; }
        """
        self.serve(
            ingress("a", {"server-snippet": snippet, "app-root": "/start"}),
            ingress("api", {}, "/api", host="a.test"),
            ingress("b", {"server-snippet": "auth_request /check;"}),
            ingress("beside", {}, "/api", host="b.test"),
            ingress("c", {"configuration-snippet": "allow 127.0.0.0/8; deny all; if ($uri = /x) { return 410; }"}),
            ingress("pcre", {**PASSWORD, "use-regex": "true"}, "/admin/(?!open)", "ImplementationSpecific", "c.test"),
        )
        self.assert_statuses({"a.test/": 302, "a.test/api/x": 200, "a.test/api/Metrics": 403, "a.test/lua": 503})
        self.assert_statuses({"b.test/api": 503, "c.test/": 200, "c.test/x": 410, "c.test/admin/x": 503})
        self.assertEqual(self.get("a.test/api", {"User-Agent": "A Crawler"}).status, 429)
        self.assertEqual(self.get("a.test/api", method="PUT").status, 405)
        self.assertEqual(self.get("a.test/old?x").headers["Location"], "https://a.test/new?x")
        robots = self.get("a.test/robots.txt")
        self.assertEqual((robots.raw, robots.headers["Content-Type"]), (b"Disallow: /\n", "text/x-robots"))

    def test_satisfy_any_admits_by_address_or_login(self) -> None:
        auth = {"satisfy": "any", "auth-url": f"{self.app.url}/no", "auth-response-headers": "Remote-User"}
        self.serve(
            ingress("inside", {**auth, "whitelist-source-range": "127.0.0.0/8"}),
            ingress("outside", {**PASSWORD, "satisfy": "any", "whitelist-source-range": "192.0.2.1"}),
        )
        response = self.get("inside.test", {"Remote-User": "eve"})
        self.assertEqual((response.status, response.json.get("remote-user")), (200, None))
        self.assertEqual(self.get("outside.test", {"X-Forwarded-For": "192.0.2.1"}).status, 401)
        self.assertEqual(self.get("outside.test", {"Authorization": "Basic YW5uOnNlY3JldA=="}).status, 200)

    def test_request_bodies_are_limited_and_responses_stream(self) -> None:
        limit = {"proxy-body-size": "1k"}
        modes = (ingress(mode, {**limit, "proxy-request-buffering": mode}) for mode in ["on", "off"])
        self.serve(ingress("alone", limit), *modes)
        self.addCleanup(self.app.finish.set)
        for host in ["alone.test", "on.test", "off.test"]:
            self.assertEqual([self.get(host, None, "PUT", bytes(size)).status for size in [1024, 1025]], [200, 413])
            with harness.begin(self.peers[0].web, "GET", "/events", None, {"Host": host}) as events:
                self.assertEqual(events.read(1), b"a")

    def test_a_wildcard_origin_stands_for_one_label_and_preflights_need_no_password(self) -> None:
        self.serve(ingress("a", {**PASSWORD, "enable-cors": "True", "cors-allow-origin": "https://*.b.test"}))
        origins = ["https://a.b.test", "https://a.a.b.test", "https://a.b.test.c.test", "https://a-b.test"]
        responses = [
            self.get("a.test", {"Origin": it, "Access-Control-Request-Method": "PUT"}, "OPTIONS") for it in origins
        ]
        self.assertEqual(
            [it.headers["Access-Control-Allow-Origin"] for it in responses], [origins[0], None, None, None]
        )


if __name__ == "__main__":
    unittest.main()
