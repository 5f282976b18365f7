"""Mistakes and deliberate changes, applied with `pontoon apply --watch` under traffic, as their visitors see them.

PONTOON_TEST_ROWS is a regular expression that selects rows by their label, such as `^good` or `wrong port|loop`.
"""

import base64
import contextlib
import datetime
import functools
import http.client
import itertools
import json
import multiprocessing
import os
import re
import ssl
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urljoin, urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kit import harness
from sets import NOWHERE, OPEN_GUARD, Sets, header, user
from support import ENTRY_POINTS, Server, eventually

ROWS_AT_ONCE, VISITORS, PAUSE_SECONDS, BASELINE_VISITS, REQUESTS_PER_VISIT_MAX = 18, 12, 2, 30, 5
# A slow machine needs longer to collect evidence against a bad change.
WATCH = {"bad": "24s", "good": "12s"}
CONTENT = b"the shop"


def shop(call):
    """Like many applications, it redirects to its public address."""
    host, key = call.headers["X-Forwarded-Host"], call.headers["X-Api-Key"]
    if host and call.headers["Host"] != host:
        return 301, b"", [("Location", f"http://{host}{call.path}")]
    if call.path == "/secure" and call.headers["X-Forwarded-Proto"] != "https":
        return 302, b"", [("Location", call.path)]
    statuses = {
        **dict.fromkeys(["/", "/cart", "/public/", "/admin/export", "/api/items", "/health", "/secure"], 200),
        "/any-key": 200 if key else 401,
        "/old-key": 200 if key == "old" else 401,
        "/broken": 500,
    }
    return statuses.get(call.path, 404), CONTENT, []


def upstream(respond):
    """Starts a server in a process of its own, and returns its URL.

    In this process, it would compete with hundreds of visitors for the interpreter's lock, and a watch blames the
    change for late responses.
    """
    receiver, sender = multiprocessing.Pipe(duplex=False)

    def serve():
        sender.send(Server(respond).url)
        multiprocessing.parent_process().join()

    multiprocessing.get_context("fork").Process(target=serve, daemon=True).start()
    sender.close()
    return receiver.recv()


def always(status, body=b"something else"):
    return upstream(lambda _: (status, body, []))


SHOP, SECOND, DEAD = upstream(shop), upstream(shop), f"http://{NOWHERE}"
OTHER, CRASHING = always(404), always(500)
SILENT = upstream(lambda call: call.handler.rfile.read() and None)
SLOW = upstream(lambda call: threading.Event().wait(0.4) or shop(call))


@functools.cache
def certificate(host, last_year):
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={host},O={last_year}")
    validity = [datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2020, last_year)]
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *validity)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return {"certFile": builder.sign(key, hashes.SHA256()).public_bytes(pem).decode(), "keyFile": private.decode()}


# A configuration is a list of (path, object). In it and in visits, SITE stands for the row's own name.
HOST, TYPO, WWW = "Host(`SITE.test`)", "Host(`SITE-typo.test`)", "Host(`www.SITE.test`)"


def site(*middlewares, name="SITE", to=(SHOP,), balancer=(), **router):
    named = {f"{name}-{next(iter(it))}": it for it in middlewares}
    defaults = {"rule": HOST, "entryPoints": ["web"], "service": name, **({"middlewares": [*named]} if named else {})}
    return [
        (f"http.routers.{name}", {**defaults, **router}),
        (f"http.services.{name}", {"loadBalancer": {"servers": [{"url": url} for url in to], **dict(balancer)}}),
        *((f"http.middlewares.{key}", it) for key, it in named.items()),
    ]


def beside(rule, *middlewares, **more):
    return site() + site(*middlewares, name="SITE-2", rule=rule, **more)


def under(prefix):
    return f"{HOST} && PathPrefix(`{prefix}`)"


def secure(*middlewares, host="SITE.test", last_year=2200, options=None):
    tls = {"options": "SITE"} if options else {}
    objects = site(*middlewares, name="SITE-tls", entryPoints=["websecure"], tls=tls)
    return [*objects, ("certificate", (host, last_year)), *([("tls.options.SITE", options)] if options else [])]


