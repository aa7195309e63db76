"""Images that come and go: `docker pull`, `import` and `push`, with their lines of progress."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import (
    Answer,
    ApiError,
)
from swarmlet.api.calls.rights import Right
from swarmlet.api.host.images import read_asked_name, read_asked_platform, tell_of_image
from swarmlet.api.host.progress import Say, progress
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import (
    ImageNotFound,
    RegistryDenied,
    RegistryUnavailable,
)
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import (
    Digest,
    Reference,
    parse_reference,
    with_tag,
)
from swarmlet.images.store import ImageStore
from swarmlet.images.whole import complete_image
from swarmlet.util.numerals import SHORT_ID

if TYPE_CHECKING:
    from swarmlet.images.pushing import Departure


async def create_image(call: Call) -> Answer:
    """`docker pull` (fromImage) and `docker import` (fromSrc)."""
    query = call.request.query
    if not query.text("fromSrc"):
        return _pull(call)
    reference = read_asked_name(call)
    name = parse_reference(reference).familiar if reference else ""
    changes = [part for change in query.all("changes") for part in change.split("\n") if part]
    platform = read_asked_platform(call)

    async def take(say: Say) -> None:
        async with _open_source(call, query.text("fromSrc")) as body:
            image = await call.node.images.import_rootfs(
                body,
                reference=reference or None,
                changes=changes,
                message=query.text("message"),
                platform=platform,
            )
        if name:
            tell_of_image(call, "tag", image.id, name)
        tell_of_image(call, "import", image.id)
        say([{"status": image.id}])

    return progress(call, take, may_refuse=True)


def _open_source(call: Call, url: str) -> AbstractAsyncContextManager[AsyncGenerator[bytes]]:
    if url == "-":
        return aclosing(call.request.body.pieces())
    from swarmlet.images.downloading import open_url

    return open_url(url if "://" in url else f"http://{url}")  # as Docker reads it


def _pull(call: Call) -> Answer:
    query = call.request.query
    name, tag = query.text("fromImage").removesuffix(":"), query.text("tag")
    if not name:
        raise ApiError(400, "fromImage: the name of the image is missing")
    platform = read_asked_platform(call)
    reference = parse_reference(with_tag(name, tag))
    # Loaded when it is used: it brings TLS and much else with it.
    from swarmlet.images.credentials import decode_credentials_untrusted
    from swarmlet.images.registry import pull, tags_of

    store = call.node.images
    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    now = reference  # the one that is on its way
    all_tags = not (tag or reference.digest or ":" in name.rpartition("/")[2])

    async def take(say: Say) -> None:
        try:
            await take_all(say)
        except RegistryDenied as exc:
            # Registries refuse what they do not have, too: clients take this for a missing image.
            denied = f"pull access denied for {reference.familiar_name}, repository does not exist"
            raise ApiError(404, f"{denied} or may require 'docker login': {exc}") from exc
        except RegistryUnavailable as exc:
            raise ApiError(500, str(exc)) from exc  # with 503 clients blame the swarm

    async def take_all(say: Say) -> None:
        nonlocal now
        wanted = [reference]
        if all_tags:
            tags = await tags_of(reference, store.registries, credentials)
            wanted = [replace(reference, tag=one) for one in sorted(tags)]
        for now in wanted:
            if all_tags:
                say([begin(now)])
            before, had = _parts_of_name(store, now), store.catalog
            image = await pull(store, now, credentials=credentials, platform=platform)
            tell_of_image(call, "pull", now.familiar, now.familiar_name)
            say(_write_pulled(now, image, before, had.blobs()))

    def begin(one: Reference) -> dict[str, Any]:
        return {"status": f"Pulling from {one.repository}", "id": one.tag or one.digest or ""}

    def tell() -> list[dict[str, Any]]:
        layers = (row for row in store.arrivals.of(str(now)) if "json" not in row[0].media_type)
        return [_write_arrival(*row) for row in layers]

    first = None if all_tags else begin(reference)
    return progress(call, take, first, tell, may_refuse=True)


def _parts_of_name(store: ImageStore, name: Reference) -> set[Digest]:
    """Return the parts of what *name* means here; none if it means nothing."""
    try:
        return _parts_of(store.resolve(str(name)))
    except ImageNotFound:
        return set()


def _parts_of(image: ImageRecord) -> set[Digest]:
    """The ids of its platforms that are here. Not its index, which changes with any other one."""
    return {one.id for one in image.variants or (image,)}


def _write_pulled(
    name: Reference, image: ImageRecord, before: set[Digest], had: set[Digest]
) -> list[dict[str, Any]]:
    """The end of a pull in Docker's words, by which scripts know whether to restart anything.

    *before* are the parts of what *name* meant, *had* the blobs that all images had.
    """
    digest = {"status": f"Digest: {image.digest}"}
    if _parts_of(image) <= before:
        return [digest, {"status": f"Status: Image is up to date for {name.familiar}"}]
    layers: list[dict[str, Any]] = [
        {
            "status": "Already exists" if layer.digest in had else "Pull complete",
            "progressDetail": {},
            "id": _short(layer.digest),
        }
        for layer in image.manifest.layers
    ]
    return [*layers, digest, {"status": f"Status: Downloaded newer image for {name.familiar}"}]


def _write_arrival(blob: Descriptor, count: int) -> dict[str, Any]:
    """How far a layer is, in the words from which docker's client draws its bars."""
    id_ = _short(blob.digest)
    if count == blob.size:
        return {"status": "Download complete", "progressDetail": {}, "id": id_}
    detail = {"current": count, "total": blob.size}
    return {"status": "Downloading", "progressDetail": detail, "id": id_}


def _short(digest: str) -> str:
    return digest.removeprefix("sha256:")[:SHORT_ID]


async def push_image(call: Call) -> Answer:
    """`docker push`: one tag, or all that the name has here if none is given."""
    query, name = call.request.query, call.params["name"]
    platform, tag = read_asked_platform(call), query.text("tag")
    reference = parse_reference(with_tag(name, tag))
    if reference.digest:
        raise ApiError(400, "cannot push a digest reference; give the image a tag")
    all_tags = not tag and ":" not in name.rpartition("/")[2]
    from swarmlet.images import pushing
    from swarmlet.images.credentials import decode_credentials_untrusted

    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    departures, store = pushing.Departures(), call.node.images

    async def take(say: Say) -> None:
        for one in pushing.find_names(store, reference, all_tags=all_tags):
            source = query.text("source") or str(one)  # `swarmlet build --push` names its result
            await complete_image(store, source)
            done = await pushing.push(
                store,
                one,
                credentials=credentials,
                departures=departures,
                platform=platform,
                source=source,
            )
            tell_of_image(call, "push", one.familiar, one.familiar_name)
            size = f"{done.tag}: digest: {done.digest} size: {done.size}"
            aux = {"Tag": done.tag, "Digest": done.digest, "Size": done.size}
            say([*tell(), {"status": size}, {"progressDetail": {}, "aux": aux}])
            departures.layers.clear()

    def tell() -> list[dict[str, Any]]:
        return [_write_departure(*row) for row in departures.layers.items()]

    first = {"status": f"The push refers to repository [{reference.name}]"}
    return progress(call, take, first, tell)


def _write_departure(digest: str, layer: Departure) -> dict[str, Any]:
    detail = {"current": layer.sent, "total": layer.size} if layer.status == "Pushing" else {}
    return {"status": layer.status, "progressDetail": detail, "id": _short(digest)}


ROUTES = (
    Route("POST", "/images/{name...}/push", push_image, Right.NODE),
    Route("POST", "/images/create", create_image, Right.NODE),
)
