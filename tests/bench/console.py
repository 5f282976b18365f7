#!/usr/bin/env python3
"""console: how quick the dashboard is with 30,000 routers, and what it costs proxied requests.

With --alarms instead: how long it takes from a fault among three peers until the page shows it. Each takes under a minute.
Needs the standard library, gcc, chromium, taskset, and two cores.

    python3 tests/bench/console.py target/release/pontoon
"""
import argparse, contextlib, gc, json, os, select, signal, subprocess, time
from statistics import median

from peers import Backend, Web, alone, cluster, percentile, table, until, workspace
from routers import host, put, write_folder

REQUESTS = 10_000
# A round is spread over more than the two seconds after which the page asks for everything again.
ROUND_SECONDS = 2.2
PROXY_CORE, *OTHER_CORES = sorted(os.sched_getaffinity(0))
FILES = "providers: { file: { directory: '{home}/dynamic' } }\n"

# From the event of a letter to the end of the frame that has its rows. The count is written together with them.
TYPING = """async text => {
  const field = document.querySelector('main input'), times = [];
  field.focus();
  for (let length = 1; length <= text.length; length++) {
    await new Promise(go => setTimeout(go, 200));
    const begun = performance.now();
    await new Promise(shown => {
      new MutationObserver((_, self) => { self.disconnect(); shown(); }).observe(document.querySelector('#total'), {childList: true});
      field.value = text.slice(0, length);
      field.dispatchEvent(new Event('input'));
    });
    await new Promise(drawn => requestAnimationFrame(() => setTimeout(drawn)));
    times.push(performance.now() - begun);
  }
  return times;
}"""
# A row a frame: how long each frame took, and whether a row was without its data.
SCROLLING = """async () => {
  const grid = document.querySelector('.grid'), frames = [];
  for (let last = await new Promise(requestAnimationFrame); frames.length < 180;) {
    grid.scrollTop += 36;
    const now = await new Promise(requestAnimationFrame);
    frames.push([now - last, grid.querySelector('.waiting') !== null]);
    last = now;
  }
  return frames;
}"""