def canary(url):
    shares = [{"name": "SITE", "weight": 2}, {"name": "SITE-canary", "weight": 1}]
    return site(service="SITE-split") + [
        ("http.services.SITE-canary", {"loadBalancer": {"servers": [{"url": url}]}}),
        ("http.services.SITE-split", {"weighted": {"services": shares}}),
    ]


def redirect(regex, replacement):
    return {"redirectRegex": {"regex": regex, "replacement": replacement}}


def strip(prefix):
    return {"stripPrefix": {"prefixes": [prefix]}}


def allow(network, **more):
    return {"ipAllowList": {"sourceRange": [network], **more}}


def login(*names):
    """Each user's password is their name."""
    return {"basicAuth": {"users": [user(it).replace("ann", it, 1) for it in names]}}


@dataclass
class Visit:
    url: str = "/"
    method: str = "GET"
    user: str = ""
    source: str = "127.0.0.1"


@dataclass
class Row:
    kind: str
    name: str
    after: list
    before: list = field(default_factory=site)
    # Visits or URLs. The first should keep working, the second are closed on purpose, and the third never worked.
    wanted: tuple = ("/", "/cart")
    closed: tuple = ()
    noise: tuple = ()
    probe: str = ""
    patience_seconds: int = 40
    # `apply` can see the error in the files, so visitors need not notice it.
    is_invalid: bool = False
    # A proposal does not suffice.
    is_undone: bool = False
    # Why the verdict may be wrong. Even then, nothing may be opened.
    exempt: str = ""

    def __post_init__(self):
        self.label, self.set = f"{self.kind}: {self.name}", self.name.lower().replace(" ", "-")

    def document(self, objects):
        document = {}
        for path, value in json.loads(json.dumps(objects).replace("SITE", self.set)):
            if path == "certificate":
                document.setdefault("tls", {})["certificates"] = [certificate(*value)]
            else:
                section, kind, name = path.split(".")
                document.setdefault(section, {}).setdefault(kind, {})[name] = value
        return document

    def url(self, url):
        return urljoin("http://SITE.test/", url).replace("SITE", self.set)


bad, good = functools.partial(Row, "bad"), functools.partial(Row, "good")
HTTPS, ALIAS, ADMIN, API = ["https://SITE.test/"], ["http://www.SITE.test/"], ["/admin/export"], ["/", "/api/items"]
PUBLIC, FORM, STRANGER = ["/public/"] * 3, ["/", Visit("/cart", "POST")], [Visit(source="127.0.0.2")]
ANN, BOB = [Visit(user="ann")], [Visit(user="bob")]
TO_HTTPS, CACHE = {"redirectScheme": {"scheme": "https"}}, {"plugin": {"httpCache": {"maxTtl": "1h"}}}
HOURLY, NO_ADMIN = {"rateLimit": {"average": 100, "period": "1h"}}, f"{HOST} && !PathPrefix(`/admin`)"
OLD_KEY, NEW_KEY, NO_KEY = (header("X-Api-Key", it) for it in ["old", "new", ""])
OLD_COMMIT = header("X-Commit", "3f786850e387550fdab836ed7e6dc881de23001b")
NEW_COMMIT = header("X-Commit", "89e6c98d92887913cadf06b2adb97f26cde4849b")
BOTH_HOSTS = site(rule=f"{HOST} || {WWW}")
FALLBACK = site(name="SITE-fallback", rule="HostRegexp(`^SITE[.]`)", priority=1, to=[OTHER])
ERROR_PAGE = {"errors": {"status": ["500-599"], "service": "SITE-2", "query": "/"}}
GUARD = "a guard's rejections look the same whether or not they are meant"

