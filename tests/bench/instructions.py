#!/usr/bin/env python3
"""instructions: user-space instructions a request, under callgrind.

Unlike times they hardly depend on what else the machine does. Each workload runs twice, with few and with many requests: the difference leaves
out start and end. Workloads, peers and configurations are those of proxybench.py. Needs from Debian: valgrind nghttp2-client apache2-utils haproxy.
"""
import argparse, os, re, shutil, signal, subprocess, sys, tempfile

import proxybench as bench

FEW = 500
# Enough that a request's share of what happens once in a while is right, and few enough for valgrind's speed.
MANY = {"w3": 60, "w3s": 400, "w4b": 60, "w5": 150, "aistream": 20, "aiburst": 40}


def load(workload, proxy, requests):
    _, port, path, connections, extra, _ = bench.W[workload]
    url = f"{'https' if port == 'https' else 'http'}://127.0.0.1:{proxy.v[port]}{path}"
    connections = min(connections, 8, requests)
    if workload in ("w5", "w7"):
        command = ["ab", "-q", f"-n{requests}", f"-c{connections}", url]
    elif "m" in extra:
        command = ["h2load", f"-n{requests}", "-c2", f"-m{extra['m']}", url]
    else:
        command = ["h2load", "--h1", f"-n{requests}", f"-c{connections}", "-m1", *bench.head_arguments(workload), url]
    if bench.prompt(workload):
        command += ["-H", "Authorization: Bearer bench", "-d", proxy.dir + ".json"]
        with open(command[-1], "w") as body:
            body.write(bench.prompt(workload))
    output = subprocess.run(command, capture_output=True, text=True, timeout=600).stdout
    done = re.search(r"(\d+) succeeded|Complete requests:\s+(\d+)", output)
    if not done or int(done.group(1) or done.group(2)) != requests:
        sys.exit(f"{proxy.name}, {workload}: not all of {requests} requests succeeded:\n{output[-800:]}")


def count(workload, proxy, requests):
    counts = os.path.join(proxy.dir, "callgrind")
    command = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={counts}", *proxy.cmd]
    with open(os.path.join(proxy.dir, "log"), "w+") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=proxy.dir)
        try:
            for port in ("http", "https", "h2c"):
                bench.wait_port(proxy.v[port], process, 120)
            load(workload, proxy, requests)
        finally:
            process.send_signal(signal.SIGTERM)
            process.wait(120)
        log.seek(0)
        return int(re.search(r"Collected : (\d+)", log.read()).group(1))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--proxy", action="append", default=[], metavar="NAME=CMD", help="as in proxybench.py")
    parser.add_argument("--config", action="append", default=[], metavar="NAME=FILE", help="as in proxybench.py")
    parser.add_argument("--peers", default="haproxy", help=f"of {','.join(bench.PEERS)}; '' for none")
    parser.add_argument("--workloads", default="w1,w2,w3,w4,w6,w6c,w7", help="as in proxybench.py")
    arguments = parser.parse_args()
    arguments.workdir = tempfile.mkdtemp(prefix="instructions.")
    arguments.threads, arguments.base_port, arguments.backend_port = 1, 21000, 20999
    bench.make_cert(arguments)
    backend = subprocess.Popen([bench.make_backend(arguments), str(arguments.backend_port)])
    try:
        bench.wait_port(arguments.backend_port, backend)
        proxies = bench.make_proxies(arguments, [(name, *bench.PEERS[name]) for name in arguments.peers.split(",") if name])
        print(f"{'':6}" + "".join(f"{proxy.name:>14}" for proxy in proxies), flush=True)
        for workload in arguments.workloads.split(","):
            many = MANY.get(workload, 2000)
            few = min(FEW, many // 4)
            each = [round((count(workload, proxy, few + many) - count(workload, proxy, few)) / many) for proxy in proxies]
            print(f"{workload:6}" + "".join(f"{number:>14,}" for number in each), flush=True)
    finally:
        backend.kill()
        shutil.rmtree(arguments.workdir, ignore_errors=True)


if __name__ == "__main__":
    main()
