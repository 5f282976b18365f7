"""The upstream of the cache's tests: each test gives it paths of its own."""

import itertools

from kit import harness
from support import Server

FRESH = [("Cache-Control", "max-age=60")]
handlers, numbers = {}, itertools.count()
server = Server(lambda call: handlers.get(call.path, lambda _: (404, b"", []))(call))
ORIGIN = harness.plain(server)


def on(respond):
    """A new path that `respond(call)` serves."""
    path = f"/p{next(numbers)}/page"
    handlers[path] = respond
    return path


def unique(headers, body=b"page", status=200):
    return on(lambda _: (status, body, headers))


def calls(path):
    return [call for call in server.calls if call.path == path]
