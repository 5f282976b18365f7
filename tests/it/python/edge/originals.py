"""The most used Go plugins: the same requests must give what Traefik with the original plugin gave (`originals.json`).

To record that file again, with the plugins' sources below DIRECTORY/plugins-local:
    originals.py record TRAEFIK DIRECTORY
"""

import json
import subprocess
import sys
import time
import unittest
from pathlib import Path
from urllib.parse import parse_qsl

from support import APP, ENTRY_POINTS, JSON, Case, Server, declare, eventually, free_port, request

EXPECTED = Path(__file__).with_name("originals.json")
MODULES = {
    "bouncer": "maxlerebourg/crowdsec-bouncer-traefik-plugin",
    "badger": "fosrl/badger",
    "geoblock": "PascalMinder/geoblock",
    "fail2ban": "tomMoulard/fail2ban",
    "sablier": "sablierapp/sablier",
}
SCENARIOS = {}
BANNED, CAPTCHA, CLEAN = "203.0.113.1", "203.0.113.2", "203.0.113.3"


def scenario(function):
    """Gets a directory, yields a plugin and its options, is sent a function for requests, and yields what it saw."""
    SCENARIOS[function.__name__] = function
    return function


def summary(response, *names, forwarded=()):
    """Of a response from the application, also what that has seen."""
    seen = {"status": response.status, **{name: response.headers.get_all(name) for name in names}}
    if response.json and "target" in response.json:
        return {
            **seen,
            "target": response.json["target"],
            "sent": response.json["body"],
            **{name: response.json["headers"].get(name) for name in forwarded},
        }
    # The text of a redirect is not for anybody to read.
    return seen if response.status // 100 == 3 else {**seen, "body": response.body.decode()}


def local_api(call):
    def decision(value, kind):
        return {"id": len(kind), "type": kind, "scope": "Ip", "value": value, "duration": "1h"}

    all_of_them = [decision(BANNED, "ban"), decision(CAPTCHA, "captcha")]
    if call.path == "/verify":
        return 200, {"success": dict(parse_qsl(call.body.decode())) == {"secret": "s", "response": "right"}}, JSON
    if call.headers["X-Api-Key"] != "key" or call.query.get("ip") == "203.0.113.99":
        return 403, {"message": "forbidden"}, JSON
    if call.path == "/v1/decisions/stream":
        return 200, {"new": all_of_them if call.query["startup"] == "true" else None, "deleted": None}, JSON
    return 200, [it for it in all_of_them if it["value"] == call.query.get("ip")] or None, JSON


def bouncer(server, **more):
    return "bouncer", {
        "enabled": "true",
        "crowdsecLapiHost": server.host,
        "crowdsecLapiKey": "key",
        "remediationHeadersCustomName": "X-Remedy",
        **more,
    }


@scenario
def crowdsec_live(folder):
    server, page = Server(local_api), folder / "ban.html"
    page.write_text("{{ .ClientIP }} {{ .RemediationReason }} {{ .TraceID }}")
    get = yield bouncer(
        server,
        banFilePath=str(page),
        traceHeadersCustomName="X-Trace",
        clientTrustedIPs="198.51.100.0/24,192.0.2.0/24",
        forwardedHeadersTrustedIPs=["10.0.0.0/8"],
        remediationStatusCode="429",
    )
    clients = [BANNED, BANNED, CAPTCHA, CLEAN, CLEAN, "192.0.2.1", f"{CLEAN}, {BANNED}, 10.0.0.1", f"{BANNED}, {CLEAN}"]
    seen = [summary(get("/", client, {"X-Trace": "t1"}), "X-Remedy", "Content-Type") for client in clients]
    seen += [get("/", client).status for client in ["203.0.113.99", "nonsense"]] + [
        summary(get("/", BANNED, method="HEAD"), "X-Remedy")
    ]
    yield [seen, [call.target for call in server.calls if "metrics" not in call.path]]


