"""`image bundle create --stack` and `image bundle load`: bundles with a stack (stack/bundle.py)."""

from __future__ import annotations

import json
import os
import tarfile
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from swarmlet.cli import archives
from swarmlet.cli.app import App, Failure, progress
from swarmlet.cli.deployment import ShownDeployment
from swarmlet.cli.stack_history import path_of
from swarmlet.client.plainhttp import PIECE_BYTES
from swarmlet.client.sync import ClientError, Refused
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Field
from swarmlet.stack import bundle
from swarmlet.stack.prefetch import images_of
from swarmlet.stack.survey import survey
from swarmlet.util.numerals import is_number

BLOBS_FOLDER = "blobs/sha256/"
DOCUMENT_BYTES_MAX = 64 << 20
_DEPLOY = {"atomic": True, "prune": True, "no_build": True, "resolve_image": "never"}
_DEPLOY |= {"quiet": False, "detach": False, "with_registry_auth": False}


def create(app: App, name: str, since: str) -> tuple[Iterator[bytes], list[str]]:
    """Return the archive of stack *name*, and the lines that describe it. Raises ClientError."""
    path = path_of(name)
    head, known = bundle.for_another_swarm(app.client, name), set[str]()
    if since:
        base, number, known = _base(app, path, since)
        head = replace(head, base=base, base_revision=number)
    for service in bundle.pinned_services(head.stack):
        progress(f"warning: service {service} is constrained to a node of this swarm by its id")
    images = images_of(head.stack)
    needs = f", for a site that has the images of revision {head.base_revision}" if since else ""
    lines = [f"Revision {head.revision} of stack {name}{needs}"]
    if secrets := head.stack.external["secret"]:
        lines.append(f"Secrets are not in the file; the site needs its own {', '.join(secrets)}")
    # An archive must have the manifests that its index names.
    known -= {BLOBS_FOLDER + image.partition("@sha256:")[2] for image in images}
    return _archive(head, _ask(app, images), known), lines


def _ask(app: App, images: Iterable[str]) -> Iterator[bytes]:
    """The daemon first fetches them from other nodes. Raises Refused if none has one of them."""
    return app.client.stream("GET", "/swarmlet/bundle", query={"names": tuple(images)})


def _base(app: App, path: str, since: str) -> tuple[list[str], int, set[str]]:
    """The images, the revision and the blobs of *since*: a revision's number, or a bundle."""
    if not is_number(since):
        if (head := head_of(since)) is None:
            raise Failure(f"--since: {since} is neither a revision nor a bundle made with --stack")
        try:
            blobs = Field(_document(since, bundle.BLOBS, is_first=False)).required().texts()
        except SpecError:
            raise Failure(f"--since: {since} is incomplete") from None
        return images_of(head.stack), head.revision, set(blobs)
    revision = app.client.get(f"{path}/revisions/{since}")
    if not revision["Restorable"]:
        raise Failure(f"--since: revision {since} is not a deployed one")
    images = [image for image in revision["Images"] if "@" in image]
    try:
        pieces = _ask(app, images)
    except Refused as exc:
        raise Failure(f"--since: {exc}. Or name the bundle of revision {since} instead") from None
    with archives.reading(pieces) as file, tarfile.open(fileobj=file, mode="r|") as archive:
        return images, int(since), {member.name for member in archive if _is_blob(member)}


def _is_blob(member: tarfile.TarInfo) -> bool:
    return member.isfile() and member.name.startswith(BLOBS_FOLDER)


def _archive(head: bundle.Head, images: Iterable[bytes], known: Collection[str]) -> Iterator[bytes]:
    """Yield the tar of *images* without the *known* blobs, between the bundle's own members."""
    yield from _json_member(bundle.HEAD, bundle.write_head(head))
    blobs = []
    with archives.reading(images) as file, tarfile.open(fileobj=file, mode="r|") as archive:
        for member in archive:
            blobs += [member.name] * _is_blob(member)
            if member.name not in known:
                content = archive.extractfile(member)
                pieces = iter(partial(content.read, PIECE_BYTES), b"") if content else ()
                yield from archives.tar_member(member, pieces)
    yield from _json_member(bundle.BLOBS, blobs)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _json_member(name: str, document: Any) -> Iterator[bytes]:
    data, header = json.dumps(document).encode(), tarfile.TarInfo(name)
    header.size = len(data)
    return archives.tar_member(header, [data])


def head_of(path: str) -> bundle.Head | None:
    """None unless *path* is a file with a stack's bundle. Raises Failure."""
    try:
        document = _document(path, bundle.HEAD, is_first=True) if os.path.isfile(path) else None
        return None if document is None else bundle.read_head(document)
    except SpecError as exc:
        raise Failure(f"{path}: its stack cannot be read: {exc}") from None


def _document(path: str, name: str, *, is_first: bool) -> Any:
    """The JSON of the member *name*; None if the file does not have it. Raises SpecError."""
    try:
        with tarfile.open(path) as archive:
            for member in archive:
                is_it = (
                    member.name == name and member.isfile() and member.size <= DOCUMENT_BYTES_MAX
                )
                if is_it and (content := archive.extractfile(member)):
                    return parse_json(content.read())
                if is_first:
                    break
    except ValueError as exc:
        raise SpecError(name, str(exc)) from None
    except OSError, EOFError, tarfile.TarError:
        pass  # loading it says what is wrong
    return None


def prepare_load(app: App, head: bundle.Head, *, deploys: bool) -> ShownDeployment | None:
    """Check all that can be checked before the images are loaded. Raises Failure."""
    name = head.stack.name
    try:
        for image in head.base:
            _require(app, image, head)
        if not deploys:
            return None
        wanted = bundle.for_this_swarm(app.client, head.stack)
        stack, changes = survey(app.client, wanted, prune=True, note=progress, asks_nodes=True)
        options = _DEPLOY | {"source": f"bundle of revision {head.revision}"}
        deployment = ShownDeployment(app, stack, changes, options)
        deployment.prepare()
    except ClientError as exc:
        raise Failure(f"{exc}\nNothing was loaded for stack {name}.") from None
    return deployment


def _require(app: App, image: str, head: bundle.Head) -> None:
    """Have *image* whole on this node. Its archive is of no interest."""
    try:
        next(_ask(app, [image]))
    except Refused as exc:
        if exc.status != 404:
            raise
        raise ClientError(
            f"this bundle has only what has changed since revision {head.base_revision}, and no "
            f"node here has its image {image}; load that revision's bundle first, or create one "
            "without --since"
        ) from None
