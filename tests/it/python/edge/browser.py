"""Tabs of a Chromium that can reach only this machine, driven through its debugging pipe."""

import itertools
import json
import os
import subprocess
import tempfile

from support import eventually

RULES = "MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"


class Browser:
    def __init__(self, case):
        (commands, self.commands), (replies, answers) = os.pipe(), os.pipe()
        profile = case.enterContext(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        options = ["--headless", "--no-sandbox", "--disable-gpu", "--remote-debugging-pipe"]
        options += ["--no-first-run", "--disable-sync", "--disable-component-update", "--disable-background-networking"]
        options += [f"--user-data-dir={profile}", f"--host-resolver-rules={RULES}", "--no-proxy-server"]
        redirected = ["sh", "-c", 'exec chromium "$@" 3<&0 4>&1 >/dev/null 2>&1', "sh", *options]
        process = subprocess.Popen(redirected, stdin=commands, stdout=answers, env={**os.environ, "HOME": profile})
        os.close(commands), os.close(answers)
        self.replies, self.rest, self.numbers = replies, b"", itertools.count(1)
        case.addCleanup(lambda: (os.close(self.commands), process.terminate(), process.wait(), os.close(replies)))

    def call(self, method, session=None, **parameters):
        number = next(self.numbers)
        message = {"id": number, "method": method, "params": parameters, **({"sessionId": session} if session else {})}
        os.write(self.commands, json.dumps(message).encode() + b"\0")
        while True:
            while b"\0" not in self.rest:
                self.rest += (part := os.read(self.replies, 1 << 16))
                assert part, "Chromium has exited"
            reply, _, self.rest = self.rest.partition(b"\0")
            if (reply := json.loads(reply)).get("id") == number:
                return reply.get("result", {})

    def open(self, url):
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        tab = Tab(self, self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"])
        # The renderer has started once it evaluates a script.
        tab.wait_for("a document", lambda: tab.run("document.readyState") == "complete")
        tab.go(url)
        return tab

    def cookies(self, domain):
        return [cookie for cookie in self.call("Storage.getCookies")["cookies"] if cookie["domain"] == domain]


class Tab:
    def __init__(self, browser, session):
        self.browser, self.session = browser, session

    def run(self, script):
        options = {"expression": script, "awaitPromise": True, "returnByValue": True}
        return self.browser.call("Runtime.evaluate", self.session, **options).get("result", {}).get("value")

    def go(self, url):
        self.browser.call("Page.navigate", self.session, url=url)

    def text(self):
        return self.run("document.body?.innerText") or ""

    def wait_for(self, what, look):
        try:
            eventually(look)
        except AssertionError:
            raise AssertionError(f"{self.run('location.href')} lacks {what}: {self.text()}") from None

    def shows(self, words):
        self.wait_for(repr(words), lambda: words in self.text())

    def press(self, label):
        buttons = "[...document.querySelectorAll('dialog button'), ...document.querySelectorAll('button')]"
        found = f"{buttons}.find(it => it.textContent.trim() === {json.dumps(label)})"
        self.wait_for(f"the button {label!r}", lambda: self.run(f"(it => (it?.click(), !!it))({found})"))

    def fill(self, **fields):
        for name, value in fields.items():
            script = f"(it => !!it && !!(it.value = {json.dumps(value)}))(document.querySelector('[name={name}]'))"
            self.wait_for(f"the field {name!r}", lambda script=script: self.run(script))
