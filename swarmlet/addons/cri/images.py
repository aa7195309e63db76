"""ImageService: the images of this node."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Mapping
from typing import Any

from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.addons.cri.pause import IMAGE
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused
from swarmlet.docker.wellknown import KIND
from swarmlet.grpc.connection import Code, Status
from swarmlet.util.numerals import is_number


class Images:
    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self.handlers = {
            "ListImages": self._list,
            "ImageStatus": self._status,
            "PullImage": self._pull,
            "RemoveImage": self._remove,
            "ImageFsInfo": self._usage,
        }

    async def _list(self, request: Any) -> Any:
        if name := request.filter.image.image:
            found = await self._find(name)
            return MESSAGES["ListImagesResponse"](images=[found] if found else [])
        rows = await self._daemon.ask("GET", "/images/json")
        return MESSAGES["ListImagesResponse"](images=[_write(row) for row in rows])

    async def _status(self, request: Any) -> Any:
        if not request.image.image:
            raise Status(Code.INVALID_ARGUMENT, "the image is missing")
        return MESSAGES["ImageStatusResponse"](image=await self._find(request.image.image))

    async def _find(self, name: str) -> Any:
        """Return the image of that name or id; None if there is none."""
        try:
            return _write(await self._daemon.ask("GET", f"/images/{name}/json"))
        except Refused as exc:
            if exc.status != 404:
                raise
            return None

    async def _pull(self, request: Any) -> Any:
        headers = ()
        if word := _login(request.auth):
            headers = (("X-Registry-Auth", word),)  # type: ignore[assignment]
        name = request.image.image
        # Without a tag or a digest the daemon would pull all tags.
        options = {"fromImage": name if ":" in name.rpartition("/")[2] else f"{name}:latest"}
        async for line in self._daemon.lines("/images/create", "POST", headers, **options):
            if error := line.get("error"):
                raise Status(Code.UNKNOWN, error)
        found = await self._find(name)
        if found is None:
            raise Status(Code.NOT_FOUND, f"image {name} was pulled, and removed at once")
        return MESSAGES["PullImageResponse"](image_ref=found.id)

    async def _remove(self, request: Any) -> Any:
        """All names of it go; one that is not there is no failure."""
        if found := await self._find(request.image.image):
            await self._check_unused(found.id)
            try:
                await self._daemon.ask("DELETE", f"/images/{found.id}", force=True)
            except Refused as exc:
                if exc.status != 404:
                    raise
        return MESSAGES["RemoveImageResponse"]()

    async def _check_unused(self, image: str) -> None:
        """Raises Status. A kubelet sees only pods; the image would lose its names, and stay."""
        for row in await self._daemon.ask("GET", "/containers/json", all=True):
            if row["ImageID"] == image and KIND not in row["Labels"]:
                name = row["Names"][0].removeprefix("/")
                text = f"image {image} is used by container {name}, which is in no pod"
                raise Status(Code.FAILED_PRECONDITION, f"{text}; remove that first")

    async def _usage(self, request: Any) -> Any:
        info = await self._daemon.ask("GET", "/info")
        rows = await self._daemon.ask("GET", "/images/json")
        usage = {
            "timestamp": time.time_ns(),
            "fs_id": {"mountpoint": info["DockerRootDir"]},
            "used_bytes": {"value": sum(row["Size"] for row in rows)},
            "inodes_used": {"value": 0},
        }
        return MESSAGES["ImageFsInfoResponse"](
            image_filesystems=[usage], container_filesystems=[{**usage, "used_bytes": {"value": 0}}]
        )


def _write(found: Mapping[str, Any]) -> Any:
    """Image, of a row of `/images/json` or of what `inspect` shows."""
    user, _, _ = ((found.get("Config") or {}).get("User") or "").partition(":")
    tags = [tag for tag in found.get("RepoTags") or () if tag != "<none>:<none>"]
    image = MESSAGES["Image"](
        id=found["Id"],
        repo_tags=tags,
        repo_digests=list(found.get("RepoDigests") or ()),
        size=found["Size"],
        # A kubelet takes every other image for a cache, and deletes it when the disk fills.
        pinned=IMAGE in tags or (found.get("Swarmlet") or {}).get("OnlyHere", False),
    )
    if is_number(user):
        image.uid.value = int(user)
    else:
        image.username = user
    return image


def _login(auth: Any) -> str:
    """X-Registry-Auth of a kubelet's login; "" for none."""
    user, password = auth.username, auth.password
    if auth.auth:
        try:
            user, _, password = base64.b64decode(auth.auth).decode(errors="replace").partition(":")
        except ValueError:
            raise Status(Code.INVALID_ARGUMENT, "auth: must be USER:PASSWORD in base64") from None
    words = {
        "username": user,
        "password": password,
        "identitytoken": auth.identity_token,
        "registrytoken": auth.registry_token,
        "serveraddress": auth.server_address,
    }
    given = {key: word for key, word in words.items() if word}
    return base64.urlsafe_b64encode(json.dumps(given).encode()).decode() if given else ""
