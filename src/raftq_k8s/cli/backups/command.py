"""The groups `raftq snapshot` and `raftq storage`, and `raftq snapshot restore`, which creates a volume."""

import secrets
import sys
from pathlib import Path
from typing import Annotated

import typer

from raftq_k8s.agent.startup_tasks import write_recovery_record
from raftq_k8s.cli.backups import sources as backups
from raftq_k8s.cli.backups.inspection import DAMAGED, check, show
from raftq_k8s.cli.backups.saving import backup, save
from raftq_k8s.cli.common.client_options import AsJson
from raftq_k8s.cli.common.output import Exit, Panel, fail, print_result
from raftq_k8s.config.resolve import split_member_name
from raftq_k8s.config.settings import ConfigError
from raftq_k8s.controllers.bootstrap.record import RecoveryRecord
from raftq_k8s.node import offline_recovery
from raftq_k8s.raft.types import ClusterId, MemberId
from raftq_k8s.state.machine import SnapshotDamaged
from raftq_k8s.storage.sqlite import SqliteVolume

commands = typer.Typer()
snapshot = typer.Typer(name="snapshot", help="Back up and restore the replicated JSON document.", no_args_is_help=True)
storage = typer.Typer(name="storage", help="Check the volume of a stopped agent.", no_args_is_help=True)
commands.add_typer(snapshot, rich_help_panel=Panel.STATE)
commands.add_typer(storage, rich_help_panel=Panel.MAINTENANCE)

snapshot.command(epilog="For example:  [bold]raftq snapshot save backup.raftq[/]")(save)
snapshot.command(epilog="For example:  [bold]raftq snapshot backup /backups --keep 7[/]")(backup)
snapshot.command(
    epilog="Summarize a backup:   [bold]raftq snapshot show backup.raftq[/]\n\n"
    "Export its document:  [bold]raftq snapshot show backup.raftq --document > document.json[/]\n\n"
    "Print one value:      [bold]raftq snapshot show backup.raftq --key colour[/]\n\n"
    "Summarize a volume:   [bold]raftq snapshot show /data[/]"
)(show)
storage.command(epilog="For example:  [bold]raftq storage check /data[/]")(check)


@snapshot.command(epilog="For example:  [bold]raftq snapshot restore backup.raftq --data /data --name raftq-0[/]")
def restore(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Snapshot file, or - for standard input.")],
    data: Annotated[Path, typer.Option(metavar="DIR", help="Empty directory that becomes the member's volume.")],
    name: Annotated[str, typer.Option(metavar="NAME-0", help="Name of the first member.")],
    first_ordinal: Annotated[
        int,
        typer.Option(min=0, metavar="N", envvar="RAFTQ_FIRST_ORDINAL", help="StatefulSet ordinal of the first member."),
    ] = 0,
    json: AsJson = False,
) -> None:
    """Restore a snapshot by creating the volume for the first member of a new cluster.

    Unlike with etcd, restore the snapshot for the first member only, because each
    restored volume forms a separate cluster. Start that member first. Then start
    the other members with empty volumes, so that they join it and receive the
    data. Keep their old volumes, which may have writes that the snapshot lacks.

    The new cluster's term starts at least 1000 above the snapshot's term, and its
    new revisions start about 16 million higher.

    To restore only the document into a running cluster, use raftq data restore.
    On Kubernetes, raftq rebuild prepares all volumes and starts the members.
    """
    if sys.platform == "win32":
        raise typer.Exit(fail("restoring a volume requires Linux or macOS", Exit.USAGE))
    cluster = ClusterId(secrets.token_hex(8))
    try:
        prefix, ordinal = split_member_name(name)
        if ordinal != first_ordinal:
            raise ConfigError(
                f"{name} is not the first member. Restore the snapshot for {prefix}-{first_ordinal} only, and start "
                "the other members with new, empty volumes. They get the data from the first member. If that member "
                f"does not have the ordinal {first_ordinal}, pass --first-ordinal. Nothing was changed"
            )
        heading, state = backups.read_input(file)
        data.mkdir(parents=True, exist_ok=True)
        begun = offline_recovery.start_from_backup(SqliteVolume(data, MemberId(name)), heading, state, cluster)
        write_recovery_record(data, RecoveryRecord(begun.cluster, recovered_from=heading.cluster))
    except SnapshotDamaged as error:
        raise typer.Exit(fail(f"{backups.input_name(file)}: {error}", Exit.FAILURE)) from None
    except OSError as error:
        raise typer.Exit(fail(f"{error.filename or data}: {error.strerror or error}", Exit.USAGE)) from None
    except (ConfigError, *DAMAGED) as error:
        raise typer.Exit(fail(str(error), Exit.USAGE)) from None
    print_result(
        json,
        {"cluster": begun.cluster, "member": name, "term": begun.term, "index": begun.index},
        f"{data} is now the volume of {name}, the only member of the new cluster {begun.cluster}\n"
        "start this member first, then start the other members with new, empty volumes so that they join it; keep "
        "their old volumes, which may have newer writes",
    )


@storage.callback()
def _storage_group() -> None:
    """Do nothing. Without a callback, typer would turn `raftq storage check` into `raftq storage`."""
