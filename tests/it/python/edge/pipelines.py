"""What pipelines do: register, drain and remove servers, retry writes, and fail over between peers."""

import collections
import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch
from urllib.parse import quote

from kit import cluster, harness
from kit.needs import needs
from kit.partition import Relays
from mixed import WithPreviousPeer
from sets import Sets, site
from support import APP, ENTRY_POINTS, Server, app, eventually, request

GUIDE = Path(__file__).resolve().parents[4] / "docs/guides/DEPLOY.md"
# Rotates the addresses of `--api`, so that each call begins at another peer.
ROTATING_COMMAND = """#!{python}
import os, sys
with open("calls", "a") as calls:
    turn = calls.tell() % 3
    calls.write(".")
index = sys.argv.index("--api") + 1
urls = sys.argv[index].split(",")
sys.argv[index] = ",".join(urls[turn:] + urls[:turn])
os.execv({program!r}, sys.argv)
"""


def pool(*urls, **options):
    return {"loadBalancer": {"servers": [{"url": url} for url in urls], **options}}


def path_of(service, server):
    return f"servers/{service}/{quote(server, safe='')}"


class Pipelines(Sets):
    def keyed(self, key, method, path, body=None, peer=0):
        headers = {"Authorization": f"Bearer {self.token}", "Idempotency-Key": key}
        call = self.peers[peer].api, method, f"/api/{path}", body, headers
        return eventually(lambda: (it := harness.call(*call)).status not in (503, 504) and it)

    def states(self, service):
        return {it["server"]: it["state"] for it in self.change("GET", f"servers?service={service}")}

    def open_at(self, service, server):
        return self.change("GET", path_of(service, server))["open"]

    def run_at(self, urls, words):
        command = [harness.PROGRAM, *words.split(), "--api", ",".join(urls)]
        environment = {**os.environ, "PONTOON_TOKEN": self.token}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)


class Instance(Server):
    """A release of an application. It fails each request that arrives or ends while it is stopped."""

    def __init__(self, root):
        self.open = []
        super().__init__(self.respond)
        self.marker = root / f"running-{self.server_port}"

    def respond(self, call):
        was_running = self.marker.exists()
        self.open.append(call.headers["X-Peer"])
        time.sleep(float(call.query["seconds"]))
        self.open.remove(call.headers["X-Peer"])
        return 200 if was_running and self.marker.exists() else 500, self.url.encode(), []


