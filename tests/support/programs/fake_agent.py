"""An agent as `raftq run` sees it: an HTTP server on loopback that gives the answers of a test."""

import json
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class FakeAgent:
    """Answers each request with `status`, `headers` and `body`. With `tls`, a server's context, it serves HTTPS."""

    def __init__(self, tls=None):
        self.status, self.headers, self.body = 200, {}, {}
        self.closes = False
        """Whether it ends each connection after the answer, as an agent that shuts down does."""
        self.requests = []
        """Action, body and headers of all requests."""
        self.connections = []
        """The sockets of all connections that it has accepted."""
        agent = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def setup(self):
                super().setup()
                agent.connections.append(self.connection)

            def do_POST(self):
                body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or b"{}")
                action = self.path.rpartition("/")[2]
                agent.requests.append((action, body, dict(self.headers)))
                status, answer = agent.answer(action, body)
                content = json.dumps(answer).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(content)))
                for name, value in agent.headers.items():
                    self.send_header(name, value)
                if agent.closes:
                    self.send_header("Connection", "close")
                self.end_headers()
                self.wfile.write(content)

            def do_GET(self):
                self.do_POST()

            def log_message(self, *words):
                pass

        class Server(ThreadingHTTPServer):
            def handle_error(self, request, client_address):
                """A client that has gone is no error."""

        self.server = Server(("127.0.0.1", 0), Handler)
        if tls is not None:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True, do_handshake_on_connect=False)
        self.server.daemon_threads = True
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.01,))
        self.thread.start()
        self.port = self.server.server_port
        self._port_holder = None
        self.address = f"127.0.0.1:{self.port}"

    def answer(self, action, body):
        """Status and content."""
        return self.status, self.body

    def leave(self):
        """Refuse connections from now on. The port stays with this test."""
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()
        self._port_holder = socket.socket()
        self._port_holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._port_holder.bind(("127.0.0.1", self.port))

    def close(self):
        if self._port_holder is None:
            self.leave()
        self._port_holder.close()
