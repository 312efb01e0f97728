"""Records what other pods exchange with the agents of one test, and searches it. This needs root and tcpdump."""

import signal
import socket
import struct
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.cluster.layout import POD_CIDR
from tests.support import processes, timeouts
from tests.support.cluster.cluster_access import HTTP_PORT
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release

RAFT_PORT = 7400
_FILTER = f"tcp and (port {RAFT_PORT} or port {HTTP_PORT}) and src net {POD_CIDR} and dst net {POD_CIDR}"
"""Leaves out the test's own requests and the kubelet's probes, which do not come from pods."""
_MAX_PACKETS = 100_000
_MASK_BYTES = 4
_FILE_HEADER_BYTES, _PACKET_HEADER_BYTES, _ETHERNET_BYTES = 24, 16, 14


class Flow(NamedTuple):
    """One direction of a TCP connection."""

    source: str
    source_port: int
    target: str
    target_port: int

    @property
    def is_to_agent(self) -> bool:
        return self.target_port in (RAFT_PORT, HTTP_PORT)

    @property
    def port(self) -> int:
        """The agent's port."""
        return self.target_port if self.is_to_agent else self.source_port

    @property
    def client(self) -> str:
        """The address of the pod that has opened the connection."""
        return self.source if self.is_to_agent else self.target


class Recording:
    def __init__(self) -> None:
        self._segments: defaultdict[Flow, dict[int, bytes]] = defaultdict(dict)

    def add(self, pcap: bytes) -> None:
        """Add the packets of a file of tcpdump. Two agents record the same packet, which then counts once."""
        for packet in _packets(pcap):
            tcp = packet[(packet[0] & 0xF) * 4 :]
            source_port, target_port, sequence = struct.unpack_from("!HHI", tcp)
            flow = Flow(socket.inet_ntoa(packet[12:16]), source_port, socket.inet_ntoa(packet[16:20]), target_port)
            payload = tcp[(tcp[12] >> 4) * 4 :]
            if len(payload) > len(self._segments[flow].get(sequence, b"")):
                self._segments[flow][sequence] = payload

    @property
    def streams(self) -> dict[Flow, bytes]:
        """The bytes of each flow that has carried any."""
        return {
            flow: b"".join(parts[each] for each in sorted(parts)) for flow, parts in self._segments.items() if parts
        }

    def flows_with(self, text: str) -> list[Flow]:
        """Return the flows that contain `text`, either as it is or in a masked websocket frame."""
        wanted = _without_mask(text.encode())
        assert len(wanted) >= 16, "a shorter text could appear by chance"
        return [flow for flow, stream in self.streams.items() if wanted in _without_mask(stream)]


def _without_mask(data: bytes) -> bytes:
    """XOR each byte with the one 4 bytes later. A websocket's mask repeats every 4 bytes, so it cancels out."""
    return bytes(first ^ second for first, second in zip(data, data[_MASK_BYTES:], strict=False))


def _packets(pcap: bytes) -> Iterator[bytes]:
    """Yield the IPv4 packets of a pcap file with Ethernet frames."""
    offset = _FILE_HEADER_BYTES
    while offset < len(pcap):
        recorded, original = struct.unpack_from("=II", pcap, offset + 8)
        assert recorded == original, "a packet was cut off"
        offset += _PACKET_HEADER_BYTES
        yield pcap[offset + _ETHERNET_BYTES : offset + recorded]
        offset += recorded


@contextmanager
def recording(release: Release, faults: Faults, folder: Path) -> Iterator[Recording]:
    """Record inside the network namespace of each of the release's pods. The result is filled when the block ends."""
    result = Recording()
    files = {member: folder / f"{member}.pcap" for member in release.members}
    with ExitStack() as running:
        for member, file in files.items():
            running.enter_context(_tcpdump(faults.processes(release.namespace, member)[0], file))
        yield result
    for file in files.values():
        result.add(file.read_bytes())


@contextmanager
def _tcpdump(process: Path, file: Path) -> Iterator[None]:
    """Record in the network namespace of a process, given by its folder in /proc. Fail if a packet was missed."""
    options = ("-i", "eth0", "-n", "-p", "--immediate-mode", "-B", "65536", "-c", str(_MAX_PACKETS), "-w", "-")
    command = ["nsenter", f"--net={process / 'ns/net'}", "tcpdump", *options, _FILTER]
    with (
        file.open("wb") as output,
        processes.Popen(command, stdout=output, stderr=subprocess.PIPE, timeout=timeouts.CLUSTER_TEST_S) as tcpdump,
    ):
        try:
            assert tcpdump.stderr is not None
            greeting = tcpdump.stderr.readline()
            assert b"listening on eth0" in greeting, greeting
            yield
            assert tcpdump.poll() is None, "tcpdump has reached its limit of packets or time"
        finally:
            tcpdump.send_signal(signal.SIGINT)
        summary = tcpdump.stderr.read()
        assert b"\n0 packets dropped by kernel" in summary, summary
