"""Streams that stay open until a guard ends them."""

import contextlib
import socket

UPGRADE = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a2V5"}


def is_open(connection):
    try:
        with contextlib.suppress(ConnectionError):
            while connection.recv(4096):
                pass
    except BlockingIOError:
        return True
    return False


def open_streams(case, headers):
    """Opens a WebSocket and an event stream, and returns a function that tells which of them are still open."""
    connections = []
    for more, status in [(UPGRADE, b" 101 "), ({}, b" 200 ")]:
        connection = case.enterContext(socket.create_connection(case.peers[0].web.split(":"), timeout=30))
        lines = "".join(f"{name}: {value}\r\n" for name, value in {"Host": "app.test", **more, **headers}.items())
        connection.sendall(f"GET /events HTTP/1.1\r\n{lines}\r\n".encode())
        case.assertIn(status, connection.recv(4096))
        connection.setblocking(False)
        connections.append(connection)
    return lambda: [is_open(connection) for connection in connections]
