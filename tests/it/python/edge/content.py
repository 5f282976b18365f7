"""The services `files` and `respond`, and the small middlewares and options."""

import email
import gzip
import hashlib
import http.client
import os
import random
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
from pathlib import Path

from kit.needs import needs
from support import APP, ENTRY_POINTS, PAGE, Case, Server, app, eventually


class Files(Case):
    def site(self, files, *middlewares, **options):
        root = Path(tempfile.mkdtemp(dir=self.root)) / "site"
        for name, content in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(content)
        self.route(*middlewares, service={"files": {"root": str(root), **options}})
        return root

    def test_nothing_outside_the_root_and_no_dotfile_is_served(self):
        root = self.site(
            {
                "a.txt": b"a",
                ".env": b"secret",
                ".git/config": b"secret",
                "d/.x": b"secret",
                "d/b.txt": b"b",
                ".well-known/s.txt": b"s",
                "../outside": b"secret",
                "../site2/x": b"secret",
            }
        )
        links = {
            "out": "../outside",
            "abs": root.parent / "outside",
            "up": "..",
            "env": ".env",
            "git": ".git",
            "in": "d/b.txt",
            "loop": "loop",
            "two": "../site2",
        }
        for name, target in links.items():
            (root / name).symlink_to(target)
        os.mkfifo(root / "pipe")
        hidden = (
            "/.env /%2eenv /.git/config /d/.x /../outside /%2e%2e/outside /d/..%2f..%2foutside /d%2fb.txt /out "
            "/abs /up/outside /env /git/config /loop /pipe /two/x /a.txt%00 /a.txt/ /d/ /d /..\\outside "
        )
        for target in [*hidden.split(), "/" + "n" * 5000] * 2:
            response = self.get(target)
            self.assertIn(response.status, (400, 404), target)
        self.assertEqual(
            [self.get(target).body for target in ["/a.txt", "/in", "/.well-known/s.txt", "/d//b.txt"]],
            [b"a", b"b", b"s", b"b"],
        )
        response = self.get("/a.txt", method="POST")
        self.assertEqual((response.status, response.headers["Allow"]), (405, "GET, HEAD"))

    def test_only_the_file_provider_names_directories_and_sockets(self):
        for service in [{"files": {"root": "/etc"}}, {"loadBalancer": {"servers": [{"url": "unix:/run/docker.sock"}]}}]:
            self.refused("only the file provider", service)

    def test_every_size_has_ranges_conditions_and_a_tag_of_its_content(self):
        contents = {f"{size}.bin": random.Random(size).randbytes(size) for size in (1000, 300_000, 1 << 20, 17 << 20)}
        self.site({**contents, "empty": b""})
        self.assertEqual((self.get("/empty").status, self.get("/empty").body), (200, b""))
        for name, content in contents.items():

            def get(name=name, **headers):
                return self.get(f"/{name}", headers={key.replace("_", "-"): value for key, value in headers.items()})

            whole, tag = get(), f'"{hashlib.sha256(content).hexdigest()[:32]}"'
            self.assertTrue(whole.body == content == get().body, name)
            if len(content) <= 1 << 20:
                self.assertEqual(whole.headers["ETag"], tag)
            eventually(lambda get=get, tag=tag: get(Range="bytes=0-0").headers["ETag"] == tag)
            head = self.get(f"/{name}", method="HEAD")
            self.assertEqual((head.headers["Content-Length"], head.body), (str(len(content)), b""))
            part = get(Range="bytes=10-", If_Range=tag)
            self.assertTrue(
                (part.status, part.headers["Content-Range"], part.body)
                == (206, f"bytes 10-{len(content) - 1}/{len(content)}", content[10:])
            )
            parts = get(Range="bytes=0-4,-3")
            message = email.message_from_bytes(
                f"Content-Type: {parts.headers['Content-Type']}\r\n\r\n".encode() + parts.body
            )
            self.assertEqual(
                [part["Content-Range"].split()[1].split("/")[0] for part in message.get_payload()],
                ["0-4", f"{len(content) - 3}-{len(content) - 1}"],
            )
            self.assertIn(b"\r\n\r\n" + content[-3:] + b"\r\n--", parts.body)
            date = whole.headers["Last-Modified"]
            conditions = [
                get(If_None_Match=f'"x", W/{tag}'),
                get(If_Modified_Since=date),
                get(If_None_Match='"x"', If_Modified_Since=date),
                get(If_Match='"x"'),
                get(Range="bytes=99999999-"),
                get(Range="bytes=0-1", If_Range='"x"'),
            ]
            self.assertEqual([response.status for response in conditions], [304, 304, 200, 412, 416, 200], name)

    def test_a_change_shows_at_once_and_so_does_a_swapped_root(self):
        root = self.site({"index.html": b"0"})
        for number in range(1, 10):
            time.sleep(0.03 * (number % 2))
            self.get()
            (root / "index.html").write_text(str(number))
            self.assertEqual(self.get().body, b"%d" % number)
        root.rename(root.parent / "old")
        self.assertEqual(self.get().status, 404)
        root.symlink_to("old")
        self.assertEqual(self.get().body, b"9")

    def test_a_single_page_application_behind_a_prefix(self):
        files = {
            "index.html": b"app",
            "docs/index.html": b"docs",
            "a b é.js": b"js",
            "a b é.js.gz": gzip.compress(b"js"),
            "a b é.js.br": b"br",
        }
        self.site(files, {"stripPrefix": {"prefixes": ["/app"]}}, fallback="/index.html", precompressed=True)
        self.assertEqual(
            [self.get(target).body for target in ["/app/", "/app/users/7", "/app/docs/"]], [b"app", b"app", b"docs"]
        )
        self.assertEqual(self.get("/app/docs?x=1").headers["Location"], "./docs/?x=1")
        self.assertEqual(self.get("/app/.env").status, 404)
        accepted = ["identity", "gzip", "gzip, br", "br;q=0.5, gzip", "br;q=0, zstd"]
        responses = [self.get("/app/a%20b%20%C3%A9.js", headers={"Accept-Encoding": value}) for value in accepted]
        self.assertEqual(
            [response.headers["Content-Encoding"] for response in responses], [None, "gzip", "br", "gzip", None]
        )
        self.assertEqual(len({response.headers["ETag"] for response in responses}), 3)
        self.assertEqual(
            {(response.headers["Content-Type"], response.headers["Vary"]) for response in responses},
            {("text/javascript; charset=utf-8", "Accept-Encoding")},
        )

    def test_a_large_file_is_hashed_later_and_its_first_tag_still_resumes(self):
        root, earlier = self.site({"a": b""}), []
        # Two deployments with equal size and date.
        for content in [b"1" * (2 << 20), b"2" * (2 << 20)]:
            (root / "a").write_bytes(content)
            os.utime(root / "a", (1_700_000_000, 1_700_000_000))
            first = self.get("/a", method="HEAD").headers["ETag"]
            final = f'"{hashlib.sha256(content).hexdigest()[:32]}"'
            self.assertNotEqual(first, final)
            eventually(lambda final=final: self.get("/a", method="HEAD").headers["ETag"] == final)
            for tag in [first, final]:
                for name, status in [("If-Range", 206), ("If-Match", 206), ("If-None-Match", 304)]:
                    response = self.get("/a", headers={name: tag, "Range": "bytes=5-6"})
                    self.assertEqual((response.status, response.headers["ETag"]), (status, tag))
            for tag in earlier:
                self.assertEqual(self.get("/a", headers={"If-Range": tag, "Range": "bytes=5-6"}).status, 200)
            earlier = [first, final]

    def begin_download(self, path):
        connection = self.enterContext(socket.socket())
        connection.settimeout(30)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        host, port = self.peers[0].web.split(":")
        connection.connect((host, int(port)))
        connection.sendall(f"GET /{path.name} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        response = self.enterContext(http.client.HTTPResponse(connection))
        response.begin()
        self.assertEqual(response.status, 200)
        return response

    def test_slow_readers_hold_no_copy_of_their_files(self):
        def resident_kib():
            return int(Path(f"/proc/{self.peers[0].process.pid}/status").read_text().split("RssAnon:")[1].split()[0])

        root = self.site(dict.fromkeys("abcdefgh", b""))
        before = resident_kib()
        for path in root.iterdir():
            os.truncate(path, 12 << 20)
            self.begin_download(path)
        self.assertLess(resident_kib() - before, 40 << 10)

    def test_a_download_survives_a_rename_or_an_append_and_never_mixes_contents(self):
        old = b"1" * (16 << 20)
        root = self.site({"renamed": old, "appended": old, "overwritten": old, "next": b"2"})
        downloads = [self.begin_download(root / name) for name in ["renamed", "appended", "overwritten"]]
        (root / "next").rename(root / "renamed")
        with open(root / "appended", "ab") as file:
            file.write(b"2")
        (root / "overwritten").write_bytes(b"2" * (len(old) + 1))
        self.assertTrue(downloads[0].read() == old == downloads[1].read())
        self.assertRaises((http.client.IncompleteRead, ConnectionError), downloads[2].read)

    def test_browsers_get_no_reason_to_keep_an_old_build(self):
        root = self.site({"index.html": b"page", "d/index.html": b"page", "a.js": b"js"})
        seen = [self.get(target).headers["Cache-Control"] for target in ["/", "/index.html", "/d/", "/a.js"]]
        self.assertEqual(seen, ["no-cache"] * 3 + [None])
        for date in [0, 1, 315_532_801, 499_162_500, 946_684_800]:
            os.utime(root / "a.js", (date, date))
            response = self.get("/a.js", headers={"If-Modified-Since": "Sat, 01 Jan 2000 00:00:00 GMT"})
            self.assertEqual((response.status, response.headers["Last-Modified"]), (200, None))

    def test_a_directory_gets_its_slash_once_behind_every_rewrite(self):
        files, strip = {"index.html": b"page", "d/index.html": b"page"}, {"stripPrefix": {"prefixes": ["/app"]}}
        for chain in [
            [strip],
            [{"plugin": {"httpCache": {"defaultTtl": "1m"}}}, strip],
            [{"stripPrefixRegex": {"regex": ["/[a-z]+"]}}],
            [strip, {"addPrefix": {"prefix": "/d"}}],
            [{"replacePath": {"path": "/d"}}],
            [{"replacePath": {"path": "/app"}}, strip],
            [{"replacePathRegex": {"regex": "^/app.*", "replacement": "/d"}}],
        ]:
            root = self.site(files, *chain)
            self.assertEqual(self.get("/app/?x=1").body, b"page", chain)
            self.assertEqual(self.get("/app?x=1").headers["Location"], "./app/?x=1", chain)
        errors, pages = {"errors": {"status": ["500"], "service": "pages"}}, {"files": {"root": str(root)}}
        self.route(strip, errors, service={"respond": {"status": 500}}, services={"pages": pages})
        self.assertEqual(self.get("/app").body, b"page")

    def test_extensions_are_tried_and_a_page_replaces_no_asset(self):
        files = {"index.html": b"app", "about.html": b"about", "about/v1.2.htm": b"1.2", "none.png": b"none"}
        self.site(files, extensions=["html", ".htm"], fallback="index.html")
        seen = [self.get(target).body for target in ["/about", "/about/v1.2", "/users/ann@example.com"]]
        self.assertEqual(seen, [b"about", b"1.2", b"app"])
        self.assertEqual([self.get(target).status for target in ["/a.js", "/d/a.css", "/a.PNG"]], [404] * 3)
        self.assertEqual(self.get("/view/a.js", headers={"Accept": "text/html,*/*"}).body, b"app")
        self.site(files, fallback="none.png")
        self.assertEqual([self.get(target).body for target in ["/a.png", "/about"]], [b"none"] * 2)
        self.site(files, fallback="absent.html")
        self.assertIn("`absent.html` is not a file", self.errors("services", "main@file"))
        for extension in ["a/b", "*.html"]:
            self.site(files, extensions=[extension])
            self.assertIn(f"`{extension}` is not an extension", self.errors("services", "main@file"))

    def test_links_lead_only_into_allowed_directories(self):
        root = self.site({"a": b"", "../shared/a": b"a", "../shared/.env": b"secret", "../shared2/a": b"secret"})
        for name, target in {"uploads": "../shared", "env": "../shared/.env", "other": "../shared2"}.items():
            (root / name).symlink_to(target)
        self.route(service={"files": {"root": str(root), "allowedLinkTargets": [str(root.parent / "shared")]}})
        self.assertEqual([self.get(target).status for target in ["/env", "/other/a", "/uploads/a"]], [404, 404, 200])
        # The file is in memory now.
        self.route(service={"files": {"root": str(root)}})
        self.assertEqual([self.get("/uploads/a").status for _ in range(2)], [404] * 2)

    def test_an_error_page_keeps_what_the_client_must_know(self):
        errors = {"errors": {"status": ["400-599"], "service": "page"}}
        page = {"page": {"respond": {"body": "page", "headers": {"Cache-Control": "max-age=600"}}}}

        def headers(status, *names):
            response = self.get()
            self.assertEqual((response.status, response.body), (status, b"page"))
            return [", ".join(response.headers.get_all(name, [])) for name in names]

        self.route(errors, {"basicAuth": {"users": ["a:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M="]}}, services=page)
        self.assertRegex(headers(401, "WWW-Authenticate")[0], "^Basic ")
        self.route(errors, {"rateLimit": {"average": 1, "period": "1h", "responseHeaders": True}}, services=page)
        self.get()
        self.assertNotIn("", headers(429, "Retry-After", "RateLimit", "RateLimit-Policy"))
        self.route(errors, services=page)
        self.command("maintenance", "on", "all")
        self.addCleanup(self.command, "maintenance", "off", "all")
        self.assertEqual(headers(503, "Retry-After", "Cache-Control"), ["60", "no-store"])

    def test_errors_and_failover_use_both_services(self):
        root = self.site({"500.html": b"<p>sorry"})
        self.route(
            {"errors": {"status": ["500"], "service": "pages", "query": "/{status}.html"}},
            services={"pages": {"files": {"root": str(root)}}},
        )
        response = self.get("/status/500", method="POST", headers={"If-None-Match": "*", "Range": "bytes=0-1"})
        self.assertEqual((response.status, response.body), (500, b"<p>sorry"))
        down = {
            "loadBalancer": {"servers": [{"url": app.url}], "healthCheck": {"path": "/status/500", "interval": "50ms"}}
        }
        fixed = {"respond": {"status": 503, "body": '{"up": false}', "headers": {"Retry-After": "5"}}}
        self.route(
            service={"failover": {"service": "down", "fallback": "fixed"}}, services={"down": down, "fixed": fixed}
        )
        # A request at the moment of the change could get the 503 of the first service.
        eventually(lambda: "DOWN" in self.api("GET", "http/services/down@file").json["serverStatus"].values())
        response = self.get()
        self.assertEqual((response.status, response.json, response.headers["Retry-After"]), (503, {"up": False}, "5"))
        with self.stream("/", {}) as (send, read_until):
            read_until(b"false}")
            send(b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n")
            self.assertEqual(read_until(b"false}").count(b"HTTP/1.1 503"), 2)


class Small(Case):
    STARTUP = {"entryPoints": {**ENTRY_POINTS, "secure": {"address": "127.0.0.1:0"}}, "accessLog": {"format": "json"}}

    def test_a_deny_list_sees_the_client_behind_a_trusted_proxy_only(self):
        self.route({"ipDenyList": {"sourceRange": ["203.0.113.0/24", "127.0.0.9"]}})
        seen = [
            self.get("/", "203.0.113.9"),
            self.get("/", "192.0.2.1"),
            self.get("/", "192.0.2.1", source="127.0.0.9"),
            self.get("/", "203.0.113.9", source="127.0.0.8"),
        ]
        self.assertEqual([response.status for response in seen], [403, 200, 403, 200])

    def test_one_request_id_reaches_server_client_and_log(self):
        self.route({"requestId": {}})
        response = self.get(headers={"X-Request-Id": "mine", "X_Request_Id": "alias"})
        given = response.headers["X-Request-Id"]
        self.assertRegex(given, "^[0-9a-f-]{36}$")
        self.assertEqual([value for name, value in response.json["headers"].items() if "request" in name], [given])
        eventually(lambda: f'"RequestId":"{given}"' in self.peers[0].log())
        self.route({"requestId": {"keep": True, "header": "X-Trace"}})
        self.assertEqual(self.get(headers={"X-Trace": "a-1"}).headers["X-Trace"], "a-1")
        self.assertEqual(len(self.get(headers={"X-Trace": "<script>"}).headers["X-Trace"]), 36)
        self.assert_streams()

    def test_variables_are_replaced_only_on_request(self):
        headers = {
            "customRequestHeaders": {
                "X-A": "$remote_addr ${host}$$5 $http_x_a",
                "X-B": "$arg_none",
                "X-Id": "$request_id",
            },
            "customResponseHeaders": {"X-Id": "$request_id"},
        }
        self.route({"headers": headers})
        self.assertEqual(self.get().json["headers"]["x-a"], headers["customRequestHeaders"]["X-A"])
        self.route({"headers": {**headers, "variables": True}})
        response = self.get("/", "203.0.113.9", {"X-A": "$host", "X-B": "forged"})
        seen = response.json["headers"]
        self.assertEqual(
            (seen["x-a"], seen.get("x-b"), seen["x-id"]),
            ("203.0.113.9 app.test$5 $host", None, response.headers["X-Id"]),
        )
        (name,) = self.route({"headers": {"variables": True, "customRequestHeaders": {"X-A": "$remote_adr"}}})
        self.assertIn("unknown variable `$remote_adr`", self.errors("middlewares", name))

    def test_bodies_are_rewritten_while_they_stream(self):
        self.route(
            {
                "rewriteBody": {
                    "rewrites": [
                        {"regex": "w(or)ld", "replacement": "m${1}e"},
                        {"regex": "more", "replacement": "moon"},
                    ]
                }
            }
        )
        response = self.get("/page", headers={"Accept-Encoding": "gzip, br"})
        self.assertEqual((response.body, response.headers["ETag"]), (PAGE.replace(b"world", b"moon"), 'W/"1"'))
        self.assertEqual(self.get("/page?type=image/png").body, PAGE)
        self.assertEqual(self.get("/page", method="HEAD").headers["Content-Length"], None)
        self.assert_streams(second=b"moon")

    def test_a_unix_socket_is_served_and_probed(self):
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(self.root / "app.sock"))
        listener.listen()
        self.addCleanup(listener.close)

        def relay():
            while True:
                connection, _ = listener.accept()
                with connection, socket.create_connection(app.server_address) as server:
                    server.sendall(connection.recv(65536).replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
                    connection.sendall(server.makefile("rb").read().replace(b"\r\n", b"\r\nConnection: close\r\n", 1))

        threading.Thread(target=relay, daemon=True).start()
        servers = [{"url": f"unix://{self.root}/app.sock"}, {"url": f"unix:{self.root}/missing.sock"}]
        self.route(
            service={"loadBalancer": {"servers": servers, "healthCheck": {"path": "/probe", "interval": "100ms"}}}
        )
        eventually(
            lambda: list(self.api("GET", "http/services/main@file").json["serverStatus"].values()).count("DOWN") == 1
        )
        self.assertEqual([self.get("/x").json["headers"]["host"] for _ in range(4)], ["app.test"] * 4)
        eventually(lambda: any(call.path == "/probe" for call in app.calls))

    def test_rise_and_fall_need_consecutive_probes(self):
        script, states = [500, 500, 200, 500, 500, 500, 200, 500, 200, 200, 200], []

        def probe(_):
            # A server's probes do not overlap, so the previous one has been counted.
            if len(states) < len(script):
                states.append("".join(self.api("GET", "http/services/main@file").json.get("serverStatus", {}).values()))
            return script[len(states) - 1], b"", []

        check = {"interval": "300ms", "path": "/", "rise": 2, "fall": 3}
        self.route(service={"loadBalancer": {"servers": [{"url": Server(probe).url}], "healthCheck": check}})
        eventually(lambda: len(states) == len(script))
        self.assertEqual(states[1:], ["UP"] * 5 + ["DOWN"] * 4 + ["UP"])

    def test_a_rate_limit_announces_itself_and_spares_exempt_clients(self):
        self.route(
            {
                "rateLimit": {
                    "average": 1,
                    "period": "1m",
                    "burst": 2,
                    "responseHeaders": True,
                    "exempt": ["203.0.113.0/24"],
                }
            }
        )
        self.assertEqual(
            {
                (response.status, response.headers["RateLimit"])
                for response in [self.get("/", "203.0.113.9") for _ in range(5)]
            },
            {(200, None)},
        )
        responses = [self.get() for _ in range(3)]
        self.assertEqual(
            [(response.status, response.headers["RateLimit-Remaining"]) for response in responses],
            [(200, "1"), (200, "0"), (429, "0")],
        )
        self.assertEqual(
            (responses[0].headers["RateLimit-Policy"], responses[0].headers["RateLimit"]),
            ('"default";q=2;w=120', '"default";r=1;t=60'),
        )

    @needs("openssl")
    def test_a_revoked_certificate_is_rejected_also_with_a_session_ticket(self):
        def openssl(line):
            subprocess.run(["openssl", *line.split()], cwd=self.root, check=True, capture_output=True)

        (self.root / "index").touch()
        (self.root / "ca.cnf").write_text(
            "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncertificate=ca.pem\n"
            "private_key=ca.key\ndefault_md=sha256\ndefault_crl_days=1\n"
        )
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        openssl(f"req -x509 {key} -subj /CN=ca -keyout ca.key -out ca.pem")
        contexts = {}
        # `openssl x509 -req` makes version 1, and `openssl req -CA` version 3.
        openssl(f"req {key} -subj /CN=old -keyout old.key -out old.csr")
        openssl("x509 -req -in old.csr -CA ca.pem -CAkey ca.key -out old.pem")
        for name in ["lost", "kept"]:
            signed = "-addext basicConstraints=CA:false -CA ca.pem -CAkey ca.key"
            openssl(f"req {key} -subj /CN={name} {signed} -keyout {name}.key -out {name}.pem")
        for name in ["old", "lost", "kept"]:
            contexts[name] = context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.load_cert_chain(self.root / f"{name}.pem", self.root / f"{name}.key")
        host, port = dict(line.split() for line in (self.peers[0].home / "ready").read_text().splitlines())[
            "secure"
        ].split(":")
        sessions = {}

        def passes(name):
            try:
                with contexts[name].wrap_socket(
                    socket.create_connection((host, port)), server_hostname="app.test", session=sessions.get(name)
                ) as connection:
                    connection.sendall(b"GET / HTTP/1.1\r\nHost: app.test\r\n\r\n")
                    response = http.client.HTTPResponse(connection)
                    response.begin()
                    sessions[name] = connection.session
                    return response.status == 200
            except OSError:
                return False

        openssl("ca -config ca.cnf -gencrl -out crl.pem")
        auth = {"caFiles": [str(self.root / "ca.pem")], "crlFiles": [str(self.root / "crl.pem")]}
        http_part = {
            "routers": {"all": {"rule": "Host(`app.test`)", "service": "s", "tls": {"options": "checked"}}},
            "services": {"s": APP},
        }
        self.write(http_part, tls={"options": {"checked": {"clientAuth": auth}}})
        self.assertEqual([passes(name) for name in contexts], [True] * 3)
        for line in ["-revoke old.pem", "-revoke lost.pem", "-gencrl -out next.pem"]:
            openssl(f"ca -config ca.cnf {line}")
        (self.root / "next.pem").rename(self.root / "crl.pem")
        eventually(lambda: not passes("lost"))
        self.assertEqual([passes(name) for name in contexts], [False, False, True])
        self.write(http_part, tls={"options": {"checked": {"clientAuth": {**auth, "crlFiles": ["missing.pem"]}}}})
        self.assertFalse(passes("lost"))
        self.problem("missing.pem")


if __name__ == "__main__":
    unittest.main()
