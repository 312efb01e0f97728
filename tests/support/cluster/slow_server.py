"""A web server that starts and stops slowly. Its arguments are the port, and the two durations in seconds.

It does not listen during either time. It answers with the name of its pod, and also serves as a webhook.
"""

import json
import signal
import socket
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.dumps({"pod": socket.gethostname()}).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()


class Server(ThreadingHTTPServer):
    request_queue_size = 128


def main(port: int, start_s: int, stop_s: int) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        time.sleep(start_s)
        with Server(("", port), Handler) as server:
            server.serve_forever()
    except KeyboardInterrupt:
        time.sleep(stop_s)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
