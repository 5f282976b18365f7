"""Whose address guards see. A PROXY header gives a request from loopback any sender."""

import contextlib
import http.client
import json
import subprocess
import tempfile
import unittest
from pathlib import Path

from countries import DE, FR, countries
from kit import harness
from originals import BANNED, CLEAN, MODULES, bouncer, local_api
from support import ENTRY_POINTS, JSON, Case, Server, declare, eventually

TUNNEL, CLOUDFLARE, STRANGER, LISTED, OFFICE = "172.18.0.2", "104.16.0.1", "198.51.100.9", "10.0.0.5", "192.0.2.10"
HEADER = "CF-Connecting-IP"
EXPERIMENTAL = declare(
    **MODULES,
    warp="BetterCorp/cloudflarewarp",
    strict="PseudoResonance/cloudflarewarp",
    gaya="agence-gaya/traefik-plugin-cloudflare",
    zekihan="zekihan/traefik-real-ip",
    soulbalz="soulbalz/traefik-real-ip",
    paxxs="Paxxs/traefik-get-real-ip",
    modsecurity="madebymode/traefik-modsecurity-plugin",
    local="david-garcia-garcia/traefik-geoblock",
    old=MODULES["badger"],
)
EXPERIMENTAL["plugins"]["badger"]["version"] = "v1.6.1"


def plugin(name, options):
    return {"plugin": {name: options}}


def startup(**trust):
    web = {"address": "127.0.0.1:0", "forwardedHeaders": trust, "proxyProtocol": {"trustedIPs": ["127.0.0.1"]}}
    return {"entryPoints": {**ENTRY_POINTS, "web": web}, "experimental": EXPERIMENTAL}


RULES = {"rules": {"maxretry": 2, "statuscode": "401"}}
BAN = {"ban": {"status": ["401"], "maxFailures": 2, "rejectStatusCode": 429}}
BY_SENDER = plugin("fail2ban", RULES)
BY_HEADER = plugin("fail2ban", {**RULES, "sourceCriterion": {"requestHeaderName": HEADER}})
WILDCARD = plugin("paxxs", {"proxy": [{"proxyHeadername": "*", "realIP": HEADER}]})
SOULBALZ = plugin("soulbalz", {"excludednets": ["10.9.0.0/16"]})
MARKER = {"proxyHeadername": "X-Cdn", "proxyHeadervalue": "secret", "realIP": HEADER}


def modsecurity():
    server = Server(lambda call: (403 if "401" in call.path else 200, b"", []))
    options = {"jailEnabled": True, "badRequestsThresholdCount": 2, "timeoutMillis": 30000}
    return plugin("modsecurity", {"modSecurityUrl": server.url, **options})


class Senders(Case):
    def send(self, sender, client=None, target="/", headers=(), method="GET"):
        """Returns the status, and leaves the headers that the application got in `self.seen`."""
        named = {HEADER: client, "X-Forwarded-For": client} if client else {}
        with contextlib.closing(http.client.HTTPConnection(self.peers[0].web, timeout=30)) as connection:
            connection.send(f"PROXY TCP4 {sender} 127.0.0.1 1000 80\r\n".encode())
            connection.request(method, target, None, {"Host": "app.test", **named, **dict(headers)})
            response = connection.getresponse()
            body = response.read()
        self.seen = json.loads(body)["headers"] if response.status == 200 else None
        return response.status

    def offend(self, sender, client=None, **more):
        for _ in range(2):
            self.send(sender, client, "/status/401", **more)

    def reported(self, name, sender=TUNNEL):
        self.problem(f"{name} gets requests through a proxy")
        self.problem(f'trustedIPs: [\\"{sender}\\"]}}` to the entry point `web`')


