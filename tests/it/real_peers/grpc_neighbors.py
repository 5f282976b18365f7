"""Keeps a stream of grpc_server.py going through the proxy at argv[1], beside noisy calls."""

import queue
import sys
import time

import grpc

MESSAGES = 30_000
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
quick = grpc.insecure_channel(sys.argv[1], OPTIONS)
slow = grpc.insecure_channel(sys.argv[1], [*OPTIONS, ("grpc.http2.bdp_probe", 0)])

sending = queue.SimpleQueue()
talk = quick.stream_stream("/test.Echo/Talk")(iter(sending.get, None))


def check_talk():
    sending.put(b"still there")
    assert next(talk) == b"STILL THERE"


check_talk()
paused = slow.unary_stream("/test.Echo/FanOut")(b"%d" % MESSAGES)
assert next(paused) == b"0"

# These calls send nothing, so each ends by its deadline, on the connection of the stream.
for _ in range(80):
    silence = queue.SimpleQueue()
    collect = quick.stream_unary("/test.Echo/Collect")
    calls = [collect.future(iter(silence.get, None), timeout=0.06) for _ in range(4)]
    for call in calls:
        assert call.exception().code() == grpc.StatusCode.DEADLINE_EXCEEDED, call.exception()
    # Only now: the calls share the queue, and one whose requests end before its deadline succeeds.
    for _ in calls:
        silence.put(None)
    check_talk()

time.sleep(1)
assert list(paused) == [b"%d" % number for number in range(1, MESSAGES)]
check_talk()
sending.put(None)
assert list(talk) == []
print("the streams are complete")
