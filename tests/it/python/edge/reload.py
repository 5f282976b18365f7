"""`pontoon reload`, with each kind of startup option. HTTP/2 and HTTP/3 are in `startup_reload.rs`."""

import contextlib
import copy
import hashlib
import http.client
import json
import os
import random
import re
import socket
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kit import harness
from support import APP, Case, Server, app, eventually, proceed, request

WEBSOCKET = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a2V5"}
# Fixed ports on this address belong to this test alone.
HOST = f"127.{random.randrange(64, 128)}.{random.randrange(255)}.{random.randrange(1, 255)}"
FIRST, SECOND = f"{HOST}:7401", f"{HOST}:7402"
EVERYTHING = {"rule": "PathPrefix(`/`)", "service": "main"}


def merged(base, patch):
    """None deletes a key."""
    if not isinstance(patch, dict) or not isinstance(base, dict):
        return copy.deepcopy(patch)
    both = {**base, **{key: merged(base.get(key), value) for key, value in patch.items()}}
    return {key: value for key, value in both.items() if value is not None}


def pair(address):
    host, port = address.split(":")
    return host, int(port)


def accepts(address):
    with socket.socket() as probe:
        return probe.connect_ex(pair(address)) == 0


def is_free_for_udp(address):
    with socket.socket(type=socket.SOCK_DGRAM) as probe, contextlib.suppress(OSError):
        probe.bind(pair(address))
        return True


class Reloads(Case):
    ENVIRONMENT = {"OTEL_BSP_SCHEDULE_DELAY": "50", "OTEL_BLRP_SCHEDULE_DELAY": "50"}

    def setUp(self):
        self.peer = self.peers[0]
        self.file = self.peer.home / "pontoon.yml"
        self.site()

    def site(self, routers=(), middlewares=None, **more):
        http = {"routers": {"all": EVERYTHING, **dict(routers)}, "services": {"main": APP}}
        self.write({**http, **({"middlewares": middlewares} if middlewares else {})}, **more)

    def edit(self, peer=0, **sections):
        file = self.peers[peer].home / "pontoon.yml"
        file.write_text(json.dumps(merged(json.loads(file.read_text()), sections)))

    def run_reload(self, *flags, status=0):
        command = [harness.PROGRAM, "reload", "--pid", str(self.peer.process.pid), *flags]
        ran = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual(ran.returncode, status, ran.stdout + ran.stderr + self.peer.log())
        return ran.stdout + ran.stderr

    def reload(self, *flags, **sections):
        self.edit(**sections)
        return self.run_reload(*flags)

    def kinds(self):
        return set(re.findall(r"startup_\w+|restart_needed", self.api("GET", "problems").raw.decode()))

    def metric(self, pattern):
        found = re.findall(rf"^{pattern}.* (\S+)$", request(self.peer.api, "/metrics").body.decode(), re.M)
        return sum(map(float, found))

    def keep_alive(self, address, preamble=b""):
        """Returns a function that sends a request on one connection, and returns the status and the server's view."""
        connection = self.enterContext(contextlib.closing(http.client.HTTPConnection(address, timeout=30)))
        connection.connect()
        connection.auto_open = False
        connection.send(preamble)

        def get(headers=(), target="/"):
            connection.request("GET", target, headers=dict(headers))
            response = connection.getresponse()
            body = response.read()
            return json.loads(body)["headers"] if response.status == 200 else response.status

        get()
        return get

    @contextlib.contextmanager
    def traffic(self, address):
        stop = threading.Event()

        def send():
            statuses = {request(address).status}
            while not stop.wait(0.002):
                statuses.add(request(address).status)
            return statuses

        with ThreadPoolExecutor(1) as pool:
            statuses = pool.submit(send)
            try:
                yield
            finally:
                stop.set()
            self.assertEqual(statuses.result(), {200})