@scenario
def crowdsec_none(_):
    server = Server(local_api)
    get = yield bouncer(server, crowdsecMode="none")
    yield [
        [summary(get("/", client), "X-Remedy") for client in [BANNED, CLEAN, CLEAN]],
        [call.target for call in server.calls if "metrics" not in call.path],
    ]


@scenario
def crowdsec_stream_with_captcha(folder):
    server, page = Server(local_api), folder / "captcha.html"
    page.write_text("{{ .SiteKey }} {{ .FrontendKey }} {{ .FrontendJS }}")
    captcha = {
        "captchaProvider": "custom",
        "captchaSiteKey": "site",
        "captchaSecretKey": "s",
        "captchaFilePath": str(page),
        "captchaCustomJsURL": "/c.js",
        "captchaCustomKey": "box",
        "captchaCustomResponse": "answer",
        "captchaCustomValidateURL": f"{server.url}/verify",
    }
    get = yield bouncer(server, crowdsecMode="stream", **captcha)

    def solve(answer):
        return get("/a?b=c", CAPTCHA, {"Content-Type": "application/x-www-form-urlencoded"}, "POST", f"answer={answer}")

    responses = [
        get("/", BANNED),
        get("/", CLEAN),
        get("/", CAPTCHA),
        get("/", CAPTCHA, method="HEAD"),
        solve("wrong"),
        solve("right"),
        get("/", CAPTCHA),
    ]
    yield [
        [summary(response, "X-Remedy", "Location") for response in responses],
        [call.target for call in server.calls if "metrics" not in call.path],
    ]


@scenario
def crowdsec_appsec(_):
    server = Server(lambda call: (int(call.headers["X-Verdict"] or 200), b"{}", JSON))
    get = yield bouncer(
        server,
        crowdsecMode="appsec",
        crowdsecAppsecEnabled=True,
        crowdsecAppsecHost=server.host,
        crowdsecAppsecBodyLimit=4,
        crowdsecAppsecUnreachableBlock=False,
    )
    responses = [
        get("/a%2Fb?c=d", CLEAN, {"X-Verdict": verdict, "User-Agent": "u"}, "POST", "0123456789")
        for verdict in ["200", "403", "500", "503"]
    ]
    call = next(call for call in server.calls if call.headers["X-Verdict"])
    yield [
        [summary(response, "X-Remedy") for response in responses],
        call.method,
        call.body.decode(),
        {name.lower(): value for name, value in call.headers.items() if "crowdsec" in name.lower()},
    ]


def pangolin(call):
    asked = json.loads(call.body)
    if call.path.endswith("exchange-session"):
        is_right = asked["requestToken"] == "right"
        return (
            (
                200,
                {"data": {"valid": True, "cookie": "p_session_s=new; Path=/", "responseHeaders": {"X-Extra": "1"}}},
                JSON,
            )
            if is_right
            else (401, {"data": None}, JSON)
        )
    data = {
        "/valid": {
            "valid": True,
            "username": "ann",
            "email": "a@b",
            "name": "Ann Å",
            "role": "admin",
            "userId": "7",
            "responseHeaders": {"X-Extra": "2"},
        },
        "/anonymous": {"valid": True, "redirectUrl": None},
        "/keep": {"valid": True, "dontStripSession": True},
        "/login": {"valid": False, "redirectUrl": "https://login.test/?to=a"},
        "/basic": {"valid": False, "headerAuthChallenged": True},
        "/own": {"valid": False, "clientError": {"statusCode": 402, "body": "{}"}},
    }.get(asked["path"], {"valid": False})
    cookies = [("Set-Cookie", "p_session_s=renewed")] if "p_token" in asked.get("query", {}) else []
    return 500 if asked["path"] == "/broken" else 200, {"data": data}, JSON + cookies


