"""A WSGI application with a page of 20 kB. /fault?NAME breaks this process until it is restarted.

The file $DEPENDENCY stands for a database that all instances share. /static and /fault do not need it.
"""

import os
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path

faults: set[str] = set()
dependency = Path(os.environ["DEPENDENCY"])
at_start = dependency.read_text()


def works(path: str) -> bool:
    """Waits while the request hangs, and returns whether it succeeds."""
    page = path != "/healthz"
    while "hang" in faults or (page and "leak" in faults) or dependency.read_text() == "stalls":
        time.sleep(0.5)
    if dependency.read_text() == "restarted" != at_start:  # it never reconnects
        return False
    share = 0.7 if "errors" in faults else 0.03 if "rare" in faults else 0
    return not page or (path != "/broken" and dependency.read_text() != "fails" and random.random() >= share)


def application(environ: dict[str, str], start_response: Callable[..., object]) -> Iterator[bytes]:
    path, query = environ["PATH_INFO"], environ["QUERY_STRING"]
    if path == "/download":
        start_response("200 OK", [("Content-Length", query)])
        for _ in range(int(query)):
            time.sleep(1)
            yield b"x"
        return
    if path == "/fault":
        faults.add(query)
    if path == "/":
        time.sleep(0.05)
    status = "200 OK" if path in ("/static", "/fault") or works(path) else "500 Internal Server Error"
    body = b"x" * (20_000 if path == "/" else 10)
    start_response(status, [("Content-Length", str(len(body)))])
    yield body
