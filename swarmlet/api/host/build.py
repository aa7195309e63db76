"""/build: images from Dockerfiles, for Docker's clients and for ours.

Ours sends a line of JSON that says what is asked, and the tar of the context behind it; it is told
what happens event by event. The builder is loaded when the first build comes.
"""

from __future__ import annotations

import time
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from swarmlet.api.host.buildcommon import (
    known_failure,
    read_docker_build,
    send_to_client,
    tell_built,
)
from swarmlet.api.host.images import TAR_STREAM, save_built
from swarmlet.api.host.progress import JSON_STREAM, drain, json_line, read_rest
from swarmlet.api.host.prunefilters import parse_until, read_prune_filters, tell_prune
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.fields.jsontext import parse_json
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    RawStream,
    Response,
    Send,
    Streamed,
    Upgraded,
    as_json,
    json_response,
)
lazy from swarmlet.api.convert.build import is_for_buildkit, read_build
lazy from swarmlet.api.host.buildkit import build_by_kit
lazy from swarmlet.build.outputs import send_files
lazy from swarmlet.build.progress import Classic, write_event, write_failure
lazy from swarmlet.build.subrequests import Answered
lazy from swarmlet.build.usage import IDS, Pruning, kinds_of
lazy from swarmlet.grpc.connection import Connection

if TYPE_CHECKING:
    from swarmlet.build.buildkit.control import Control
    from swarmlet.build.progress import Event
    from swarmlet.build.request import BuildRequest

#: Beside those of every prune.
PRUNE_FILTERS = ("description", "id", "inuse", "parent", "private", "shared", "type", "unused-for")

#: The size of the line with the request: secrets are in it.
LINE_BYTES_MAX = 8 << 20
#: The size of a list of some 100,000 files. A client with more sends all its files.
LISTING_BYTES_MAX = 16 << 20


async def build_for_docker(call: Call) -> Answer:
    if not is_for_buildkit(call.request.query):
        return _build_classic(call)
    kit = _load_kit(call)
    return await build_by_kit(call, kit)


def _build_classic(call: Call) -> Answer:
    """`DOCKER_BUILDKIT=0 docker build`, docker-py, Ansible."""
    request = replace(read_docker_build(call), is_classic=True)
    classic = Classic(quiet=call.request.query.flag("q"))

    async def produce(send: Send) -> None:
        async def say(lines: list[dict[str, Any]]) -> None:
            for line in lines:
                await send_to_client(send, json_line(line))

        async def tell(event: Event) -> None:
            await say(classic.take(event))

        try:
            async with aclosing(call.request.body.pieces()) as context:
                image = await call.node.builder.build(request, context, tell)
        except Exception as exc:
            last = classic.fail(known_failure(exc, call))
            await drain(call)
            await say(last)
        else:
            tell_built(call, image.id, request.names)
            await say(classic.succeed(image.id, tuple(name.familiar for name in request.names)))

    return Streamed(200, produce, JSON_STREAM, reads_body=True)


async def build(call: Call) -> Answer:
    """`swarmlet build`. With `hold` the image stays until the client hangs up, for its outputs."""
    head, rest = await _read_line(call)
    request = read_build(head, call.node.images.platform)
    request = replace(request, is_kept=call.request.query.flag("keep", default=True))
    holds = call.request.query.flag("hold")

    async def produce_held(send: Send) -> None:
        stays = request.is_kept or bool(request.names)
        async with call.node.images.results.claiming(stays=stays) as claim:
            await produce(send, replace(request, claim=claim))

    async def produce(send: Send, request: BuildRequest = request) -> None:
        async def say(line: dict[str, Any]) -> None:
            await send_to_client(send, as_json(line) + b"\n")

        async def tell(event: Event) -> None:
            await say(write_event(event))

        try:
            async with aclosing(call.request.body.pieces(rest)) as context:
                image = await call.node.builder.build(request, context, tell)
        except Answered as exc:
            found = exc.answer
            await say({"answered": found.document, "text": found.text, "status": found.status})
        except Exception as exc:
            last = write_failure(known_failure(exc, call))
            await drain(call)
            await say(last)
        else:
            tell_built(call, image.id, request.names)
            names = [name.familiar for name in request.names]
            built = {"id": image.id, "digest": image.digest, "names": names}
            await say({"built": {**built, "kept": bool(image.kept_at)}})
            if holds:
                await read_rest(call)  # only then is the client's end noticed
                await trio.sleep_forever()

    return Streamed(200, produce_held if holds else produce, JSON_STREAM, reads_body=True)


