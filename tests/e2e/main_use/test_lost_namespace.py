"""The ticket seller is backed up to an S3 bucket, and comes back from a deleted namespace, as in the manual.

The installation has the hardened values, and its namespace has a quota and denies all traffic. The policies also block
this machine, so the orders are placed inside the leader's pod.
"""

import json
from collections.abc import Iterator
from functools import partial

import pytest
import yaml

from tests.support import timeouts
from tests.support.cluster.backup_manual import Manual, commands_with, file_with
from tests.support.cluster.cluster_access import CHART, Image, Object, exchange, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, NAME, create_namespace, delete_namespace
from tests.support.cluster.s3_bucket import Bucket, rclone_image, serving_bucket
from tests.support.cluster.tls_release import removing_cluster_role
from tests.support.documented_commands import APPLY
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import S3_PROGRAMS
from tests.support.waiting import Unanswered, eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(2 * timeouts.LONG_CLUSTER_TEST_S), S3_PROGRAMS.mark]

TICKETS = REPOSITORY / "examples/tickets"
RESTRICTIONS = """
apiVersion: v1
kind: ResourceQuota
metadata: {name: team}
spec: {hard: {requests.cpu: "4", requests.memory: 4Gi, limits.memory: 8Gi}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
"""
ORDER = """
import sys, urllib.request
request = urllib.request.Request(f"http://localhost:8080/orders/{sys.argv[1]}", method="PUT")
print(urllib.request.urlopen(request, timeout=10).read().decode())
"""


def seller_values(image: Image) -> Object:
    values: Object = yaml.safe_load((CHART / "values-hardened.yaml").read_text())
    values |= yaml.safe_load((TICKETS / "values.yaml").read_text())
    values |= {"image": image._asdict(), "networkPolicy": {"egress": {"enabled": True}}}
    [seller] = values["extraContainers"]
    seller["image"] = image.name
    seller["resources"]["limits"] = {"memory": "256Mi"}
    [address] = [each for each in seller["env"] if each["name"] == "AGENT_URL"]
    address["value"] = "https://localhost:7480"
    return values


def backup_values(bucket: Bucket) -> Object:
    """Return the manual's values, with a policy for the connections that docs/network-policies.md lists."""
    values: Object = yaml.safe_load(file_with("rclone"))
    values["backup"]["upload"]["image"] = rclone_image().name
    egress = [
        {"to": [{"podSelector": {"matchLabels": {"app.kubernetes.io/name": "raftq"}}}], "ports": [{"port": 7480}]},
        {"to": [{"ipBlock": {"cidr": f"{bucket.host}/32"}}], "ports": [{"port": bucket.port}]},
        {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53}]},
    ]
    job = {"matchLabels": {"app.kubernetes.io/name": "raftq-backup"}}
    spec = {"podSelector": job, "policyTypes": ["Egress"], "egress": egress}
    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "job"}, "spec": spec}
    return values | {"extraObjects": [policy]}


class Seller:
    def __init__(self, namespace: str, manual: Manual, values: Object) -> None:
        self.namespace = namespace
        self.manual = manual
        self.values = values

    def kubectl(self, *words: str, feed: str | None = None) -> str:
        return kubectl("--namespace", self.namespace, *words, feed=feed)

    def create_other_objects(self) -> None:
        self.kubectl("apply", "--filename=-", feed=RESTRICTIONS)
        self.kubectl("create", "configmap", "tickets", f"--from-file={TICKETS / 'server.py'}")

    def write_values(self, *without: str) -> None:
        values = {key: value for key, value in self.values.items() if key not in without}
        (self.manual.folder / "values.yaml").write_text(yaml.safe_dump(values))

    def order(self, *names: str) -> list[int]:
        def ticket(name: str) -> int:
            leader = self.kubectl(
                "get", "pods", "--selector=role=leader", "--output=jsonpath={.items[0].metadata.name}"
            )
            answer = self.kubectl("exec", leader, "--container=tickets", "--", "python3", "-c", ORDER, name)
            return int(json.loads(answer)["ticket"])

        return [eventually(partial(ticket, name), f"a ticket for {name}", every_s=1) for name in names]

    def uploaded(self) -> list[str]:
        return sorted(line.split()[-1] for line in self.manual.run(commands_with("rclone lsl")).splitlines())

    def cluster(self) -> str:
        return str(
            json.loads(self.kubectl("get", "configmap", f"{NAME}-bootstrap", "--output=json"))["data"]["cluster"]
        )


