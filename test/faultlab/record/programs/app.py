"""A small HTTP service for the fault lab. GET /set/NAME/N sets the size of a fault."""

import os
import random
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

level: dict[str, int] = {"latency": 0, "errors": 0, "pool": 0}
count: dict[str, int] = {"requests": 0, "errors": 0}
held: dict[str, list[object]] = {"memory": [], "files": []}


def resize(name: str, n: int) -> None:
    level[name] = n
    if name not in held:
        return
    del held[name][n:]
    try:
        while len(held[name]) < n:
            held[name].append(bytes(256 << 10) if name == "memory" else open(os.devnull, "rb", 0))
    except MemoryError:
        os._exit(1)


def work() -> None:
    time.sleep(level["latency"] / 1000 * random.lognormvariate(0, 0.1))
    if level["pool"] >= 200 or random.random() * 1000 < level["errors"]:
        raise OSError("request failed")
    with tempfile.TemporaryFile(dir=".", buffering=0) as f:
        f.write(b"order")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_GET(self) -> None:
        status, body, path = 200, "", self.path.split("/")
        try:
            if path[1] == "metrics":
                body = f"requests_total {count['requests']}\nerrors_total {count['errors']}\npool_used {level['pool']}\n"
            elif path[1] == "set":
                resize(path[2], int(path[3]))
            else:
                count["requests"] += 1
                work()
        except OSError as e:
            print("ERROR", e, file=sys.stderr)
            count["errors"] += 1
            status = 500
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


threading.stack_size(256 << 10)
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
