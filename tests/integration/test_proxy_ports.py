"""Short connections to a pod's address, in a network namespace with few local ports.

Linux reuses the ports of loopback addresses early, so the problem does not occur on those. Each test runs this module
as a program in the namespace.
"""

import fcntl
import json
import socket
import struct
import sys
from asyncio.subprocess import PIPE
from collections import Counter
from pathlib import Path

from raftq_k8s.proxy.dialer import source_ports
from raftq_k8s.proxy.forwarder import Destination
from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import USER_NAMESPACES
from tests.support.proxy_scene import play
from tests.support.waiting import until

pytestmark = USER_NAMESPACES.mark

POD = Destination("pod", ("192.0.2.1",))
PORTS = 32
CLIENTS = 3 * PORTS
SIOCSIFFLAGS, SIOCSIFADDR, IFF_UP = 0x8914, 0x8916, 1


async def short_connections(*, timestamps):
    command = "unshare", "-Urn", sys.executable, "-m", "tests.integration.test_proxy_ports", str(int(timestamps))
    process = await processes.create_subprocess_exec(*command, cwd=REPOSITORY, stdout=PIPE, stderr=PIPE)
    output, log = await process.communicate()
    assert process.returncode == 0, log.decode()
    return *json.loads(output), log.decode()


async def test_more_short_connections_than_ports_reach_the_application_from_the_address_of_the_pod():
    sources, dropped, _ = await short_connections(timestamps=True)
    assert (sources, dropped) == ({POD.addresses[0]: CLIENTS}, {})


async def test_lack_of_ports_is_counted_and_logged_as_such():
    _, dropped, log = await short_connections(timestamps=False)
    assert dropped == {"no-ports": 1}
    assert "ip_local_port_range" in log


def prepare_namespace(timestamps):
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
        address = socket.inet_aton(POD.addresses[0])
        fcntl.ioctl(control, SIOCSIFADDR, struct.pack("16sH2x4s16x", b"lo:pod", socket.AF_INET, address))
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"40000 {40000 + PORTS - 1}")
    Path("/proc/sys/net/ipv4/tcp_timestamps").write_text(timestamps)


async def connect_and_close_first(scene):
    scene.lead(POD)
    sources, arrivals = Counter(), scene.arrivals[POD]
    for number in range(CLIENTS):
        with socket.create_connection(scene.entry, source_address=("127.0.0.1", 20000 + number)):
            await until(lambda: scene.forwarder.dropped or not arrivals.empty())
        if scene.forwarder.dropped:
            break
        reader, writer = arrivals.get_nowait()
        sources[writer.get_extra_info("peername")[0]] += 1
        await reader.read()
        writer.close()
    print(json.dumps([sources, scene.forwarder.dropped]))


if __name__ == "__main__":
    prepare_namespace(sys.argv[1])
    play(connect_and_close_first, wait_s=0.3, own_ports=source_ports(), hosts=[POD])