@needs("a peer that is cut off", stage="it", alone=True)
class BlueGreen(Pipelines):
    PEERS = 3

    @classmethod
    def setUpClass(cls):
        cls.relays, direct = Relays(), cluster.sections

        def relayed(root, addresses):
            cls.ports = list(addresses.values())
            advertised = {name: cls.relays.add(address) for name, address in addresses.items()}
            sections = direct(root, advertised).items()
            return {name: {**it, "address": addresses[name], "advertise": it["address"]} for name, it in sections}

        with patch.object(cluster, "sections", relayed):
            super().setUpClass()

    def install_recipe(self):
        scripts = re.findall(r"```sh\n(#!/bin/sh\n# (\S+) .*?)```", GUIDE.read_text(), re.S)
        self.assertEqual([name for _, name in scripts], ["release.sh", "retire.sh"])
        command = ROTATING_COMMAND.format(python=sys.executable, program=os.path.abspath(harness.PROGRAM))
        own = [('#!/bin/sh\ntouch "running-${1##*:}"', "start-app"), ('#!/bin/sh\nrm "running-${1##*:}"', "stop-app")]
        for text, name in [*scripts, *own, (command, "pontoon")]:
            (self.root / name).write_text(text)
            (self.root / name).chmod(0o755)

    def script(self, name, *instances):
        environment = {
            **os.environ,
            "PATH": f"{self.root}:{os.environ['PATH']}",
            "API": ",".join(f"http://{peer.api}" for peer in self.peers),
            "PONTOON_TOKEN": self.team_token,
        }
        words = [f"./{name}", *(it.url for it in instances)]
        ran = subprocess.run(words, cwd=self.root, env=environment, capture_output=True, text=True, timeout=120)
        self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)
        return ran.stdout + ran.stderr

    @contextlib.contextmanager
    def visitors(self):
        """Each peer gets quick and slow requests. They are POSTs, which no retry can save."""
        stop, statuses = threading.Event(), collections.Counter()

        def visit(peer, seconds):
            while not stop.wait(0.05):
                headers = {"Host": "shop", "X-Peer": str(peer)}
                response = self.get(f"/?seconds={seconds}", peer=peer, headers=headers, method="POST", body=b"order")
                statuses[response.status] += 1

        with ThreadPoolExecutor(9) as threads:
            running = [threads.submit(visit, peer, seconds) for peer in range(3) for seconds in (0.05, 1.1, 1.7)]
            try:
                yield statuses
            finally:
                stop.set()
            for visitor in running:
                visitor.result()

    def serving(self, peer):
        return self.get("/?seconds=0", peer=peer, headers={"Host": "shop", "X-Peer": "probe"}).body.decode()

    def test_the_recipe_loses_no_request_with_and_without_a_peer(self):
        self.install_recipe()
        blue, green, *further = (Instance(self.root) for _ in range(4))
        blue.marker.touch()
        self.apply("shop", site("shop", pool(blue.url)))
        self.team_token = self.command("token", "create", "shop", "--set", "shop", "--host", "shop", "--expires", "1h")
        with self.visitors() as statuses:
            for old, new in [(blue, green), (green, blue), (blue, green)]:
                eventually(lambda old=old: len(old.open) > 3)
                self.script("release.sh", old, new)
                self.assertFalse(old.marker.exists())
                self.assertEqual(self.states("shop@cluster"), {new.url: "ready"})
            eventually(lambda: {self.serving(peer) for peer in range(3)} == {green.url})

            lost = self.peers.index(self.leader())
            others = [peer for peer in range(3) if peer != lost]
            self.relays.cut(self.ports[lost], self.peers[lost].process.pid)
            releases = [green, blue, *further]
            for old, new in zip(releases, releases[1:], strict=False):
                eventually(lambda old=old: len(old.open) > 3)
                said = self.script("release.sh", old, new)
                self.assertIn(f"may still get requests from {self.peers[lost].home.name}", said)
                self.assertLessEqual(set(old.open), {str(lost)})
                self.assertEqual([self.serving(peer) for peer in [lost, *others]], [green.url, new.url, new.url])
            usage = self.api("GET", path_of("shop", blue.url), peer=others[0]).json
            self.assertEqual((usage["idle"], usage["missingPeers"]), (False, [self.peers[lost].home.name]))

            # The peer that is cut off would accept this for itself alone.
            urls = [f"http://{self.peers[peer].api}" for peer in [lost, *others]]
            self.assertEqual(self.run_at(urls, "maintenance on shop --allow 127.0.0.1").returncode, 0)
            self.assertEqual(len(self.api("GET", "maintenance", peer=others[1]).json), 1)
            self.assertEqual(self.run_at(urls, "maintenance off shop").returncode, 0)

            self.relays.heal()
            eventually(lambda: self.serving(lost) == releases[-1].url, 60)
            for old in releases[:-1]:
                eventually(lambda old=old: "nothing is open" in self.script("retire.sh", old))
                self.assertFalse(old.marker.exists())
        self.assertEqual(list(statuses), [200], statuses)
        print(f"{statuses[200]} requests, none failed")


