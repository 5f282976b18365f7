"""Mocks of DNS providers, after their API references. A proxy leads the providers' real host names to them."""

import hashlib
import itertools
import json
import re
import socket
import socketserver
import threading
import time
from types import SimpleNamespace
from urllib.parse import parse_qsl, unquote, urlsplit

from egress_proxy import relay
from kit import ca
from kit.web import JSON, Responder

ZONE, KEY = "example.com", "s3cret-key"
# Far below the real limits, so that a few records need several pages.
PAGE = 2


class Rejected(Exception):
    def __init__(self, status, message):
        self.status, self.message = status, message


def check(condition, status, message):
    if not condition:
        raise Rejected(status, message)


def absolute(name):
    return ZONE if name in ("", "@") else f"{name}.{ZONE}"


def relative(name, apex):
    return apex if name == ZONE else name.removesuffix(f".{ZONE}")


def paged(items, call):
    """The page that the call asks for, its number, and the number of pages."""
    page = int(call.query.get("page", 1))
    return items[(page - 1) * PAGE : page * PAGE], page, -(-len(items) // PAGE)


class Tunnel(socketserver.StreamRequestHandler):
    def handle(self):
        while self.rfile.readline().strip():
            pass
        self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
        relay(self.request, socket.create_connection(self.server.target))


class Mock:
    """One zone. A subclass has `code`, `host`, `variables`, `is_authorized` and `route`."""

    sends_retry_after = True
    new_ttl = 60

    def __init__(self, root, records):
        self._ids, self._lock = itertools.count(1), threading.Lock()
        self.stored = []
        for record in records:
            self.add(*record)
        self.calls, self.rejected, self.limited_until = [], 0, 0
        tls = ca.self_signed(root / "provider.pem", root / "provider.key", f"DNS:{self.host}")
        self._servers = [Responder(self._respond, tls=tls), socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel)]
        api, proxy = self._servers
        proxy.target, proxy.daemon_threads = api.server_address, True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        self.environment = {
            **dict.fromkeys(["HTTPS_PROXY", "https_proxy"], f"http://127.0.0.1:{proxy.server_address[1]}"),
            **dict.fromkeys(["NO_PROXY", "no_proxy"], ""),
            "SSL_CERT_FILE": str(root / "provider.pem"),
        }

    def records(self):
        with self._lock:
            return {(it.name, it.type, it.value, it.ttl) for it in self.stored}

    def add(self, name, kind, value, ttl, proxied=False):
        check(all(it.value != value for it in self.find(name, kind)), 400, "the record exists")
        self.stored.append(SimpleNamespace(id=next(self._ids), name=name, type=kind, value=value, ttl=ttl))
        self.stored[-1].proxied = proxied
        return self.stored[-1]

    def find(self, name=None, kind=None):
        return [it for it in self.stored if name in (None, it.name) and kind in (None, it.type)]

    def sets(self, name=None):
        keys = sorted({(it.name, it.type) for it in self.find(name)})
        return [self.find(*key) for key in keys]

    def by_id(self, text):
        found = [it for it in self.stored if str(it.id) == text]
        check(found, 404, "no such record")
        return found[0]

    def _respond(self, call):
        call.query = dict(parse_qsl(urlsplit(call.target).query, keep_blank_values=True))
        call.json = json.loads(call.body or "null")
        with self._lock:
            self.calls.append(call)
            if (left := self.limited_until - time.monotonic()) > 0:
                self.rejected += 1
                retry = [("Retry-After", int(left) + 1)] if self.sends_retry_after else []
                return 429, {"message": "too many requests"}, [*JSON, *retry]
            try:
                check(call.headers["Host"].removesuffix(":443") == self.host, 421, "wrong host")
                check(self.is_authorized(call), 401, "wrong credentials")
                status, body = self.route(f"{call.method} {unquote(call.path)}", call)
            except Rejected as rejected:
                return rejected.status, {"message": rejected.message}, JSON
            return status, b"" if status == 204 else body, JSON

    def is_authorized(self, call):
        return call.headers["Authorization"] == f"Bearer {KEY}"


