"""`pontoon problems`, its metrics and webhooks."""

import json
import os
import re
import subprocess
import unittest
from pathlib import Path

from kit import harness
from kit.needs import needs
from support import ENTRY_POINTS, Case, Server, eventually, free_port, listens, request, start_program

ROOT = Path(__file__).resolve().parents[4]
TIMING = {"delay": "0s", "resolveAfter": "1s", "groupWait": "500ms"}
# The hosts whose requests fail, and the senders or paths that the receiver rejects.
broken, rejected = set(), set()
origin = Server(lambda call: (500 if call.headers["Host"] in broken else 200, b"", []))
accepted = []


def receive(call):
    if call.path in rejected or any(f'"peer":"{peer}"'.encode() in call.body for peer in list(rejected)):
        return 503, b"hush", []
    accepted.append(call)
    return 200, b"ok", []


receiver = Server(receive)


def messages(path, calls=accepted):
    return [call for call in list(calls) if call.path == path]


def events(kind, name=None, calls=accepted):
    """Those of the webhook `/json`, each with its sender."""
    bodies = [json.loads(call.body) for call in messages("/json", calls)]
    return [
        {**event, "peer": body["peer"]}
        for body in bodies
        for event in body["events"]
        if event["problem"]["kind"] == kind and name in (None, event["problem"]["object"]["name"])
    ]


def history(*arguments):
    return [event["type"] for event in events(*arguments)]


class Sites(Case):
    ENVIRONMENT = {"PONTOON_TEST_WAIT_SECONDS_MAX": "5"}
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "log": {"level": "INFO"},
        "metrics": {"prometheus": {}},
        "notifications": {**TIMING, "webhooks": {"plain": {"url": f"{receiver.url}/json?hush"}}},
    }

    def publish(self, *disabled):
        """Two sites without a health check, and routers with an unknown service."""
        routers = {name: {"rule": f"Host(`{name}.test`)", "service": name} for name in ("shop", "blog")}
        services = {name: harness.plain(origin) for name in routers}
        routers |= {name: {"rule": f"Path(`/{n}`)", "service": "none"} for n, name in enumerate(disabled)}
        self.write({"routers": routers, "services": services})

    def visit(self, host, *peers):
        for peer in peers:
            self.assertEqual(self.get(headers={"Host": host}, peer=peer).status, 500 if host in broken else 200)

    def cli(self, *words, peer=0):
        command = [harness.PROGRAM, *words, "--api", f"http://{self.peers[peer].api}"]
        environment = {**os.environ, "PONTOON_TOKEN": self.token}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def problems(self, kind, peer=0):
        return [one for one in self.api("GET", "problems", peer=peer).json if one["kind"] == kind]

    def configure(self, peer=0, **webhooks):
        path = self.peers[peer].home / "pontoon.yml"
        startup = json.loads(path.read_text())
        startup["notifications"] = {**TIMING, "webhooks": webhooks} if webhooks else TIMING
        path.write_text(json.dumps(startup))
        return self.cli("reload", peer=peer)


