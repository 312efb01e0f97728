"""Server with the queue of `examples/consumer` and the messages of `examples/bot`. It prints each conflict."""

import json
import select
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

state = {"token": 0, "message": 0}
polling = threading.Lock()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        """`getUpdates`, as chat services have it: one at a time."""
        if not polling.acquire(blocking=False):
            print("conflict: the bot runs twice", flush=True)
            self.answer(409, {"description": "terminated by other getUpdates request"})
            return
        select.select([self.connection], [], [], 0.2)  # ends at once if the bot does
        polling.release()  # before the answer, after which the same bot asks again
        offset = int(parse_qs(urlsplit(self.path).query)["offset"][0])
        self.answer(200, {"result": [{"update_id": offset, "text": f"hello {offset}"}]})

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if body["token"] < state["token"]:
            print("conflict: an old consumer works", flush=True)
            self.answer(409, {})
            return
        state["token"] = body["token"]
        if self.path == "/done":
            state["message"] += 1
        time.sleep(0.1)
        self.answer(200, {"message": state["message"]})

    def answer(self, status: int, body: object) -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        pass


ThreadingHTTPServer(("", 8080), Handler).serve_forever()
