"""A second instance of a container beside the first, as a kubelet leaves it when the runtime starts a container later
than it waits for (https://github.com/kubernetes/kubernetes/issues/139670).

Both are in the same sandbox, so they share the pod's network, and have the same volumes and tokens. Each has processes
of its own, which end with its process 1. The kubelet does not know the second one, and never restarts it.
"""

import copy
import json
import secrets
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.support import processes
from tests.support.cluster.cluster_access import CommandFailed, run
from tests.support.waiting import eventually

_TERMINATION_LOG = "/dev/termination-log"


@contextmanager
def second_instance(bundle: Path) -> Iterator[Path]:
    """Run the command of a running container once more, by `runc`, until the end of the context.

    `bundle`: folder of the present instance, as containerd has made it. Returns the file with the output.
    """
    name = f"second-{secrets.token_hex(4)}"
    config = json.loads((bundle / "config.json").read_text())
    with tempfile.TemporaryDirectory(prefix=f"{name}-") as folder:
        state, own, output = Path(folder, "state"), Path(folder, "bundle"), Path(folder, "output")
        own.mkdir()
        (own / "config.json").write_text(json.dumps(configuration(config, bundle, name)))
        for mount in config["mounts"]:
            if mount["destination"] == _TERMINATION_LOG:  # each instance has its own file
                Path(mount["source"]).with_name(name).touch(mode=0o666)
        runc = "runc", "--root", state
        try:
            words = [*map(str, runc), "run", "--detach", "--bundle", str(own), name]
            with output.open("wb") as sink:  # of the container, too
                code = processes.run(words, stdin=subprocess.DEVNULL, stdout=sink, stderr=sink, check=False).returncode
            if code:
                raise CommandFailed(f"{' '.join(words)}\n{output.read_text()}")
            yield output
        finally:
            with suppress(CommandFailed):  # it has ended, for example because its node has crashed
                run(*runc, "kill", name, "KILL")
            eventually(lambda: _deleted(runc, name), "the end of the second instance", 30)


def configuration(first: Any, bundle: Path, name: str) -> Any:
    """Configuration of a second instance by that of the first one (https://github.com/opencontainers/runtime-spec)."""
    second = copy.deepcopy(first)
    second["root"]["path"] = str(bundle / "rootfs")
    second["linux"]["cgroupsPath"] = str(Path(first["linux"]["cgroupsPath"]).with_name(name))
    for mount in second["mounts"]:
        if mount["destination"] == _TERMINATION_LOG:
            mount["source"] = str(Path(mount["source"]).with_name(name))
    return second


def _deleted(runc: tuple[str | Path, ...], name: str) -> bool:
    run(*runc, "delete", "--force", name)  # no error if there is none
    return True