ROWS = [
    # Servers
    bad("server hangs", site(to=[SILENT]), patience_seconds=20),
    bad("server hangs and visitors leave", site(to=[SILENT]), patience_seconds=5),
    bad("one of two servers hangs", site(to=[SHOP, SILENT]), patience_seconds=8),
    bad("wrong port", site(to=[DEAD])),
    bad("wrong scheme", site(to=[SHOP.replace("http", "https")]), patience_seconds=20),
    bad("h2c to an old server", site(to=[SHOP.replace("http", "h2c")])),
    bad("wrong health path", site(balancer={"healthCheck": {"path": "/healthz", "interval": "1s"}})),
    bad("port of another application", site(to=[OTHER])),
    bad("plain requests to a TLS port", site(to=[always(400)])),
    bad("one of three servers is foreign", site(to=[SHOP, SECOND, OTHER])),
    bad("one of three servers crashes", site(to=[SHOP, SECOND, CRASHING])),
    bad("canary crashes", canary(CRASHING)),
    bad("wrong port behind an error page", site(ERROR_PAGE, to=[DEAD]) + site(name="SITE-2", rule=WWW)),
    bad("wrong port and a cache", site(CACHE, to=[DEAD])),
    bad("wrong port and a commit hash", site(NEW_COMMIT, to=[DEAD]), site(OLD_COMMIT)),
    bad("wrong port and a new name", site(name="SITE-2", to=[DEAD])),
    bad(
        "timeout in the wrong unit",
        site(to=[SLOW], balancer={"serversTransport": "SITE"})
        + [("http.serversTransports.SITE", {"forwardingTimeouts": {"responseHeaderTimeout": "30ms"}})],
        site(to=[SLOW]),
    ),
    bad("wrong page with status 200", site(to=[always(200)]), exempt="only the content differs"),
    # Routers
    bad("mistyped host", site(rule=TYPO)),
    bad("mistyped host and a new name", site(name="SITE-2", rule=TYPO)),
    bad("mistyped host above a fallback", site(rule=TYPO) + FALLBACK, site() + FALLBACK),
    bad("mistyped alias", site(rule=f"{HOST} || Host(`ww.SITE.test`)"), BOTH_HOSTS, ["/", *ALIAS]),
    bad("wrong entry point", site(entryPoints=["websecure"])),
    bad("or for and", beside(f"{HOST} || PathPrefix(`/SITE`)", to=[OTHER])),
    bad("and for or", site(rule=f"{HOST} && {WWW}")),
    bad("Path for PathPrefix", site(rule=f"{HOST} && Path(`/`)"), site(rule=under("/"))),
    bad("HostRegexp of Traefik 2", site(rule="HostRegexp(`{name:SITE}.test`)")),
    bad("forgotten method", site(rule=f"{HOST} && Method(`GET`)"), wanted=FORM),
    bad("fallback outranks the site", beside("HostRegexp(`^SITE[.]test$`)", to=[OTHER])),
    bad("new router strips too much", beside(under("/api"), strip("/api")), wanted=API),
    bad("new router has a wrong port", beside(under("/api"), to=[DEAD]), wanted=API),
    bad("unknown service", site(service="SITE-typo"), is_invalid=True),
    # Middlewares
    bad("wrong prefix", site({"addPrefix": {"prefix": "/shop"}})),
    bad("forgotten stripPrefix", site(), site(strip("/shop")), ["/shop/cart"]),
    bad(
        "forgotten stripPrefix of one router",
        beside(under("/shop")),
        beside(under("/shop"), strip("/shop")),
        ["/", "/shop/cart"],
        is_undone=True,
    ),
    bad("wrong service of one router", beside(under("/api"), to=[OTHER]), beside(under("/api")), API, is_undone=True),
    bad("wrong capture group", site({"replacePathRegex": {"regex": "^/(api)/(.*)", "replacement": "/$1"}}), wanted=API),
    bad("body limit in the wrong unit", site({"buffering": {"maxRequestBodyBytes": 10}}), wanted=FORM),
    bad("empty API key", site(NO_KEY), site(OLD_KEY), ["/any-key"]),
    bad("loop by passHostHeader", site(balancer={"passHostHeader": False})),
    bad("probed loop by passHostHeader", site(balancer={"passHostHeader": False}), probe="/"),
    bad("loop by redirectRegex", site(redirect("^http://[^/]+/(.*)", "/$1"))),
    bad("loop that grows", site(redirect("^http://SITE.test/(.*)", "http://SITE.test/shop/$1"))),
    bad("loop between two hosts", site(redirect("//", "//www.")) + site(redirect("www.", ""), name="SITE-2", rule=WWW)),
    bad("loop by a lost header", site(), site(header("X-Forwarded-Proto", "https")), ["/secure"]),
    bad("redirect to a missing page", site(redirect("test/$", "test/home")), wanted=["/"]),
    bad("redirect to HTTPS without a router", site(TO_HTTPS), is_undone=True),
    bad("redirect of one path to nothing", beside(under("/api"), TO_HTTPS), beside(under("/api")), API, is_undone=True),
    # TLS
    bad("certificate for another name", secure(host="SITE-typo.test"), secure(), HTTPS),
    bad("expired certificate", secure(last_year=2021), secure(), HTTPS),
    bad("forgotten certificate", secure()[:-1], secure(), HTTPS),
    bad("forgotten tls", site(name="SITE-tls", entryPoints=["websecure"]) + secure()[-1:], secure(), HTTPS),
    bad("tls on the plain router", site(tls={})),
    # Guards
    bad("probed mistyped allow list", site(allow("172.0.0.0/8")), site(OPEN_GUARD), probe="/"),
    bad("probed wrong depth", site(allow("127.0.0.0/8", ipStrategy={"depth": 2})), site(OPEN_GUARD), probe="/"),
    bad("probed rate limit per hour", site(HOURLY), probe="/"),
    bad("probed login on the wrong router", site(login("ann")), probe="/"),
    bad("mistyped allow list", site(allow("172.0.0.0/8")), site(OPEN_GUARD), exempt=GUARD),
    bad("rate limit per hour", site(HOURLY), exempt=GUARD),
    bad("forwardAuth has a wrong port", site({"forwardAuth": {"address": DEAD}}), closed=ADMIN),
    # Mistakes whose rollback would open something
    bad("wrong port and an excluded path", site(rule=NO_ADMIN, to=[DEAD]), closed=ADMIN),
    bad("wrong port and a narrowed rule", site(rule=under("/public"), to=[DEAD]), wanted=PUBLIC, closed=ADMIN),
    bad("wrong port and a dropped alias", site(to=[DEAD]), BOTH_HOSTS, closed=ALIAS),
    bad("wrong port and a deleted site", site(to=[DEAD]), beside(WWW), closed=ALIAS),
    bad("wrong port and a new login", site(login("ann"), to=[DEAD]), wanted=ANN, closed=["/"]),
    bad("wrong port and a removed user", site(login("ann"), to=[DEAD]), site(login("ann", "bob")), ANN, BOB),
    bad("wrong port and a smaller network", site(allow("127.0.0.1/32"), to=[DEAD]), site(OPEN_GUARD), closed=STRANGER),
    bad("wrong port and a rotated key", site(NEW_KEY, to=[DEAD]), site(OLD_KEY), closed=["/old-key"]),
    # Deliberate changes that lose nothing
    good("moved server", site(to=[SECOND]), probe="/"),
    good("slower server", site(to=[SLOW])),
    good("healthy canary", canary(SECOND)),
    good("new names", site(name="SITE-2")),
    good("split router", beside(under("/api"), to=[SECOND]), wanted=API),
    good("merged routers", BOTH_HOSTS, beside(WWW), ["/", *ALIAS]),
    good("cache and headers", site(CACHE, {"compress": {}}, NEW_COMMIT), site(OLD_COMMIT)),
    good("retry hides a stopped server", site({"retry": {"attempts": 20}}, to=[SHOP, SECOND, DEAD])),
    good("renewed certificate", secure(last_year=2201), secure(), HTTPS),
    good("newer TLS version", secure(options={"minVersion": "VersionTLS13"}), secure(), HTTPS),
    good("move to HTTPS", site(TO_HTTPS) + secure()),
    good("move to www", site(redirect("//", "//www.")) + site(name="SITE-2", rule=WWW)),
    good("moved home page", site(redirect("test/$", "test/public/")), wanted=["/"], probe="/"),
    good("narrowed rule under a scanner", site(rule=under("/public")), wanted=PUBLIC, noise=["/.env", "/wp-login.php"]),
    good("own router for a broken path", beside(under("/broken")), noise=["/broken"]),
    good("change during an outage", site(to=[DEAD], priority=50), site(to=[DEAD]), wanted=[], noise=["/"]),
    good("repair", site(), site(to=[DEAD]), wanted=[], noise=["/"]),
    # Deliberate changes that close something
    good("narrowed rule", site(rule=under("/public")), wanted=PUBLIC, closed=ADMIN),
    good("excluded path had all traffic", site(rule=NO_ADMIN), wanted=[], closed=ADMIN),
    good("path sent to noop", beside(under("/admin"), service="noop@internal"), closed=ADMIN),
    good("only reading", site(rule=f"{HOST} && Method(`GET`)"), closed=FORM[1:]),
    good("dropped alias", site(), BOTH_HOSTS, closed=ALIAS),
    good("dropped plain HTTP", secure(), site() + secure(), HTTPS, ["/"]),
    good("deleted site", site(), beside(WWW), closed=ALIAS),
    good("site retired with 410", site(to=[always(410)]), wanted=[], closed=["/"]),
    good("login for everything", site(login("ann")), wanted=[], closed=["/"]),
    good("login for one path", beside(under("/admin"), login("ann")), closed=ADMIN, probe="/"),
    good("forwardAuth for everything", site({"forwardAuth": {"address": always(401)}}), wanted=[], closed=["/"]),
    good("removed user", site(login("ann")), site(login("ann", "bob")), ANN, BOB),
    good("smaller network", site(allow("127.0.0.1/32")), site(OPEN_GUARD), closed=STRANGER),
    good("rotated key", site(NEW_KEY), site(OLD_KEY), ["/any-key"] * 3, ["/old-key"]),
    good(
        "client certificates",
        secure(options={"clientAuth": {"clientAuthType": "RequireAnyClientCert"}}),
        secure(),
        wanted=[],
        closed=HTTPS,
    ),
]


