"""A store that accepts writes only from the latest leader. Usage: python store.py PORT

Each write carries the writer's Raft term as a fencing token. The store rejects a term below the highest that it has
seen, because that writer has been replaced, perhaps while it was frozen. A real store must check the term and write the
data in one atomic step. If it is persistent, it must also save the highest term together with the data.
"""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock


class Store(BaseHTTPRequestHandler):
    lock = Lock()
    highest_term = 0
    written: bytes = b""

    def do_PUT(self) -> None:
        term = int(self.headers["X-Term"])
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with Store.lock:
            is_current = term >= Store.highest_term
            if is_current:
                Store.highest_term, Store.written = term, body
        if is_current:
            self._answer(200, b"written\n")
        else:
            self._answer(409, f"term {term} is over: {Store.highest_term} is the latest\n".encode())

    def do_GET(self) -> None:
        self._answer(200, Store.written)

    def _answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, form: str, *values: object) -> None:
        pass


if __name__ == "__main__":
    # With threads, a writer that freezes in the middle of a request does not block its successor.
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Store).serve_forever()