class Listed(Senders):
    STARTUP = startup(trustedIPs=["10.0.0.0/24"])

    def test_a_proxy_is_not_banned_for_its_clients_and_a_header_makes_nobody_immune(self):
        for guard in [BAN, BY_HEADER, modsecurity()]:
            with self.subTest(guard):
                (name,) = self.route(guard)
                for proxy in [TUNNEL, CLOUDFLARE, LISTED]:
                    self.offend(proxy, BANNED)
                    self.assertEqual([self.send(proxy, it) for it in (BANNED, CLEAN, None)], [429, 200, 200], proxy)
                self.reported(name)
                self.offend(STRANGER, OFFICE)
                self.assertEqual([self.send(STRANGER, CLEAN), self.send(STRANGER)], [429, 429])
                self.offend("192.168.0.7")
                self.assertEqual(self.send("192.168.0.7", CLEAN), 429)
                for victim in [OFFICE, LISTED]:
                    self.offend("192.168.0.8", victim)
                    seen = [self.send("192.168.0.8", victim), self.send(victim), self.send(TUNNEL, victim)]
                    self.assertEqual(seen, [429, 200, 200])
                rotated = [self.send(TUNNEL, f"198.18.0.{host}", "/status/401") for host in range(34)]
                self.assertEqual((rotated[-1], self.send(TUNNEL, CLEAN)), (429, 200))

    def test_bans_hit_the_client_whatever_else_is_on_the_route(self):
        for later, proxy in [
            (plugin("warp", {"trustip": [LISTED]}), CLOUDFLARE),
            (plugin("warp", {"trustip": [STRANGER]}), STRANGER),
            (plugin("paxxs", {"proxy": [MARKER]}), STRANGER),
        ]:
            for guard in [BAN, BY_SENDER, BY_HEADER]:
                self.route(guard, later)
                self.offend(proxy, BANNED, headers={"X-Cdn": "secret"})
                self.assertEqual([self.send(proxy, it) for it in (BANNED, CLEAN)], [429, 200], (guard, later))
        for guard in [BAN, BY_SENDER]:
            self.route(guard, plugin("paxxs", {"proxy": [{**MARKER, "realIP": "X-Own"}]}))
            guilty, other = ({"X-Cdn": "secret", "X-Own": it} for it in (BANNED, CLEAN))
            self.offend(STRANGER, headers=guilty)
            self.assertEqual([self.send(STRANGER, headers=it) for it in (guilty, other)], [429, 200])
        (name,) = self.route(BAN)
        self.offend(TUNNEL, headers={"X-Forwarded-For": f"{CLEAN}, {OFFICE}"})
        self.assertEqual([self.send(TUNNEL, it) for it in (OFFICE, CLEAN)], [429, 200])
        self.assertIn(f"{name} via {TUNNEL}", self.command("ban", "list"))
        self.command("ban", "remove", OFFICE)
        eventually(lambda: self.send(TUNNEL, OFFICE) == 200)
        for prefix in ["64:ff9b::", "64:ff9b:1::"]:
            self.offend(LISTED, prefix + BANNED)
            self.assertEqual([self.send(LISTED, prefix + it) for it in (BANNED, CLEAN)], [429, 200])
        for guard in [BY_SENDER, modsecurity()]:
            self.route(guard)
            self.offend(LISTED)
            self.assertEqual([self.send(LISTED), self.send("10.0.0.6")], [429, 200])
        self.route(plugin("fail2ban", {**BY_HEADER["plugin"]["fail2ban"], "allowlist": {"ip": [TUNNEL]}}))
        self.offend(TUNNEL, BANNED)
        self.assertEqual([self.send(TUNNEL, it) for it in (BANNED, CLEAN)], [429, 200])

    def test_an_untrusted_header_can_reject_a_request_but_never_admits_one(self):
        self.command("geoip", "install", countries(self.root / "countries.mmdb"))
        server, private = Server(local_api), {"clientTrustedIPs": ["172.16.0.0/12"]}
        local = {"enabled": True, "allowedCountries": ["DE"], "allowPrivate": True}
        web = plugin("geoblock", {"countries": ["DE"], "allowLocalRequests": True})
        for route, bad, stranger in [
            ([plugin(*bouncer(server, forwardedHeadersCustomName=HEADER, **private))], BANNED, BANNED),
            ([SOULBALZ, plugin(*bouncer(server, **private))], BANNED, BANNED),
            ([plugin("local", {**local, "ipHeaders": [HEADER], "ipHeaderStrategy": "CheckFirst"})], FR, STRANGER),
            ([SOULBALZ, web], FR, STRANGER),
        ]:
            with self.subTest(route):
                name, *_ = self.route(*route)
                for proxy in [TUNNEL, CLOUDFLARE, LISTED]:
                    self.assertEqual([self.send(proxy, bad), self.send(proxy, DE)], [403, 200], proxy)
                self.assertEqual([self.send(stranger, DE), self.send(stranger, TUNNEL)], [403, 403])
                self.reported(name)
        self.route(WILDCARD, web)
        self.assertEqual([self.send(TUNNEL, FR), self.send(TUNNEL, DE)], [403, 200])

    def test_the_options_of_geoblock_and_get_real_ip(self):
        self.command("geoip", "install", countries(self.root / "countries.mmdb"))
        (self.root / "lists/more").mkdir(parents=True)
        (self.root / "lists/more/drop.txt").write_text(f"{BANNED}/32 ; SBL1\r\n10.0.0.0/8\r\n")
        (self.root / "lists/drop.txt~").write_text(DE)
        base = {"mode": "enrichandblock", "allowedCountries": ["DE"], "allowPrivate": True}
        paths = {"includedPathsRegex": "^app.test/a", "excludedPathsRegex": "/open$", "ignoreVerbs": ["put"]}
        self.route(plugin("local", {**base, **paths, "blockedIPBlocksDir": str(self.root / "lists")}))
        self.assertEqual([self.send(BANNED, None, it) for it in ("/a", "/a/open", "/b")], [403, 200, 200])
        self.assertEqual(self.send(BANNED, None, "/a", {"Host": "APP.test:80"}), 403)
        self.assertEqual(self.send(BANNED, None, "/a", method="PUT"), 200)
        self.assertEqual((self.send(LISTED, DE, "/a", {"X-IPCountry": "US"}), self.seen["x-ipcountry"]), (200, "DE"))
        chains = [f"{DE}, {FR}", f"10.1.1.1, {FR}, {DE}"]
        rightmost = {"ipHeaders": ["x-forwarded-for", "remoteAddress"], "trustedProxies": [LISTED]}
        for options, statuses in [
            ({"banHtmlFilePath": str(self.root / "absent")}, [403, 403]),
            ({"blockedIPBlocksDir": str(self.root / "absent")}, [503, 503]),
            ({"mode": "enrich"}, [200, 200]),
            ({"ipHeaderStrategy": "CheckFirst"}, [200, 200]),
            ({"ipHeaderStrategy": "CheckFirstNonePrivate"}, [200, 403]),
            ({"ipHeaderStrategy": "RightmostUntrusted", **rightmost}, [403, 200]),
        ]:
            self.route(plugin("local", {**base, **options}))
            self.assertEqual([self.send(LISTED, chain) for chain in chains], statuses, options)
        self.route(plugin("paxxs", {"proxy": [MARKER], "deny403OnFail": True, "eraseProxyHeaders": True}))
        self.assertEqual([self.send(STRANGER, DE, headers={"X-Cdn": it}) for it in ("a", "secret")], [403, 200])
        self.assertEqual([self.seen.get(it) for it in ("x-real-ip", "x-cdn", HEADER.lower())], [DE, None, None])