class Cloudflare(Mock):
    code, host, variables = "cloudflare", "api.cloudflare.com", {"CF_DNS_API_TOKEN": KEY}

    def route(self, line, call):
        def listing(items):
            items, page, pages = paged(items, call)
            return 200, {"success": True, "result": items, "result_info": {"page": page, "total_pages": pages}}

        def shown(it):
            fields = {"name": it.name, "type": it.type, "content": it.value, "ttl": it.ttl, "proxied": it.proxied}
            return {"id": str(it.id), **fields}

        records = "/client/v4/zones/z1/dns_records"
        if line == "GET /client/v4/zones":
            return listing([{"id": "z1", "name": ZONE}] if call.query.get("name", ZONE) == ZONE else [])
        if line == f"GET {records}":
            return listing([shown(it) for it in self.find(call.query.get("name"), call.query.get("type"))])
        if line == f"POST {records}":
            new = call.json
            check(new["ttl"] == 1 or 60 <= new["ttl"] <= 86400, 400, "invalid TTL")
            record = self.add(new["name"], new["type"], new["content"], new["ttl"], new.get("proxied", False))
            return 200, {"success": True, "result": shown(record)}
        check(found := re.fullmatch(f"DELETE {records}/(.*)", line), 404, "no route")
        self.stored.remove(self.by_id(found[1]))
        return 200, {"success": True, "result": {"id": found[1]}}


class DigitalOcean(Mock):
    code, host, variables = "digitalocean", "api.digitalocean.com", {"DO_AUTH_TOKEN": KEY}

    def route(self, line, call):
        def shown(it):
            return {"id": it.id, "type": it.type, "name": relative(it.name, "@"), "data": it.value, "ttl": it.ttl}

        domain = f"/v2/domains/{ZONE}"
        if line == f"GET {domain}":
            return 200, {"domain": {"name": ZONE, "ttl": 1800}}
        if line == f"GET {domain}/records":
            found = self.find(call.query.get("name"), call.query.get("type"))
            items, page, pages = paged(found, call)
            links = {"pages": {"next": f"https://{self.host}{domain}/records?page={page + 1}"}} if page < pages else {}
            return 200, {"domain_records": [shown(it) for it in items], "links": links, "meta": {"total": len(found)}}
        if line == f"POST {domain}/records":
            new = call.json
            check(new["ttl"] >= 30, 422, "invalid TTL")
            record = self.add(absolute(new["name"]), new["type"], new["data"], new["ttl"])
            return 201, {"domain_record": shown(record)}
        check(found := re.fullmatch(f"DELETE {domain}/records/(.*)", line), 404, "no route")
        self.stored.remove(self.by_id(found[1]))
        return 204, None


class Desec(Mock):
    code, host, variables = "desec", "desec.io", {"DESEC_TOKEN": KEY}
    new_ttl = 90

    def is_authorized(self, call):
        return call.headers["Authorization"] == f"Token {KEY}"

    def route(self, line, call):
        def shown(records):
            first = records[0]
            fields = {"domain": ZONE, "subname": relative(first.name, ""), "name": f"{first.name}."}
            return {**fields, "type": first.type, "ttl": first.ttl, "records": [it.value for it in records]}

        domain = f"/api/v1/domains/{ZONE}/"
        if line == f"GET {domain}":
            return 200, {"name": ZONE, "minimum_ttl": self.new_ttl}
        if line == f"GET {domain}rrsets/":
            # A long list is an error unless the client asks for pages.
            check("subname" in call.query or "cursor" in call.query, 400, "pagination required")
            return 200, [shown(it) for it in self.sets(absolute(call.query["subname"]))]
        check(line == f"PATCH {domain}rrsets/", 404, "no route")
        for change in call.json:
            check(change["ttl"] >= self.new_ttl, 400, "the TTL is below the minimum")
            name, kind = absolute(change["subname"]), change["type"]
            self.stored = [it for it in self.stored if (it.name, it.type) != (name, kind)]
            for value in change["records"]:
                self.add(name, kind, value, change["ttl"])
        return 200, []


