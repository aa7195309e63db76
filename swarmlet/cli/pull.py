"""Pulls and pushes images through the daemon, and shows the progress."""

from __future__ import annotations

import json

from swarmlet.cli.app import App, Failure
from swarmlet.cli.terminal import Meter
lazy from swarmlet.cli.login import auth_header

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


def with_tag(name: str) -> str:
    """A name without tag and digest means the latest."""
    has_one = "@" in name or ":" in name.rpartition("/")[2]
    return name if has_one else f"{name}:latest"


def pull(
    app: App,
    name: str,
    *,
    all_tags: bool = False,
    platform: str = "",
    quiet: bool,
    out: Callable[[str], None],
) -> None:
    """Raises Failure, ClientError."""
    name = name if all_tags else with_tag(name)
    query = {"fromImage": name, "platform": platform or None}
    _follow(app, name, "/images/create", query, quiet=quiet, out=out)


def push(
    app: App,
    name: str,
    *,
    all_tags: bool = False,
    platform: str = "",
    source: str = "",
    quiet: bool,
    out: Callable[[str], None],
) -> None:
    """Send the tag that *name* has, or all that it has on the node. Raises Failure, ClientError.

    With *source*, a digest, that image is sent under the tag.
    """
    repository, tag = (name, None) if all_tags else with_tag(name).rsplit(":", 1)
    query = {"tag": tag, "platform": platform or None, "source": source or None}
    _follow(app, name, f"/images/{repository}/push", query, quiet=quiet, out=out)


def _follow(
    app: App,
    name: str,
    path: str,
    query: dict[str, str | None],
    *,
    quiet: bool,
    out: Callable[[str], None],
) -> None:
    headers, rest = auth_header(name), b""
    layers: dict[str, tuple[int, int]] = {}
    with Meter(name, quiet=quiet) as meter:
        for piece in app.client.stream("POST", path, query=query, headers=headers):
            *lines, rest = (rest + piece).split(b"\n")
            for line in lines:
                told = json.loads(line)
                if "error" in told:
                    raise Failure(str(told["error"]))
                if "progressDetail" not in told:
                    if not quiet:
                        meter.clear()
                        out(str(told["status"]))
                elif "id" in told:
                    size = layers.get(told["id"], (0, 0))[1]
                    detail = told["progressDetail"] or {"current": size, "total": size}
                    layers[told["id"]] = detail["current"], detail["total"]
                    sums = [sum(column) for column in zip(*layers.values(), strict=True)]
                    meter.show(*sums)
