"""Redis and the exporters do not repeat what cannot succeed. For webhooks, see `notifications.py`."""

import socketserver
import threading
import unittest

from support import ENTRY_POINTS, Case, Server, eventually

collector = Server(lambda _: (413, b"", []))


class RedisConnection(socketserver.StreamRequestHandler):
    """Keeps the reply that its server had when it was opened, as a connection keeps its server."""

    def handle(self):
        reply = self.server.reply
        while line := self.rfile.readline():
            for _ in range(int(line[1:])):
                self.rfile.read(int(self.rfile.readline()[1:]) + 2)
            self.wfile.write(reply)


class Redis(Case):
    def test_any_lasting_error_reply_leads_to_a_new_connection(self):
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), RedisConnection)
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        redis = {"endpoints": [f"127.0.0.1:{server.server_address[1]}"]}
        for error in [b"READONLY replica", b"ERR Error running script: -READONLY", b"MASTERDOWN no", b"NOAUTH no"]:
            server.reply = b"-%s\r\n" % error
            self.route({"rateLimit": {"average": 1000, "redis": redis}})
            self.assertEqual({self.get().status for _ in range(20)}, {500})
            server.reply = b"*2\r\n:0\r\n:0\r\n"
            eventually(lambda: {self.get().status for _ in range(20)} == {200})


class Exporters(Case):
    OTLP = {"http": {"endpoint": collector.url}}
    INFLUX = {"address": collector.url, "token": "t", "org": "a", "bucket": "b", "pushInterval": "1s"}
    ENVIRONMENT = {"OTEL_BSP_SCHEDULE_DELAY": "100", "OTEL_BLRP_SCHEDULE_DELAY": "100"}
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "log": {"level": "WARN"},
        "experimental": {"otlpLogs": True},
        "tracing": {"otlp": OTLP},
        "accessLog": {"otlp": OTLP},
        "metrics": {"otlp": {**OTLP, "pushInterval": "1s"}, "influxDB2": INFLUX},
    }

    def test_a_rejected_message_is_dropped_and_logged(self):
        def bodies(path):
            return [call.body for call in list(collector.calls) if call.path == path]

        self.route()
        for path in ("/v1/traces", "/v1/logs", "/v1/metrics", "/api/v2/write"):
            sent = eventually(lambda path=path: self.get() and len(found := bodies(path)) >= 3 and found)
            self.assertEqual(len(set(sent)), len(sent), path)
        eventually(lambda: self.peers[0].log().count("telemetry cannot be delivered") == 4)


if __name__ == "__main__":
    unittest.main()