class One(Reloads):
    def test_ports_open_move_and_close_under_open_connections(self):
        send, read_socket = self.enterContext(self.stream("/socket", WEBSOCKET))
        _, read_events = self.enterContext(self.stream("/events", {}))
        read_socket(b"\r\n\r\n")
        read_events(b"data: one")
        with self.traffic(self.peer.web):
            self.assertIn("applied entryPoints.one", self.reload(entryPoints={"one": {"address": FIRST}}))
        get = self.keep_alive(FIRST)
        with self.traffic(FIRST):
            self.reload(entryPoints={"one": None, "two": {"address": FIRST}, "three": {"address": SECOND}})
            self.reload(entryPoints={"two": {"address": SECOND}, "three": {"address": FIRST}})
        self.assertIn("host", get())
        names = [one["name"] for one in self.api("GET", "entrypoints").json]
        self.assertEqual(names, ["three", "traefik", "two", "web"])
        self.reload(entryPoints={"web": None, "two": None, "three": {"address": f"{FIRST}/tcp"}})
        self.assertEqual((request(FIRST).status, accepts(SECOND)), (200, False))
        send(b"\x81\x85\0\0\0\0hello")
        read_socket(b"hello")
        proceed.release()
        read_events(b"ld\n\n")

    def test_a_router_that_loses_its_entry_point_is_named(self):
        self.assertNotIn("disabled", self.reload(entryPoints={"one": {"address": FIRST}}))
        self.site({"bound": {**EVERYTHING, "entryPoints": ["one"], "priority": 99}})
        output = self.reload(entryPoints={"one": None, "two": {"address": SECOND}})
        self.assertRegex(output, r"the router bound@\w+ is now disabled")

    def test_tcp_and_udp_sessions_outlast_their_entry_points(self):
        server, client, other = (self.enterContext(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(3))
        server.bind(pair(SECOND))
        server.settimeout(30)

        def section(address, **router):
            service = {"loadBalancer": {"servers": [{"address": address}]}}
            return {"routers": {"r": {"service": "s", **router}}, "services": {"s": service}}

        self.site(tcp=section(app.host, rule="HostSNI(`*`)", entryPoints=["raw"]), udp=section(SECOND))
        self.reload(
            entryPoints={"raw": {"address": FIRST}, "dns": {"address": f"{FIRST}/udp", "udp": {"timeout": "1h"}}}
        )
        get = self.keep_alive(FIRST)
        client.sendto(b"first", pair(FIRST))
        _, session = server.recvfrom(16)
        self.reload(entryPoints={"raw": None, "dns": {"address": f"{HOST}:7403/udp"}})
        self.assertNotIn("x-forwarded-for", get())
        other.sendto(b"too late", pair(FIRST))
        client.sendto(b"second", pair(FIRST))
        self.assertEqual(server.recvfrom(16), (b"second", session))
        self.reload(entryPoints={"dns": {"address": f"{FIRST}/udp"}})
        self.assertTrue(is_free_for_udp(f"{HOST}:7403"))
        other.sendto(b"again", pair(FIRST))
        self.assertEqual(server.recv(16), b"again")

    def test_open_connections_follow_tightened_settings(self):
        self.reload(entryPoints={"web": {"proxyProtocol": {"trustedIPs": ["127.0.0.1"]}}})
        direct, forged = self.keep_alive(self.peer.web), {"X-Forwarded-For": "192.0.2.1"}
        proxied = self.keep_alive(self.peer.web, b"PROXY TCP4 192.0.2.2 192.0.2.3 1000 80\r\n")
        self.reload(ping={})
        self.assertEqual(direct(forged)["x-forwarded-for"], "192.0.2.1, 127.0.0.1")
        self.assertEqual(proxied()["x-forwarded-for"], "192.0.2.2")
        self.fails("127.0.0.1", "ban", "add", "127.0.0.1")
        self.reload(entryPoints={"web": {"forwardedHeaders": None, "proxyProtocol": {"trustedIPs": ["10.0.0.1"]}}})
        self.assertEqual([get(forged)["x-forwarded-for"] for get in (direct, proxied)], ["127.0.0.1"] * 2)
        self.command("ban", "add", "127.0.0.1")
        self.site(middlewares={"closed": {"ipAllowList": {"sourceRange": ["10.0.0.1"]}}})
        self.reload(entryPoints={"web": {"http": {"maxHeaderBytes": 1000, "middlewares": ["closed@file"]}}})
        self.assertEqual((direct(), direct({"X-Large": "x" * 9000})), (403, 431))

    def test_timeouts_toward_clients_and_servers(self):
        silent = self.enterContext(socket.create_server(pair(FIRST)))
        self.route(service={"loadBalancer": {"servers": [{"url": f"http://{FIRST}"}]}})
        self.reload(serversTransport={"forwardingTimeouts": {"responseHeaderTimeout": "50ms"}})
        self.assertEqual(self.get().status, 504)
        silent.close()
        self.reload(entryPoints={"web": {"transport": {"respondingTimeouts": {"readTimeout": "50ms"}}}})
        with socket.create_connection(pair(self.peer.web), timeout=30) as idle:
            self.assertEqual(idle.recv(1), b"")

    def test_a_failure_changes_nothing_but_reopens_the_logs(self):
        self.reload(accessLog={"filePath": "access.log"})
        good, log = self.file.read_text(), self.peer.home / "access.log"
        self.enterContext(socket.create_server(pair(SECOND)))
        self.enterContext(socket.socket(type=socket.SOCK_DGRAM)).bind(pair(FIRST))
        acme = {"caServer": f"https://{FIRST}/dir", "storage": "log/acme.json", "tlsChallenge": {}}
        for words, sections in [
            ("another program listens", {"entryPoints": {"two": {"address": SECOND}}}),
            ("cannot listen", {"entryPoints": {"two": {"address": FIRST}}}),
            ("cannot receive on UDP", {"entryPoints": {"one": {"http3": {}}}}),
            ("nonsense", {"entryPoints": {"web": {"forwardedHeaders": {"trustedIPs": ["nonsense"]}}}}),
            ("adress", {"entryPoints": {"web": {"adress": FIRST}}}),
            ("log.filePath", {"log": {"filePath": "log/below-a-file"}}),
            ("accessLog.filePath", {"accessLog": {"filePath": "log/below-a-file"}}),
            ("headerLabels", {"metrics": {"prometheus": {"headerLabels": {"code": "X"}}}}),
            ("api.tokenFile", {"api": {"tokenFile": "missing"}}),
            ("rootCAs", {"serversTransport": {"rootCAs": ["missing.pem"]}}),
            ("missing.pem", {"providers": {"http": {"endpoint": f"https://{FIRST}", "tls": {"ca": "missing.pem"}}}}),
            ("acme.storage", {"certificatesResolvers": {"ca": {"acme": acme}}}),
            ("plan.maxDepth", {"plan": {"maxDepth": 0}}),
        ]:
            with self.subTest(words):
                self.file.write_text(good)
                self.edit(entryPoints={"one": {"address": FIRST}}, ping={}, log={"level": "DEBUG"})
                self.edit(**sections)
                log.unlink()
                self.assertRegex(self.run_reload(status=1), f"nothing was changed.*{words}")
                eventually(log.exists)
                self.assertEqual((self.get().status, accepts(FIRST)), (200, False))
                self.assertEqual(self.api("GET", "http/routers/ping@internal").status, 404)
        self.assertNotIn("DEBUG", self.peer.log())

    def test_a_changed_invalid_or_missing_file_is_a_problem(self):
        good = self.file.read_text()
        self.edit(ping={}, httpCache={"directory": "cache"})
        eventually(lambda: self.kinds() == {"startup_changed", "restart_needed"})
        self.assertRegex(self.run_reload(), "applied ping\n.*a restart is needed for httpCache")
        eventually(lambda: self.kinds() == {"restart_needed"})
        for damage in (lambda: self.file.write_text("entryPoints: [hunter2"), self.file.unlink):
            damage()
            eventually(lambda: self.kinds() == {"startup_invalid"})
            self.assertNotIn(b"hunter2", self.api("GET", "problems").raw)
            self.assertIn("pontoon.yml", self.run_reload(status=1))
            self.file.write_bytes(b"\xef\xbb\xbf" + good.encode() + b"\r\n")
            self.run_reload()
            eventually(lambda: not self.kinds())

    def test_logs_start_move_and_stop(self):
        def text(name):
            return (self.peer.home / name).read_text()

        self.reload(api=None)
        get = self.keep_alive(self.peer.web)
        self.reload(accessLog={"filePath": "one.log"}, log={"level": "INFO", "format": "json", "filePath": "main.log"})
        get(target="/first")
        eventually(lambda: "/first" in text("one.log") and '"startup configuration reloaded"' in text("main.log"))
        self.reload(accessLog={"filePath": "two.log", "format": "json"}, log={"level": "ERROR"})
        get(target="/second")
        line = json.loads(eventually(lambda: text("two.log")))
        self.assertEqual((line["RequestPath"], line["RequestCount"]), ("/second", 2))
        self.reload(accessLog=None, log=None)
        eventually(lambda: not any(target.endswith(".log") for target in self.descriptors()))
        self.assertEqual(text("main.log").count("startup configuration reloaded"), 1)

    def test_a_blocked_access_log_loses_no_line_at_a_reload_or_a_shutdown(self):
        os.mkfifo(self.peer.home / "pipe")
        with open(os.open(self.peer.home / "pipe", os.O_RDONLY | os.O_NONBLOCK)) as pipe:
            get = self.keep_alive(self.peer.web)
            for name in ("pipe", "file.log"):
                self.reload(accessLog={"filePath": name})
                # Together, these lines are more than the pipe holds.
                for number in range(50):
                    get(target=f"/line/{number}/{'x' * 4000}")
            self.peer.process.terminate()
            with self.assertRaises(subprocess.TimeoutExpired):
                self.peer.process.wait(1)
            os.set_blocking(pipe.fileno(), True)
            logs = pipe.read()
        self.peer.process.wait(30)
        logs += (self.peer.home / "file.log").read_text()
        self.assertEqual(re.findall(r"/line/(\d+)/", logs), [str(number) for number in range(50)] * 2)

    def test_counters_and_limits_continue(self):
        limited = {"rule": "Path(`/limited`)", "service": "main", "middlewares": ["once"], "priority": 99}
        closed = {"rule": "Path(`/closed`)", "service": "main", "priority": 99}
        self.site({"limited": limited, "closed": closed}, {"once": {"rateLimit": {"average": 1, "period": "1h"}}})
        self.command("maintenance", "on", "closed")
        get, served = self.keep_alive(self.peer.web), 'traefik_entrypoint_requests_total{code="200",entrypoint="web"'
        self.reload(metrics={"prometheus": {}})
        self.assertIn("host", get(target="/limited"))
        agent = self.enterContext(socket.socket(type=socket.SOCK_DGRAM))
        agent.bind(pair(FIRST))
        agent.settimeout(30)
        self.reload(
            metrics={"prometheus": {"buckets": [777]}, "statsD": {"address": FIRST, "pushInterval": "100ms"}},
            serversTransport={"maxIdleConnsPerHost": 7},
            providers={"precedence": ["file"]},
        )
        get()
        self.assertEqual((get(target="/limited"), get(target="/closed")), (429, 503))
        eventually(lambda: self.metric(served) == 2)
        self.assertEqual(self.metric('traefik_entrypoint_request_duration_seconds_bucket{code="200".*"777"'), 2)
        self.assertEqual(self.metric('traefik_open_connections{entrypoint="web"'), 1)
        eventually(lambda: b"entrypoint.request.total:" in agent.recv(65536))
        self.reload(metrics=None)
        self.assertEqual(self.metric(served), 0)

    def test_tracing_and_collectors_start_move_and_stop(self):
        collector, get = Server(lambda _: (200, b"", [])), self.keep_alive(self.peer.web)
        for place in ("one", "two"):
            paths = {section: f"/{place}/{section}" for section in ("tracing", "log", "accessLog", "metrics")}
            self.edit(**{key: {"otlp": {"http": {"endpoint": collector.url + path}}} for key, path in paths.items()})
            self.reload(
                experimental={"otlpLogs": True}, log={"level": "INFO"}, metrics={"otlp": {"pushInterval": "100ms"}}
            )
            self.assertIn("traceparent", get())
            eventually(lambda paths=paths: set(paths.values()) <= {call.path for call in collector.calls})
        self.reload(tracing=None)
        self.assertNotIn("traceparent", get())

    def test_the_api_and_its_access(self):
        self.assertEqual(request(self.peer.api, "/api/reload", method="POST").status, 401)
        self.assertEqual(self.api("POST", "reload?cluster=yes").status, 400)
        self.assertIn("nothing to apply", self.command("reload"))
        started = self.api("GET", "version").json["startDate"]
        watch = harness.begin(
            self.peer.api, "GET", "/api/config/watch", None, {"Authorization": f"Bearer {self.token}"}
        )
        (self.root / "others").write_text(f"writer write sha256:{hashlib.sha256(b'secret').hexdigest()}\n")
        self.reload(api={"tokenFile": "../others"}, ping={})
        self.assertIn(b"watching", watch.read())
        self.assertEqual((self.api("GET", "config").status, request(self.peer.api, "/ping").body), (401, b"OK"))
        writer = {"Authorization": "Bearer secret"}
        self.assertEqual(request(self.peer.api, "/api/reload", method="POST", headers=writer).status, 403)
        self.reload(api=None)
        self.assertNotIn("startDate", self.api("GET", "version").json)
        self.reload(api={"insecure": True, "basePath": "/admin"})
        self.assertEqual(harness.call(self.peer.api, "GET", "/admin/api/version").json["startDate"], started)
        self.run_reload()

    def test_rule_syntax_precedence_and_plan_limits(self):
        self.site({"old": {"rule": "Path(`/a`, `/b`)", "service": "noop@internal", "priority": 99}})
        self.assertEqual(self.get("/b").status, 200)
        self.reload(core={"defaultRuleSyntax": "v2"})
        self.assertEqual(self.get("/b").status, 418)
        self.reload("--force", core=None, providers={"rest": {"insecure": True}})
        rival = {"http": {"routers": {"all": {**EVERYTHING, "service": "noop@internal"}}}}
        self.assertEqual(self.api("PUT", "providers/rest", rival).status, 200)
        self.assertEqual(self.get("/b").status, 200)
        self.reload(providers={"precedence": ["rest", "file"]})
        self.assertEqual(self.get().status, 418)
        self.reload(providers={"rest": None})
        self.everywhere(200)
        self.route(
            service={"weighted": {"services": [{"name": "a"}]}},
            services={"a": {"weighted": {"services": [{"name": "b"}]}}, "b": APP},
        )
        self.reload("--force", plan={"maxDepth": 1})
        self.assertNotEqual(self.get().status, 200)
        self.reload(plan=None)
        self.assertEqual(self.get().status, 200)

    def descriptors(self):
        targets = []
        for link in Path(f"/proc/{self.peer.process.pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                targets.append(os.readlink(link))
        return targets

    def test_200_reloads_leave_memory_and_descriptors_flat(self):
        collector, get = Server(lambda _: (200, b"{}", [])), self.keep_alive(self.peer.web)

        def cycle(numbers):
            for n in numbers:
                self.edit(
                    entryPoints={
                        "one": {"address": [FIRST, SECOND][n % 2], "http3": {}},
                        "dns": {"address": f"{HOST}:{7403 + n % 2}/udp"},
                        "web": {"transport": {"respondingTimeouts": {"idleTimeout": f"{600 + n}s"}}},
                    },
                    log={"filePath": f"main-{n % 2}.log"},
                    accessLog={"filePath": f"access-{n % 2}.log"},
                    metrics={"prometheus": {"buckets": [n + 1]}},
                    tracing={"serviceName": str(n), "otlp": {"http": {"endpoint": collector.url}}},
                    serversTransport={"maxIdleConnsPerHost": n + 1},
                    providers={"providersThrottleDuration": f"{20 + n % 2}ms", "http": {"endpoint": collector.url}},
                )
                answer = self.api("POST", "reload")
                self.assertEqual(answer.status, 200, answer.raw)
                self.assertIn("host", get())

        def usage():
            status = Path(f"/proc/{self.peer.process.pid}/status").read_text()
            return len(self.descriptors()), *(
                int(re.search(rf"{key}:\s*(\d+)", status)[1]) for key in ("Threads", "RssAnon")
            )

        cycle(range(20))
        before = usage()
        cycle(range(20, 220))
        try:
            eventually(
                lambda: all(now <= then + slack for now, then, slack in zip(usage(), before, (4, 8, 3000), strict=True))
            )
        finally:
            print(f"descriptors, threads, kB: {before} -> {usage()}")


class Three(Reloads):
    PEERS = 3

    def has_ping(self):
        return [request(peer.api, "/ping").body == b"OK" for peer in self.peers]

    def test_all_goes_peer_by_peer_and_stops_at_a_failure(self):
        for peer in range(3):
            self.edit(peer, ping={})
        self.edit(1, entryPoints={"busy": {"address": app.host}})
        printed = self.run_reload("--all", status=1)
        self.assertRegex(printed, "edge-2: nothing was changed.*\nedge-1: reloaded\nedge-3: skipped")
        self.assertEqual(self.has_ping(), [True, False, False])
        backups = {"directory": "backups", "interval": "1s"}
        self.edit(1, entryPoints={"busy": None}, cluster={"backups": backups, "snapshotThreshold": 7})
        self.assertIn("edge-2: a restart is needed for cluster.snapshotThreshold", self.run_reload("--all"))
        self.assertEqual(self.has_ping(), [True] * 3)
        eventually(lambda: list(self.peers[1].home.glob("backups/*.backup")))
        self.peers[1].kill()
        self.peers[2].kill()
        self.edit(ping=None)
        self.assertRegex(self.run_reload("--all", status=1), "no response.*\nedge-1: reloaded")
        self.assertNotEqual(request(self.peer.api, "/ping").body, b"OK")

    def test_all_stops_at_a_peer_whose_routers_would_break(self):
        for peer in range(3):
            self.edit(peer, entryPoints={"web": {"http": {"middlewares": ["mistyped@file"]}}})
        printed = self.run_reload("--all", status=1)
        self.assertRegex(printed, "(?s)edge-1: nothing was changed.*router all@file.*\nedge-2: skipped")
        self.assertEqual(self.statuses(), [200] * 3)
        self.run_reload("--all", "--force")
        self.assertEqual(self.statuses(), [503] * 3)

    def test_route_files_move_go_and_return(self):
        def reload_all(file):
            for peer in range(3):
                self.edit(peer, providers={"file": file})
            self.run_reload("--all")

        (self.root / "moved").mkdir()
        routers = {"all": EVERYTHING, "new": {"rule": "Path(`/new`)", "service": "noop@internal", "priority": 99}}
        (self.root / "moved/all.yml").write_text(json.dumps({"http": {"routers": routers, "services": {"main": APP}}}))
        with self.traffic(self.peers[1].web):
            reload_all({"directory": "../moved"})
            self.everywhere(418, "/new")
            self.reload(providers={"file": None})
        reload_all(None)
        self.everywhere(404)
        reload_all({"directory": "../moved"})
        self.everywhere(200)


if __name__ == "__main__":
    unittest.main()