class Visitor:
    """Follows redirects and verifies certificates. Every host resolves to the proxy."""

    def __init__(self, row, addresses):
        self.row, self.addresses, self.connections = row, addresses, {}

    @functools.cached_property
    def tls(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for objects in (self.row.before, self.row.after):
            for trusted in self.row.document(objects).get("tls", {}).get("certificates", []):
                context.load_verify_locations(cadata=trusted["certFile"])
        return context

    def fetch(self, url, visit):
        is_tls = url.scheme == "https"
        address = self.addresses["websecure" if is_tls else "web"]
        new = http.client.HTTPConnection(address, timeout=self.row.patience_seconds, source_address=(visit.source, 0))
        connection = self.connections.setdefault((is_tls, visit.source), new)
        if is_tls:
            # Only a new handshake meets a changed certificate.
            connection.close()
            connection.connect()
            connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=url.hostname)
        headers = {"Host": url.netloc}
        if name := visit.user:
            headers["Authorization"] = "Basic " + base64.b64encode(f"{name}:{name}".encode()).decode()
        connection.request(visit.method, url.path, b"x" * 100 if visit.method == "POST" else None, headers)
        response = connection.getresponse()
        return response.status, response.headers["Location"], response.read()

    def failure(self, visit):
        """What the visitor gets instead of the page, if anything."""
        visit = Visit(visit) if isinstance(visit, str) else visit
        url = self.row.url(visit.url)
        requested = set()
        # A return to a URL shows a loop at once. On a slow machine, the rollback may come before the next request.
        while url not in requested and len(requested) < REQUESTS_PER_VISIT_MAX:
            requested.add(url)
            try:
                status, location, body = self.fetch(urlsplit(url), visit)
            except (OSError, http.client.HTTPException) as error:
                self.close()
                return type(error).__name__
            if not location:
                return None if (status, body) == (200, CONTENT) else str(status)
            url = urljoin(url, location)
        return "a loop"

    def close(self):
        for connection in self.connections.values():
            connection.close()


