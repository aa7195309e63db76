"""/swarmlet/installation: the versions of swarmlet on this node, as the leader changes them.

    GET                                 what manager/upgrades.py calls a Report
    GET, PUT, DELETE .../packages/DIGEST    a package; a PUT that broke off goes on at ?offset=
    POST .../switch                     start the process that switches to a version
    POST .../finalize                   give up the way back

The leader is often of another release. So fields are only ever added, and unknown ones are ignored.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.fields.reader import Fields
from swarmlet.files.durable import is_disk_full, sync_file
from swarmlet.http.exchange import Answer, ApiError, Response, Send, Streamed, json_response
from swarmlet.upgrade.layout import (
    CURRENT,
    PACKAGE_BYTES_MAX,
    VERSION_NAME,
    Installation,
    UpgradeError,
    own_installation,
    require_space,
)

PATH = "/swarmlet/installation"
DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
#: In the state directory. A package has its digest as its name once that was verified.
FOLDER, PARTIAL = "packages", ".partial"
PIECE_BYTES = 256 * 1024
#: Recorded before a switch begins, and replaced when it ends.
INTERRUPTED = "the upgrade was interrupted, as by a power cut, so the node stays on its old version"


def _folder(call: Call) -> Path:
    return Path(call.node.status.state_dir) / FOLDER


def _package(call: Call, digest: str) -> Path:
    if not DIGEST.fullmatch(digest):
        raise ApiError(400, "a package is named by its digest: sha256: and 64 hexadecimal digits")
    return _folder(call) / digest


@contextmanager
def _refusing(status: int) -> Iterator[None]:
    try:
        yield
    except UpgradeError as exc:
        raise ApiError(status, str(exc)) from exc
    except OSError as exc:
        raise ApiError(507 if is_disk_full(exc) else 500, str(exc)) from exc


def _installation() -> Installation:
    if (installation := own_installation()) is None:
        raise ApiError(400, "swarmlet was installed by pip on this node, not from a package")
    return installation


async def inspect(call: Call) -> Answer:
    files = _folder(call).glob("sha256:*")
    document: dict[str, object] = {
        "Running": call.node.status.version,
        "Packages": {file.name.removesuffix(PARTIAL): _size(file) for file in files},
    }
    if (installation := own_installation()) is not None:
        is_busy = installation.is_locked()  # first, so that the rest is not from before its end
        attempt, error = installation.last_attempt()
        document |= {
            "Current": installation.version_at(CURRENT),
            "Rollback": installation.rollback_version,
            "Busy": is_busy,
            "Attempt": attempt,
            "Error": error,
        }
    return json_response(document)


def _size(file: Path) -> int:
    """Never all bytes of a package that is not verified."""
    size = file.stat().st_size
    return max(size - 1, 0) if file.name.endswith(PARTIAL) else size


async def send_package(call: Call) -> Answer:
    path, offset = _package(call, call.params["digest"]), call.request.query.number("offset", 0)
    if not path.exists() or not 0 <= offset <= PACKAGE_BYTES_MAX:
        raise ApiError(404, f"this node does not have that part of the package {path.name}")

    async def produce(send: Send) -> None:
        async with await trio.open_file(path, "rb") as file:
            await file.seek(offset)
            while piece := await file.read(PIECE_BYTES):
                await send(piece)

    return Streamed(200, produce, (("Content-Type", "application/octet-stream"),))


async def receive_package(call: Call) -> Answer:
    """Store the bytes from ?offset= on of a package of ?size= bytes."""
    query = call.request.query
    size, offset = query.number("size", 0), query.number("offset", 0)
    await store_package(call, call.params["digest"], size, offset, call.request.body.receive)
    return Response(200)


def received_bytes(call: Call, digest: str) -> int:
    """Return the offset from which this node lacks a package."""
    path = _package(call, digest)
    return max(map(_size, path.parent.glob(f"{path.name}*")), default=0)


async def store_package(
    call: Call, digest: str, size: int, offset: int, receive: Callable[[], Awaitable[bytes]]
) -> None:
    """What arrives is kept, also if the rest does not. Raises ApiError."""
    path = _package(call, digest)
    if not 0 <= offset < size <= PACKAGE_BYTES_MAX:
        raise ApiError(400, f"size: must be above the offset, and at most {PACKAGE_BYTES_MAX}")
    partial = path.with_name(path.name + PARTIAL)
    with _refusing(507):
        path.parent.mkdir(exist_ok=True)
        require_space(path.parent, size - offset)
        partial.touch()
        async with await trio.open_file(partial, "r+b") as file:
            await file.seek(offset)
            while offset <= size and (piece := await receive()):
                offset += await file.write(piece)
        if offset < size:
            raise ApiError(503, "the package has not arrived completely; send the rest")
        await trio.to_thread.run_sync(_verify, partial, path)


def _verify(partial: Path, path: Path) -> None:
    with partial.open("rb") as file:
        digest = f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
    if digest != path.name:
        partial.unlink()
        raise ApiError(400, f"the package that arrived does not have the digest {path.name}")
    sync_file(partial)
    partial.rename(path)


async def remove_package(call: Call) -> Answer:
    path = _package(call, call.params["digest"])
    for file in (path, path.with_name(path.name + PARTIAL)):
        file.unlink(missing_ok=True)
    # The last call of an upgrade. A rollback could not remove the version that it ran from.
    if (installation := own_installation()) is not None:
        with _refusing(503), installation.lock():
            await trio.to_thread.run_sync(installation.prune)
    return Response(204)


async def switch(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    version, digest, attempt = (
        fields.text("Version"),
        fields.text("Digest"),
        fields.integer("Attempt"),
    )
    if not VERSION_NAME.fullmatch(version):
        raise ApiError(400, "Version: is not a version of swarmlet")
    order = {
        "version": version,
        "package": digest and str(_package(call, digest)),
        "attempt": attempt,
        "timeout": fields.seconds("Timeout"),
        "monitor": fields.seconds("Monitor"),
        "run_dir": str(call.node.supervisor.run_dir),
        "daemon": os.getpid(),
    }
    installation = _installation()
    with _refusing(503), installation.lock() as lock:
        if installation.last_attempt()[0] == attempt:  # the leader has missed the answer
            return Response(202)
        await trio.to_thread.run_sync(installation.note_attempt, attempt, INTERRUPTED)
        process = await trio.lowlevel.open_process(
            [sys.executable, "-Im", "swarmlet.upgrade", json.dumps(order)],
            stdin=subprocess.DEVNULL,
            pass_fds=(lock.fileno(),),
            start_new_session=True,
        )

    async def reap() -> None:
        await process.wait()

    call.start_soon(reap)
    return Response(202)


async def finalize(call: Call) -> Answer:
    installation = _installation()
    with _refusing(503), installation.lock():
        await trio.to_thread.run_sync(installation.finalize)
        await trio.to_thread.run_sync(installation.prune)
    return Response(204)


ROUTES = (
    Route("GET", PATH, inspect, Right.NODE),
    Route("GET", f"{PATH}/packages/{{digest}}", send_package, Right.NODE),
    Route("PUT", f"{PATH}/packages/{{digest}}", receive_package, Right.NODE),
    Route("DELETE", f"{PATH}/packages/{{digest}}", remove_package, Right.NODE),
    Route("POST", f"{PATH}/switch", switch, Right.NODE),
    Route("POST", f"{PATH}/finalize", finalize, Right.NODE),
)