async def send_output(call: Call) -> Answer:
    """The files of an image that was built, for `swarmlet build --output FOLDER`."""
    image = call.node.images.resolve(call.request.query.text("image"))

    async def produce(send: Send) -> None:
        with call.node.builder.lend_folder() as place:
            await send_files(call.node.images, image.digest, place, send)

    return Streamed(200, produce, TAR_STREAM)


async def stage_context(call: Call) -> Answer:
    """What `swarmlet build` asks first: which files of a folder have changed since the last one."""
    listing = await call.request.body.read(LISTING_BYTES_MAX)
    stage = partial(call.node.builder.contexts.stage, call.request.query.text("name"), listing)
    try:
        token, needed = await trio.to_thread.run_sync(stage)
    except ValueError, IndexError:
        raise ApiError(400, "the body is not a list of files") from None
    return json_response({"Token": token, "Needed": needed})


async def _read_line(call: Call) -> tuple[Any, bytes]:
    """Return the document that the body begins with, and what came behind it already."""
    data = b""
    while b"\n" not in data:
        piece = await call.request.body.receive()
        data += piece
        if not piece or len(data) > LINE_BYTES_MAX:
            raise ApiError(400, "the body must begin with a line that says what to build")
    line, _, rest = data.partition(b"\n")
    try:
        return parse_json(line), rest
    except ValueError:
        raise ApiError(400, "the first line of the body is not JSON") from None


async def open_session(call: Call) -> Answer:
    """Where buildx and Compose wait to be asked for files, secrets and logins."""
    kit, headers = _kit(call), call.request.headers
    id_ = headers.get("x-docker-expose-session-uuid", "")
    folder = headers.get("x-docker-expose-session-sharedkey", "")

    async def run(raw: RawStream) -> None:
        await kit.sessions.keep(id_, raw, folder)

    return Upgraded(run, "", protocol="h2c")


async def open_grpc(call: Call) -> Answer:
    """Where buildx and Compose ask for their builds."""
    handle = partial(_kit(call).handle, partial(tell_built, call))

    async def run(raw: RawStream) -> None:
        await Connection(raw, is_client=False).serve(handle)

    return Upgraded(run, "", protocol="h2c")


def _kit(call: Call) -> Control:
    if not call.request.wants_upgrade:
        raise ApiError(400, "this is for BuildKit's clients, which upgrade the connection to h2c")
    return _load_kit(call)


def _load_kit(call: Call) -> Control:
    try:
        return call.node.builder.kit
    except ImportError:
        raise ApiError(
            501,
            "BuildKit's clients need the packages h2 and protobuf beside swarmlet: `pip install "
            "'swarmlet[build]'` and restart the daemon, or build with DOCKER_BUILDKIT=0",
        ) from None


async def prune_builds(call: Call) -> Answer:
    """`docker builder prune`: what builds did, so that the next ones do it again."""
    query, now = call.request.query, time.time()
    filters = dict(read_prune_filters(query, *PRUNE_FILTERS))
    moments = (*filters.pop("until", ()), *filters.pop("unused-for", ()))
    asked = Pruning(
        kinds=kinds_of(f"{name}={value}" for name in filters for value in filters[name]),
        older_than=max((now - parse_until(text, now) for text in moments), default=0.0),
        reserved_bytes=query.number("reserved-space", 0) or query.number("keep-storage", 0),
        used_bytes_max=query.number("max-used-space", 0),
        free_bytes_min=query.number("min-free-space", 0),
    )
    sizes = await call.node.builder.prune(asked)
    removed, freed = [IDS[kind] for kind, size in sizes.items() if size], sum(sizes.values())
    tell_prune(call, "builder", freed)
    return json_response({"CachesDeleted": removed or None, "SpaceReclaimed": freed})


async def cancel_build(call: Call) -> Answer:
    """For clients that stay connected. Other builds end when their client goes."""
    with suppress(ImportError):  # then there is none with an id
        call.node.builder.kit.jobs.cancel(call.request.query.text("id"))
    return Response(200)


ROUTES = (
    Route("POST", "/build", build_for_docker, Right.NODE),
    Route("POST", "/swarmlet/build", build, Right.NODE),
    Route("POST", "/swarmlet/build/context", stage_context, Right.NODE),
    Route("GET", "/swarmlet/build/files", send_output, Right.NODE),
    Route("GET", "/swarmlet/build/archive", save_built, Right.NODE),
    Route("POST", "/build/prune", prune_builds, Right.NODE),
    Route("POST", "/build/cancel", cancel_build, Right.NODE),
    Route("POST", "/session", open_session, Right.NODE),
    Route("POST", "/grpc", open_grpc, Right.NODE),
)