@scenario
def badger(_):
    server = Server(pangolin)
    options = {
        "apiBaseUrl": f"{server.url}/api/v1",
        "userSessionCookieName": "p_session",
        "resourceSessionRequestParam": "p_request",
        "accessTokenQueryParam": "p_token",
        "accessTokenHeader": "P-Token",
        "trustip": ["127.0.0.5/32"],
        "realIpHeader": "X-Own-Ip",
    }
    get = yield "badger", options
    headers = {
        "Cookie": "a=1; p_session_s=abc; b=2",
        "Remote-User": "forged",
        "P-Token": "t",
        "CF-Connecting-IP": CLEAN,
    }
    targets = [
        "/valid?a=1&b=x",
        "/anonymous",
        "/keep",
        "/login",
        "/basic",
        "/own",
        "/other",
        "/broken",
        "/valid?p_request=right&z=1",
        "/valid?p_request=wrong",
        "/valid?p_token=t&z=1",
    ]
    responses = [get(target, None, headers, source="127.0.0.9") for target in targets] + [
        get("/valid", None, {**headers, "CF-Visitor": '{"scheme":"http"}'}, source="127.0.0.5")
    ]
    forwarded = [
        "cookie",
        "remote-user",
        "remote-email",
        "remote-name",
        "remote-role",
        "remote-user-id",
        "p-token",
        "cf-connecting-ip",
        "x-real-ip",
        "x-own-ip",
        "x-forwarded-for",
    ]
    questions = [
        json.loads(call.body)
        for call in (server.calls[0], *[it for it in server.calls if "exchange" in it.path], server.calls[-1])
    ]
    for question in questions:
        question.get("headers", {}).pop("X-Forwarded-Server", None)
    yield [
        [
            summary(response, "Location", "Set-Cookie", "X-Extra", "WWW-Authenticate", forwarded=forwarded)
            for response in responses
        ],
        questions,
    ]


def geoblock(**options):
    answers = {BANNED: "US", CAPTCHA: "nil", CLEAN: "DE\n", "203.0.113.4": "FR"}
    server = Server(
        lambda call: (200, answers[call.path[1:]].encode(), []) if call.path[1:] in answers else (500, b"", [])
    )
    get = yield (
        "geoblock",
        {
            "api": server.url + "/{ip}",
            "countries": ["DE"],
            "cacheSize": 25,
            "unknownCountryApiResponse": "nil",
            "addCountryHeader": True,
            "logAllowedRequests": False,
            **options,
        },
    )
    clients = [
        CLEAN,
        CLEAN,
        BANNED,
        CAPTCHA,
        "203.0.113.4",
        "203.0.113.5",
        "10.0.0.1",
        f"{CLEAN}, {BANNED}",
        "nonsense",
    ]
    responses = [get("/", client) for client in clients] + [get("/open", BANNED)]
    yield [
        [summary(response, "Location", forwarded=["x-ipcountry"]) for response in responses],
        sorted({call.path for call in server.calls}),
    ]


SCENARIOS["geoblock_allow_list"] = lambda _: geoblock(
    allowedIPAddresses=["203.0.113.4/32"], excludedPathPatterns=["^app.test/open"]
)
SCENARIOS["geoblock_deny_list"] = lambda _: geoblock(
    blackListMode=True, allowLocalRequests=True, ignoreAPIFailures=True, httpStatusCodeDeniedRequest=451
)
SCENARIOS["geoblock_redirect"] = lambda _: geoblock(
    allowUnknownCountries="true", redirectUrlIfDenied="https://away.test/", xForwardedForReverseProxy=True
)


