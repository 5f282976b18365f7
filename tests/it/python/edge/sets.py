"""`pontoon apply`: named sets beside other writes, rollbacks, and the watch."""

import base64
import collections
import contextlib
import hashlib
import itertools
import json
import os
import socket
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from browser import Browser
from certificates import self_signed
from kit import harness
from kit.needs import needs
from mixed import WithPreviousPeer
from support import APP, ENTRY_POINTS, Case, app, eventually, request

# Bound, so that no other test gets the port, but not listening.
closed = socket.socket()
closed.bind(("127.0.0.1", 0))
unittest.addModuleCleanup(closed.close)
NOWHERE = f"127.0.0.1:{closed.getsockname()[1]}"
WRONG_PORT = {"loadBalancer": {"servers": [{"url": f"http://{NOWHERE}"}]}}
OPEN_GUARD = {"ipAllowList": {"sourceRange": ["127.0.0.0/8"]}}


def site(name, service=APP, middleware=None, **router):
    router = {"rule": f"Host(`{name}`)", "entryPoints": ["web"], "service": name, **router}
    http = {"routers": {name: router}, "services": {name: service}}
    if middleware:
        router["middlewares"], http["middlewares"] = [name], {name: middleware}
    return {"http": http}


def header(name, value):
    return {"headers": {"customRequestHeaders": {name: value}}}


def user(password):
    return "ann:{SHA}" + base64.b64encode(hashlib.sha1(password.encode()).digest()).decode()


class Sets(Case):
    def pontoon(self, words, status=0, document=None, **environment):
        ran = subprocess.run(
            [os.path.abspath(harness.PROGRAM), *words.split(), "--api", f"http://{self.running()[0].api}"],
            input=document if isinstance(document, str) else json.dumps(document),
            env={**os.environ, "PONTOON_TOKEN": self.token, **environment},
            cwd=self.root,
            capture_output=True,
            text=True,
        )
        self.assertEqual(ran.returncode, status, ran.stdout + ran.stderr)
        return ran

    def change(self, method, path, body=None):
        headers = {"Authorization": f"Bearer {self.token}", "Idempotency-Key": os.urandom(8).hex()}
        call = self.running()[0].api, method, f"/api/{path}", body, headers
        response = eventually(lambda: (it := harness.call(*call)).status not in (503, 504) and it)
        self.assertLess(response.status, 300, response.raw)
        return response.json

    def apply(self, name, document, query=""):
        return self.change("PUT", f"sets/{name}?wait=all&{query}", document)["revision"]

    def served(self, *hosts):
        return [request(self.running()[0].web, headers={"Host": host}).status for host in hosts]

    def routers(self):
        listed = self.change("GET", "sets")
        return {it["name"]: [path[13:] for path in it["objects"] if "routers" in path] for it in listed}

    def report(self, name, revision):
        return self.change("GET", f"sets/{name}/watches/{revision}")

    def verdict(self, name, revision):
        return eventually(lambda: (it := self.report(name, revision))["state"] != "running" and it, 60)

    def visit(self, *hosts, peer=0):
        """Requests the hosts until the test ends. Returns a function that waits for more requests to each."""
        stop, visits = threading.Event(), collections.Counter()

        def loop():
            for host in itertools.cycle(hosts):
                if stop.wait(0.15 / len(hosts)):
                    return
                self.get(peer=peer, headers={"Host": host})
                visits[host] += 1

        def wait(count):
            target = visits[hosts[-1]] + count
            eventually(lambda: visits[hosts[-1]] > target, 60)

        thread = threading.Thread(target=loop, daemon=True)
        thread.start()
        self.addCleanup(lambda: (stop.set(), thread.join()))
        wait(8)
        return wait


