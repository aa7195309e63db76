"""The options that name a repository of restic's, and all that opens it."""

from __future__ import annotations

from contextlib import contextmanager

from swarmlet.cli.app import Failure, Misuse
from swarmlet.cli.common import read_password
from swarmlet.cli.declare import File, option
lazy from swarmlet.addons.backups.restic import BackupError, Restic
lazy from swarmlet.fields.errors import SpecError
lazy from swarmlet.model import backups

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import IO, Any


def repository_options[F: Callable[..., Any]](flag: str) -> Callable[[F], F]:
    where = "Repository of restic's: a directory, or an address such as s3:… or sftp:…."
    secret = "File with the repository's password; - is standard input."
    variables = "File with credentials, in lines such as AWS_ACCESS_KEY_ID=…."
    options = (
        option("--env-file", type=File("rb"), metavar="FILE", help=variables),
        option("--password-file", type=File("rb"), required=True, metavar="FILE", help=secret),
        option(flag, "repository", required=True, metavar="REPOSITORY", help=where),
    )

    def add(function: F) -> F:
        for one in options:
            one(function)
        return function

    return add


id_option = option("--id", "run", metavar="ID", help="Backup to use (default: the newest).")


@contextmanager
def opened(repository: str, password: IO[bytes], env_file: IO[bytes] | None) -> Iterator[Restic]:
    # Restic strips its own password files too, so the same file works with both programs.
    secret = read_password(password, "--password-file").strip()
    lines = read_password(env_file, "--env-file").splitlines() if env_file else []
    pairs = [line.strip().removeprefix("export ").partition("=") for line in lines]
    variables = {name: it.strip("\"'") for name, _, it in pairs if name[:1] not in ("", "#")}
    try:
        backups.check_access(repository, secret, variables)
        yield Restic(repository, secret, variables)
    except SpecError as exc:
        raise Misuse(str(exc)) from None
    except (BackupError, PermissionError, NotADirectoryError) as exc:
        raise Failure(str(exc)) from None
