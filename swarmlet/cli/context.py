"""`swarmlet context`: add, use, ls, rm. client/contexts.py stores them."""

from __future__ import annotations

import os
import re
from contextlib import closing, suppress

from swarmlet.cli.app import (
    DEFAULT_HOST,
    Failure,
    Misuse,
    emit,
    progress,
)
from swarmlet.cli.common import for_each, format_option, quiet_option
from swarmlet.cli.declare import argument, command, option
from swarmlet.cli.output import show
from swarmlet.cli.user import read_secret
from swarmlet.client import contexts
lazy from swarmlet.client.remote import transport_for
lazy from swarmlet.client.sync import Client, ClientError

COLUMNS = (("NAME", "Name"), ("CURRENT", "Current"), ("HOST", "Host"), ("USER", "User"))


@command()
@option("--user", default="", help="Sign in as this user, and create an API token for the context.")
@option("--password-stdin", is_flag=True, help="Read that user's password from standard input.")
@option("--token-stdin", is_flag=True, help="Read an existing API token from standard input.")
@option("--ca-file", default="", metavar="FILE", help="Trust the CA in this file for the site.")
@option("--fingerprint", default="", help="Trust the site's certificate with this SHA-256.")
@option("--no-check", is_flag=True, help="Do not try to reach the daemon now.")
@argument("name")
@argument("host")
def add(
    name: str,
    host: str,
    user: str,
    password_stdin: bool,
    token_stdin: bool,
    ca_file: str,
    fingerprint: str,
    no_check: bool,
) -> None:
    """Give a name to a daemon, and store how to reach it.

    HOST is ssh://USER@HOST, or the https:// address of a site's dashboard. For https it asks for an
    API token, or with --user for a password.

    swarmlet context add shop7 ssh://root@10.0.7.1
    swarmlet context add shop8 https://10.0.8.1:9443 --ca-file shop8.crt --user anna
    """
    if contexts.exists(name):
        raise Failure(f"context {name} already exists; choose another name, or remove it first")
    if (user and (token_stdin or no_check)) or (password_stdin and not user):
        raise Misuse("--password-stdin needs --user, which excludes --token-stdin and --no-check")
    context, is_https = {"Host": host}, host.startswith("https://")
    if not is_https and (user or token_stdin or ca_file or fingerprint):
        raise Misuse("a user, a token, a CA and a fingerprint are for https:// addresses")
    context |= {"CA": contexts.read_authority(ca_file)} if ca_file else {}
    context |= {"Fingerprint": fingerprint} if fingerprint else {}
    with closing(_client(context)) as client:
        if is_https and not no_check:
            client.connect().close()  # nobody should type a password for a site that is not trusted
    if user:
        context["Token"] = _create_token(context, name, user, password_stdin)
    elif is_https:
        context["Token"] = read_secret(token_stdin, "API token", flag="--token-stdin").strip()
    with closing(_client(context)) as client:
        if not no_check:
            client.get("/version")
        if is_https and not no_check:
            context["User"] = client.get("/swarmlet/sessions/current")["User"]["Name"]
            context = context if ca_file or not fingerprint else _with_sites_ca(client, context)
    contexts.save(name, context)
    emit(name)


def _client(context: dict[str, str]) -> Client:
    return Client(context["Host"], transport=transport_for(context["Host"], context))


def _create_token(context: dict[str, str], name: str, user: str, from_stdin: bool) -> str:
    """The password is used once, and not stored."""
    login = {"Name": user, "Password": read_secret(from_stdin, f"Password of {user}")}
    with closing(_client(context)) as client:
        session = client.post("/swarmlet/sessions", login)
    machine = re.sub("[^a-z0-9.-]", "", os.uname().nodename.lower()).lstrip(".-")[:40] or "cli"
    token = {"Name": f"{machine}-{os.urandom(3).hex()}"}
    with closing(_client(context | {"Token": session["Token"]})) as client:
        made = client.post(f"/swarmlet/users/{session['User']['Name']}/tokens", token)
        client.delete("/swarmlet/sessions/current")
    progress(f"Created the API token {made['Name']} for context {name}.")
    return str(made["Token"])


def _with_sites_ca(client: Client, context: dict[str, str]) -> dict[str, str]:
    """Trust the CA behind a pinned certificate in its place, since certificates are renewed.

    The CA comes through the pinned connection. The pin stays if the CA does not cover the address.
    """
    with suppress(ClientError):
        changed = {key: value for key, value in context.items() if key != "Fingerprint"}
        changed["CA"] = client.get("/swarmlet/ingress/ca")["Certificate"]
        _client(changed).connect().close()
        return changed
    return context


@command()
@argument("name")
def use(name: str) -> None:
    """Send all later commands to the daemon of a context. `default` is this machine's.

    swarmlet context use shop7
    """
    if name != contexts.DEFAULT:
        contexts.load(name)
    contexts.use(name)
    emit(name)
    for variable in filter(os.environ.get, ("SWARMLET_HOST", "SWARMLET_CONTEXT")):
        progress(f"warning: {variable} is set, and takes precedence in this shell")


@command(help="List contexts.\n\nswarmlet context ls")
@format_option
@quiet_option
def ls(format_: str, quiet: bool) -> None:
    found = {contexts.DEFAULT: {"Host": DEFAULT_HOST}}
    for name in contexts.names():
        try:
            found[name] = contexts.load(name)
        except ClientError as exc:
            progress(f"warning: {exc}")
    current = "" if os.environ.get("SWARMLET_HOST") else contexts.current()
    rows = [
        {
            "Name": name,
            "Current": "*" if name == current else "",
            "Host": context["Host"],
            "User": context.get("User", ""),
        }
        for name, context in found.items()
    ]
    show(rows, COLUMNS, format_, quiet=quiet, key="Name")


@command()
@argument("names", metavar="NAME...", nargs=-1, required=True)
def rm(names: tuple[str, ...]) -> None:
    """Remove contexts. Their API tokens stay valid until `swarmlet user token revoke`.

    swarmlet context rm shop7
    """

    def remove(name: str) -> None:
        if name == contexts.DEFAULT:
            raise Failure("the context default is this machine's daemon, and cannot be removed")
        # Else the next command would go to this machine's daemon, and nobody would notice.
        if name == contexts.current():
            raise Failure(f"context {name} is in use; run `swarmlet context use default` first")
        contexts.remove(name)
        emit(name)

    for_each(names, remove)
