"""`swarmlet login | logout`, and the header by which the daemon pulls in this user's name."""

from __future__ import annotations

import base64
import json
import os
import sys
from contextlib import contextmanager

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.common import prompt, read_password
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.docker.localauth import REGISTRY_AUTH, beside_socket
from swarmlet.docker.logins import LoginError, Logins, credentials, registry_of, server_name

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def explained() -> Iterator[None]:
    try:
        yield
    except LoginError as exc:
        raise Failure(str(exc)) from None


def auth_header(image: str) -> dict[str, str]:
    """The header by which the daemon gets *image* in this user's name; {} without a login.

    Most images are public: logins that cannot be read are told, and hold up nothing.
    """
    try:
        found = Logins().find(registry_of(image))
    except LoginError as exc:
        progress(f"warning: {exc}; asking without a login")
        return {}
    if found is None:
        return {}
    return {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(found).encode()).decode()}


@command()
@option("-u", "--username", default="", help="User name (default: ask for it).")
@option(
    "-p",
    "--password",
    default="",
    help="Password. Other users may see it in the list of processes.",
)
@option("--password-stdin", is_flag=True, help="Read the password from standard input.")
@argument("server", default="")
@pass_app
def login(app: App, server: str, username: str, password: str, password_stdin: bool) -> None:
    """Log in to a registry; to Docker Hub if none is named.

    The credentials are stored where Docker's client stores them. The swarm's own registry,
    localhost:5000, asks for nothing: its password is read from the file beside the daemon's socket.

    swarmlet login registry.example.com
    """
    if password_stdin and password:
        raise Misuse("--password and --password-stdin exclude each other")
    if password_stdin and not username:
        raise Misuse("--password-stdin needs --username")
    if not (username or password) and (own := _own_login(app, server)):
        username, password = own["username"], own["password"]
    if not (username and (password or password_stdin)) and not sys.stdin.isatty():
        raise Failure("there is no terminal to ask at; give --username and --password-stdin")
    username = username or prompt("Username")
    if password_stdin:
        password = read_password(sys.stdin.buffer, "--password-stdin")
    password = password or prompt("Password", hidden=True)
    name = server_name(server)
    app.client.post("/auth", credentials(username, password, name))
    with explained():
        where = Logins().store(name, username, password)
    if os.sep in where:
        progress(f"The password is stored unencrypted in {where}.")
    emit("Login Succeeded")


def _own_login(app: App, server: str) -> dict[str, str] | None:
    """Return the login of *server* if that is this host's registry or mirror."""
    if app.is_remote:
        return None
    try:
        return Logins(beside_socket(app.host, REGISTRY_AUTH)).find(server_name(server))
    except LoginError:
        return None


@command()
@argument("server", default="")
def logout(server: str) -> None:
    """Log out from a registry.

    swarmlet logout registry.example.com
    """
    name = server_name(server)
    with explained():
        was_known = Logins().forget(name)
    if not was_known:
        emit(f"Not logged in to {name}")
        return
    emit(f"Removing login credentials for {name}")