class Hetzner(Mock):
    """An action takes effect only when it is polled."""

    code, host, variables = "hetzner", "api.hetzner.cloud", {"HETZNER_API_TOKEN": KEY}
    sends_retry_after = False

    def __init__(self, root, records):
        self._actions = {}
        super().__init__(root, records)

    def route(self, line, call):
        def shown(records):
            name, kind = relative(records[0].name, "@"), records[0].type
            values = [{"value": it.value, "comment": ""} for it in records]
            return {"id": f"{name}/{kind}", "name": name, "type": kind, "ttl": records[0].ttl, "records": values}

        zone = f"/v1/zones/{ZONE}"
        if line == f"GET {zone}":
            return 200, {"zone": {"id": 1, "name": ZONE, "ttl": 3600}}
        if line == f"GET {zone}/rrsets":
            # The sets with addresses come last, so that they are on a later page.
            items, page, pages = paged(self.sets(absolute(call.query["name"]))[::-1], call)
            pagination = {"page": page, "next_page": page + 1 if page < pages else None}
            return 200, {"rrsets": [shown(it) for it in items], "meta": {"pagination": pagination}}
        if found := re.fullmatch(r"GET /v1/actions/(\d+)", line):
            self._finish(*self._actions.pop(int(found[1])))
            return 200, {"action": {"id": int(found[1]), "status": "success", "error": None}}
        pattern = f"POST {zone}/rrsets/(.*)/(A|AAAA)/actions/(add|remove)_records"
        check(found := re.fullmatch(pattern, line), 404, "no route")
        name, kind = absolute(found[1]), found[2]
        ttls = {it.ttl for it in self.find(name, kind)}
        check(found[3] == "remove" or ttls <= {call.json.get("ttl")}, 400, "the TTL differs from that of the set")
        self._actions[number := next(self._ids)] = name, kind, found[3], call.json
        return 201, {"action": {"id": number, "status": "running", "error": None}}

    def _finish(self, name, kind, verb, body):
        for value in (it["value"] for it in body["records"]):
            self.stored = [it for it in self.stored if (it.name, it.type, it.value) != (name, kind, value)]
            if verb == "add":
                self.add(name, kind, value, body.get("ttl"))


class Ovh(Mock):
    """Changes are served only after a refresh."""

    code, host = "ovh", "eu.api.ovh.com"
    variables = {"OVH_APPLICATION_KEY": "app", "OVH_APPLICATION_SECRET": KEY, "OVH_CONSUMER_KEY": "consumer"}
    sends_retry_after = False

    def __init__(self, root, records):
        self._served = set(records)
        super().__init__(root, records)

    def records(self):
        return self._served

    def is_authorized(self, call):
        url, sent = f"https://{self.host}{call.target}", call.headers["X-Ovh-Timestamp"] or ""
        digest = hashlib.sha1("+".join([KEY, "consumer", call.method, url, call.body.decode(), sent]).encode())
        return call.path == "/1.0/auth/time" or call.headers["X-Ovh-Signature"] == f"$1${digest.hexdigest()}"

    def route(self, line, call):
        def shown(it):
            fields = {"subDomain": relative(it.name, ""), "fieldType": it.type, "target": it.value, "ttl": it.ttl}
            return {"id": it.id, "zone": ZONE, **fields}

        zone = f"/1.0/domain/zone/{ZONE}"
        if line == "GET /1.0/auth/time":
            return 200, int(time.time())
        if line == f"GET {zone}/soa":
            return 200, {"ttl": 3600}
        if line == f"GET {zone}/record":
            # An empty filter matches every name.
            name = absolute(call.query["subDomain"]) if call.query.get("subDomain") else None
            return 200, [it.id for it in self.find(name, call.query.get("fieldType"))]
        if line == f"POST {zone}/record":
            new = call.json
            return 200, shown(self.add(absolute(new["subDomain"]), new["fieldType"], new["target"], new["ttl"]))
        if line == f"POST {zone}/refresh":
            self._served = {(it.name, it.type, it.value, it.ttl) for it in self.stored}
            return 200, None
        check(found := re.fullmatch(f"(GET|DELETE) {zone}/record/(.*)", line), 404, "no route")
        record = self.by_id(found[2])
        if found[1] == "GET":
            return 200, shown(record)
        self.stored.remove(record)
        return 200, None
