"""Observes and commands the Redis or Valkey in this pod, through its Unix socket."""

import asyncio
import re
from contextlib import closing, suppress
from pathlib import Path

from .rules import DEFAULT_TIMEOUT_S, Command, Server

OPEN_PORT = 6379
CLOSED_PORT = 6380
_LOGIN_TIMEOUT_S = 1.0  # a server that has already failed must not hold up the handover for long

_Words = tuple[str | int, ...]
_BECOME_SOURCE = ("REPLICAOF", "NO", "ONE")
_FOLLOW_NOBODY = ("REPLICAOF", "127.0.0.1", 1)  # nothing listens there, and nobody can copy from such a replica
_PAUSE = ("CLIENT", "PAUSE", 86_400_000, "WRITE")  # stops the expiry of keys, which would change the data
_UNPAUSE = ("CLIENT", "UNPAUSE")
_CLOSE: list[_Words] = [
    ("CONFIG", "SET", "port", CLOSED_PORT),
    ("CLIENT", "KILL", "TYPE", "normal"),
    ("CLIENT", "KILL", "TYPE", "pubsub"),
]
# The mark is a function. It is replicated and saved like a key, but neither evicted nor removed by FLUSHALL.
_MARK = """#!lua name=raftq
redis.register_function{function_name='raftq_mark', callback=function() return '%d %s' end,
                        flags={'no-writes', 'allow-stale'}}"""


class RedisError(OSError):
    """Redis runs, but refuses commands."""


class Redis:
    """Only `observe` connects, so a command reaches the process for which it was decided, or fails."""

    def __init__(self, socket: Path, password: str, member: str, timeout_s: float = DEFAULT_TIMEOUT_S) -> None:
        self._socket = socket
        self._password = password
        self._member = member
        self._timeout_s = timeout_s
        self._connection: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._info: dict[str, str] = {}
        self._last_saved: Server | None = None

    async def observe(self) -> Server:
        """Return the server's status. Raises `OSError` if it is down, loads its data or cannot save it."""
        if self._connection is None:
            self._connection = await asyncio.open_unix_connection(self._socket)
            await self._send(("AUTH", "keeper", self._password), timeout_s=_LOGIN_TIMEOUT_S)
        text, mark = await self._send(
            ("INFO", "server", "persistence", "replication", "keyspace"), ("FCALL_RO", "raftq_mark", 0)
        )
        self._info = dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
        is_saved = self._is_saved()
        is_between_rewrites = not is_saved and self._info["aof_rewrite_in_progress"] == "0"  # a retry may succeed
        if self._info["aof_last_bgrewrite_status" if is_between_rewrites else "aof_last_write_status"] != "ok":
            raise RedisError("Redis cannot write its append-only file; check whether its volume is full")
        term, _, author = mark.partition(" ")
        server = Server(
            run=self._info["run_id"],
            mark_term=int(term or 0),
            mark_author=author,
            history=self._info["master_replid"],
            offset=int(self._info["master_repl_offset"]),
            keys=sum(map(int, re.findall(r"^db\d+:keys=(\d+)", text, re.MULTILINE))),
            is_source=self._info["role"] == "master",
            is_linked=self._info.get("master_link_status") == "up",
            is_saved=is_saved,
        )
        self._last_saved = server if is_saved else None
        return server

    def _is_saved(self) -> bool:
        """Return whether a restart would keep the data.

        After a whole copy, Redis rewrites its append-only file, and keeps the old data on disk until it has finished.
        Any other rewrite is safe. INFO shows both alike, but only a whole copy starts a new replication backlog.
        If the last observation is missing, or is older than the backlog, the rewrite counts as unsafe.
        """
        info, saved = self._info, self._last_saved
        if "1" not in (info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"]):
            return True
        if saved is None or saved.history not in (info["master_replid"], info["master_replid2"]):
            return False
        return int(info["repl_backlog_first_byte_offset"]) <= saved.offset

    async def run(self, command: Command, term: int, source_host: str) -> None:
        """Carry out a command. After an `OSError`, any part of it may have taken effect."""
        match command:
            case Command.RESET:
                await self._send(*_CLOSE, _FOLLOW_NOBODY, ("MULTI",), _BECOME_SOURCE, _FOLLOW_NOBODY, ("EXEC",))
            case Command.DETACH:
                # A former primary stays a source. It thus keeps its history, and no replica needs a whole copy.
                await self._send(*_CLOSE, _PAUSE if self._info["role"] == "master" else _FOLLOW_NOBODY)
            case Command.SHARE:
                await self._send(_PAUSE, _BECOME_SOURCE)
            case Command.FETCH:
                await self._send(("REPLICAOF", source_host, CLOSED_PORT), _UNPAUSE)
            case Command.FOLLOW:
                await self._send(("REPLICAOF", source_host, OPEN_PORT), _UNPAUSE)
            case Command.PROMOTE:
                [limits] = await self._send(("CONFIG", "GET", "maxmemory", "min-replicas-to-write"))
                await self._send(
                    _BECOME_SOURCE,
                    ("CONFIG", "SET", "maxmemory", 0, "min-replicas-to-write", 0),  # they could refuse the mark
                    _UNPAUSE,
                    ("FUNCTION", "LOAD", "REPLACE", _MARK % (term, self._member)),
                    ("CONFIG", "SET", *limits.split()),
                )
                await self._send(("CONFIG", "SET", "port", OPEN_PORT))

    async def watch(self, changed: asyncio.Event) -> None:
        """Set `changed` whenever the server may have exited."""
        while True:
            with suppress(OSError):
                reader, writer = await asyncio.open_unix_connection(self._socket)
                with closing(writer):
                    await reader.read()
            changed.set()
            await asyncio.sleep(0.2)

    async def _send(self, *commands: _Words, timeout_s: float | None = None) -> list[str]:
        if self._connection is None:
            raise ConnectionError("the connection to Redis is closed")
        reader, writer = self._connection
        try:
            writer.write(b"".join(map(_encode, commands)))
            async with asyncio.timeout(timeout_s or self._timeout_s):
                return [await _read_reply(reader) for _ in commands]
        except OSError:
            self._connection = None
            writer.close()
            raise


# The agents' image has no Redis client, and these few commands need little of the protocol.
def _encode(command: _Words) -> bytes:
    words = [str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


async def _read_reply(reader: asyncio.StreamReader) -> str:
    try:
        line = (await reader.readuntil(b"\r\n")).decode().rstrip()
        kind, value = line[0], line[1:]
        if kind == "$":
            return (await reader.readexactly(int(value) + 2))[:-2].decode()
    except asyncio.IncompleteReadError:
        raise ConnectionError("Redis closed the connection") from None
    if kind == "*":
        return " ".join([await _read_reply(reader) for _ in range(int(value))])
    if line.startswith("-ERR Function not found"):  # Redis has no error code for this
        return ""
    if kind == "-":
        raise RedisError(value)
    return value