@scenario
def fail2ban(_):
    rules = {
        "maxretry": 3,
        "statuscode": "401,403-404",
        "bantime": "1m",
        "findtime": "1m",
        "urlregexps": [{"regexp": "^/wp-admin", "mode": "block"}, {"regexp": "^/open", "mode": "allow"}],
    }
    get = yield (
        "fail2ban",
        {"rules": rules, "allowlist": {"ip": ["127.0.0.21"]}, "blacklist": {"ip": ["127.0.0.22/32"]}},
    )
    failing = ["/status/401", "/status/500", "/status/404", "/", "/status/403", "/", "/open"]
    plans = {20: failing, 21: [*failing, "/wp-admin"], 22: ["/", "/open"], 23: ["/", "/wp-admin/x", "/"]}
    yield [[summary(get(target, source=f"127.0.0.{host}")) for target in targets] for host, targets in plans.items()]


def sablier(strategy):
    state = ["not-ready"]
    server = Server(
        lambda _: (200, b"<p>starting", [("X-Sablier-Session-Status", state[0]), ("Content-Type", "text/html")])
    )
    get = yield "sablier", {"sablierUrl": server.url, "names": "a, b", "sessionDuration": "1m", **strategy}
    waiting = get()
    state[0] = "ready"
    yield [
        [summary(response, "Content-Type") for response in (waiting, get("/x?y"))],
        [call.target for call in server.calls],
    ]


SCENARIOS["sablier_dynamic"] = lambda _: sablier(
    {"dynamic": {"displayName": "My app", "theme": "ghost", "showDetails": "true", "refreshFrequency": "5s"}}
)
SCENARIOS["sablier_blocking"] = lambda _: sablier({"group": "g", "blocking": {"timeout": "30s"}})


def observe(steps, address):
    return json.loads(json.dumps(steps.send(lambda *arguments, **more: request(address, *arguments, **more))))


class Originals(Case):
    STARTUP = {"entryPoints": ENTRY_POINTS, "experimental": declare(**MODULES)}

    def test_each_scenario_gives_what_the_original_gave(self):
        expected = json.loads(EXPECTED.read_text())
        self.assertEqual(list(expected), list(SCENARIOS))
        for name, make in SCENARIOS.items():
            with self.subTest(name):
                plugin, options = next(steps := make(self.root))
                (middleware,) = self.route({"plugin": {plugin: options}})
                self.assertEqual(self.errors("middlewares", middleware), "")
                self.assertEqual(observe(steps, self.peers[0].web), expected[name])


def record(traefik, folder):
    """One process for each scenario, since the originals keep state in global variables."""
    recorded = {}
    for name, make in SCENARIOS.items():
        plugin, options = next(steps := make(folder))
        router = {"rule": "PathPrefix(`/`)", "service": "s", "middlewares": ["m"]}
        ready = {"rule": "Path(`/ready`)", "service": "s", "priority": 99}
        http = {
            "routers": {"all": router, "ready": ready},
            "services": {"s": APP},
            "middlewares": {"m": {"plugin": {plugin: options}}},
        }
        (folder / "dynamic.yml").write_text(json.dumps({"http": http}))
        address = f"127.0.0.1:{free_port()}"
        startup = {
            "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
            "entryPoints": {"web": {**ENTRY_POINTS["web"], "address": address}},
            "providers": {"file": {"filename": "dynamic.yml"}},
            "experimental": {"localPlugins": {plugin: {"moduleName": f"github.com/{MODULES[plugin]}"}}},
        }
        (folder / "traefik.yml").write_text(json.dumps(startup))
        with subprocess.Popen([traefik, "--configFile=traefik.yml"], cwd=folder) as process:
            try:
                eventually(lambda address=address: is_ready(address), 60)
                time.sleep(0.5)
                recorded[name] = observe(steps, address)
            finally:
                process.kill()
    EXPECTED.write_text(
        "{\n" + ",\n".join(f"{json.dumps(name)}: {json.dumps(seen)}" for name, seen in recorded.items()) + "\n}\n"
    )


def is_ready(address):
    try:
        return request(address, "/ready").status == 200
    except OSError:
        return False


if __name__ == "__main__":
    if sys.argv[1:2] == ["record"]:
        record(sys.argv[2], Path(sys.argv[3]))
    else:
        unittest.main()
