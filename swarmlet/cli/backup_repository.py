"""The options that name a repository of restic's, and all that opens it."""

from __future__ import annotations

from contextlib import contextmanager, suppress
lazy import subprocess

from swarmlet.cli.app import Failure, Misuse
from swarmlet.cli.common import read_password
from swarmlet.cli.declare import add_options, option
from swarmlet.cli.settings import option_for
from swarmlet.sitefile.table import REPOSITORY
lazy from swarmlet.addons.backups.restic import BackupError, Restic, sftp_server
lazy from swarmlet.fields.errors import SpecError
lazy from swarmlet.model import backups

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import IO, Any


def repository_options[F: Callable[..., Any]](
    flag: str, *, is_required: bool = True
) -> Callable[[F], F]:
    """The command hands their values on to opened(), by their names."""
    to, password, env, *others = REPOSITORY
    return add_options(
        option_for(to, "repository", flag, required=is_required, default=None),
        option_for(password, "password_file", required=is_required),
        option_for(env, "env_file"),
        *map(option_for, others),
    )


id_option = option("--id", "run", metavar="ID", help="Backup to use (default: the newest).")


@contextmanager
def opened(
    repository: str,
    password_file: IO[bytes] | None,
    env_file: IO[bytes] | None,
    *,
    cacert: IO[bytes] | None = None,
    proxy: str | None = None,
    ssh_key: IO[bytes] | None = None,
    known_hosts: IO[bytes] | None = None,
    options: Sequence[str] = (),
) -> Iterator[Restic]:
    if password_file is None:
        raise Misuse("a repository needs its --password-file")
    # Restic strips its own password files too, so the same file works with both programs.
    secret = read_password(password_file, "--password-file").strip()
    lines = read_password(env_file, "--env-file").splitlines() if env_file else []
    pairs = [line.strip().removeprefix("export ").partition("=") for line in lines]
    env = {name: it.strip("\"'") for name, _, it in pairs if name[:1] not in ("", "#")}
    access: dict[str, Any] = {"env": env, "proxy": proxy, "options": options}
    access["cacert"] = cacert and read_password(cacert, "--cacert")
    if (ssh_key or known_hosts) and not (ssh_key and repository.startswith("sftp:")):
        raise Misuse("--ssh-key is for an sftp: repository, and --known-hosts goes with it")
    try:
        if ssh_key:
            access["ssh_key"] = read_password(ssh_key, "--ssh-key")
            access["known_hosts"] = _host_keys(repository, known_hosts)
        variables = backups.variables_of(access)
        backups.check_access(repository, secret, variables)
        yield Restic(repository, secret, variables)
    except SpecError as exc:
        raise Misuse(str(exc)) from None
    except (BackupError, PermissionError, NotADirectoryError) as exc:
        raise Failure(str(exc)) from None


def _host_keys(repository: str, known_hosts: IO[bytes] | None) -> str:
    if known_hosts:
        return read_password(known_hosts, "--known-hosts")
    login, port = sftp_server(repository)
    host, found = login.rpartition("@")[2], ""
    with suppress(OSError):
        words = ["ssh-keygen", "-F", host if port == 22 else f"[{host}]:{port}"]
        found = subprocess.run(words, capture_output=True, text=True, check=False).stdout  # noqa: TID251 (the command line)
    if not found:
        raise Failure(f"the key of {host} is not known: log in there once, or give --known-hosts")
    return found
