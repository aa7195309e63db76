"""Resolves the images and named contexts that a Dockerfile refers to: FROM, COPY --from, mounts.

Trio. A name is an image of this node or of a registry, for the platform of its stage, or what the
user has given with `--build-context NAME=…`: another image, an OCI layout, or a directory.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, Sequence
from contextlib import suppress
from difflib import get_close_matches
from functools import partial
from pathlib import Path

import trio

from swarmlet.build import fileops
from swarmlet.build.copying import Transfer
from swarmlet.build.environment import BuildEnvironment
from swarmlet.build.errors import BuildError
from swarmlet.build.instructions import origins_of
from swarmlet.build.parser import Instruction
from swarmlet.build.plan import SCRATCH, Plan, Stage
from swarmlet.engine.files.rootfs import Folder, Stored
from swarmlet.engine.host import is_emulated
from swarmlet.images.builds import draft_of
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import BadReference, BlobNotFound, ImageError, ImageNotFound, NoPlatform
from swarmlet.images.manifest import Platform, rank
from swarmlet.images.peers import complete_image, find_image
from swarmlet.images.reference import NO_REGISTRY, is_digest, parse_reference
lazy from swarmlet.images.credentials import decode_credentials_untrusted
lazy from swarmlet.images.pull import pull
lazy from swarmlet.images.registry import check_registry, open_sources, resolve_by_first

IMAGE, LAYOUT, LOCAL = "docker-image://", "oci-layout://", "local:"


class Bases:
    """One a build, for all of its platforms. What it finds is held until the build's end."""

    def __init__(self, site: BuildEnvironment) -> None:
        self._site = site
        self._images = site.images
        self._request = site.request
        self._place = site.folder / "contexts"
        self._contexts = {plain_name(name): link for name, link in site.request.contexts.items()}
        self._found: dict[tuple[str, Platform], ImageRecord] = {}
        self._folders: dict[str, Path] = {}
        self._turn = trio.Lock()

    @property
    def names(self) -> frozenset[str]:
        """Of the contexts that the user has given."""
        return frozenset(self._contexts)

    def image(self, name: str, platform: Platform) -> ImageRecord:
        return self._found[name, platform]

    def folder(self, name: str) -> Path | None:
        return self._folders.get(plain_name(name))

    async def find(self, name: str, platform: Platform, *, is_base: bool) -> None:
        """Have *name* here, and as an image if it *is_base* of a stage.

        Raises BuildError, ImageError.
        """
        if (name, platform) in self._found:
            return
        link = self._contexts.get(plain_name(name), "")
        if link == IMAGE + SCRATCH:
            image = draft_of((), (), platform.architecture)
        elif link.startswith(IMAGE):
            image = await self._resolve(link.removeprefix(IMAGE), platform)
        elif link.startswith(LAYOUT):
            image = await self._fetch_layout(link.removeprefix(LAYOUT), platform)
        elif link:
            async with self._turn:
                if self.folder(name) is None:
                    self._folders[plain_name(name)] = await self._bring(name, link)
            if not is_base:
                return
            image = await self._pack(self._folders[plain_name(name)], platform)
        else:
            image = await self._resolve(name, platform)
        for layer in image.manifest.layers:
            self._site.hold(layer.digest)
        self._found[name, platform] = image

    # Images.

    async def _resolve(self, name: str, platform: Platform) -> ImageRecord:
        # Not whether it runs here: a 64-bit Pi that builds for 32 bits needs another base.
        is_own = platform == self._images.platform
        if not self._request.pull or _has_no_registry(name):
            found = await (self._find_own(name) if is_own else self._find_for(name, platform))
            if found is not None:
                return await self._check(name, found, platform)

        reference = parse_reference(name)
        await self._site.note(f"Pulling {reference.familiar}")
        login = await self._request.find_login(reference.registry)
        credentials = decode_credentials_untrusted(login)
        if is_own:
            by_hand = not reference.digest  # it gets its tag; without one nobody asked to keep it
            return await pull(self._images, reference, credentials=credentials, by_hand=by_hand)
        check_registry(reference)
        policy = self._images.registries
        async with open_sources(reference, policy, credentials=credentials) as sources:
            pinned = await resolve_by_first(sources)
            image = await self._images.fetch_for(platform, pinned.digest, *sources)
        return await self._check(name, image, platform)

    async def _find(self, name: str) -> ImageRecord:
        image = await find_image(self._images, name)
        with suppress(BlobNotFound):  # its registry is asked then
            await complete_image(self._images, image.digest)
        return self._images.resolve(name)

    async def _find_own(self, name: str) -> ImageRecord | None:
        """Return the image for this host, if some node has it."""
        with suppress(ImageNotFound, NoPlatform):
            image = await self._find(name)
            return image if self._images.is_ready(image.digest) else None
        return None

    async def _find_for(self, name: str, platform: Platform) -> ImageRecord | None:
        """The same for another platform. Other nodes are asked for its part if it is not here."""
        with suppress(ImageError):
            return await self._images.fetch_for(platform, (await self._find(name)).digest)
        try:
            await self._images.ask_for_parts(name)
            return await self._images.fetch_for(platform, self._images.resolve(name).digest)
        except ImageError as error:
            if isinstance(error, NoPlatform) and _has_no_registry(name):
                raise
        return None

    async def _check(self, name: str, image: ImageRecord, platform: Platform) -> ImageRecord:
        if rank(platform, image.config.platform) is None:
            own = image.config.platform
            await self._site.note(f"[Warning] {name} is for {own}, and not for {platform}")
        return image

    async def _fetch_layout(self, link: str, platform: Platform) -> ImageRecord:
        """`FOLDER`, `FOLDER:TAG`, `FOLDER@DIGEST`, or both behind it."""
        link, _, digest = link.partition("@")
        folder, colon, tag = link.rpartition(":")
        if not colon or "/" in tag:
            folder, tag = link, ""
        store = self._request.open_store(folder, is_image=True)
        target = await store.find(digest, tag or "latest")
        return await self._images.fetch_for(platform, target.digest, store)

    # Directories.

    async def _bring(self, name: str, link: str) -> Path:
        place = self._place / str(len(self._folders))
        place.mkdir(parents=True)
        place.chmod(0o755)
        if not link.startswith(LOCAL):
            whole = await self._request.with_token(link)
            fetched = await self._site.hands.call(fileops.fetch_context, whole, str(place))
            if fetched.dockerfile is not None:
                raise BuildError(f"--build-context {name}={link}: it is neither a tar nor in Git")
        elif self._request.ask_folder is None:
            await self._site.hands.call(fileops.copy_context, link.removeprefix(LOCAL), str(place))
        else:
            archive = place.with_suffix(".tar")
            await _write(archive, self._request.ask_folder(link.removeprefix(LOCAL)))
            await self._site.hands.call(fileops.open_archive, str(archive), str(place))
        return place

    async def _pack(self, folder: Path, platform: Platform) -> ImageRecord:
        """Make an image of one layer of all that is in *folder*."""
        file = str(self._site.new_layer())
        place = folder.with_name(f"{folder.name}.root")
        empty = folder.with_name(f"{folder.name}.empty")
        for path in (place, empty):
            path.mkdir(exist_ok=True)
        disk = Stored(layers=(str(empty),), place=str(place), upper=f"{place}.upper")
        all_of_it = Transfer(origin=Folder(str(folder)), sources=(".",), target="/")
        packed = await self._site.hands.call(fileops.copy, (all_of_it,), disk, file, None)
        if packed is None:
            return draft_of((), (), platform.architecture)
        self._site.hold(packed.layer.digest)
        await self._images.take_layer(Path(packed.path), packed.layer.digest)
        return draft_of((packed.layer,), (packed.diff_id,), platform.architecture)


