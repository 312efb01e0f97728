import pytest

from raftq_k8s.cli.doctor.environment import check_settings


@pytest.fixture
def planned(tmp_path):
    flags = [
        "--name",
        "raftq-0",
        "--data",
        str(tmp_path),
        "--peers",
        "raftq-0=127.0.0.1:7400,raftq-1=nowhere.invalid:1",
        "--raft-host",
        "127.0.0.1",
    ]
    planned, _ = check_settings(flags)
    assert planned is not None
    return planned
