"""`swarmlet secret` and `swarmlet config`: create, ls, inspect, rm.

The two groups are the same but for the words, and for the content, which only a config shows.
"""

from __future__ import annotations

import base64
import sys
import time

from swarmlet.cli.app import App, Failure, emit
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    for_each,
    format_option,
    quiet_option,
)
from swarmlet.cli.declare import (
    Command,
    Parsed,
    argument,
    command,
    option,
    pass_app,
    refused_option,
)
from swarmlet.cli.output import ago, by_name, facts, inspect_each, label_fields, parse_time, show
from swarmlet.docker.parsing import parse_pair
from swarmlet.docker.wellknown import CONTENT_BYTES_MAX
from swarmlet.files.bounded import TEXT_BYTES_MAX, read_file, read_stream
lazy from swarmlet.docker.printf import Encoded

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


COLUMNS = (("ID", "ID"), ("NAME", "Name"), ("CREATED", "CreatedAt"), ("UPDATED", "UpdatedAt"))
STDIN = "-"


def read_content(path: str, limit: int = TEXT_BYTES_MAX) -> bytes:
    """Read a file or standard input, of at most *limit* bytes. Raises Failure."""
    if path == STDIN and sys.stdin.isatty():
        raise Failure("the content is missing; name a file, or give it through a pipe")
    try:
        return read_stream(sys.stdin.buffer, limit) if path == STDIN else read_file(path, limit)
    except OSError as exc:
        raise Failure(f"{'standard input' if path == STDIN else path}: {exc.strerror}") from None


def _commands(kind: str) -> tuple[Command, Command, Command, Command]:
    """create, ls, inspect and rm."""
    path = f"/{kind}s"

    @command(
        help=f"Create a {kind} from a file or standard input.\n\n"
        f"swarmlet {kind} create site site.txt"
    )
    @option(
        "-l",
        "--label",
        "labels",
        type=Parsed(parse_pair, "key=value"),
        multiple=True,
        help="Set a label, such as zone=north.",
    )
    @refused_option("--driver", "-d", reason="the cluster keeps them itself; there are no drivers")
    @option(
        "--template-driver",
        "template",
        metavar="golang",
        default="",
        help="Treat the content as a template that is filled in for each task.",
    )
    @argument("name")
    @argument("file", metavar="[FILE|-]", default=STDIN)
    @pass_app
    def create(
        app: App, name: str, file: str, labels: tuple[tuple[str, str], ...], template: str
    ) -> None:
        data = base64.b64encode(read_content(file, CONTENT_BYTES_MAX[kind])).decode()
        body: dict[str, Any] = {"Name": name, "Labels": dict(labels), "Data": data}
        if template:
            body["Templating"] = {"Name": template}
        emit(app.client.post(f"{path}/create", body)["ID"])

    @command(help=f"List {kind}s.\n\nswarmlet {kind} ls")
    @filter_option
    @format_option
    @quiet_option
    @pass_app
    def ls(app: App, filters: Any, format_: str, quiet: bool) -> None:
        now = time.time()
        rows = [
            {
                "ID": row["ID"],
                "Name": row["Spec"]["Name"],
                "Driver": "",
                "CreatedAt": ago(parse_time(row["CreatedAt"]), now),
                "UpdatedAt": ago(parse_time(row["UpdatedAt"]), now),
                **label_fields(row["Spec"]["Labels"]),
            }
            for row in app.client.get(path, filters=filters_query(filters))
        ]
        show(by_name(rows), COLUMNS, format_, quiet=quiet)

    @command(help=f"Show details of {kind}s, as JSON.\n\nswarmlet {kind} inspect site")
    @document_format_option
    @option("--pretty", is_flag=True, help="Show text instead of JSON.")
    @argument("names", metavar=f"{kind.upper()}...", nargs=-1, required=True)
    @pass_app
    def inspect(app: App, names: tuple[str, ...], format_: str, pretty: bool) -> None:
        def find(name: str) -> Any:
            document = app.client.get(f"{path}/{name}")
            if data := document["Spec"].get("Data"):
                document["Spec"]["Data"] = Encoded(data)
            return document

        if format_ == "pretty":
            format_, pretty = "", True
        inspect_each(names, find, format_, describe=_pretty if pretty else None)

    @command(help=f"Remove {kind}s that no service uses.\n\nswarmlet {kind} rm site")
    @argument("names", metavar=f"{kind.upper()}...", nargs=-1, required=True)
    @pass_app
    def rm(app: App, names: tuple[str, ...]) -> None:
        def remove(name: str) -> None:
            app.client.delete(f"{path}/{name}")
            emit(name)

        for_each(names, remove)

    return create, ls, inspect, rm


def _pretty(row: Mapping[str, Any]) -> list[str]:
    lines = [
        ("ID", row["ID"]),
        ("Name", row["Spec"]["Name"]),
        ("Labels", " ".join(f"{key}={value}" for key, value in row["Spec"]["Labels"].items())),
        ("Created at", row["CreatedAt"]),
        ("Updated at", row["UpdatedAt"]),
    ]
    found = facts(lines)
    if data := row["Spec"].get("Data"):
        found += ["Data:", *base64.b64decode(data).decode(errors="replace").splitlines()]
    return found


create_secret, ls_secret, inspect_secret, rm_secret = _commands("secret")
create_config, ls_config, inspect_config, rm_config = _commands("config")