class Alone(Sites):
    @needs("a peer without problems", stage="it", alone=True)
    def test_the_command_and_each_format_name_the_failing_site(self):
        self.publish()
        eventually(lambda: self.api("GET", "problems").json == [])
        self.assertEqual(self.command("problems"), "no problems")
        (self.root / "url").write_bytes(f"\ufeff{receiver.url}/ntfy\r\n".encode())
        reload = self.configure(
            plain={"url": f"{receiver.url}/json"},
            chat={"url": f"{receiver.url}/slack", "format": "slack", "ignoreKinds": ["maintenance"]},
            phone={"urlFile": "../url", "format": "ntfy", "headers": {"Authorization": "a"}, "ignoreWarnings": True},
        )
        self.assertEqual(reload.returncode, 0, reload)
        self.command("maintenance", "on", "blog")
        for _ in range(3):
            self.assertEqual(self.get(headers={"Host": "blog.test"}).status, 503)
        eventually(lambda: history("maintenance"))
        self.assertEqual([self.cli("problems", *flag).returncode for flag in ([], ["--ignore-warnings"])], [1, 0])

        self.publish("<!channel>\x1b[2J", "other")
        broken.add("shop.test")
        self.visit("shop.test", 0, 0, 0)
        (began,) = eventually(lambda: events("site_failing"))
        self.assertEqual(began["problem"]["sites"], ["shop.test"])
        self.assertEqual(sum(b"object_error" in call.body for call in messages("/json")), 1, "they are grouped")
        listed = self.cli("problems")
        self.assertEqual(listed.returncode, 2)
        self.assertRegex(listed.stdout, r"sites +shop\.test")
        self.assertNotIn("\x1b", listed.stdout)

        def text(path):
            return b"".join(call.body for call in messages(path)).decode()

        for path in ("/slack", "/ntfy"):
            eventually(lambda path=path: "PROBLEM: Requests of the router shop@file fail (shop.test)" in text(path))
            self.assertNotIn("maintenance", text(path))
        self.assertIn("&lt;!channel&gt;", text("/slack"))
        self.assertEqual(messages("/ntfy")[0].headers["Authorization"], "a")
        metrics = request(self.peers[0].api, "/metrics").body.decode()
        self.assertIn('pontoon_problems{kind="object_error"} 2', metrics)
        self.assertIn('pontoon_problems{kind="no_quorum"} 0', metrics)

        self.visit("shop.test", 0)
        eventually(lambda: self.problems("site_failing")[0]["detail"] != began["problem"]["detail"])
        broken.clear()
        self.visit("shop.test", *[0] * 5)
        eventually(lambda: "ended" in history("site_failing"))
        self.assertEqual(history("site_failing"), ["began", "ended"])
        self.peers[0].kill()
        self.assertEqual(self.cli("problems").returncode, 3)

    def test_a_failing_webhook_is_a_problem_and_loses_nothing(self):
        plain = {"url": f"{receiver.url}/json?hush", "headers": {"X-Key": "hush"}}
        refusal = self.configure(plain={"url": "hush"})
        self.assertIn("notifications.webhooks.plain: the URL is invalid", refusal.stderr)
        self.configure(plain=plain, other={"url": f"{receiver.url}/other"}).check_returncode()
        self.assertEqual(self.command("webhook", "test", "plain"), "plain: delivered")
        self.assertEqual(history("test"), ["test"])
        self.assertEqual(request(self.peers[0].api, "/api/webhooks/test", method="POST").status, 401)
        rejected.add("/json")
        failed = self.cli("webhook", "test")
        self.assertEqual((failed.returncode, failed.stdout), (1, "other: delivered\n"))
        self.assertIn("503", failed.stderr)

        self.publish("brief")
        eventually(lambda: events("object_error", calls=receiver.calls))
        self.publish()
        eventually(lambda: any(b"The webhook plain fails" in call.body for call in messages("/other")))
        shown = self.cli("problems").stdout
        self.assertIn("503", shown)
        rejected.clear()
        eventually(lambda: history("object_error") == ["began", "ended"])
        self.assertEqual(len({event["id"] for event in events("object_error", calls=receiver.calls)}), 2)
        eventually(lambda: not self.problems("webhook_failing"))
        self.assertEqual(history("webhook_failing"), [])
        self.assertNotIn("hush", shown + refusal.stderr + failed.stderr + self.peers[0].log())

        self.configure(plain=plain).check_returncode()
        self.publish("late")
        eventually(lambda: history("object_error", "late@file"))
        self.publish()
        eventually(lambda: "ended" in history("object_error", "late@file"))
        self.assertFalse(any(b"late@file" in call.body for call in messages("/other")))

    def test_a_rejected_message_is_split_shortened_or_dropped(self):
        statuses, texts = {"slack": 400, "ntfy": 413, "json": 422}, {}

        def choose(call):
            name, text = call.path[1:], call.body.decode()
            is_wordy = "wordy@" in text and "for the details" not in text
            if len(set(re.findall(r"site\d+@", text))) > 3 or is_wordy or "poison@" in text:
                return statuses[name], b"", []
            texts[name] = texts.get(name, "") + text
            return 200, b"", []

        def have_arrived(*names):
            return all(f"{name}@" in texts.get(it, "") for it in statuses for name in names)

        url, names = Server(choose).url, ["wordy", *(f"site{n}" for n in range(8))]
        self.configure(
            **{it: {"url": f"{url}/{it}", "format": it, "ignoreKinds": ["webhook_failing"]} for it in statuses}
        ).check_returncode()
        self.publish("poison", *names)
        eventually(lambda: have_arrived(*names), 60)
        self.publish("poison", "later", *names)
        eventually(lambda: have_arrived("later"))
        eventually(lambda: ["was dropped" in it["detail"] for it in self.problems("webhook_failing")] == [True] * 3)
        self.assertEqual(len(re.findall("a notification was dropped.*poison@", self.peers[0].log())), 3)

    @needs("promtool")
    def test_prometheus_names_the_failing_site(self):
        # Without webhooks, only the periodic diagnosis updates the metrics.
        self.configure().check_returncode()
        self.publish()
        broken.add("shop.test")
        for host in ("shop.test", "blog.test"):
            self.visit(host, 0, 0, 0)
        # `tests/monitoring` checks the durations.
        rules = re.sub(r"for: \w+", "for: 0s", (ROOT / "deploy/monitoring/alerts.yaml").read_text())
        (self.root / "alerts.yaml").write_text(rules)
        scrape = (ROOT / "deploy/monitoring/scrape.yaml").read_text()
        scrape = re.sub(r"targets: .*", f"targets: ['{self.peers[0].api}']", scrape)
        settings = "global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [alerts.yaml]\n"
        (self.root / "prometheus.yml").write_text(settings + scrape)
        port = free_port()
        files = [f"--config.file={self.root}/prometheus.yml", f"--storage.tsdb.path={self.root}/series"]
        start_program(self, "prometheus", *files, f"--web.listen-address=127.0.0.1:{port}")
        listens(port)

        def firing():
            response = request(f"127.0.0.1:{port}", "/api/v1/alerts")
            alerts = response.json["data"]["alerts"] if response.status == 200 else []
            return [one for one in alerts if one["labels"]["alertname"] == "PontoonSiteFails"]

        (alert,) = eventually(firing, 60)
        self.assertEqual((alert["state"], alert["annotations"]["summary"]), ("firing", "shop.test fails its requests"))