class Retries(Pipelines):
    PEERS = 3

    def test_a_command_moves_on_from_a_peer_that_hangs(self):
        self.apply("hang", site("hang"))
        leader = self.leader()
        peers = sorted(self.peers, key=lambda peer: peer is not leader)
        leader.process.send_signal(signal.SIGSTOP)
        try:
            ran = self.run_at([f"http://{peer.api}" for peer in peers], "server add hang 127.0.0.1:9")
        finally:
            leader.process.send_signal(signal.SIGCONT)
        self.assertEqual((ran.returncode, ran.stdout), (0, "127.0.0.1:9 of hang: registered\n"), ran.stderr)

    def test_a_command_that_acts_on_one_peer_takes_one_url(self):
        for words in ["cluster leave", "cluster publish-files", "reload"]:
            ran = self.run_at([f"http://{peer.api}" for peer in self.peers], words)
            self.assertIn("acts on one peer", ran.stderr)

    def test_a_command_whose_response_is_lost_gets_it_from_another_peer(self):
        def swallow(call):
            headers = {name: call.headers[name] for name in ("Authorization", "Idempotency-Key") if call.headers[name]}
            response = harness.call(self.peers[0].api, call.method, call.target, call.body, headers)
            return (200, response.raw, []) if call.method == "GET" else None

        lossy = Server(swallow)
        for words in ["token create lost", "ai key create lost", "token revoke lost", "ai key revoke lost"]:
            lossy.calls.clear()
            # A command skips a slow address, so a busy machine needs several chances.
            ran = self.run_at([*[lossy.url] * 6, f"http://{self.peers[1].api}"], words)
            self.assertEqual(ran.returncode, 0, ran.stderr)
            self.assertTrue(any(call.method != "GET" for call in lossy.calls))
            if words == "token create lost":
                headers = {"Authorization": f"Bearer {ran.stdout.strip()}"}
                self.assertEqual(request(self.peers[2].api, "/api/tokens/self", headers=headers).json["name"], "lost")

    def test_a_credential_is_shown_again_until_it_is_revoked(self):
        for path, body, member in [("tokens", {"role": "read"}, "token"), ("ai/keys", {}, "key")]:
            body = {"name": "again", **body}
            first, second = (self.keyed(path, "POST", path, body, peer) for peer in (0, 1))
            self.assertEqual((second.status, second.json[member]), (201, first.json[member]))
            self.assertEqual(self.keyed(path, "POST", path, {**body, "name": "other"}).status, 409)
            self.change("DELETE", f"{path}/again")
            self.assertIn("revoked since", self.keyed(path, "POST", path, body, 2).json["detail"])
            self.assertNotEqual(self.change("POST", path, body)[member], first.json[member])
            self.assertEqual(self.keyed(path, "POST", path, body).status, 409)

    def test_a_late_repetition_undoes_nothing(self):
        self.apply("late", site("late"))
        server, ban = path_of("late", app.url), {"addresses": ["192.0.2.7"]}

        def everything():
            lists = [len(self.change("GET", it)) for it in ("maintenance", "bans")]
            return self.states("late@cluster"), lists

        for first, undo in [
            (("PUT", f"{server}/state", "down"), ("PUT", f"{server}/state", "ready")),
            (("DELETE", server, None), ("PUT", server, None)),
            (("PUT", "maintenance/late", None), ("DELETE", "maintenance/late", None)),
            (("POST", "bans", ban), ("DELETE", "bans/192.0.2.7", None)),
        ]:
            with self.subTest(first):
                before, key = everything(), os.urandom(8).hex()
                self.assertEqual(self.keyed(key, *first).status, 200)
                self.assertNotEqual(everything(), before)
                for peer in (0, 1):
                    self.assertEqual(self.keyed(f"{key}-undo", *undo, peer).status, 200)
                for peer in (2, 0):
                    self.assertEqual(self.keyed(key, *first, peer).status, 200)
                self.assertEqual(everything(), before)

    def test_instances_register_at_once_at_all_peers(self):
        self.apply("many", site("many", pool()))
        urls = [f"http://127.0.0.1:{port}" for port in range(1, 25)]

        def call_all(method):
            def call(index):
                return self.keyed(f"{method}{index}", method, path_of("many", urls[index]), peer=index % 3).status

            with ThreadPoolExecutor(len(urls)) as threads:
                self.assertEqual(set(threads.map(call, range(len(urls)))), {200})
            return self.change("GET", "config/http/services/many")["loadBalancer"].get("servers", [])

        self.assertCountEqual([it["url"] for it in call_all("PUT")], urls)
        self.assertEqual(call_all("DELETE"), [])

    def test_limited_tokens_reach_only_their_own_servers(self):
        self.apply("team", site("team"))
        self.apply("bank", site("bank"))
        self.change("PUT", "config/http/services/loose", APP)
        token = self.command("token", "create", "team", "--set", "team", "--host", "team")
        for service in ["bank", "loose", "absent", "team@file"]:
            for words in ["add", "remove", "drain"]:
                said = self.pontoon(f"server {words} {service} {app.url}", 1, PONTOON_TOKEN=token).stderr
                self.assertIn("403", said)
        self.pontoon(f"server add team {self.peers[0].api} --wait-all", PONTOON_TOKEN=token)
        self.pontoon(f"server remove team {app.url} --wait-all", PONTOON_TOKEN=token)
        self.assertEqual(self.get("/api/rawdata", headers={"Host": "team"}).status, 502)

    def test_tokens_for_one_job_raise_no_alarm(self):
        self.command("token", "create", "job", "--expires", "1h")
        printed = subprocess.check_output([harness.PROGRAM, "token", "file-job", "--expires", "7d"], text=True)
        tomorrow = time.strftime("%Y-%m-%d", time.gmtime(time.time() + 2 * 86400))
        with (self.root / "tokens").open("a") as file:
            file.write(f"\n{printed.split(': ')[-1]}old write sha256:{0:064} expires={tomorrow}")

        def listed():
            problems = self.change("GET", "problems")
            return {it["object"]["name"] for it in problems if it["kind"].startswith("token_")}

        self.assertEqual(eventually(listed), {"old"})
        # Another peer may have reported that problem before this one has read the file again.
        eventually(lambda: {"job", "file-job"} < {it["name"] for it in self.change("GET", "tokens")})
        self.assertEqual(listed(), {"old"})


