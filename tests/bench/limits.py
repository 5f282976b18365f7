#!/usr/bin/env python3
"""A rate limit over three real peers: five times the limit, unevenly, while the leader is killed and started again.

Says what passed in the worst window of each length, and how much of the limit was used. Requests go out in pipelined lots, so that
the load itself costs little. What passed is read from the access logs: a request passes between the start and the end that
stand there. Where a busy machine makes that long, and a window seems to have too many, it is said how many were also begun in it.
usage: limits.py PONTOON [--seconds 60] [--average 1000] [--burst 100] [--offered 4000,750,250] [--kill-at 20] [--back-after 5]
"""
import argparse, bisect, collections, datetime, json, os, socket, time
import peers as bench

TICK = 0.01
LOG = "accessLog: { filePath: '{home}/access', format: json, addInternals: true, filters: { statusCodes: ['200'] } }\n"
REQUEST = b"GET /limited HTTP/1.1\r\nHost: limited.test\r\n\r\n"


class Load:
    """One kept-alive connection to a peer, opened again when it is lost."""

    def __init__(self, peer, rate):
        self.peer, self.rate = peer, rate
        self.socket = None
        self.owed, self.offered, self.waiting = 0.0, 0, 0

    def connect(self):
        try:
            self.socket = socket.create_connection(("127.0.0.1", self.peer.web), timeout=1)
        except OSError:
            return
        self.socket.setblocking(False)
        self.waiting = 0

    def lose(self):
        self.socket.close()
        self.socket = None

    def send(self, past):
        self.owed = min(self.owed + self.rate * past, self.rate * 0.1)
        count = int(self.owed)
        self.owed -= count
        if self.socket is None:
            self.connect()
        if self.socket is None or self.waiting > self.rate:
            return
        try:
            if self.socket.send(REQUEST * count) != len(REQUEST) * count:
                raise OSError("it does not keep up")
            self.offered += count
            self.waiting += count
        except OSError:
            self.lose()

    def receive(self):
        if self.socket is None:
            return
        try:
            data = self.socket.recv(1 << 20)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            return self.lose()
        # One that is cut in two is missed, which does no harm.
        self.waiting -= data.count(b"HTTP/1.1 ")


def passed_at(peer):
    """Start and end of each request that passed, from the access log."""
    with open(os.path.join(peer.home, "access")) as lines:
        for line in lines:
            try:
                said = json.loads(line)
            except ValueError:
                continue  # the last one of a process that was killed
            if said.get("RequestPath") == "/limited":
                whole, _, rest = said["StartUTC"].rstrip("Z").partition(".")
                start = datetime.datetime.fromisoformat(whole + "+00:00").timestamp() + float("0." + (rest or "0"))
                yield start, start + said["Duration"] / 1e9


def worst(passed, window, bound):
    """The most that was answered in any window of this length, and where that is above the bound, what was also sent in it."""
    by_answer = sorted(passed, key=lambda one: one[1])
    ends = [end for _, end in by_answer]
    answered = certain = 0
    for at, end in enumerate(ends):
        first = bisect.bisect_left(ends, end - window)
        answered = max(answered, at - first + 1)
        if at - first + 1 > max(bound, certain):
            certain = max(certain, sum(began >= end - window for began, _ in by_answer[first:at + 1]))
    return f"{answered}, of which {certain} certainly" if certain else f"{answered}"


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("program")
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--average", type=int, default=1000)
    parser.add_argument("--burst", type=int, default=100)
    parser.add_argument("--offered", default="4000,750,250")
    parser.add_argument("--kill-at", type=float, default=20)
    parser.add_argument("--back-after", type=float, default=5)
    given = parser.parse_args()
    rates = [float(rate) for rate in given.offered.split(",")]
    folder, clean = bench.workspace()
    peers = []
    try:
        peers = bench.cluster(given.program, folder, LOG)
        document = {"http": {
            "middlewares": {"limited": {"rateLimit": {"average": given.average, "burst": given.burst,
                                                      "sourceCriterion": {"requestHost": True}}}},
            "routers": {"limited": {"entryPoints": ["web"], "rule": "Path(`/limited`)", "service": "ping@internal",
                                    "middlewares": ["limited"]}}}}
        status, body = peers[0].call("PUT", "/api/config?wait=all", document)
        assert status == 200, body
        measure(peers, rates, given)
    finally:
        for peer in peers:
            peer.end()
        clean()


def measure(peers, rates, given):
    loads = [Load(peer, rate) for peer, rate in zip(peers, rates)]
    killed, back = None, False
    began, start = time.time(), time.monotonic()
    last = start
    while (now := time.monotonic()) < start + given.seconds:
        if killed is None and now > start + given.kill_at:
            leader = next(filter(None, (peer.leader() for peer in peers)))
            killed = next(peer for peer in peers if peer.name == leader)
            print(f"{now - start:.1f} s: killing {leader}, which leads and is offered "
                  f"{rates[peers.index(killed)]:.0f}/s", flush=True)
            killed.kill()
        if killed and not back and now > start + given.kill_at + given.back_after:
            back = True
            bench.threading.Thread(target=killed.start).start()
        for load in loads:
            load.send(now - last)
        last = now
        time.sleep(max(0, now + TICK - time.monotonic()))
        for load in loads:
            load.receive()
    seconds = given.seconds
    offered = sum(load.offered for load in loads)
    passed = [one for peer in peers for one in passed_at(peer)]
    if not passed:
        raise SystemExit(f"the access logs have none of the {offered} requests")
    slack = len(peers)
    rows = [("offered", f"{offered / seconds:.0f}/s", ""),
            ("used of the limit", f"{100 * len(passed) / (given.average * seconds):.1f} %", "at least 95 %")]
    for window in (0.1, 1.0, 10.0):
        bound = given.burst + given.average * window + slack
        rows.append((f"most in any window of {window:g} s", worst(passed, window, bound), f"at most {bound:.0f}"))
    per_second = collections.Counter(int(end - began) for _, end in passed)
    print("passed in each second:", *(per_second[second] for second in range(int(seconds))))
    bench.table(rows)


if __name__ == "__main__":
    main()
