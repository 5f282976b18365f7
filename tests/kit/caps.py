"""For tests that shorten the binary's waits with PONTOON_TEST_WAIT_SECONDS_MAX, which release builds ignore."""

import os


def uncapped(seconds: float) -> float:
    """What a deadline must add for a built-in wait of this length: all of it under `tests/run --binary`."""
    return seconds if os.environ.get("PONTOON_TEST_BINARY") else 0
