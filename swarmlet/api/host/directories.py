"""/swarmlet/directories: the directories of this host that services keep data in, for backups.

GET            whether `directory` holds data, and with `size` how much
GET .../archive    its files as a tar, as of one moment; with `live` as they are while it is read
PUT .../archive    fills it, if it is new or empty; with `path` it gains that file or directory

The state directory, the system's directories and those that `without` names are never read.
"""

from __future__ import annotations

import posixpath
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.engine.errors import Conflict, Invalid
from swarmlet.engine.volumes import directories
from swarmlet.engine.volumes.fileservers import touch
from swarmlet.engine.volumes.mounts import missing_disk
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Response,
    Send,
    Streamed,
    json_response,
    with_warning,
)
from swarmlet.model.localvolumes import SYSTEM_DIRECTORIES
from swarmlet.runtime.diskusage import measure_trees
from swarmlet.util import errorcodes
from swarmlet.util.unusable import BadVolume
lazy from swarmlet.engine.files import archives
lazy from swarmlet.engine.files.rootfs import Folder
lazy from swarmlet.engine.volumes.backup import send_backup
lazy from swarmlet.engine.volumes.populate import is_empty, settle

#: Seconds for which a directory is measured. After that its size is unknown.
MEASURE_SECONDS = 20.0


def _directory(call: Call) -> str:
    path = call.request.query.text("directory")
    if not path.startswith("/") or "\0" in path:
        raise ApiError(400, "directory: is not an absolute path")
    return path


def _never_read(call: Call) -> list[str]:
    given = [one for one in call.request.query.all("without") if "\0" not in one]
    return [call.node.status.state_dir, *given]


async def _is_to_be_saved(call: Call, path: str) -> bool:
    return await trio.to_thread.run_sync(directories.is_to_be_saved, path, _never_read(call))


async def _require_disk(path: str) -> None:
    if place := await trio.to_thread.run_sync(missing_disk, [path]):
        raise ApiError(409, f"the disk at {place} is not mounted")


async def local_files(call: Call, path: str) -> Folder:
    """Return what a backup has of the directory *path*."""
    left_out = [*_never_read(call), *SYSTEM_DIRECTORIES]
    return await trio.to_thread.run_sync(directories.without, path, left_out)


async def inspect(call: Call) -> Answer:
    path, size = _directory(call), None
    holds_data = await _is_to_be_saved(call, path)
    if holds_data and call.request.query.flag("size"):
        with trio.move_on_after(MEASURE_SECONDS):
            (size,) = await measure_trees([f"{path}/."])
    return json_response({"HoldsData": holds_data, "Size": size})


async def send_directory(call: Call) -> Answer:
    if not await _is_to_be_saved(call, path := _directory(call)):
        raise ApiError(409, f"{path} is not a local directory for data")
    await _require_disk(path)

    async def produce(send: Send) -> None:
        try:
            await send_backup(
                call.node.engine.volumes,
                call.node.supervisor,
                await local_files(call, path),
                send,
                has_users=True,
                is_live=call.request.query.flag("live"),
            )
        except (Conflict, Invalid, BadVolume, OSError) as exc:
            raise ApiError(409 if isinstance(exc, Conflict) else 500, str(exc)) from exc

    return Streamed(200, produce, (("Content-Type", "application/x-tar"),), may_refuse=True)


async def receive_into(call: Call, folder: Path, refusal: str, base: str = "") -> Response:
    """Put the call's archive into *folder*. *refusal* is the answer if that has files."""
    path, receive = call.request.query.text("path"), call.request.body.receive
    if path and ("\0" in path or {"", ".", ".."} & set(path.split("/"))):
        raise ApiError(400, "path: is not a plain, relative path")
    await touch([str(folder)], partial(settle, folder))
    if path:
        devices = await archives.receive_entry(folder, path, receive)
    else:
        await touch([str(folder)], partial(directories.remove_lost_and_found, folder))
        if not await touch([str(folder)], partial(is_empty, folder)):
            raise ApiError(409, refusal, errorcodes.NOT_EMPTY)
        devices = await archives.receive_volume(folder, receive, base)
    if devices:
        return with_warning(Response(201), f"device nodes are not restored: {devices} left out")
    return Response(201)


async def receive_directory(call: Call) -> Answer:
    return await call.request.body.unless_left(lambda: _receive_directory(call))


async def _receive_directory(call: Call) -> Response:
    path = posixpath.normpath(_directory(call))
    folder, is_new = Path(path), False
    await _require_disk(path)
    try:
        if is_new := not await touch([path], folder.exists):
            await touch([path], partial(folder.mkdir, parents=True))
        refusal = f"directory {path} holds files already: move them away, or restore with --as"
        return await receive_into(call, await touch([path], folder.resolve), refusal)
    except BaseException as exc:
        if is_new:
            with trio.CancelScope(shield=True), suppress(OSError):
                await touch([path], folder.rmdir)
        if isinstance(exc, OSError):
            raise ApiError(500, f"directory {path} cannot be restored: {exc.strerror}") from exc
        raise


PATH = "/swarmlet/directories"

ROUTES = (
    Route("GET", PATH, inspect, Right.NODE),
    Route("GET", f"{PATH}/archive", send_directory, Right.NODE),
    Route("PUT", f"{PATH}/archive", receive_directory, Right.NODE),
)