@needs("a thousand writes", stage="release", alone=True)
class TokenLimit(Pipelines):
    STARTUP = {"entryPoints": ENTRY_POINTS, "cluster": {"dataDir": "data"}}

    def test_expired_tokens_make_room(self):
        def create(name, **more):
            return self.keyed(name, "POST", "tokens", {"name": name, "role": "read", **more}).status

        with ThreadPoolExecutor(16) as threads:
            self.assertEqual(set(threads.map(create, map(str, range(999)))), {201})
        self.assertEqual(create("job", expires="3s"), 201)
        eventually(lambda: any(it.get("expired") for it in self.change("GET", "tokens")))
        self.assertEqual([create("next"), create("next"), create("too-many")], [201, 201, 409])


class Servers(Pipelines):
    STARTUP = {
        "entryPoints": {
            **ENTRY_POINTS,
            "stream": {"address": "127.0.0.1:0"},
            "datagrams": {"address": "127.0.0.1:0/udp", "udp": {"timeout": "2s"}},
        },
        "ping": {},
    }

    def test_ping_names_its_type_to_a_client_that_asks(self):
        response = request(self.peers[0].api, "/ping", headers={"Accept": "*/*"})
        self.assertEqual((response.headers["Content-Type"], response.body), ("text/plain; charset=utf-8", b"OK"))

    def test_bad_registrations_are_rejected_with_a_remedy(self):
        self.route()
        stream = {"services": {"both": {"loadBalancer": {}}}}
        services = {"web": APP, "split": {"weighted": {"services": [{"name": "web"}]}}}
        self.apply("bad", {"http": {"services": services}, "tcp": stream, "udp": stream})
        for words, remedy in [
            ("add main@file a:1", "change them there"),
            ("add absent a:1", "create it first"),
            ("add split a:1", "is not a `loadBalancer`"),
            ("add web ftp://a", "write `http://`"),
            ("add web a:99999", "write `http://`"),
            ("add web a:1 --tls", "tls"),
            ("add both a:1", "choose one with `protocol`"),
            ("add both a --protocol tcp", "write `host:port`"),
        ]:
            self.assertIn(remedy, self.pontoon(f"server {words}", 1).stderr)
        self.assertIn("no changes", self.pontoon(f"server add web {app.url}/").stdout)
        self.assertIn("has no server `a:1`", self.pontoon("server remove web a:1").stderr)
        self.assertEqual(self.states("web@cluster"), {app.url: "ready"})

    def test_an_apply_can_keep_the_registered_servers(self):
        document = site("kept", pool())
        self.pontoon("apply - --name kept", document=document)
        self.assertIn("--keep-servers", self.pontoon(f"server add kept {app.host} --weight 3").stderr)
        self.assertIn("no changes", self.pontoon(f"server add kept {app.url} --weight 3").stdout)
        self.assertIn("no changes", self.pontoon("apply - --name kept --keep-servers", document=document).stdout)
        self.pontoon("apply - --name kept --keep-servers", document=site("kept", pool(strategy="p2c")))
        balancer = self.change("GET", "config/http/services/kept")["loadBalancer"]
        self.assertEqual((balancer["strategy"], balancer["servers"][0]["weight"]), ("p2c", 3))
        self.pontoon("apply - --name kept", document=document)
        self.assertEqual(self.served("kept"), [503])

    def test_deleted_objects_lose_their_states_and_those_of_providers_do_not(self):
        self.route()
        self.pontoon(f"server drain main {app.url}")
        self.pontoon("maintenance on all")
        self.write({"routers": {}})
        nothing = {"http": {"routers": {"fresh": None}, "services": {"fresh": None}}}
        for delete in [
            lambda _: self.change("DELETE", "sets/fresh"),
            lambda _: self.apply("fresh", site("other")),
            lambda _: self.change("PATCH", "config", nothing),
            lambda _: self.change("PUT", "config", {}),
            lambda _: [self.change("DELETE", f"config/http/{kind}/fresh") for kind in ("routers", "services")],
            lambda revision: self.change("POST", f"config/rollback?revision={revision - 1}&source=cluster"),
        ]:
            self.change("PUT", "config", {})
            revision = self.apply("fresh", site("fresh"))
            self.assertEqual(self.served("fresh"), [200])
            self.change("PUT", path_of("fresh", app.url) + "/state", "drain")
            self.change("PUT", "maintenance/fresh")
            delete(revision)
            self.assertEqual(self.states("fresh@cluster"), {})
            self.assertEqual([it["router"] for it in self.change("GET", "maintenance")], ["all@file"])
        # Scripts have reset the states themselves.
        self.pontoon(f"server ready fresh {app.url}")
        self.pontoon("maintenance off fresh")
        self.assertEqual(self.states("main@file"), {app.url: "drain"})
        self.pontoon(f"server ready main {app.url}")
        self.pontoon("maintenance off all")

    def test_a_write_that_leaves_only_drained_servers_warns(self):
        self.apply("last", site("last", pool(app.url, "http://127.0.0.1:9")))
        self.pontoon(f"server drain last {app.url}")
        self.assertIn("stays drained", self.pontoon(f"server add last {app.url}").stderr)
        self.assertIn("is drained or down", self.pontoon("apply - --name last", document=site("last")).stderr)

    def test_requests_count_until_they_end_also_after_their_service_has_lost_its_router(self):
        proceed = threading.Event()

        def stream(call):
            call.handler.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")
            proceed.wait(60)
            call.handler.wfile.write(b"b")

        slow = Server(stream)
        self.apply("slow", site("slow", pool(slow.url)))
        with ThreadPoolExecutor(2) as threads:
            self.addCleanup(proceed.set)
            responses = [threads.submit(self.get, headers={"Host": "slow"}) for _ in range(2)]
            eventually(lambda: len(slow.calls) == 2)
            self.apply("slow", {"http": {"services": {"slow": pool(slow.url, app.url)}}})
            said = self.pontoon(f"server drain slow {slow.url} --wait --timeout 1s", 1).stderr
            proceed.set()
            self.assertIn("still has 2 requests and 2 connections", said)
            self.assertEqual([it.result().body for it in responses], [b"ab", b"ab"])
        self.pontoon(f"server drain slow {slow.url} --wait")

    def test_a_websocket_counts_and_an_idle_connection_does_not(self):
        self.apply("socket", site("socket"))
        self.assertEqual(self.served("socket"), [200])
        eventually(lambda: self.open_at("socket", app.url) == {"requests": 0, "connections": 0})
        upgrade = {"Host": "socket", "Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a"}
        with self.stream("/", upgrade) as (_, read_until):
            read_until(b" 101 ")
            [listed] = self.change("GET", "servers?service=socket@cluster")
            self.assertEqual(listed["open"], {"requests": 1, "connections": 1})
        self.pontoon(f"server down socket {app.url} --wait")

    def test_streams_of_http2_count_one_by_one(self):
        proceed = threading.Event()
        slow, inner = Server(lambda _: proceed.wait(60) and (200, b"", [])), f"h2c://{self.peers[0].web}"
        self.apply("inner", site("inner", pool(slow.url)))
        self.apply("outer", site("outer", pool(inner), {"headers": {"customRequestHeaders": {"Host": "inner"}}}))
        with ThreadPoolExecutor(5) as threads:
            responses = [threads.submit(self.served, "outer") for _ in range(5)]
            eventually(lambda: len(slow.calls) == 5)
            counted = self.open_at("outer", inner)
            proceed.set()
            self.assertEqual([it.result() for it in responses], [[200]] * 5)
        self.assertEqual(counted["requests"], 5)
        self.assertIn(counted["connections"], [1, 2])
        self.pontoon(f"server drain outer {inner} --wait")

    def test_tcp_connections_and_udp_sessions_count(self):
        for protocol, kind, router in [
            ("tcp", socket.SOCK_STREAM, {"entryPoints": ["stream"], "rule": "HostSNI(`*`)"}),
            ("udp", socket.SOCK_DGRAM, {"entryPoints": ["datagrams"]}),
        ]:
            server, client = (self.enterContext(socket.socket(type=kind)) for _ in range(2))
            server.bind(("127.0.0.1", 0))
            if protocol == "tcp":
                server.listen()
            address = "{}:{}".format(*server.getsockname())
            objects = {"routers": {"a": {**router, "service": protocol}}, "services": {protocol: {"loadBalancer": {}}}}
            self.apply(protocol, {protocol: objects})
            self.pontoon(f"server add {protocol} {address}")
            host, port = self.peers[0].addresses()[router["entryPoints"][0]].split(":")
            client.connect((host, int(port.removesuffix("/udp"))))

            def is_counted(client=client, protocol=protocol, address=address):
                return client.send(b"a") and self.open_at(protocol, address) == {"requests": 0, "connections": 1}

            eventually(is_counted)
            self.pontoon(f"server add {protocol} 127.0.0.1:9")
            eventually(is_counted)
            client.close()
            if protocol == "tcp":
                server.accept()[0].close()
            self.pontoon(f"server drain {protocol} {address} --wait")
            self.pontoon(f"server remove {protocol} {address}")
            self.assertEqual(self.states(f"{protocol}@cluster"), {"127.0.0.1:9": "ready"})

    def test_only_a_redirect_to_nothing_is_rolled_back_and_its_servers_lose_their_states(self):
        def redirected(name, **options):
            return site(name, pool(app.url, "http://127.0.0.1:9"), {"redirectScheme": {"scheme": "https", **options}})

        router = {"rule": "HostSNI(`passed`)", "entryPoints": ["web"], "service": "a", "tls": {"passthrough": True}}
        tcp = {"routers": {"passed": router}, "services": {"a": {"loadBalancer": {}}}}
        changes = {
            "nowhere": redirected("nowhere"),
            "passed": {**redirected("passed"), "tcp": tcp},
            "elsewhere": redirected("elsewhere", port="9"),
        }
        for name in changes:
            self.apply(name, site(name))
        self.visit(*changes)(20)
        revisions = {name: self.apply(name, document, "watch=5s") for name, document in changes.items()}
        self.api("PUT", "servers/nowhere/127.0.0.1:9/state", "down")
        verdicts = {name: self.verdict(name, revision) for name, revision in revisions.items()}
        self.assertEqual([name for name, it in verdicts.items() if it["state"] == "rolledBack"], ["nowhere"], verdicts)
        self.assertIn("where no router serves it", json.dumps(verdicts["nowhere"]))
        eventually(lambda: self.states("nowhere@cluster") == {app.url: "ready"})


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Mixed(WithPreviousPeer, Pipelines):
    def test_a_peer_that_cannot_count_is_named(self):
        self.apply("shop", site("shop"))
        urls = [f"http://{self.peers[1].api}"]
        self.assertEqual(self.run_at(urls, "server add shop 127.0.0.1:9 --wait-all").returncode, 0)
        ran = self.run_at(urls, f"server drain shop {app.url} --wait")
        self.assertEqual(ran.returncode, 3, ran.stderr)
        self.assertIn("may still get requests from edge-1", ran.stderr)
        self.assertEqual(self.run_at(urls, f"server remove shop {app.url} --wait-all").returncode, 0)
        self.apply("shop", site("shop"))
        self.assertEqual(self.served("shop"), [200])


if __name__ == "__main__":
    unittest.main()