@pytest.fixture(scope="module")
def bucket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bucket]:
    with serving_bucket("my-bucket", tmp_path_factory.mktemp("bucket")) as bucket:
        yield bucket


@pytest.fixture(scope="module")
def seller(
    image: Image, own_namespace: str, bucket: Bucket, fault_injector: Faults, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Seller]:
    """Return a running seller, to which one edit of the values and one Secret have added backups."""
    manual = Manual(own_namespace, image, tmp_path_factory.mktemp("manual"))
    variables = file_with("RCLONE_CONFIG").replace("https://s3.example.org", bucket.url)
    variables = variables.replace("=KEY_ID", f"={bucket.key_id}").replace("=SECRET_KEY", f"={bucket.secret_key}")
    (manual.folder / "bucket.env").write_text(variables)
    backups = backup_values(bucket)
    seller = Seller(own_namespace, manual, seller_values(image) | backups)
    with fault_injector.enforced_policies(), removing_cluster_role(own_namespace):
        seller.create_other_objects()
        seller.write_values(*backups)
        manual.run(APPLY)
        address = seller.kubectl("get", "pod", MEMBERS[0], "--output=jsonpath={.status.podIP}")
        with pytest.raises(Unanswered):  # the policies are in force
            exchange(address, 7480, "GET", "/livez", None, 2.0, {})
        seller.write_values()
        manual.run(commands_with("create job"))
        yield seller


def test_backup_works_with_tls_while_the_application_is_not_ready(seller: Seller, fault_injector: Faults) -> None:
    before = seller.uploaded()
    with fault_injector.stalled(seller.namespace, MEMBERS, "tickets"):
        seller.kubectl("wait", "pod", *MEMBERS, "--for=condition=Ready=false", f"--timeout={timeouts.CONDITION_S:g}s")
        seller.manual.run_job("unready")
    assert len(seller.uploaded()) == len(before) + 1


def test_failed_upload_fails_the_job_and_doctor_says_so(seller: Seller, figures: list[str]) -> None:
    before = seller.uploaded()
    secret = json.loads(seller.kubectl("get", "secret", "bucket", "--output=json"))
    wrong = {"stringData": {"RCLONE_CONFIG_S3_SECRET_ACCESS_KEY": "wrong"}}
    seller.kubectl("patch", "secret", "bucket", "--patch", json.dumps(wrong))
    try:
        seller.kubectl("create", "job", "refused", "--from=cronjob/raftq-backup")
        seller.kubectl("wait", "job", "refused", "--for=condition=Failed", f"--timeout={timeouts.RECOVERY_S:g}s")
    finally:
        seller.kubectl("patch", "secret", "bucket", "--patch", json.dumps({"data": secret["data"]}))
    finding = seller.manual.diagnose_backups()
    figures.append(f"doctor after a failed upload: {finding['found']}")
    assert finding["state"] == "warning"
    assert "logs refused-" in finding["advice"]
    assert "--container upload" in finding["advice"]
    assert seller.uploaded() == before


def test_five_commands_restore_a_lost_namespace_and_no_ticket_is_sold_again(seller: Seller) -> None:
    install, listing, restore = map(commands_with, ("--create-namespace", "rclone lsl", "rclone cat"))
    assert len((install + listing + restore + APPLY).splitlines()) <= 5

    manual = seller.manual
    assert seller.order("ann", "bob", "cy") == [1, 2, 3]
    manual.run_job("last")
    lost = seller.cluster()
    delete_namespace(seller.namespace)
    kubectl("wait", "namespace", seller.namespace, "--for=delete", f"--timeout={timeouts.RECOVERY_S:g}s")
    create_namespace(seller.namespace)
    seller.create_other_objects()
    manual.run(commands_with("create job").partition(APPLY)[0])  # the Secret

    seller.write_values("extraContainers", "leaderPorts")
    manual.run(install)
    manual.run_job("empty")  # the schedule may come first
    files = seller.uploaded()
    of_lost = [name for name in files if lost in name]
    assert len(of_lost) == len(files) - 1
    manual.run(listing + restore.replace("FILE", of_lost[-1]))
    seller.write_values()
    manual.run(APPLY)
    assert seller.order("dee", "cy", "bob", "ann") == [4, 3, 2, 1]
