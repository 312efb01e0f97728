"""Malformed HTTP requests of many kinds."""

import random

PATHS = (
    "/v1/data",
    "/v1/data/garbage",
    "/v1/transactions",
    "/v1/sessions/1",
    "/v1/members/raftq-9",
    "/v1/members/raftq-9/promote",
    "/v1/transfer",
    "/v1/recover",
    "/v1/application",
    "/v1/events",
    "/v1/nothing",
    "/../../etc/passwd",
    "*",
)
METHODS = ("GET", "PUT", "PATCH", "POST", "DELETE", "HEAD", "OPTIONS", "TRACE", "BREW", "get")
INVALID_BODIES = (
    b'{"a":',
    b"[" * 5000,
    b'"\xff\xfe"',
    b"NaN",
    b"1e999",
    b"\x00" * 50,
    b'{"to":3}',
    b'{"do":[{"put":"","value":1}]}',
    b'{"if":[{"key":"a","revision":-1}],"do":[]}',
    b'{"do":[{"put":"a"}]}',
)
HEADERS = (
    "If-Match: 12",
    'If-Match: W/"',
    "If-None-Match: nothing",
    "Idempotency-Key: 1/",
    "Idempotency-Key: 99999999999999999999/1",
    "Last-Event-ID: soon",
    "Expect: 100-continue",
    "Upgrade: websocket",
    "Connection: \x01",
    "Content-Encoding: gzip",
    "Authorization: Bearer",
    "Cookie: " + "x" * 4000,
)


class MalformedRequests:
    """Random conversations, each a list of what is written to a connection."""

    def __init__(self, seed):
        self.random = random.Random(seed)

    def conversation(self):
        kinds = (
            self._random_bytes,
            self._invalid_json,
            self._odd_headers,
            self._flipped_bits,
            self._bad_chunks,
            self._wrong_length,
            self._many_on_one_connection,
        )
        return self.random.choice(kinds)()

    def _random_bytes(self):
        return [self.random.randbytes(self.random.randrange(1, 3000)) + b"\r\n\r\n"]

    def _invalid_json(self):
        return [self._request(self._path(), self.random.choice(INVALID_BODIES))]

    def _odd_headers(self):
        headers = self.random.choices(HEADERS, k=3)
        return [
            self._request(
                self._path(), self.random.choice(INVALID_BODIES), *headers, method=self.random.choice(METHODS)
            )
        ]

    def _flipped_bits(self):
        """The body is an object: a flipped bit may address the whole document, whose keys the writer needs."""
        request = bytearray(self._request("/v1/data/garbage", b'{"1":2}'))
        for _ in range(self.random.randrange(1, 5)):
            request[self.random.randrange(len(request))] ^= 1 << self.random.randrange(8)
        return [bytes(request)]

    def _bad_chunks(self):
        head = b"PUT /v1/data/garbage HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n[1,\r\n"
        return [head, self.random.choice((b"zz\r\n", b"-1\r\n\r\n", b"ffffffffffffffffff\r\n", b"1\r\nab"))]

    def _wrong_length(self):
        length = self.random.choice((b"-5", b"99999999999999999999999", b"1e3", b"3, 4", b"99999999", b"7"))
        return [b"PUT /v1/data/garbage HTTP/1.1\r\nHost: localhost\r\nContent-Length: " + length + b"\r\n\r\n", b'"abc']

    def _many_on_one_connection(self):
        """Requests with an error each."""
        return [self._request(self._path(), self.random.choice(INVALID_BODIES)) for _ in range(20)]

    def _path(self):
        query = self.random.choice(("", "?consistency=perhaps", "?redirect=2", "?after=-1", "?prefix=%ff", "?%00"))
        return self.random.choice(PATHS) + query

    def _request(self, path, body, *headers, method=None):
        lines = [
            f"{method or self.random.choice(('PUT', 'POST', 'PATCH'))} {path} HTTP/1.1",
            "Host: localhost",
            *headers,
        ]
        head = "\r\n".join((*lines, f"Content-Length: {len(body)}", "", "")).encode()
        return head + body