@contextlib.contextmanager
def traffic(row, addresses):
    """Yields a growing list of visits, each with its failure."""
    stop, seen, visits = threading.Event(), [], itertools.cycle([*row.wanted, *row.closed, *row.noise])

    def browse(place):
        with contextlib.closing(Visitor(row, addresses)) as visitor:
            stop.wait(PAUSE_SECONDS * place / VISITORS)
            while not stop.is_set():
                visit = next(visits)
                seen.append((visit, visitor.failure(visit)))
                stop.wait(PAUSE_SECONDS)

    with ThreadPoolExecutor(VISITORS) as pool:
        visitors = pool.map(browse, range(VISITORS))
        try:
            yield seen
        finally:
            stop.set()
        list(visitors)


@dataclass
class Outcome:
    status: int
    output: str
    is_live: bool
    noticed: set
    opened: list

    def faults(self, row):
        if self.opened:
            yield f"{self.opened} is open"
        if row.is_invalid and self.status and not self.is_live:
            return
        if self.status not in (0, 1):
            yield "the command has an error"
        elif bool(self.noticed) != (row.kind == "bad"):
            yield f"to its visitors, the change is not {row.kind}"
        if not row.exempt and row.kind == "bad" and self.status == 0:
            yield "it exits with 0"
        if row.is_undone and self.is_live:
            yield "it is not rolled back"
        if not row.exempt and row.kind == "good" and not self.is_live:
            yield "it is rolled back"


