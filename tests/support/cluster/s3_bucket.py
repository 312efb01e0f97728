"""An S3 bucket that SeaweedFS serves on this machine, and an image with rclone for the pods that upload to it."""

import json
import secrets
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

from raftq_k8s.cli.demo.local_cluster import free_ports
from tests.support import processes, timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Image, kubectl, run
from tests.support.waiting import eventually

_DOCKERFILE = "ARG RAFTQ_IMAGE\nFROM ${RAFTQ_IMAGE}\nCOPY rclone /usr/local/bin/\nUSER 0\n"
"""Like rclone's own image, this one runs as root by default. The program must be linked statically."""
_LIFETIME_S = 4 * timeouts.LONG_CLUSTER_TEST_S


class Bucket(NamedTuple):
    host: str
    port: int
    key_id: str
    secret_key: str

    @property
    def url(self) -> str:
        return f"http://{self.host}:{self.port}"


@cache
def rclone_image() -> Image:
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary, "rclone")
        folder.mkdir()
        shutil.copy(str(shutil.which("rclone")), folder)
        (folder / "Dockerfile").write_text(_DOCKERFILE)
        return images.derived(folder)


@contextmanager
def serving_bucket(name: str, folder: Path) -> Iterator[Bucket]:
    """Serve an empty bucket at an address that the pods can reach. Its data and its log are in `folder`."""
    node = kubectl("get", "nodes", "--output=jsonpath={.items[0].status.addresses[0].address}")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as route:
        route.connect((node, 9))  # sends nothing, but selects a local address
        host = route.getsockname()[0]
    options = [f"-{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = dict(zip(options, free_ports(len(options)), strict=True))
    bucket = Bucket(host, ports["-s3.port"], "test", secrets.token_hex(16))
    credentials = [{"accessKey": bucket.key_id, "secretKey": bucket.secret_key}]
    identity = {"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    command = ["weed", "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=64"]
    command += ["-s3", "-s3.config=s3.json", f"-s3.ip.bind={host}", "-s3.port.iceberg=0"]
    command += [f"{option}={port}" for option, port in ports.items()]
    with (folder / "weed.log").open("w") as log:
        server = processes.Popen(command, cwd=folder, stdout=log, stderr=subprocess.STDOUT, timeout=_LIFETIME_S)
    try:
        access = (f"--s3-access-key-id={bucket.key_id}", f"--s3-secret-access-key={bucket.secret_key}")
        create = ("rclone", "mkdir", f":s3:{name}", "--s3-provider=Other", f"--s3-endpoint={bucket.url}", *access)
        eventually(lambda: run(*create) == "", "SeaweedFS to create the bucket", every_s=1)
        yield bucket
    finally:
        server.kill()
        server.wait()
