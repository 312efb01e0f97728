"""A name server on loopback that stands in for the DNS of a Kubernetes cluster."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import cast

import dns.flags
import dns.message
import dns.rcode
import dns.rrset

ZONE = "raftq-headless.team.svc.cluster.local."
SRV = f"_raft._tcp.{ZONE}"


class NameServer(asyncio.DatagramProtocol):
    """Answers from `records` (name and type → data), `NXDOMAIN` otherwise; `behaviour` replaces that for a type."""

    def __init__(self) -> None:
        self.records: dict[tuple[str, str], list[str]] = {}
        self.behaviour: dict[str, str] = {}
        self.asked: list[tuple[str, str]] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.DatagramTransport, transport)
        self.was_asked = asyncio.Event()

    @property
    def address(self) -> str:
        host, port = self.transport.get_extra_info("sockname")[:2]
        return f"{host}:{port}"

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        query = dns.message.from_wire(data)
        name = query.question[0].name.to_text()
        kind = dns.rdatatype.to_text(query.question[0].rdtype)
        self.asked.append((name, kind))
        self.was_asked.set()
        reply = dns.message.make_response(query)
        reply.flags |= dns.flags.AA
        match self.behaviour.get(kind, self.behaviour.get("*", "answer")):
            case "silence":
                return
            case "nonsense":
                self.transport.sendto(data[:2] + b"\xff" * 9, addr)
                return
            case "answer":
                self._answer(reply, name, kind)
            case rcode:
                reply.set_rcode(dns.rcode.from_text(rcode))
        self.transport.sendto(reply.to_wire(), addr)

    def _answer(self, reply: dns.message.Message, name: str, kind: str) -> None:
        if data := self.records.get((name, kind)):
            reply.answer.append(dns.rrset.from_text_list(name, 30, "IN", kind, data))
            return
        if not any(known == name for known, _ in self.records):
            reply.set_rcode(dns.rcode.NXDOMAIN)
        reply.authority.append(
            dns.rrset.from_text("cluster.local.", 30, "IN", "SOA", "ns.dns. root. 1 7200 1800 86400 30")
        )

    def serve(self, *members: str, port: int = 7400) -> None:
        """What CoreDNS says of the headless Service when these pods are in it."""
        self.records = {(SRV, "SRV"): [f"0 33 {port} {member}.{ZONE}" for member in members]}
        self.records |= {(f"{member}.{ZONE}", "A"): ["10.244.0.7"] for member in members}


@contextlib.asynccontextmanager
async def name_server() -> AsyncIterator[NameServer]:
    transport, server = await asyncio.get_running_loop().create_datagram_endpoint(
        NameServer, local_addr=("127.0.0.1", 0)
    )
    with contextlib.closing(transport):
        yield server