class Insecure(Senders):
    STARTUP = startup(insecure=True)

    def test_no_adapter_accepts_an_address_that_its_original_ignores(self):
        def pangolin(call):
            return 200, {"data": {"valid": json.loads(call.body)["requestIp"] == OFFICE}}, JSON

        badger = {"apiBaseUrl": Server(pangolin).url, "userSessionCookieName": "a", "resourceSessionRequestParam": "b"}
        forged = {"X-Forwarded-For": OFFICE, "X-Real-Ip": OFFICE}
        for name, status in [("badger", 200), ("old", 401)]:
            self.route(plugin(name, badger))
            seen = [self.send(STRANGER, OFFICE), self.send(CLOUDFLARE, headers=forged), self.send(CLOUDFLARE, OFFICE)]
            self.assertEqual([self.send(OFFICE), *seen], [200, 401, 401, status])
        for guard, sender in [(BY_SENDER, TUNNEL), (BY_HEADER, TUNNEL), (modsecurity(), STRANGER)]:
            self.route(guard)
            self.offend(sender, headers=forged)
            self.assertEqual([self.send(sender), self.send(OFFICE)], [429, 200], guard)
        self.problem("any client can choose its address")
        self.route(plugin(*bouncer(Server(local_api), forwardedHeadersTrustedIPs=[OFFICE], clientTrustedIPs=[OFFICE])))
        self.assertEqual(self.send(BANNED, OFFICE), 403)
        for name, options, forwarded in [
            ("warp", {"trustip": [LISTED]}, f"{OFFICE}, "),
            ("strict", {"trustip": [LISTED]}, ""),
            ("zekihan", {"thrustLocal": True}, "100.64.0.1, "),
            ("soulbalz", {"excludednets": [OFFICE]}, ""),
        ]:
            self.route(plugin(name, options))
            self.send("100.64.0.1", headers=forged)
            seen = self.seen["x-real-ip"], self.seen["x-forwarded-for"]
            self.assertEqual(seen, ("100.64.0.1", f"{forwarded}100.64.0.1"), name)
        by_list = plugin("paxxs", {"proxy": [{**MARKER, "realIP": "X-Forwarded-For"}]})
        headers = {"X-Forwarded-For": f"{OFFICE}, {CLOUDFLARE}", "X-Cdn": "secret"}
        for real_ip in [plugin("gaya", {"overwriteRequestHeader": True}), WILDCARD, by_list]:
            self.route(real_ip, {"ipAllowList": {"sourceRange": [OFFICE], "rejectStatusCode": 418}})
            self.assertEqual(self.send(STRANGER, OFFICE, headers=headers), 418, real_ip)


