"""`build --output`: writes the files of an image as a directory or a tar, or saves the image."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from swarmlet.cli.app import App, Failure, Misuse
from swarmlet.cli.archives import reading, write_archive
lazy from swarmlet.cli.unpacking import unpack

KINDS = ("image", "docker", "oci", "tar", "local")


class Output:
    def __init__(self, kind: str, target: str) -> None:
        self.kind = kind
        self.target = target  # "-": standard output; "": the store


def parse_output(text: str) -> Output:
    """`FOLDER`, `-`, or `type=tar,dest=FILE`. Raises Misuse."""
    if "=" not in text:
        return Output("tar" if text == "-" else "local", text)
    options = dict(item.partition("=")[::2] for item in text.split(","))
    output = Output(options.pop("type", ""), options.pop("dest", ""))
    if output.kind not in KINDS or options:
        known = f"type= is one of {', '.join(KINDS)}, and dest= says where to"
        raise Misuse(f"--output {text}: {known}")
    if output.kind in ("tar", "local", "oci") and not output.target:
        raise Misuse(f"--output {text}: it needs a dest=")
    if output.kind == "image" and output.target:
        raise Misuse(f"--output {text}: an image goes to the store; use type=docker")
    return output


def is_for_store(outputs: Sequence[Output]) -> bool:
    """Whether the image is wanted in the store, and not only elsewhere."""
    return not outputs or not all(output.target for output in outputs)


def write_outputs(app: App, built: dict[str, Any], outputs: Sequence[Output]) -> None:
    """Raises Failure."""
    for output in outputs:
        _write_output(app, built, output)


def _write_output(app: App, built: dict[str, Any], output: Output) -> None:
    if not output.target:
        return  # it is in the store
    path, query = "/swarmlet/build/files", {"image": built["digest"]}
    if output.kind in ("docker", "oci"):
        path = "/swarmlet/build/archive"
        query |= {"type": output.kind, "tags": tuple(built["names"])}

    def ask() -> Iterator[bytes]:
        return app.client.stream("GET", path, query=query)

    if output.kind == "local":
        _unpack(ask(), output.target)
    else:
        write_archive(output.target, ask)


def _unpack(pieces: Iterable[bytes], folder: str) -> None:
    try:
        os.makedirs(folder, exist_ok=True)
    except OSError as exc:
        raise Failure(f"{folder}: {exc.strerror}") from None
    with reading(pieces) as file:
        unpack(file, folder, "", keep_owners=False)
