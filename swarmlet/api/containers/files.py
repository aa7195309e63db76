"""A container's files: cp in and out, export, diff, commit.

HEAD GET PUT /containers/{id}/archive   one path of it as a tar, with what it is in a header
GET /containers/{id}/export             its whole root
GET /containers/{id}/changes            what differs from its image
POST /commit                            an image of it
"""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers.lookup import find_container, tell
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.host.images import read_asked_name, tell_of_image
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.engine.errors import NoSuch
from swarmlet.engine.files.rootfs import Subject
from swarmlet.engine.spec import as_image
from swarmlet.engine.tasks import AnyContainer
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    Headers,
    Response,
    Send,
    Streamed,
    as_unicode,
    json_list_response,
    json_response,
)
from swarmlet.http.serving import BODY_SECONDS
from swarmlet.images.peers import complete_image
from swarmlet.images.reference import parse_reference
from swarmlet.util.waiting import Stopped, run_unless
lazy from swarmlet.api.convert.commit import with_given
lazy from swarmlet.engine.files import archives
lazy from swarmlet.engine.lookup import Found

if TYPE_CHECKING:
    from swarmlet.engine.files.archives import PathStat

TAR = ("Content-Type", "application/x-tar")
STAT_HEADER = "X-Docker-Container-Path-Stat"
#: Between two looks whether a silent copy holds up its container.
LOOK_SECONDS = 1.0


@asynccontextmanager
async def _files(
    call: Call, found: Found, *, writes: bool = False, reads: str = ""
) -> AsyncIterator[Subject]:
    """*reads* is a path whose volumes must still be there."""
    try:
        async with call.node.engine.files(found.container, writes=writes, reads=reads) as subject:
            yield subject
    except NoSuch as exc:
        if exc.kind != "path":
            raise
        # Docker's words, which scripts search for.
        raise ApiError(404, f"{exc} in container {call.params['id']}") from exc


def _check(node: LocalNode, found: Found, path: str = "") -> None:
    node.engine.check_files(found.container, path)


def _checked(send: Send, check: Callable[[], None]) -> Send:
    """Before each piece: a client that has read the end of the tar sees no error after it."""

    async def send_checked(data: bytes) -> None:
        check()
        await send(data)

    return send_checked


def _path(call: Call) -> str:
    path = call.request.query.text("path")
    if not path:
        raise ApiError(400, "path: the path in the container is missing")
    if "\0" in path:
        raise ApiError(400, "path: has a NUL in it")
    return path if path.startswith("/") else f"/{path}"


def _stat_header(found: PathStat) -> Headers:
    return ((STAT_HEADER, base64.b64encode(found.json()).decode()), TAR)


async def stat_archive(call: Call) -> Answer:
    async with _files(call, find_container(call.node, call.params["id"])) as subject:
        found = await archives.stat_path(subject, _path(call))
    return Response(200, b"", _stat_header(found))


async def get_archive(call: Call) -> Answer:
    container, path = find_container(call.node, call.params["id"]), _path(call)
    check = partial(_check, call.node, container, path)
    async with _files(call, container, reads=path) as subject:
        found = await archives.stat_path(subject, path, to_send=True)

    async def produce(send: Send) -> None:
        async with _files(call, container) as subject:
            await archives.send_path(subject, path, _checked(send, check))

    # Not after it: a client that has read the end of the tar does not wait for that of the answer.
    tell(call.node, container, "archive-path")
    return Streamed(200, produce, _stat_header(found))


async def put_archive(call: Call) -> Answer:
    return await call.request.body.unless_left(lambda: _put_archive(call))


async def _put_archive(call: Call) -> Response:
    query = call.request.query
    container, path = find_container(call.node, call.params["id"]), _path(call)
    user = container.config.user if query.flag("copyUIDGID") else ""
    async with _files(call, container, writes=True) as subject:
        await archives.receive_path(
            subject.view,
            path,
            partial(_receive_giving_way, call.request.body, container.container),
            keep_kinds=query.flag("noOverwriteDirNonDir"),
            user=user,
        )
    tell(call.node, container, "extract-to-dir")
    return Response(200)


async def _receive_giving_way(body: Body, container: AnyContainer) -> bytes:
    """The next piece of a copy, which may pause for long only while nothing waits for it."""
    if container.runs:
        return await body.receive()
    try:
        return await run_unless(
            body.receive, lambda: container.is_held_up, every=LOOK_SECONDS, after=BODY_SECONDS
        )
    except Stopped:
        raise ApiError(
            408,
            f"the copy is incomplete: no data came for {BODY_SECONDS:.0f} s, "
            f"and container {container.name} was waiting for it; copy again",
        ) from None


async def export_container(call: Call) -> Answer:
    container = find_container(call.node, call.params["id"])
    check = partial(_check, call.node, container)
    check()  # while a refusal can still be told

    async def produce(send: Send) -> None:
        async with _files(call, container) as subject:
            await archives.send_root(subject.disk, _checked(send, check))

    tell(call.node, container, "export")
    return Streamed(200, produce, (TAR,))


async def list_changes(call: Call) -> Answer:
    container = find_container(call.node, call.params["id"])
    async with _files(call, container) as subject:
        changes = await archives.pack_changes(subject)
    _check(call.node, container)
    if not changes:
        return json_response(None)
    return await json_list_response(
        {"Path": as_unicode(path), "Kind": kind} for path, kind in changes
    )


async def commit_container(call: Call) -> Answer:
    """The image is made on the node that has the container, and others take it from there."""
    return await call.request.body.unless_left(lambda: _commit(call))


async def _commit(call: Call) -> Response:
    query = call.request.query
    container = find_container(call.node, call.params["id"])
    body = await call.request.body.json()
    reference = parse_reference(name) if (name := read_asked_name(call)) else None
    changes = [part for text in query.all("changes") for part in text.split("\n") if part]
    engine = call.node.engine
    _check(call.node, container)  # before its image is asked for
    await complete_image(call.node.images, container.record.image)
    async with AsyncExitStack() as stack:
        if query.flag("pause", True):
            await stack.enter_async_context(engine.still(container.container))
        subject = await stack.enter_async_context(_files(call, container))
        id_ = await engine.commit(
            container.record.image,
            subject,
            lambda image: with_given(as_image(container.config, image), body),
            reference=reference,
            comment=query.text("comment"),
            author=query.text("author"),
            changes=changes,
            check=partial(_check, call.node, container),
        )
    if reference:
        tell_of_image(call, "tag", id_, reference.familiar)
    named, comment = reference.familiar if reference else "", query.text("comment")
    tell(call.node, container, "commit", comment=comment, imageID=id_, imageRef=named)
    return json_response({"Id": id_}, 201)


_of_any_node = partial(on_any_node, rows=True)

ROUTES = (
    Route("HEAD", "/containers/{id}/archive", _of_any_node(stat_archive), Right.NODE),
    Route("GET", "/containers/{id}/archive", _of_any_node(get_archive), Right.NODE),
    Route("PUT", "/containers/{id}/archive", _of_any_node(put_archive), Right.NODE),
    Route("GET", "/containers/{id}/export", _of_any_node(export_container), Right.NODE),
    Route("GET", "/containers/{id}/changes", _of_any_node(list_changes), Right.NODE),
    Route("POST", "/commit", _of_any_node(commit_container, field="container"), Right.NODE),
)
