"""`shmcache cluster pod prepare-etcd | label-primary`."""

import signal
import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from ..options import LocalNode

ACCOUNT_DIRECTORY: Final = "/run/account"
Pods = Annotated[
    str, typer.Option("--pods", help="The pods of this StatefulSet, separated by commas. POD_NAME is one.")
]


def register(cluster: typer.Typer) -> None:
    group = typer.Typer(no_args_is_help=True, help="Commands that the pods of the Kubernetes manifests run.")
    group.command("prepare-etcd")(prepare_etcd)
    group.command("label-primary")(label_primary)
    cluster.add_typer(group, name="pod")


def _end_at_sigterm(code: int) -> None:
    """The kernel drops a signal for a container's first process unless that has a handler."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(code))


def prepare_etcd(
    pods: Pods, token: Annotated[str, typer.Option("--token", help="etcd's initial-cluster-token.")]
) -> None:
    """Write the configuration of this pod's etcd. A member that has lost its data is replaced first."""
    from .etcd_member import prepare

    _end_at_sigterm(1)
    prepare(pods.split(","), token)


def label_primary(
    pods: Pods,
    account: Annotated[
        Path, typer.Option("--account", help="Directory with the files token, ca.crt and namespace.")
    ] = Path(ACCOUNT_DIRECTORY),
    instance: LocalNode = None,
) -> None:
    """While this node is the primary, keep the label shmcache/role=primary on its pod alone."""
    from .primary_label import follow_role

    _end_at_sigterm(0)
    follow_role(instance or "default", pods.split(","), account)