@needs("a peer without sets or history", stage="it", alone=True)
class Ownership(Sets):
    def test_files_are_read_as_by_the_file_provider(self):
        (self.root / "git/deep").mkdir(parents=True)
        guarded = site("shop", middleware={"basicAuth": {"users": ["{{ env `SHOP_USER` }}"]}})
        guarded["http"]["routers"]["shop"]["middlewares"] = ["shop@file"]
        certificate, key = self_signed()
        for name, text in {
            "git/shop.yml": "\ufeff" + json.dumps(guarded, indent=1).replace("\n", "\r\n"),
            "git/shop.yml~": "an editor's backup",
            "git/deep/tls.toml": '[[tls.certificates]]\ncertFile = "a.pem"\nkeyFile = "a.key"',
            "blog.json": json.dumps(site("blog")),
            "a.pem": certificate,
            "a.key": key,
        }.items():
            (self.root / name).write_text(text, "utf-8")
        command = "apply git blog.json --name web"
        diff = self.pontoon(f"{command} --dry-run", 1, SHOP_USER=user("a")).stdout
        self.assertIn(f'+ loadBalancer.servers[0].url: "{app.url}"', diff)
        self.assertNotRegex(diff, "SHA|PRIVATE")
        self.assertEqual(self.routers(), {})
        self.pontoon(command, SHOP_USER=user("a"))
        self.assertEqual(self.get(headers={"Host": "shop", "Authorization": "Basic YW5uOmE="}).status, 200)
        self.assertEqual([(it["set"], len(it["objects"])) for it in self.change("GET", "config/history")], [("web", 6)])
        self.pontoon(f"{command} --dry-run", 0, SHOP_USER=user("a"))
        diff = self.pontoon(f"{command} --dry-run", 1, SHOP_USER=user("b")).stdout
        self.assertEqual(diff, "~ http.middlewares.shop\n    ~ basicAuth.users: a hidden value changes\n")
        self.apply("other", {"tls": {"certificates": [dict(zip(["certFile", "keyFile"], self_signed()))]}})
        self.assertEqual(len(self.change("GET", "config")["tls"]["certificates"]), 2)

        (self.root / "a.key").unlink()
        for words, document, expected in [
            (command, None, "a.key"),
            ("apply dynamic --name web", None, "no objects"),
            ("apply blog.json missing --name web", None, "missing"),
            ("apply blog.json - --name web", "http: {routers: {a: {rul: x}}}", "rul"),
            ("apply blog.json - --name web --strict", "routes: {routers: {}}", "routes"),
            ("apply blog.json --name ../web", None, "the name of a set"),
            ("apply blog.json --name web --watch 2h", None, "between 1s and 1h"),
            ("apply blog.json --name web --watch 9s --probe http://other.localhost/", None, "no router"),
        ]:
            self.assertIn(expected, self.pontoon(words, 2, document, SHOP_USER=user("a")).stderr)
        self.assertEqual(self.served("shop", "blog"), [401, 200])

    def test_a_set_prunes_only_its_own_objects_and_takes_none_unasked(self):
        self.change("PUT", "config", site("manual"))
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda name: self.apply(name, site(name)), "abc"))
        before = self.apply("a", site("new"))
        self.assertEqual(self.served("a", "new", "b", "manual"), [404, 200, 200, 200])
        for name, words in [("b", "belongs to the set `b`"), ("manual", "outside any set")]:
            self.assertIn(words, self.pontoon("apply - --name a", 2, site(name)).stderr)
            self.assertIn("only its owner", self.pontoon("apply - --name a --take-over", 0, site(name)).stdout)
            self.assertEqual(self.routers()["a"], [name])
            self.pontoon(f"config rollback {before}")
            self.assertEqual(self.routers(), {"a": ["new"], "b": ["b"], "c": ["c"]})
        self.pontoon("sets delete b")
        self.assertEqual(self.served("new", "b", "c", "manual"), [200, 404, 200, 200])
        self.assertRegex(self.pontoon("sets list").stdout, r"\na +2 .*\nc +2 .*\n$")
        self.assertNotIn("not a kind of object", self.peers[0].log())

    def test_other_writes_keep_their_meaning(self):
        self.apply("shop", site("shop"))
        document = self.change("GET", "config")
        self.assertEqual(list(document), ["http"])
        self.assertEqual(self.change("PUT", "config", document)["changes"], [])
        patched = self.pontoon("config patch -", 0, "http:\n  routers:\n    shop: {priority: 7, entryPoints: null}")
        self.assertIn("belongs to the set `shop`", patched.stdout)
        self.assertIn("http.routers.shop (edited since)", self.pontoon("sets show shop").stdout)
        self.assertIn('+ entryPoints: ["web"]\n    - priority: 7', self.pontoon("config diff -", 1, document).stdout)
        notes = self.pontoon("config put -", 0, site("blog")).stderr
        self.assertIn("deleted http.routers.shop", notes)
        self.change("PATCH", "config", site("shop"))
        self.assertEqual(self.routers(), {"shop": []})
        self.pontoon(notes.partition("To undo: pontoon ")[2])
        self.assertEqual((self.routers(), self.served("shop", "blog")), ({"shop": ["shop"]}, [200, 404]))

    def test_a_rollback_restores_the_source_of_its_revision_or_refuses(self):
        self.write(**site("file"))
        self.change("PUT", "maintenance/file@file", {})
        direct = self.change("PATCH", "config", site("manual"))["revision"]
        good = self.apply("shop", site("shop"))
        self.apply("shop", site("shop", WRONG_PORT))
        self.apply("blog", site("blog"))
        self.change("PATCH", "config", site("manual", WRONG_PORT))
        history = self.change("GET", "config/history")
        self.assertTrue(all(it["objects"] for it in history), history)
        for source in ["file", "maintenance"]:
            revision = next(it["revision"] for it in history if it["source"] == source)
            self.assertRegex(self.pontoon(f"config rollback {revision}", 1).stderr, f"409 .*{source}")
        for words, expected in [
            (good, [200, 200, 502]),
            (direct, [200, 200, 200]),
            (f"{good} --set blog", [200, 404, 200]),
            (f"{direct} --all", [404, 404, 200]),
        ]:
            self.pontoon(f"config rollback {words}")
            self.assertEqual(self.served("shop", "blog", "manual"), expected, words)


