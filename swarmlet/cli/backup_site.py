"""`swarmlet backup restore-site`: a whole site from a repository of restic's."""

from __future__ import annotations

from swarmlet.cli.app import App, emit
from swarmlet.cli.backup_repository import id_option, opened, repository_options
from swarmlet.cli.declare import command, option, pass_app
from swarmlet.cli.swarm import ADVERTISE, LISTEN
lazy from swarmlet.addons.backups import contents, restoring

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import IO


@command()
@repository_options("--from")
@id_option
@option(
    "--replace-nodes",
    is_flag=True,
    help="All other nodes are lost too: remove them, and run their replicas on this host.",
)
@ADVERTISE
@LISTEN
@pass_app
def restore_site(
    app: App,
    repository: str,
    password_file: IO[bytes],
    env_file: IO[bytes] | None,
    run: str | None,
    replace_nodes: bool,
    advertise_addr: str,
    listen_addr: str,
) -> None:
    """Restore the volumes and the swarm from a repository, on a host that is in no swarm.

    The host becomes the manager that made the backup, as with `swarmlet restore`.

    swarmlet backup restore-site --from /mnt/usb/site --password-file password
    """
    addresses = {"advertise": advertise_addr or None, "listen": listen_addr or None}
    with opened(repository, password_file, env_file) as restic:
        manifest = contents.find_backup(restic, run)
        restored = restoring.restore_site(app.client, restic, manifest, addresses, emit)
        if replace_nodes:
            restoring.take_over(app.client, manifest.node, restored, emit)
        is_alone = len(app.client.get("/nodes")) == 1
        restoring.restore_replicated(app.client, restic, manifest, emit, is_alone=is_alone)
    emit(f"The swarm is restored from backup {manifest.run}. See `swarmlet service ls`.")
    if app.client.get("/swarm")["Spec"]["EncryptionConfig"]["AutoLockManagers"]:
        emit("So is the unlock key, which the next start asks for: see `swarmlet unlock-key` now.")
