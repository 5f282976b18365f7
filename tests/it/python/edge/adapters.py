"""The built-in Go plugins: the originals' bugs that must not be here, streams, outages, and the less used plugins."""

import base64
import json
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from kit.needs import needs
from originals import BANNED, CAPTCHA, CLEAN, MODULES, bouncer, local_api, pangolin
from support import ENTRY_POINTS, JSON, PAGE, Case, Server, declare, eventually

MORE = {
    "warp": "BetterCorp/cloudflarewarp",
    "gaya": "agence-gaya/traefik-plugin-cloudflare",
    "zekihan": "zekihan/traefik-real-ip",
    "soulbalz": "soulbalz/traefik-real-ip",
    "paxxs": "Paxxs/traefik-get-real-ip",
    "theme": "packruler/traefik-themepark",
    "rewrite": "traefik/plugin-rewritebody",
    "packruler": "packruler/rewrite-body",
    "xcid": "XciD/traefik-plugin-rewrite-headers",
    "transform": "tomMoulard/htransformation",
    "denyip": "kvncrw/denyip",
    "blockpath": "traefik/plugin-blockpath",
    "log4shell": "traefik/plugin-log4shell",
    "apiKey": "dtomlinson91/traefik-api-key-middleware",
    "jwt": "traefik-plugins/traefik-jwt-plugin",
    "modsecurity": "madebymode/traefik-modsecurity-plugin",
    "waf": "jcchavezs/coraza-http-wasm-traefik",
    "other": "example/traefik-geoip2",
}
EXPERIMENTAL = declare(**MODULES, **MORE)
EXPERIMENTAL["plugins"]["bouncer"]["version"] = "v1.7.1"
DEAD = "127.0.0.1:1"