def _has_no_registry(name: str) -> bool:
    """No registry knows an image by its digest alone, nor one that is made on the site."""
    return is_digest(name) or parse_reference(name).registry == NO_REGISTRY


async def _write(path: Path, pieces: AsyncIterable[bytes]) -> None:
    async with await trio.open_file(path, "wb") as file:
        async for piece in pieces:
            await file.write(piece)


def plain_name(name: str) -> str:
    """Return what all names of one image have in common: `alpine` for alpine:latest."""
    try:
        return parse_reference(name).familiar.removesuffix(":latest")
    except BadReference:
        return name.lower()


def can_run(host: Platform, platform: Platform) -> bool:
    """Whether programs for *platform* run here, if need be with an emulator."""
    if rank(host, platform) is not None:
        return True
    return platform.os == host.os and is_emulated(platform.architecture)


# Finding the images that stages name, and saying at which line one is missing. Trio.


async def resolve_bases(bases: Bases, plan: Plan, stages: Sequence[Stage]) -> None:
    wanted: dict[tuple[str, Platform, bool], tuple[Stage, Instruction]] = {}
    for stage in stages:
        if stage.image and stage.image != SCRATCH:
            key = (stage.image, stage.platform, True)
            wanted.setdefault(key, (stage, stage.source.source))
        for instruction in stage.instructions:
            for origin in origins_of(instruction):
                if origin != SCRATCH and plan.find(origin, stage.number) is None:
                    key = (origin, plan.platform, False)
                    wanted.setdefault(key, (stage, instruction))
    async with trio.open_nursery() as nursery:
        for (name, platform, is_base), (stage, asking) in wanted.items():
            if is_base or (name, platform, True) not in wanted:
                find = partial(resolve_base, bases, plan, name, stage, asking, is_base=is_base)
                nursery.start_soon(find)


async def resolve_base(
    bases: Bases,
    plan: Plan,
    name: str,
    stage: Stage,
    asking: Instruction | None = None,
    *,
    is_base: bool = False,
) -> None:
    """*asking*: the instruction that names it, if that is not the one of *stage*."""
    # As in Docker, `--from=IMAGE` is for the result, also in a stage for another platform.
    platform = stage.platform if is_base else plan.platform
    try:
        await bases.find(name, platform, is_base=is_base)
    except ImageError as error:
        source = asking or stage.source.source
        text = str(error) if name in str(error) else f"{name}: {error}"
        stages = [one.name for one in plan.stages[: stage.number] if one.name]
        if name.lower() in (one.name for one in plan.stages[stage.number + 1 :]):
            text += f"; if you mean the stage {name}, move it above this one"
        elif near := get_close_matches(name.lower(), stages, n=1):
            text += f"; or did you mean the stage {near[0]}?"
        raise source.fail(text, source.place_of(name)) from error