class Check(unittest.TestCase):
    def test_each_guard_is_described_and_distrust_is_a_warning(self):
        office = {"sourceRange": [OFFICE]}
        guards = {
            "ban": (BAN, "client's address in `X-Forwarded-For` from 10.0.0.5/32"),
            "jail": (BY_HEADER, "the original plugin accepts `cf-connecting-ip` from anybody"),
            "deep": ({"ipAllowList": {**office, "ipStrategy": {"depth": 2}}}, "on web, it sees no address"),
            "login": ({"basicAuth": {"users": ["a:{SHA}a"]}}, "does not use"),
            "hub": (plugin("distributedRateLimit", {"limit": 1}), "also behind an HTTP proxy"),
            "badger": (plugin("badger", {"disableForwardAuth": True}), "from Cloudflare or `trustip`"),
            "office": ({"ipAllowList": office}, "after badger@file"),
        }
        middlewares = {name: options for name, (options, _) in guards.items()}
        stream = {"rule": "HostSNI(`*`)", "entryPoints": ["web"], "middlewares": ["stream"], "service": "s"}
        configuration = {
            "entryPoints": {
                "web": {"address": ":80"},
                "cdn": {"address": ":81", "forwardedHeaders": {"trustedIPs": [LISTED]}},
            },
            "providers": {"file": {"filename": "all.yml"}},
            "experimental": EXPERIMENTAL,
            "http": {
                "routers": {"all": {"rule": "Path(`/`)", "middlewares": ["chain"], "service": "noop@internal"}},
                "middlewares": {**middlewares, "chain": {"chain": {"middlewares": list(guards)}}},
            },
            "tcp": {
                "routers": {"all": stream},
                "middlewares": {"stream": {"ipAllowList": office}},
                "services": {"s": {"loadBalancer": {"servers": [{"address": "127.0.0.1:1"}]}}},
            },
        }
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / "all.yml").write_text(json.dumps(configuration, indent=1))
        ran = subprocess.run([harness.PROGRAM, "check", "--json", "all.yml"], cwd=directory, capture_output=True)
        report = json.loads(ran.stdout)
        self.assertEqual(report["errors"], 0, report)
        for name, (_, words) in {**guards, "stream": (None, "the connection's address")}.items():
            self.assertIn(words, " ".join(it["message"] for it in report["guards"] if it["name"] == f"{name}@file"))
        self.assertIn("on web, it ignores `cf-connecting-ip`", json.dumps(report["findings"]))


if __name__ == "__main__":
    unittest.main()
