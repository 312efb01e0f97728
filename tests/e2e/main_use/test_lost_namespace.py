"""The ticket seller comes back from a deleted namespace with the commands of docs/optional/backup.md."""

from pathlib import Path

import pytest
import yaml

from tests.support import timeouts
from tests.support.cluster.backup_manual import Manual, commands_with
from tests.support.cluster.cluster_access import Access, Image, Place, kubectl
from tests.support.cluster.raftq_release import BY_LABEL, delete_namespace
from tests.support.documented_commands import APPLY
from tests.support.paths import REPOSITORY
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]


def write_values(folder: Path, image: Image, *, has_application: bool) -> None:
    values = yaml.safe_load((REPOSITORY / "examples/tickets/values.yaml").read_text())
    values["image"] = image._asdict()
    values["extraContainers"][0]["image"] = image.name
    if not has_application:
        del values["extraContainers"], values["leaderPorts"]
    (folder / "values.yaml").write_text(yaml.safe_dump(values))


def order(access: Access, namespace: str, name: str) -> int:
    address = access.get(f"/api/v1/namespaces/{namespace}/services/{BY_LABEL}")["spec"]["clusterIP"]

    def ticket() -> int | None:
        answer = access.ask(Place("services", namespace, BY_LABEL, address, 8080), "PUT", f"/orders/{name}")
        return answer.json()["ticket"] if answer.status == 200 else None

    return eventually(ticket, f"a ticket for {name}")


def test_five_commands_restore_a_lost_namespace_and_no_ticket_is_sold_again(
    access: Access, image: Image, own_namespace: str, tmp_path: Path
) -> None:
    install = commands_with("--create-namespace")
    restore = commands_with("raftq --namespace raftq data replace")
    add_application = commands_with("create configmap")
    assert len((install + restore + add_application).splitlines()) <= 5

    manual = Manual(own_namespace, image, tmp_path)
    write_values(tmp_path, image, has_application=True)
    manual.run(add_application.partition(APPLY)[0] + APPLY)
    assert [order(access, own_namespace, name) for name in ("ann", "bob", "cy")] == [1, 2, 3]
    manual.back_up_with_cronjob()
    delete_namespace(own_namespace)
    kubectl("wait", "namespace", own_namespace, "--for=delete", f"--timeout={timeouts.RECOVERY_S:g}s")

    write_values(tmp_path, image, has_application=False)
    manual.run(install)
    assert manual.run("raftq --namespace raftq data get").strip() == "{}"
    manual.run(restore)
    write_values(tmp_path, image, has_application=True)
    manual.run(add_application)
    assert [order(access, own_namespace, name) for name in ("dee", "cy", "bob", "ann")] == [4, 3, 2, 1]