class Three(Sites):
    PEERS = 3

    def wait_recorded(self):
        """A sender that is killed between a delivery and its record would be right to repeat it."""
        for call in messages("/json"):
            body = json.loads(call.body)
            (sender,) = [peer for peer in self.running() if peer.home.name == body["peer"]] or [None]
            eventually(lambda sender=sender, body=body: not sender or body["id"] in sender.log())

    @needs("an empty history of problems", stage="it", alone=True)
    def test_sparse_failures_are_announced_once_although_the_sender_and_leader_dies(self):
        self.publish()
        broken.add("shop.test")
        self.visit("shop.test", 0, 1, 2)
        began = eventually(lambda: events("site_failing"))[0]
        self.assertEqual(began["problem"]["peers"], ["edge-1", "edge-2", "edge-3"])
        self.wait_recorded()
        if self.leader().home.name != began["peer"]:
            eventually(lambda: self.api("POST", f"cluster/transfer?name={began['peer']}").status == 200)
        sender = int(began["peer"][-1]) - 1
        self.peers[sender].kill()
        self.publish("later")
        eventually(lambda: history("object_error") and history("peer_unreachable", began["peer"]))
        self.start(self.peers[sender])
        eventually(lambda: history("peer_unreachable", began["peer"])[-1] == "ended")
        self.assertEqual(history("site_failing"), ["began"])
        broken.clear()
        self.visit("shop.test", sender - 1)
        eventually(lambda: "ended" in history("site_failing"))
        self.assertEqual((history("site_failing"), history("object_error")), (["began", "ended"], ["began"]))

    def test_a_lost_quorum_is_announced_and_a_restart_of_all_repeats_nothing(self):
        self.publish("lasting")
        sender = int(eventually(lambda: events("object_error"))[0]["peer"][-1]) - 1
        before = len(history("no_quorum"))
        for other in (sender - 1, sender - 2):
            self.peers[other].kill()
        eventually(lambda: history("no_quorum")[-1:] == ["began"])
        self.wait_recorded()
        self.peers[sender].kill()
        self.start(*self.peers)
        eventually(lambda: history("no_quorum")[before:][-1:] == ["ended"])
        self.assertEqual(history("object_error"), ["began"])

    def test_another_peer_sends_if_one_cannot_and_all_show_the_problems_of_each(self):
        self.publish("first")
        sender = eventually(lambda: events("object_error"))[0]["peer"]
        rejected.add(sender)
        self.publish("first", "second")
        (event,) = eventually(lambda: events("object_error", "second@file"))
        attempts = events("object_error", "second@file", receiver.calls)
        self.assertEqual({attempt["id"] for attempt in attempts}, {event["id"]})
        (self.peers[2].home / "pontoon.yml").write_text("{")
        for peer in range(3):
            (problem,) = eventually(lambda peer=peer: self.problems("startup_invalid", peer))
            self.assertEqual(problem["peers"], ["edge-3"])
            eventually(lambda peer=peer: [len(one["peers"]) for one in self.problems("object_error", peer)] == [3, 3])


if __name__ == "__main__":
    unittest.main()
