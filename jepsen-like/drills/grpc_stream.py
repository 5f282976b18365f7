"""One end of a bidirectional gRPC stream: `serve ADDRESS`, or `call ADDRESS`, which prints the echo of each line.

It is a program of its own, because grpcio is installed for the system's Python.
"""

from __future__ import annotations

import importlib
import sys
from concurrent.futures import ThreadPoolExecutor


def main(role: str, address: str) -> None:
    # It has no type annotations.
    grpc = importlib.import_module("grpc")
    if role == "serve":
        methods = {"Talk": grpc.stream_stream_rpc_method_handler(lambda requests, _: requests)}
        server = grpc.server(ThreadPoolExecutor(32), [grpc.method_handlers_generic_handler("drill.Echo", methods)])
        server.add_insecure_port(address)
        server.start()
        print("listening", flush=True)
        server.wait_for_termination()
    else:
        channel = grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)])
        for line in channel.stream_stream("/drill.Echo/Talk")(iter(sys.stdin.buffer)):
            print(line.decode(), end="", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
