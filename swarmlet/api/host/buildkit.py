"""`POST /build?version=2`: BuildKit's way as Tilt, Docker's client 20.10 and libraries take it.

It is asked as the classic builder is. Files, secrets and logins may come over a session, and the
answer has BuildKit's messages in lines of JSON. Imported when the first such build comes.
"""

from __future__ import annotations

import os
from base64 import b64encode
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from swarmlet.api.convert.build import IN_SESSION, IN_UPLOAD, read_outputs
from swarmlet.api.host.buildcommon import known_failure, read_docker_build, tell_built
from swarmlet.api.host.progress import JSON_STREAM, drain, json_line
from swarmlet.api.http.call import Call
from swarmlet.build.buildkit.control import Control, Solving
from swarmlet.build.buildkit.frontend import read_exporter
from swarmlet.build.errors import BuildError
from swarmlet.build.progress import Classic
from swarmlet.build.request import BuildRequest
from swarmlet.grpc.connection import Status
from swarmlet.http.exchange import Answer, ApiError, Response, Send, Streamed
from swarmlet.util.waiting import wait_any


async def build_by_kit(call: Call, kit: Control) -> Answer:
    query = call.request.query
    kind, _, id_ = query.text("buildid").partition(":")
    if kind == IN_UPLOAD:
        return await _upload(call, kit, id_)
    try:
        if session := query.text("session"):
            # Docker's client hangs if it is refused before it has opened its session.
            await kit.sessions.find(session)
        exporters = [read_exporter(at, *one) for at, one in enumerate(read_outputs(query))]
    except Status as refusal:
        raise ApiError(400, str(refusal)) from None
    solving = Solving(os.urandom(12).hex(), session=session, exporters=exporters)
    if query.text("remote") == IN_SESSION and not session:
        raise ApiError(400, f"remote: {IN_SESSION} needs the id of a session")
    request = replace(read_docker_build(call), names=())  # they are the outputs'
    reads_body = not query.text("remote")

    async def produce(send: Send) -> None:
        async def say(line: dict[str, Any]) -> None:
            await send(json_line(line))

        async def trace(message: bytes) -> None:
            await say({"id": "moby.buildkit.trace", "aux": b64encode(message).decode()})

        async with trio.open_nursery() as nursery:
            nursery.start_soon(solving.follow, trace)
            last = await _solve(call, kit, solving, request)
            solving.end()
        if reads_body:
            await drain(call)
        for line in last:
            await say(line)

    return Streamed(200, produce, JSON_STREAM, reads_body=reads_body)


async def _solve(
    call: Call, kit: Control, solving: Solving, request: BuildRequest
) -> list[dict[str, Any]]:
    """Return the last lines of the answer."""
    query = call.request.query
    last = Classic().fail(BuildError("the build was cancelled"))

    async def build() -> None:
        nonlocal last
        tar = {"": call.request.body.pieces(), IN_UPLOAD: job.context()}.get(query.text("remote"))
        try:
            id_ = await kit.solve(solving, request, tar, partial(tell_built, call))
        except Exception as exc:
            last = Classic().fail(known_failure(exc, call))
        else:
            last = [{"id": "moby.image.id", "aux": {"ID": id_}}] if id_ else []
            last += [{"stream": f"{id_}\n"}] if query.flag("q") else []

    with kit.jobs.join(query.text("buildid")) as job, job.building():
        await wait_any([build, job.cancelled.wait])
    return last


async def _upload(call: Call, kit: Control, id_: str) -> Answer:
    try:
        with kit.jobs.join(id_) as job:
            await job.upload(call.request.body.pieces())
    except BuildError as refusal:
        raise ApiError(400, str(refusal)) from None
    await drain(call)
    return Response(200)