class Watches(Sets):
    STARTUP = {"entryPoints": {**ENTRY_POINTS, "stream": {"address": "127.0.0.1:0"}}}

    def test_only_what_the_change_has_broken_is_rolled_back(self):
        not_found = {"replacePath": {"path": "/status/404"}}
        self.apply("fallback", site("fallback", APP, not_found, rule="HostRegexp(`^caught$`)", priority=1))
        limit = {"rateLimit": {"average": 1, "period": "1h"}}
        wrong = {"service": WRONG_PORT}
        cases = {
            "port": ({"middleware": header("X-Version", "1")}, {"middleware": header("X-Version", "2"), **wrong}),
            "host": ({}, {"rule": "Host(`host2`)"}),
            "caught": ({}, {"rule": "Host(`caught2`)"}),
            "listener": ({}, {"entryPoints": ["stream"]}),
            "path": ({}, {"middleware": not_found}),
            "guarded": ({"middleware": OPEN_GUARD}, {"middleware": OPEN_GUARD, **wrong}),
            "guard": ({}, {"middleware": OPEN_GUARD, **wrong}),
            "secret": ({"middleware": header("X-Key", "old")}, {"middleware": header("X-Key", "new"), **wrong}),
            "password": ({}, {"middleware": {"basicAuth": {"users": [user("a")]}}}),
            "limit": ({}, {"middleware": limit}),
            "outage": (wrong, {"priority": 50, **wrong}),
            "closed": ({}, {"priority": 50}),
            "deleted": ({}, {"name": "successor"}),
        }
        for name, (before, _) in cases.items():
            self.apply(name, site(name, **before))
        wait = self.visit(*cases)
        revisions = {it: self.apply(it, site(**{"name": it, **cases[it][1]}), "watch=5m") for it in reversed(cases)}
        self.change("PUT", "maintenance/closed@cluster", {})
        wait(15)
        for name in ["port", "host", "caught", "listener", "path", "guarded"]:
            report = self.verdict(name, revisions.pop(name))
            self.assertEqual(report["state"], "rolledBack", report)
            self.everywhere(200, headers={"Host": name})
        for name, words in [("guard", "the middleware guard@cluster"), ("secret", "X-Key")]:
            self.assertIn(words, self.verdict(name, revisions.pop(name))["reason"])
            self.assertEqual(self.served(name), [502])
        for name, revision in revisions.items():
            self.assertEqual((report := self.report(name, revision))["state"], "running", report)
        self.problem("A change of the set guard fails")
        repeated = self.pontoon("apply - --name guard --watch 1s", 1, site("guard", **cases["guard"][1]))
        self.pontoon(repeated.stdout.partition("To undo it: pontoon ")[2])
        self.assertEqual(self.served("guard"), [200])

    @needs("a peer without rollbacks", stage="it", alone=True)
    def test_the_command_reports_the_evidence(self):
        cases = {
            "bad": ({"service": WRONG_PORT}, "1m --probe http://bad/", 1, "(?s)rolled back.*probe http://bad/ .*502"),
            "tls": ({"tls": {}}, "5s --probe https://tls/", 0, "(?s)passed.*probe https://tls/ works"),
            "idle": ({"priority": 50}, "1s", 0, "too little traffic to judge"),
            "locked": (
                {"service": WRONG_PORT, "middleware": {"basicAuth": {"users": [user("a")]}}},
                "5s --probe http://locked/",
                1,
                "(?s)rollback proposed.*probe http://locked/ fails.*401",
            ),
            "unproven": ({"priority": 50}, "1s --require-evidence", 1, "(?s)stays.*that the host unproven works"),
            "proven": ({"priority": 50}, "5s --require-evidence --probe http://proven/", 0, "host proven works"),
        }

        def run(name):
            change, options, status, pattern = cases[name]
            self.apply(name, site(name))
            ran = self.pontoon(f"apply - --name {name} --watch {options}", status, site(name, **change))
            self.assertRegex(ran.stdout, pattern)

        with ThreadPoolExecutor() as pool:
            list(pool.map(run, cases))
        self.assertRegex(
            self.pontoon("config history").stdout, r"watch +set bad, rollback of \d+: changed http.services.bad"
        )
        self.pontoon("sets show bad", PONTOON_TOKEN=f"{self.token}\r\n")
        self.problem("change_rolled_back")
        self.apply("bad", site("bad"))
        eventually(lambda: b"change_rolled_back" not in self.api("GET", "problems").raw)

    def test_a_deleted_site_and_rejections_are_only_mentioned(self):
        both = site("private")
        both["http"]["routers"]["retired"] = {"rule": "Host(`retired`)", "service": "private"}
        self.apply("private", both)
        self.visit("private", "retired")
        locked = site("private", middleware={"basicAuth": {"users": [user("a")]}})
        ran = self.pontoon("apply - --name private --watch 5s", 0, locked)
        self.assertRegex(ran.stdout, "(?s)not judged.*deleted hosts: retired.*host private .* rejected")

    def test_a_repair_is_not_mistaken_for_a_lack_of_traffic(self):
        self.apply("repaired", site("repaired", WRONG_PORT))
        self.everywhere(502, headers={"Host": "repaired"})
        ran = self.pontoon("apply - --name repaired --watch 1s --probe http://repaired/", 0, site("repaired"))
        self.assertRegex(ran.stdout, "(?s)was failing before.*The change stays. `pontoon tail`")

    def test_a_change_is_judged_while_a_stream_holds_the_router_that_failed_earlier(self):
        host = {"Host": "twice"}
        self.apply("twice", site("twice"))
        with self.stream("/events", host) as (_, read_until):
            read_until(b"data: one")
            self.assertEqual([self.get("/status/503", headers=host).status for _ in range(3)], [503] * 3)
            self.problem("twice@cluster")
            self.apply("twice", site("twice", priority=50))
            self.visit("twice")
            revision = self.apply("twice", site("twice", WRONG_PORT), "watch=5m")
            self.assertEqual(self.verdict("twice", revision)["state"], "rolledBack")

    def test_a_later_change_is_never_undone(self):
        names = ["edited", "used", "replaced"]
        revisions = {name: self.apply(name, site(name, WRONG_PORT), "watch=5m") for name in names}
        self.assertEqual(self.change("PUT", "sets/used?watch=5m", site("used", WRONG_PORT))["watch"], revisions["used"])
        self.change("PATCH", "config", {"http": {"routers": {"edited": {"priority": 50}}}})
        self.change("PUT", "config/http/routers/theirs", {"rule": "Host(`theirs`)", "service": "used"})
        self.apply("replaced", site("replaced", WRONG_PORT, priority=50))
        document = self.change("GET", "config")
        self.visit(*names)
        states = [self.verdict(*it)["state"] for it in revisions.items()]
        self.assertEqual(states, ["rollbackProposed", "rollbackProposed", "superseded"])
        self.assertEqual(self.change("GET", "config"), document)
        self.pontoon("sets delete used")
        self.assertIn("disable the router theirs@cluster", self.report("used", revisions["used"])["reason"])

    def test_a_wrong_port_of_a_tcp_service_is_rolled_back(self):
        def database(address):
            router = {"rule": "HostSNI(`*`)", "entryPoints": ["stream"], "service": "db"}
            return {
                "tcp": {
                    "routers": {"db": router},
                    "services": {"db": {"loadBalancer": {"servers": [{"address": address}]}}},
                }
            }

        def connects():
            with contextlib.suppress(OSError):
                return request(addresses["stream"]).status == 200

        addresses = self.peers[0].addresses()
        self.apply("db", database(app.host))
        revision = self.apply("db", database(NOWHERE), "watch=5m")
        eventually(connects)
        self.assertEqual(self.report("db", revision)["evidence"][0]["subject"], "TCP service db@cluster")


