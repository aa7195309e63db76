"""The options that name a repository of restic's, and all that opens it."""

from __future__ import annotations

from contextlib import contextmanager, suppress
lazy import subprocess

from swarmlet.cli.app import Failure, Misuse
from swarmlet.cli.common import read_password
from swarmlet.cli.declare import File, option
lazy from swarmlet.addons.backups.restic import BackupError, Restic, sftp_server
lazy from swarmlet.fields.errors import SpecError
lazy from swarmlet.model import backups

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import IO, Any


KEEP = "last=24,daily=7,weekly=4"
KEEP_HELP = "Backups to keep, by last, hourly, daily, weekly, monthly, yearly"


def parse_keep(text: str) -> dict[str, int]:
    if text == "all":
        return {}
    rules = (word.rpartition("=") for word in text.split(","))
    try:
        return {rule.strip() or "last": int(count) for rule, _, count in rules}
    except ValueError:
        raise ValueError(f"{text!r} is not a number, `all`, or a list such as {KEEP}") from None


def repository_options[F: Callable[..., Any]](
    flag: str, *, is_required: bool = True
) -> Callable[[F], F]:
    """The command hands their values on to opened(), by their names."""
    where = "Repository of restic's: a directory, or an address such as s3:… or sftp:…."

    def file(name: str, text: str, *, required: bool = False) -> Callable[[F], F]:
        return option(name, type=File("rb"), metavar="FILE", help=text, required=required)

    secret = "File with the repository's password; - is standard input."
    options = (
        option(flag, "repository", required=is_required, metavar="REPOSITORY", help=where),
        file("--password-file", secret, required=is_required),
        file("--env-file", "File with credentials, in lines such as AWS_ACCESS_KEY_ID=…."),
        file("--cacert", "Certificate of the private CA that has signed the server's."),
        option("--proxy", metavar="URL", help="HTTP proxy through which the server is reached."),
        file("--ssh-key", "Private key without a passphrase, for sftp:…."),
        file(
            "--known-hosts", "File with the SFTP server's host key (default: ~/.ssh/known_hosts)."
        ),
        option(
            "--option",
            "options",
            multiple=True,
            metavar="KEY=VALUE",
            help="Extended option of restic's, such as s3.bucket-lookup=dns.",
        ),
    )

    def add(function: F) -> F:
        for one in reversed(options):
            one(function)
        return function

    return add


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
    variables = {name: it.strip("\"'") for name, _, it in pairs if name[:1] not in ("", "#")}
    variables |= {"HTTPS_PROXY": proxy, "HTTP_PROXY": proxy} if proxy else {}
    variables |= {backups.OPTIONS: " ".join(options)} if options else {}
    variables |= {backups.CA: read_password(cacert, "--cacert")} if cacert else {}
    if (ssh_key or known_hosts) and not (ssh_key and repository.startswith("sftp:")):
        raise Misuse("--ssh-key is for an sftp: repository, and --known-hosts goes with it")
    try:
        if ssh_key:
            variables[backups.SSH_KEY] = read_password(ssh_key, "--ssh-key")
            variables[backups.KNOWN_HOSTS] = _host_keys(repository, known_hosts)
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