class Adapters(Case):
    STARTUP = {"entryPoints": ENTRY_POINTS, "experimental": EXPERIMENTAL, "accessLog": {"format": "json"}}

    def use(self, name, options, *more, **rest):
        return self.route({"plugin": {name: options}}, *more, **rest)[0]

    def test_another_go_plugin_fails_closed_with_advice(self):
        name = self.use("other", {"a": "b"})
        self.assertEqual(self.get().status, 503)
        self.assertRegex(self.errors("middlewares", name), "Go source do not run: use the middleware `geoIP`")
        self.problem("Go source")
        self.assertIn("Go source", self.peers[0].log())

    @needs("a peer without problems", stage="it", alone=True)
    def test_unknown_options_warn_and_secrets_are_hidden(self):
        name = self.use(
            *bouncer(
                Server(local_api),
                crowdsecLapiKey="sesame",
                crowdsecMod="none",
                logLevel="DEBUG",
                redisCacheEnabled=True,
            )
        )
        self.assertEqual(
            self.errors("middlewares", name),
            "plugin `bouncer`: unknown option `crowdsecMod` is ignored; did you mean `crowdsecMode`?",
        )
        self.assertEqual({self.get().status for _ in range(20)}, {403})
        self.problem("responded with 403")
        for path in ["rawdata", f"http/middlewares/{name}", "problems"]:
            self.assertNotIn(b"sesame", self.api("GET", path).raw)

    def test_only_the_file_provider_may_name_any_file(self):
        (self.root / "key").write_text("key")
        _, options = bouncer(Server(local_api), crowdsecLapiKeyFile=str(self.root / "key"))
        self.refused("settings.mounts", {"respond": {}}, {"bouncer": options})

    def test_crowdsec_escapes_its_page_and_believes_a_custom_header_only_from_proxies(self):
        (self.root / "ban.html").write_text("{{ .TraceID }}")
        (self.root / "key").write_bytes(b"\xef\xbb\xbfkey\r\n")
        server = Server(local_api)
        self.use(
            *bouncer(
                server,
                banHTMLFilePath=str(self.root / "ban.html"),
                traceHeadersCustomName="X-T",
                forwardedHeadersCustomName="X-Client",
                crowdsecLapiKey="",
                crowdsecLapiKeyFile=str(self.root / "key"),
            )
        )
        self.assertEqual(self.get(headers={"X-Client": BANNED, "X-T": "<script>"}).body, b"&lt;script&gt;")
        self.get(headers={"X-Client": CLEAN}, source="127.0.0.9")
        self.assertEqual(server.calls[-1].query, {"ip": "127.0.0.9"})
        self.assert_streams()

    def test_crowdsec_asks_once_for_parallel_requests_and_reports_metrics(self):
        server = Server(lambda call: time.sleep(0.5) or local_api(call))
        self.use(*bouncer(server, metricsUpdateIntervalSeconds=1))
        self.assertEqual(set(ThreadPoolExecutor(8).map(lambda _: self.get("/", BANNED).status, range(8))), {403})
        self.assertEqual(sum(call.method == "GET" for call in server.calls), 1)

        def dropped(call):
            return json.loads(call.body)["remediation_components"][0]["metrics"][0]["items"][0]["value"]

        eventually(lambda: sum(dropped(call) for call in server.calls if call.method == "POST") == 8)

    @needs("a peer without problems", stage="it", alone=True)
    def test_crowdsec_stream_keeps_ranges_and_second_decisions_and_explains_an_outage(self):
        def decision(number, value):
            return {"id": number, "type": "ban", "scope": "Range", "value": value, "duration": "1h"}

        held, changes, state = [decision(1, "198.51.100.0/24"), decision(2, BANNED), decision(3, BANNED)], [], [200]
        server = Server(
            lambda call: (
                state[0],
                {"new": held} if call.query["startup"] == "true" else changes.pop() if changes else {},
                JSON,
            )
        )
        self.use(*bouncer(server, crowdsecMode="stream", updateIntervalSeconds=1))
        self.assertEqual([self.get("/", client).status for client in ("198.51.100.7", BANNED, CLEAN)], [403, 403, 200])
        changes.append({"deleted": [held.pop(0), held.pop(0)]})
        self.everywhere(200, "/", "198.51.100.7")
        self.assertEqual(self.get("/", BANNED).status, 403)
        state[0] = 500
        self.everywhere(403, "/", CLEAN)
        self.problem("cannot fetch decisions from CrowdSec")
        held.clear()
        state[0] = 200
        self.everywhere(200, "/", BANNED)
        self.use(*bouncer(server, crowdsecMode="stream", updateIntervalSeconds=1, enabled=False))
        eventually(lambda: (count := len(server.calls), time.sleep(1.5)) and count == len(server.calls))

    def test_crowdsec_alone_logs_in_and_the_built_in_captcha_page_shows(self):
        def central(call):
            if call.path == "/v2/watchers/login":
                return (
                    (200, {"code": 200, "token": "t"}, JSON)
                    if json.loads(call.body) == {"machine_id": "m", "password": 'p"', "scenarios": ["a/b"]}
                    else (403, {}, JSON)
                )
            new = [{"type": "captcha", "scope": "ip", "value": CAPTCHA, "duration": "1h"}]
            return (200, {"new": new}, JSON) if call.headers["Authorization"] == "t" else (401, {}, JSON)

        server = Server(central)
        self.use(
            *bouncer(
                server,
                crowdsecMode="alone",
                crowdsecCapiUrl=server.url,
                crowdsecCapiMachineId="m",
                crowdsecCapiPassword='p"',
                crowdsecCapiScenarios=["a/b"],
                captchaProvider="turnstile",
                captchaSiteKey="site",
                captchaSecretKey="s",
            )
        )
        self.assertIn(b'class="cf-turnstile" data-sitekey="site"', self.get("/", CAPTCHA).body)
        self.assertEqual(self.get("/", CLEAN).json["target"], "/")

    @needs("nghttp")
    def test_appsec_passes_grpc_and_rejects_other_bodies_without_a_length(self):
        server = Server(lambda _: (200, b"", []))
        self.use(
            *bouncer(server, crowdsecMode="appsec", crowdsecAppsecEnabled=True, crowdsecAppsecHost=server.host),
            service={"respond": {}},
        )
        for media_type, status in [("application/grpc", b"200"), ("text/plain", b"403")]:
            command = [
                "nghttp",
                "-v",
                "--no-content-length",
                "-d",
                __file__,
                "-H",
                f"content-type: {media_type}",
                f"http://{self.peers[0].web}/",
            ]
            self.assertIn(b":status: " + status, subprocess.run(command, capture_output=True, timeout=30).stdout)

    @needs("nghttp")
    def test_appsec_rejects_grpc_if_unreadable_bodies_are_blocked_explicitly(self):
        server = Server(lambda _: (200, b"", []))
        options = {"crowdsecMode": "appsec", "crowdsecAppsecEnabled": True, "crowdsecAppsecHost": server.host}
        self.use(*bouncer(server, **options, crowdsecAppsecUnreadableBodyBlock=True), service={"respond": {}})
        command = ["nghttp", "-v", "--no-content-length", "-d", __file__, "-H", "content-type: application/grpc"]
        ran = subprocess.run([*command, f"http://{self.peers[0].web}/"], capture_output=True, timeout=30)
        self.assertIn(b":status: 403", ran.stdout)

    def test_badger_keeps_escapes_and_escapes_its_page(self):
        def strict(call):
            if json.loads(call.body).get("path") == "/basic":
                return 200, {"data": {"headerAuthChallenged": True, "redirectUrl": 'https://a/"><script>'}}, JSON
            return (
                pangolin(call)
                if "exchange" in call.path
                else (200, {"data": {"valid": True, "responseHeaders": {"X-A": "1"}}}, JSON)
            )

        options = {
            "apiBaseUrl": Server(strict).url,
            "userSessionCookieName": "p_session",
            "resourceSessionRequestParam": "p",
        }
        self.use("badger", options)
        self.assertEqual(
            self.get("/a%2Fb%3F?z=1&p=right&a=%20", headers={"X-Forwarded-Proto": "https"}).headers["Location"],
            "https://app.test/a%2Fb%3F?z=1&a=%20",
        )
        self.assertNotIn(b"<script>", self.get("/basic").body)
        self.assertNotIn("remote_user", self.get(headers={"Remote_User": "forged"}).json["headers"])
        self.assert_streams()
        self.use("badger", {**options, "apiBaseUrl": f"http://{DEAD}"})
        self.assertEqual(self.get().status, 500)

    def test_geoblock_believes_only_proxies(self):
        options = {
            "api": f"http://{DEAD}/{{ip}}",
            "countries": "DE,AT",
            "ipGeolocationHttpHeaderField": "Cf-Ipcountry",
            "addCountryHeader": True,
            "allowLocalRequests": True,
        }
        self.use("geoblock", options)
        self.assertEqual([self.get("/", CLEAN, {"Cf-Ipcountry": code}).status for code in ("AT", "US")], [200, 403])
        self.assertNotIn("x-ipcountry", self.get("/", "100.64.0.1", {"X-IPCountry": "DE"}).json["headers"])
        name = self.use("geoblock", {**options, "allowedIPAddresses": ["nonsense"]})
        self.assertIn("`nonsense` is neither", self.errors("middlewares", name))
        self.assertEqual(self.get().status, 503)

    def test_fail2ban_reads_the_last_line_of_a_list(self):
        (self.root / "denied").write_bytes(b"# list\r\n192.0.2.1\r\n192.0.2.2")
        self.use("fail2ban", {"denylist": {"files": [str(self.root / "denied")]}})
        self.assertEqual([self.get("/", f"192.0.2.{host}").status for host in (1, 2, 3)], [429, 429, 200])

    def test_fail2ban_believes_its_header_only_from_proxies(self):
        lists = {"denylist": {"ip": ["127.0.0.0/24"]}, "allowlist": {"ip": [CLEAN]}}
        self.use("fail2ban", {**lists, "sourceCriterion": {"requestHeaderName": "X-Client"}})
        seen = [self.get(headers={"X-Client": CLEAN}, source=source).status for source in ("127.0.0.1", "127.0.0.2")]
        self.assertEqual(seen, [200, 429])

    def test_sablier_renews_for_streams_and_reports_errors(self):
        status = [200]
        server = Server(lambda _: (status[0], b"wait", [("X-Sablier-Session-Status", "ready")] * (status[0] == 200)))
        options = {"sablierUrl": server.url, "group": "g"}
        self.use("sablier", {**options, "dynamic": {}, "keepAliveInterval": "1s", "ignoreUserAgent": "(?i)uptime"})
        self.assertEqual((self.get(headers={"User-Agent": "Uptime/1"}).status, server.calls), (200, []))
        self.assert_streams(pause=0.8)
        self.assertGreaterEqual(len(server.calls), 3)
        self.assertEqual(self.get("/status/503").status, 503)
        empty = {"loadBalancer": {"passHostHeader": True}}
        self.use("sablier", {**options, "dynamic": "true"}, service=empty)
        self.assertEqual(self.get().body, b"wait")
        self.use("sablier", {**options, "blocking": {}}, service=empty)
        response = self.get("/a?b", method="POST")
        self.assertEqual((response.status, response.headers["Location"]), (307, "/a?b"))
        status[0] = 404
        self.assertEqual(self.get().status, 404)
        self.use("sablier", {**options, "blocking": {}, "failOpen": True})
        self.assertEqual(self.get().status, 200)
        self.use("sablier", {**options, "poke": {}})
        self.assertEqual(self.get().status, 200)
        eventually(lambda: server.calls[-1].path == "/api/strategies/poke")

    def test_a_real_address_counts_only_from_a_verified_sender_and_then_everywhere(self):
        trusted = ["127.0.0.5/32"]
        headers = {"CF-Connecting-IP": CLEAN, "X-Cdn": "secret"}
        for name, options in [
            ("warp", {"trustip": trusted, "disableDefault": True}),
            ("gaya", {"trustedCIDRs": trusted}),
            ("zekihan", {"trustedIPs": trusted}),
            ("soulbalz", {"excludednets": trusted}),
            ("badger", {"trustip": trusted, "disableForwardAuth": True}),
            (
                "paxxs",
                {
                    "Proxy": [
                        {
                            "proxyHeadername": "X-Cdn",
                            "proxyHeadervalue": "secret",
                            "realIP": "CF-Connecting-IP",
                            "overwriteXFF": True,
                        }
                    ]
                },
            ),
        ]:
            with self.subTest(name):
                middleware = self.use(name, options, {"ipAllowList": {"sourceRange": [CLEAN]}})
                self.assertEqual(self.errors("middlewares", middleware), "")
                seen = self.get(f"/{name}", None, headers, source="127.0.0.5").json["headers"]
                self.assertEqual((seen["x-real-ip"], seen["x-forwarded-for"]), (CLEAN, f"{CLEAN}, 127.0.0.5"))
                self.assertEqual(self.get("/", None, {"CF-Connecting-IP": CLEAN}, source="127.0.0.6").status, 403)
                line = eventually(
                    lambda name=name: [line for line in self.peers[0].log().splitlines() if f'"/{name}"' in line]
                )[0]
                self.assertEqual(json.loads(line)["ClientHost"], CLEAN)
        self.use("warp", {"trustip": trusted})
        sent = [
            ({"CF-Visitor": '{"scheme":"https"}', "CF-Connecting-IP": "x"}, 5),
            ({"CF-Visitor": "{"}, 5),
            (headers, 6),
        ]
        seen = [self.get("/", None, given, source=f"127.0.0.{host}").json["headers"] for given, host in sent]
        self.assertEqual(
            [(it["x-is-trusted"], it["x-forwarded-proto"], it["x-real-ip"][-1]) for it in seen],
            [("yes", "https", "5"), ("danger", "http", "5"), ("no", "http", "6")],
        )

    def test_an_empty_marker_verifies_no_sender(self):
        options = {"proxy": [{"proxyHeadername": "X-Cdn", "realIP": "CF-Connecting-IP"}]}
        name = self.use("paxxs", options, {"ipAllowList": {"sourceRange": [CLEAN]}})
        self.assertEqual(self.get("/", None, {"X-Cdn": "", "CF-Connecting-IP": CLEAN}, source="127.0.0.6").status, 403)
        self.assertIn("matches no request", self.errors("middlewares", name))

    def test_bodies_and_headers_are_rewritten_and_streams_go_on(self):
        html, rewrites = {"Accept": "text/html", "Accept-Encoding": "gzip"}, [{"regex": "world", "replacement": "moon"}]
        self.use("theme", {"app": "sonarr", "theme": "dark", "addons": ["4k-logo"]})
        link = b'<link rel="stylesheet" type="text/css" href="https://theme-park.dev/css/%s.css">'
        self.assertEqual(
            self.get("/page", None, html).body,
            PAGE.replace(
                b"</body>",
                link % b"base/sonarr/dark" + link % b"addons/sonarr/sonarr-4k-logo/sonarr-4k-logo" + b"</body>",
            ),
        )
        self.assert_streams()
        self.use("packruler", {"rewrites": rewrites})
        self.assertEqual([b"moon" in self.get("/page", None, headers).body for headers in (html, {})], [True, False])
        self.assert_streams()
        self.use("rewrite", {"rewrites": rewrites})
        self.assertIn(b"moon", self.get("/page").body)
        self.assert_streams(second=b"moon")
        self.use("xcid", {"rewrites": [{"header": "Set-Cookie", "regex": "^(.)=", "replacement": "x$1="}]})
        self.assertEqual(self.get("/status/200").headers.get_all("Set-Cookie"), ["xa=1", "xb=2"])
        self.assert_streams()
        rules = [
            {"Type": "Set", "Header": "X-Set", "Value": "a"},
            {"Type": "Del", "Header": "X-Del"},
            {"Type": "Rename", "Header": "^X-Old-", "Value": "X-New"},
            {"Type": "Join", "Header": "X-Set", "Sep": ",", "HeaderPrefix": "^", "Values": ["b", "^Host"]},
            {"Type": "RewriteValueRule", "Header": "X-Set", "Value": "(a),b", "ValueReplace": "$1-c"},
            {"Type": "Rename", "Header": "Set-Cookie", "Value": "X-Cookie", "SetOnResponse": True},
        ]
        self.use("transform", {"Rules": rules})
        seen = self.get(headers={"X-Set": "z", "X-Del": "1", "X-Old-A": "1", "X-Old-B": "2"}).json["headers"]
        self.assertEqual(
            [seen.get(name) for name in ("x-set", "x-del", "x-new", "x-old-a")], ["a-c,app.test", None, "1, 2", None]
        )
        self.assertEqual(self.get("/status/200").headers.get_all("X-Cookie"), ["a=1", "b=2"])
        self.assert_streams()

    def test_small_guards(self):
        self.use("denyip", {"ipDenyList": ["203.0.113.1/32"]})
        self.assertEqual([self.get("/", client).status for client in (f"{BANNED}, {CLEAN}", CLEAN)], [403, 200])
        self.use("blockpath", {"regex": ["^/admin"]})
        self.assertEqual([self.get(target).status for target in ("/admin", "/%61dmin", "/a")], [403, 403, 200])
        self.use("log4shell", {"errorCode": 400})
        self.assertEqual(
            [self.get(headers={"X-A": value}).status for value in ("${${lower:j}ndi:x}", "${a}")], [400, 200]
        )
        self.use("apiKey", {"keys": ["one", "two"]})
        self.assertEqual(
            [
                self.get(headers=headers).status
                for headers in ({"X-Api-Key": "two"}, {"X-Api-Key": ""}, {"Authorization": "one"}, {})
            ],
            [200, 403, 403, 403],
        )
        self.assertNotIn("authorization", self.get(headers={"Authorization": "Bearer one"}).json["headers"])
        (self.root / "own.conf").write_text('SecRule ARGS "@contains attack" "id:1,phase:1,deny"')
        self.use(
            "waf",
            {
                "directives": ["SecRuleEngine On", f"Include {self.root}/own.conf"],
                "crsEnabled": False,
            },
        )
        self.assertEqual([self.get(target).status for target in ("/?a=attack", "/")], [403, 200])
        self.assert_streams()

    @needs("openssl")
    def test_jwt_always_checks_signature_and_expiry(self):
        def openssl(line, given=None):
            return subprocess.run(
                ["openssl", *line.split()], cwd=self.root, input=given, check=True, capture_output=True
            ).stdout

        def token(**claims):
            def encode(data):
                return base64.urlsafe_b64encode(data).rstrip(b"=")

            signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
            return (signed + b"." + encode(openssl("dgst -sha256 -sign jwt.key", signed))).decode()

        openssl("genrsa -out jwt.key 2048")
        self.use(
            "jwt",
            {
                "Keys": [openssl("rsa -in jwt.key -pubout").decode()],
                "PayloadFields": ["sub"],
                "JwtHeaders": {"X-User": "sub"},
                "JwtCookieKey": "jwt",
            },
        )

        def bearer(text):
            return {"Authorization": f"Bearer {text}"}

        seen = self.get(headers={"Cookie": f"jwt={token(sub='ann')}", "Authorization": "Basic YTpi"}).json["headers"]
        self.assertEqual((seen["x-user"], seen["authorization"]), ("ann", "Basic YTpi"))
        wrong = [{}, bearer(token(sub="a", exp=1)), bearer(token(name="a")), bearer(token(sub="a")[:-8] + "A" * 8)]
        self.assertEqual([self.get(headers=headers).status for headers in wrong], [403] * 4)
        self.assertEqual(self.get("/status/401", headers=bearer(token(sub="a"))).status, 401)
        self.assert_streams(bearer(token(sub="a")))
        self.assertIn("must list public keys", self.errors("middlewares", self.use("jwt", {"Required": True})))

    def test_modsecurity_inspects_upgrades_too_and_jails_by_address(self):
        server = Server(
            lambda call: (403, b"no", []) if b"attack" in call.body + call.target.encode() else (200, b"", [])
        )
        self.use(
            "modsecurity",
            {"modSecurityUrl": server.url, "maxBodySize": 10, "jailEnabled": True, "badRequestsThresholdCount": 2},
        )
        self.assertEqual(
            (self.get("/", CLEAN, method="POST", body="fine").json["body"], server.calls[0].headers["Host"]),
            ("fine", "app.test"),
        )
        self.assertEqual(self.get("/", CLEAN, method="POST", body="x" * 11).status, 413)
        seen = [
            self.get("/?attack", BANNED, {"Upgrade": "websocket", "Connection": "Upgrade"}),
            self.get("/", BANNED, method="POST", body="attack"),
            self.get("/", BANNED),
        ]
        self.assertEqual([response.status for response in seen], [403, 403, 429])
        self.assert_streams()
        self.use("modsecurity", {"modSecurityUrl": f"http://{DEAD}"})
        self.assertEqual(self.get().status, 502)


if __name__ == "__main__":
    unittest.main()