@needs("chromium")
class Dashboard(Sets):
    def test_sets_watches_and_rollbacks_are_visible(self):
        markup = "<img src=x>"
        self.apply("wiki", site(markup, rule="Host(`wiki`)"), "watch=5m")
        revisions = {}
        for name, guard in [("blog", None), ("shop", OPEN_GUARD)]:
            self.apply(name, site(name))
            revisions[name] = self.apply(name, site(name, WRONG_PORT, guard), f"watch=5m&probe=http://{name}/")
        tab = Browser(self).open(f"http://{self.peers[0].api}/dashboard/#/sets?token={self.token}")
        for words in ["was rolled back", "fails, and is still active", "is being watched", "began to fail", markup]:
            tab.shows(words)
        tab.run("document.querySelector('main button').click()")
        tab.shows("Roll back the set shop")
        tab.run("document.querySelector('dialog button.main').click()")
        self.everywhere(200, headers={"Host": "shop"})
        tab.run("location.hash = '#/history'")
        tab.shows(f"automatic rollback of {revisions['blog']}")
        tab.shows("router blog created, service blog created")
        self.assertEqual(tab.run("document.images.length"), 0)


class Cluster(Sets):
    PEERS = 3

    def test_a_watch_outlives_the_leader_and_a_set_survives_a_restore(self):
        eventually(lambda: all(self.api("GET", "cluster", peer=n).json["level"] >= 5 for n in range(3)))
        self.apply("shop", site("shop"))
        revision = self.apply("shop", site("shop", rule="Host(`shop2`)"), "watch=5m")
        self.pontoon("cluster backup saved")
        self.leader().kill()
        leader = self.leader()
        self.visit("shop", peer=self.peers.index(next(peer for peer in self.running() if peer is not leader)))
        self.assertEqual(self.verdict("shop", revision)["state"], "rolledBack")
        self.everywhere(200, headers={"Host": "shop"})

        self.change("DELETE", "sets/shop")
        self.assertNotIn(".owners", self.pontoon("cluster restore saved --force").stdout)
        self.assertEqual((self.routers(), self.change("GET", "sets/shop")["watches"]), ({"shop": ["shop"]}, []))


@needs(stage="upgrade", given="PONTOON_TEST_PREVIOUS")
class Mixed(WithPreviousPeer, Sets):
    def test_either_release_prepares_counts_and_judges_for_the_other(self):
        eventually(lambda: all(self.api("GET", "cluster", peer=n).json["level"] >= 5 for n in range(3)))
        old, new = self.peers[:2]
        for name, writer, leader, visited in [("a", old, new, new), ("b", new, old, new), ("c", new, new, old)]:
            # Calls go to the first peer.
            self.peers.sort(key=lambda peer, writer=writer: peer is not writer)
            self.apply(name, site(name))
            transfer = f"cluster/transfer?name={leader.home.name}"
            eventually(lambda it=leader, path=transfer: self.leader() is it or self.api("POST", path).status == 200)
            revision = self.apply(name, site(name, rule=f"Host(`{name}2`)"), "watch=5m")
            eventually(lambda name=name, peer=visited: request(peer.web, headers={"Host": name}).status == 200, 60)
            self.assertEqual(self.verdict(name, revision)["state"], "rolledBack")
            eventually(lambda it=name: b"rolledBack" in self.api("GET", f"sets/{it}", peer=self.peers.index(old)).raw)


if __name__ == "__main__":
    unittest.main()
