"""The calls that reach a registry: pull, push, search and manifests, and `import` beside pull."""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from swarmlet.api.host.images import read_asked_name, read_asked_platform, tell_of_image
from swarmlet.api.host.progress import Say, progress
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import parse_filters, wants_true
from swarmlet.api.http.rights import Right
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    json_response,
)
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import (
    ImageNotFound,
    RegistryDenied,
    RegistryUnavailable,
)
from swarmlet.images.manifest import OCI_MANIFEST, describe
from swarmlet.images.peers import complete_image
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import (
    Digest,
    Reference,
    parse_digest,
    parse_reference,
    with_tag,
)
from swarmlet.images.store import ImageStore
from swarmlet.util.numerals import SHORT_ID, is_number
lazy from swarmlet.images import push
lazy from swarmlet.images.credentials import decode_credentials_untrusted
lazy from swarmlet.images.downloading import open_url
lazy from swarmlet.images.lookup import search
lazy from swarmlet.images.manifest import Descriptor, Platform
lazy from swarmlet.images.manifestlists import Listed, push_list, read_images
lazy from swarmlet.images.pull import pull
lazy from swarmlet.images.registry import tags_of

if TYPE_CHECKING:
    from swarmlet.images.push import Departure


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
    return open_url(url if "://" in url else f"http://{url}")  # as Docker reads it


def _pull(call: Call) -> Answer:
    query = call.request.query
    name, tag = query.text("fromImage").removesuffix(":"), query.text("tag")
    if not name:
        raise ApiError(400, "fromImage: the name of the image is missing")
    platform = read_asked_platform(call)
    reference = parse_reference(with_tag(name, tag))
    # Loaded when it is used: it brings TLS and much else with it.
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
    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    departures, store = push.Departures(), call.node.images

    async def take(say: Say) -> None:
        for one in push.find_names(store, reference, all_tags=all_tags):
            source = query.text("source") or str(one)  # `swarmlet build --push` names its result
            await complete_image(store, source)
            done = await push.push(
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


# What a registry has by a name, document by document, for `swarmlet manifest`.
#
# An image is written as docker's client keeps it in its directory `manifests`.


def _policy(call: Call, name: Reference) -> RegistryPolicy:
    """This node's, or one that takes the registry of *name* without TLS if the user wants that."""
    policy = call.node.images.registries
    if not call.request.query.flag("insecure"):
        return policy
    return replace(policy, insecure=policy.insecure | {name.registry})


async def read_manifest(call: Call) -> Answer:
    name = parse_reference(call.params["name"])
    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    each = call.request.query.flag("each")
    data, images = await read_images(name, _policy(call, name), credentials, each=each)
    return json_response({"Manifest": json.loads(data), "Images": [_write(one) for one in images]})


def _write(one: Listed) -> dict[str, Any]:
    is_oci = one.target.media_type == OCI_MANIFEST
    return {
        "Ref": one.name.familiar,
        "Descriptor": describe(one.target),
        "Raw": base64.b64encode(one.data).decode(),
        "OCIManifest" if is_oci else "SchemaV2Manifest": json.loads(one.data),
    }


async def push_manifests(call: Call) -> Answer:
    """Make a list of images that the registry has, and give it a name there."""
    name = parse_reference(call.params["name"])
    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    fields = Fields(await call.request.body.json())
    images = [_read(one) for one in fields.children("Images")]
    fields.done()
    policy = _policy(call, name)
    digest = await push_list(call.node.images, name, images, policy, credentials)
    return json_response({"Digest": digest})


def _read(fields: Fields) -> Listed:
    name, data = parse_reference(fields.text("Ref")), fields.blob("Raw")
    target = fields.child("Descriptor") or Fields({}, fields.at("Descriptor"))
    on = target.child("platform")
    platform = None
    if on is not None and on.has("os") and on.has("architecture"):
        platform = Platform(
            on.text("os"),
            on.text("architecture"),
            on.text("variant"),
            on.text("os.version"),
            on.texts("os.features"),
        )
    digest = parse_digest(target.text("digest"))
    return Listed(name, Descriptor(digest, len(data), target.text("mediaType"), platform), data)


MANIFEST_ROUTES = (
    Route("GET", "/swarmlet/manifests/{name...}", read_manifest, Right.NODE),
    Route("POST", "/swarmlet/manifests/{name...}", push_manifests, Right.NODE),
)


# Images at a registry, by a part of their name.


SEARCH_MAX = 100


async def search_images(call: Call) -> Answer:
    """`docker search`."""
    query = call.request.query
    filters = parse_filters(query, ("is-official", "is-automated", "stars"))
    limit = query.number("limit", 25)
    if not query.text("term"):
        raise ApiError(400, "term: say what to search for")
    if not 1 <= limit <= SEARCH_MAX:
        raise ApiError(400, f"limit: {limit} is outside the range of [1, {SEARCH_MAX}]")
    # Loaded when it is used: it brings TLS and much else with it.
    credentials = decode_credentials_untrusted(call.request.headers.get("x-registry-auth", ""))
    found = await search(query.text("term"), limit, call.node.images.registries, credentials)
    least = max((int(text) for text in filters.get("stars", ()) if is_number(text)), default=0)
    rows = [
        {
            "name": hit.name,
            "description": hit.description,
            "star_count": hit.stars,
            "is_official": hit.is_official,
            "is_automated": False,  # Docker keeps the field, and no image has it any more
        }
        for hit in found
        if hit.stars >= least
    ]
    for name in ("is-official", "is-automated"):
        if name in filters:
            wanted = wants_true(filters, name)
            rows = [row for row in rows if row[name.replace("-", "_")] == wanted]
    return json_response(rows)


SEARCH_ROUTES = (Route("GET", "/images/search", search_images, Right.NODE),)