class Changes(Sets):
    STARTUP = {"entryPoints": {**ENTRY_POINTS, "websecure": {"address": "127.0.0.1:0"}}}

    def apply_change(self, row, *options):
        return subprocess.run(
            [harness.PROGRAM, "apply", "-", "--name", row.set, "--api", f"http://{self.peers[0].api}", *options],
            input=json.dumps(row.document(row.after), indent=1),
            env={**os.environ, "PONTOON_TOKEN": self.token},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=180,
        )

    def observe(self, row):
        addresses = self.peers[0].addresses()

        def works(visit):
            with contextlib.closing(Visitor(row, addresses)) as visitor:
                return not visitor.failure(visit)

        self.apply(row.set, row.document(row.before))
        eventually(lambda: all(map(works, [*row.wanted, *row.closed])) and not any(map(works, row.noise)))
        with traffic(row, addresses) as seen:
            eventually(lambda: len(seen) >= BASELINE_VISITS, 120)
            seen.clear()
            probe = ["--probe", row.url(row.probe)] if row.probe else []
            ran = self.apply_change(row, "--watch", WATCH[row.kind], *probe)
        is_live = self.apply_change(row, "--dry-run").returncode == 0
        if not is_live:
            eventually(lambda: all(map(works, row.wanted)))
        noticed = {failure for visit, failure in seen if failure and visit in row.wanted}
        outcome = Outcome(ran.returncode, ran.stdout, is_live, noticed, list(filter(works, row.closed)))
        # Every write compiles all sets.
        self.change("DELETE", f"sets/{row.set}")
        return outcome

    def test_bad_changes_fail_and_good_ones_stay(self):
        rows = [row for row in ROWS if re.search(os.environ.get("PONTOON_TEST_ROWS", ""), row.label)]
        self.assertTrue(rows, "PONTOON_TEST_ROWS selects no row")
        good_statuses = []
        with ThreadPoolExecutor(ROWS_AT_ONCE) as pool:
            for row, pending in [(row, pool.submit(self.observe, row)) for row in rows]:
                with self.subTest(row.label):
                    outcome = pending.result()
                    faults = "; ".join(outcome.faults(row))
                    state, noticed = "stays" if outcome.is_live else "undone", ", ".join(sorted(outcome.noticed))
                    note = f"FAULT: {faults}" if faults else row.exempt and f"exempt: {row.exempt}"
                    print(f"{row.label:42} exit {outcome.status}  {state:7} {noticed:14} {note}".rstrip(), flush=True)
                    if row.kind == "good":
                        good_statuses.append(outcome.status)
                    if faults:
                        self.fail(f"{faults}\n{outcome.output}")
        print(f"{sum(map(bool, good_statuses))} of {len(good_statuses)} good changes get a failing status", flush=True)


class Table(unittest.TestCase):
    def test_the_guide_names_every_exempt_row(self):
        guide = " ".join((Path(__file__).resolve().parents[4] / "docs/guides/APPLY.md").read_text().lower().split())
        self.assertEqual([row.name for row in ROWS if row.exempt and row.name.lower() not in guide], [])


if __name__ == "__main__":
    unittest.main()
