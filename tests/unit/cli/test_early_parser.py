import shlex

import pytest
from typer.main import get_command

from raftq_k8s.cli.app import load_application
from raftq_k8s.cli.early_parser import cluster_options_first

RAFTQ = get_command(load_application())


@pytest.mark.parametrize(
    ("typed", "understood"),
    [
        ("status -n shop --json", "-n shop status --json"),
        ("status -n=shop", "-n shop status"),
        ("status -nshop", "-n shop status"),
        ("data --context=a get --kubeconfig f key", "--context a --kubeconfig f data get key"),
        ("status --as jane --as-group=a --as-group b", "--as jane --as-group a --as-group b status"),
        ("services create web --kubeconfig f -n shop", "--kubeconfig f services create web -n shop"),
        ("services move web -n shop", "services move web -n shop"),
        ("services move shop/web -n raftq", "-n raftq services move shop/web"),
        ("elections release --namespace=raftq --yes shop/jobs", "--namespace raftq elections release --yes shop/jobs"),
        ("-n raftq services move shop/web -n shop", "-n raftq services move shop/web -n shop"),
        ("services move --token-file a/b web -n shop", "services move --token-file a/b web -n shop"),
        ("data get --prefix -n", "data get --prefix -n"),
        ("data put --text key -- -n", "data put --text key -- -n"),
        ("status --json -n", "-n"),
    ],
)
def test_options_of_the_kubeconfig_may_stand_anywhere(typed, understood):
    assert shlex.join(cluster_options_first(RAFTQ, typed.split())) == understood
