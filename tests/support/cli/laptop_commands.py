"""Runs the commands that people use from a laptop, as a program of its own: the workflow `laptops` does on each system.

They talk to the HTTP API of a cluster with one member, in this process, and to a Kubernetes API that leads there. The
commands run in this process, too, as the imports of each would take a second.
"""

import asyncio
import os
import sys
import threading
from pathlib import Path
from tempfile import TemporaryDirectory

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.cli.main import main
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.api.features import api_with_features
from tests.support.cli.fake_pods_api import FakePodsApi, kubeconfig

COMMANDS = {
    "--help": 0,
    "--version": 0,
    "status": 0,
    "status --json": 0,
    "history": 0,
    "elections": 0,
    "services": 1,  # there are none
    "members list": 0,
    "doctor": 0,
    "report report.tar.gz": 0,
    "data put colour 1": 0,
    "data get colour": 0,
    "data get shape": 1,
    "snapshot save backup": 0,
    "snapshot save --force backup": 0,
    "snapshot backup . --keep 1": 0,
    "snapshot show backup": 0,
    "certs pki raftq-0": 0,
    "pause test": 0,
    "resume": 0,
    "-n shop status": 0,
    "-n shop data get": 0,
}
"""Exit codes."""


async def serve(token_file: Path) -> int:
    """Returns the port."""
    node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(MemberId("raftq-0")))
    await node.dispatch("serviceStarted", {"node": {"id": "raftq-0", "time": 1}})
    api = api_with_features(
        node, "127.0.0.1", 0, auth=Authorizer("127.0.0.1", token_file), elections=Elections(node, 1000.0)
    )
    await api.start()
    while node.get_leader() is None:  # `status` fails without one
        await node.next_leadership(node.leadership())
    return api.port


def exit_code_of(command: str) -> object:
    print(f"--- raftq {command}", flush=True)
    sys.argv = ["raftq", *command.split()]
    try:
        return main()
    except SystemExit as ended:
        return ended.code


def run_all() -> list[str]:
    """Commands with another exit code than expected."""
    Path("token").write_text("secret")
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    port = asyncio.run_coroutine_threadsafe(serve(Path("token")), loop).result(30)
    pods = FakePodsApi(port)
    certificate = {"client-certificate": "pki/raftq-0/tls.crt", "client-key": "pki/raftq-0/tls.key"}  # of `certs`
    Path("kubeconfig").write_text(kubeconfig(pods.port, {"token": "mine", **certificate}))
    os.environ |= {"RAFTQ_SERVER": f"http://127.0.0.1:{port}", "RAFTQ_TOKEN": "secret", "KUBECONFIG": "kubeconfig"}
    codes = {command: exit_code_of(command) for command in COMMANDS}
    pods.stop()
    return [f"raftq {command}: exit code {code}" for command, code in codes.items() if code != COMMANDS[command]]


if __name__ == "__main__":
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        os.chdir(folder)
        failures = run_all()
        os.chdir(Path(__file__).parent)
    print(*failures or ["all commands work"], sep="\n")
    sys.exit(bool(failures))