class Browser:
    """One page in Chromium, off the proxy's core, driven over a pipe."""

    def __init__(self, folder):
        command = ["taskset", "-c", ",".join(map(str, OTHER_CORES)), "chromium", "--headless", "--no-sandbox", "--disable-gpu",
                   "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
                   "--disable-dev-shm-usage", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
                   f"--user-data-dir={folder}/profile", "--remote-debugging-pipe", "--window-size=1440,900", "about:blank"]
        self.process = subprocess.Popen(["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", *command],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.unread, self.asked, self.session = b"", 0, {}
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Emulation.setFocusEmulationEnabled", enabled=True)

    def call(self, method, **parameters):
        self.asked += 1
        self.process.stdin.write(json.dumps({"id": self.asked, "method": method, "params": parameters, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.unread:
                more = select.select([self.process.stdout], [], [], 60)[0] and self.process.stdout.read(1 << 16)
                if not more:
                    raise SystemExit(f"chromium does not answer {method}")
                self.unread += more
            message, self.unread = self.unread.split(b"\0", 1)
            message = json.loads(message)
            if message.get("id") == self.asked:
                if "error" in message or "exceptionDetails" in message["result"]:
                    raise SystemExit(f"{method}: {message}")
                return message["result"]

    def look(self, expression):
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)["result"].get("value")

    def shows(self, text):
        until(lambda: self.look(f"document.body?.textContent.includes({json.dumps(text)})") or time.sleep(0.03), 30, text)

    def open(self, peer, place, text):
        self.call("Page.navigate", url=f"http://127.0.0.1:{peer.api}/dashboard/#/{place}")
        self.shows(text)

    def leave(self):
        self.call("Page.navigate", url="about:blank")

    def end(self):
        self.process.terminate()
        self.process.wait()


def pin(process, prefix):
    """Puts the threads whose names begin so on the proxy's core."""
    for thread in os.listdir(f"/proc/{process.pid}/task"):
        with contextlib.suppress(FileNotFoundError), open(f"/proc/{process.pid}/task/{thread}/comm") as name:
            if name.read().startswith(prefix):
                os.sched_setaffinity(int(thread), {PROXY_CORE})


def latencies(web):
    """Milliseconds of each request of a round."""
    times, begun = [], time.perf_counter()
    for number in range(REQUESTS):
        time.sleep(max(0, begun + ROUND_SECONDS * number / REQUESTS - time.perf_counter()))
        sent = time.perf_counter()
        if web.status(host(number % 100)) != 200:
            raise SystemExit("a request failed")
        times.append(1000 * (time.perf_counter() - sent))
    return times


def speed(options, folder, browser, ending):
    backend = Backend(folder)
    ending.callback(backend.end)
    peer = alone(options.program, folder, FILES)
    ending.callback(peer.end)
    write_folder(f"{peer.home}/dynamic", options.routers, backend.port)
    peer.start()
    web = Web(peer.web)
    until(lambda: web.status(host(options.routers - 1)) == 200, 120, "the routers")
    # Client, proxy and server take turns on one core. The control plane runs where the system puts it.
    pin(peer.process, "core-")
    pin(backend.process, "")
    os.sched_setaffinity(0, {PROXY_CORE})
    gc.disable()
    browser.open(peer, "routers", host(0))
    latencies(web)
    frames = browser.look(f"({SCROLLING})()")
    letters = [one for text in ("app-12345.c", "2987 example") for one in browser.look(f"({TYPING})('{text}')")]
    closed, opened = [], []
    for _ in range(options.rounds):
        browser.leave()
        time.sleep(0.3)
        closed.append(latencies(web))
        browser.open(peer, "routers", host(0))
        time.sleep(0.3)
        opened.append(latencies(web))
        print(f"slowest request: {max(closed[-1]):.2f} ms without the page, {max(opened[-1]):.2f} ms with it", flush=True)

    def compared(share):
        without, with_page = (median(percentile(one, share) for one in rounds) for rounds in (closed, opened))
        return f"{without:.2f} / {with_page:.2f} ms, {with_page / without - 1:+.0%}"

    times = [took for took, _ in frames]
    return [("a typed letter → its rows drawn, median / longest", f"{median(letters):.0f} / {max(letters):.0f} ms", "< 50 ms"),
            ("a frame while scrolling, median / p95 / longest", f"{median(times):.0f} / {percentile(times, .95):.0f} / {max(times):.0f} ms", "17 ms"),
            ("frames with an empty row", f"{sum(empty for _, empty in frames)} of {len(frames)}", "0"),
            (f"slowest of {REQUESTS:,} requests without / with the page, median of rounds", compared(1), "within 10 %"),
            ("their p99.9", compared(.999), "")]


def alarms(options, folder, browser, ending):
    names = ("one", "two", "three")
    for name in names:
        write_folder(f"{folder}/{name}/dynamic", 1, 1)
    peers = cluster(options.program, folder, FILES, names)
    for peer in peers:
        ending.callback(lambda peer=peer: peer.kill())
    here, *others = peers
    browser.open(here, "problems", "in sync")

    def send(which, number):
        return lambda: [peer.process.send_signal(number) for peer in which]

    def write(which, text):
        return lambda: [put(f"{peer.home}/dynamic/more.yml", text) for peer in which]

    good, other = (f"tls: {{options: {{{name}: {{sniStrict: true}}}}}}" for name in "ab")
    faults = [("a file differs", write(others[:1], other), "has different files", write(peers, good)),
              ("a provider cannot use its source", write(peers, "http: {"), "cannot use all", write(peers, good)),
              ("a peer hangs", send(others[:1], signal.SIGSTOP), "cannot be reached", send(others, signal.SIGCONT)),
              ("two peers hang: no quorum", send(others, signal.SIGSTOP), "lost its quorum", send(others, signal.SIGCONT)),
              ("two peers are killed: no quorum", lambda: [peer.kill() for peer in others], "lost its quorum", lambda: [peer.start() for peer in others])]
    rows = []
    for what, cause, text, mend in faults:
        times = []
        # At different moments between two questions of the page.
        for pause in (0, 0.2, 0.5):
            browser.shows("Nothing is wrong")
            browser.shows("3 peers in sync")
            time.sleep(pause)
            begun = time.monotonic()
            cause()
            browser.shows(text)
            times.append(time.monotonic() - begun)
            mend()
        rows.append((f"{what} → shown with its remedy, median / longest", f"{median(times):.2f} / {max(times):.2f} s", "< 2 s"))
    return rows


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--routers", type=int, default=30_000, help="at least 100")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--alarms", action="store_true")
    options = parser.parse_args()
    if not OTHER_CORES:
        raise SystemExit("the browser needs a second core")
    with contextlib.ExitStack() as ending:
        folder, remove = workspace()
        ending.callback(remove)
        browser = Browser(folder)
        ending.callback(browser.end)
        table((alarms if options.alarms else speed)(options, folder, browser, ending))


if __name__ == "__main__":
    main()
