"""/images: list, inspect, tag and remove the images of this node."""

from __future__ import annotations

import string
import time
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import Any, TypeAlias

import trio

from swarmlet.api.backend import LocalNode, write_shared
from swarmlet.api.containers.lookup import users_of_images
from swarmlet.api.host.batches import in_turns
from swarmlet.api.host.progress import Say, progress
from swarmlet.api.host.prunefilters import parse_until
from swarmlet.api.host.removedtasks import wait_departed
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import Filters, matches_labels, parse_filters, wants_true
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Response,
    Send,
    Streamed,
    json_list_response,
    json_response,
    with_warning,
)
from swarmlet.images.catalog import ANY_USER, ENTRIES_MAX, ImageRecord, is_pinned
from swarmlet.images.config import moment_of
from swarmlet.images.errors import (
    BlobNotFound,
    ImageError,
    ImageNotFound,
    RegistryDenied,
)
from swarmlet.images.manifest import Descriptor, Platform, read_platform
from swarmlet.images.peers import complete_image
from swarmlet.images.reference import (
    DEFAULT_REGISTRY,
    LEGACY_REGISTRY,
    Digest,
    Reference,
    is_digest,
    parse_reference,
    with_tag,
)
from swarmlet.images.tags import REGISTRY_TIMEOUT
from swarmlet.images.usage import ImageSummary, Removal
from swarmlet.util.numerals import SHORT_ID
lazy from swarmlet.api.convert.images import (
    CONTAINER_FIELDS,
    NAMELESS,
    disk_usage_of,
    write_descriptor,
    write_image,
    write_image_row,
    write_manifests,
)
lazy from swarmlet.engine.lookup import Found
lazy from swarmlet.images.credentials import Credentials
lazy from swarmlet.images.lookup import look_up, platforms_of
lazy from swarmlet.images.registry import Registry

# The filters of `docker images`: which images are listed, and by which of their names.


Pattern: TypeAlias = Sequence[frozenset[str] | None]

#: The characters of a name that `?` matches.
NO_SLASH = frozenset(string.printable) - {"/"}
NOTHING: frozenset[str] = frozenset()
IMAGE_FILTERS = ("before", "dangling", "label", "reference", "since", "until")


def chooser(
    filters: Filters, created_at: Callable[[str], float], now: float
) -> Callable[[ImageSummary], ImageSummary | None]:
    """Return what gives an image with the names that *filters* mean, or None if they leave it out.

    *created_at* tells when the image of a name or id was made, and raises for one that is not here.
    """
    before = min(
        [created_at(text) for text in filters.get("before", ())]
        + [parse_until(text, now) for text in filters.get("until", ())],
        default=None,
    )
    since = max((created_at(text) for text in filters.get("since", ())), default=None)
    references = set(filters.get("reference", ()))
    patterns = [_read_pattern(text) for text in references if not set(text).isdisjoint("*?[\\")]
    dangling = wants_true(filters, "dangling") if "dangling" in filters else None

    def choose(image: ImageSummary) -> ImageSummary | None:
        if before is not None and image.created_at >= before:
            return None
        if since is not None and image.created_at <= since:
            return None
        if not matches_labels(filters, "label", image.labels):
            return None
        if references:
            # Only these names: a user who pipes the list to `rmi` loses no other.
            image = replace(
                image,
                references=tuple(n for n in image.references if _is_meant(n, patterns, references)),
                repositories=tuple(
                    name
                    for name in image.repositories
                    if _is_meant(name, patterns, references) or image.name_in(name) in references
                ),
            )
            if not (image.references or image.repositories):
                return None
        if dangling is not None and dangling is bool(image.references):
            return None
        return image

    return choose


def newest_first(chosen: Iterable[ImageSummary | None]) -> list[ImageSummary]:
    # A build that adds no layer keeps the time of its base: of those the last to come is first.
    return sorted(filter(None, chosen), key=lambda image: image.created_at)[::-1]


def _is_meant(name: str, patterns: Iterable[Pattern], plain: Container[str] = ()) -> bool:
    """Whether *name* is in *plain* or matches a pattern, with its tag or without, as in Docker."""
    head, colon, tag = name.rpartition(":")
    names = (name, head) if colon and "/" not in tag else (name,)
    return any(text in plain or any(_fits(one, text) for one in patterns) for text in names)


# Go's path.Match, in time that no pattern can stretch.


def _read_pattern(text: str) -> Pattern:
    """Return the characters that may stand at each place; None for `*`. Raises ApiError."""
    rest = list(reversed(text))
    pattern: list[frozenset[str] | None] = []
    try:
        while rest:
            char = rest.pop()
            if char == "*":
                pattern.append(None)
            elif char == "?":
                pattern.append(NO_SLASH)
            elif char == "[":
                pattern.append(_read_group(rest))
            else:
                pattern.append(frozenset(rest.pop() if char == "\\" else char))
    except IndexError:  # it ends in the middle
        raise ApiError(400, f"filters.reference: {text!r}: syntax error in pattern") from None
    return pattern


def _read_group(rest: list[str]) -> frozenset[str]:
    """`a-z]` or `^0-9]`; raises IndexError."""
    if negated := rest[-1] == "^":
        rest.pop()
    members: set[str] = set()
    while rest[-1] != "]" or not members:
        first = last = _read_member(rest)
        if rest[-1] == "-":
            rest.pop()
            last = _read_member(rest)
        members |= {char for char in NO_SLASH if first <= char <= last}
        members.add(first)
    rest.pop()
    return NO_SLASH - members if negated else frozenset(members)


def _read_member(rest: list[str]) -> str:
    char = rest.pop()
    if char in "-]":
        raise IndexError(char)
    return rest.pop() if char == "\\" else char


def _fits(pattern: Pattern, text: str) -> bool:
    at = place = 0
    star, tried = -1, 0  # the last `*`, and where the text behind what it stands for begins
    while at < len(text):
        wanted = pattern[place] if place < len(pattern) else NOTHING
        if wanted is None:
            star, tried = place, at
            place += 1
        elif text[at] in wanted:
            at, place = at + 1, place + 1
        elif star >= 0 and text[tried] != "/":
            tried += 1
            at, place = tried, star + 1
        else:
            return False
    return all(wanted is None for wanted in pattern[place:])


# The containers that keep an image from being removed.


async def users_in_the_way(
    node: LocalNode, name: str, platforms: Sequence[Platform]
) -> dict[Digest, list[Found]]:
    """users_of_images(), or none if no container can matter to the removal of *name*.

    A clean-up removes hundreds of spare tags and unused images, with a call for each.
    Raises ImageNotFound.
    """
    image = node.images.resolve(name)
    if not platforms and 0 < len(image.names_meant(name)) < len(image.names):
        return {}
    meant = [image] if platforms else node.images.catalog.to_remove(image, name, force=True)
    needed = node.needed_images()
    return await users_of_images(node) if any(is_pinned(one, needed) for one in meant) else {}


def in_words(users: Sequence[Found]) -> str:
    """Name one of the containers of an image as Docker does, a running one if there is any."""
    one = max(users, key=lambda found: found.runs)
    more = f", and {len(users) - 1} more" if len(users) > 1 else ""
    state = "running" if one.runs else "stopped"
    return f"{state} container {one.id[:SHORT_ID]} ({one.name}{more})"


TAR_STREAM = (("Content-Type", "application/x-tar"),)
#: As many as a node has at most, and as `load` takes.
IMAGES_SAVED_MAX = ENTRIES_MAX


async def list_images(call: Call) -> Answer:
    query, store = call.request.query, call.node.images
    filters = parse_filters(query, IMAGE_FILTERS)
    if name := query.text("filter"):  # of clients before API 1.41
        filters = {**filters, "reference": (name,)}

    def created_at(text: str) -> float:
        return store.resolve(text).config.created_at

    catalog = store.catalog  # images may go while the rows are written
    every, users = await in_turns(store.summary, catalog), await users_of_images(call.node)
    shares, manifests = query.flag("shared-size"), query.flag("manifests") or query.flag("identity")
    having = Counter(layer for image in every for layer in image.layers) if shares else Counter()
    ids = _ids_of(users) if manifests else {}
    needed = call.node.needed_images()

    def write(image: ImageSummary) -> dict[str, Any]:
        names = [found.short_name for found in users.get(image.digest, ())]
        more: dict[str, Any] = {
            "UsedBy": names,
            "NeededByService": image.digest in needed and not names,
            "OnlyHere": image.is_only_here,
        }
        record = catalog.images[image.digest]
        row = write_image_row(image, len(names)) | {"Descriptor": write_descriptor(record.target)}
        if call.request.is_before(1, 43) and not (row["RepoTags"] or row["RepoDigests"]):
            row |= NAMELESS
        if shares:
            row["SharedSize"] = sum(size for id_, size in image.layers.items() if having[id_] > 1)
        if manifests:
            row["Manifests"] = write_manifests(record, store.summary, ids)
            # Its platforms may share layers, which the sum of their rows would count twice.
            more |= {"ContentSize": record.size, "DiskUsage": disk_usage_of(record, store.summary)}
        return row | {"Swarmlet": more}

    choose = chooser(filters, created_at, time.time())
    by_digest = any("@" in text for text in filters.get("reference", ()))
    shows_duplicates = (query.flag("all") or by_digest) and "dangling" not in filters

    def listed(image: ImageSummary) -> ImageSummary | None:
        """Scripts remove by its id what looks left over, as an index that a pull has replaced."""
        is_hidden = not shows_duplicates and catalog.has_tagged_duplicate(
            catalog.images[image.digest]
        )
        return None if is_hidden else choose(image)

    chosen = await in_turns(listed, every)
    rows = await in_turns(write, newest_first(chosen))
    return await json_list_response(rows)


def _ids_of(users: Mapping[Digest, Sequence[Found]]) -> dict[Digest, list[str]]:
    return {digest: [found.id for found in some] for digest, some in users.items()}


async def inspect_image(call: Call) -> Answer:
    """With `remote`, which Docker does not have, show what the registry has by that name now.

    Its size is then that of the download.
    """
    store = call.node.images
    if call.request.query.flag("remote"):
        auth = call.request.headers.get("x-registry-auth", "")
        reference = parse_reference(call.params["name"])
        platform = read_asked_platform(call) or store.platform
        image = await look_up(reference, store.registries, auth, platform)
        return json_response(write_image(image, replace(store.summary(image), size=image.size)))
    image = _find_image(call)
    layers = store.layers(image.digest) if store.is_unpacked(image.digest) else ()
    document = write_image(image, store.summary(image), list(map(str, layers)))
    if call.request.query.flag("manifests"):
        users = _ids_of(await users_of_images(call.node))
        document["Manifests"] = write_manifests(image, store.summary, users)
    if call.request.version < (1, 50):  # or none is named: typed clients require these
        document["Config"] |= CONTAINER_FIELDS
    # Debian 12's docker-compose asks for the newest API, and recreates nothing without this.
    is_old_compose = call.request.headers.get("user-agent", "").startswith("docker-compose/1.")
    if is_old_compose or call.request.is_before(1, 45):
        document |= {"Container": "", "ContainerConfig": document["Config"]}
    return json_response(document)


def _find_image(call: Call) -> ImageRecord:
    """Return the image that is asked for, as it is on the platform that is asked for."""
    image, platform = call.node.images.resolve(call.params["name"]), read_asked_platform(call)
    return image.on(platform) if platform else image


async def image_history(call: Call) -> Answer:
    image = _find_image(call)
    sizes = iter(call.node.images.summary(image).layers.values())
    rows = []
    for entry in image.config.history:
        size = 0 if entry.empty_layer else next(sizes, 0)
        rows.append(
            {
                "Id": "<missing>",
                "Created": int(moment_of(entry.created) or image.config.created_at),
                "CreatedBy": entry.created_by,
                "Tags": None,
                "Size": size,
                "Comment": entry.comment,
            }
        )
    rows.reverse()
    if rows:
        rows[0] |= {"Id": image.id, "Tags": list(image.references) or None}
    return json_response(rows)


async def list_attestations(call: Call) -> Answer:
    """The store takes an image without its attestations, so none has any."""
    _find_image(call)
    return json_response([])


async def load_images(call: Call) -> Answer:
    """An archive of `docker save`, or an OCI layout."""
    platforms = _read_platforms(call)
    is_old = call.request.is_before(1, 23)  # such a client reads only the status
    return progress(call, partial(_load, call, platforms), may_refuse=is_old)


async def _load(call: Call, platforms: Sequence[Platform], say: Say) -> None:
    before = call.node.images.catalog
    async with aclosing(call.request.body.pieces()) as body:
        names = await call.node.images.load(body, platforms)
    lines = []
    for name in names:
        with suppress(ImageNotFound):  # the name is new, or somebody removed it meanwhile
            tell_of_image(call, "load", id_ := call.node.images.resolve(name).id, name)
            if (old := before.resolve(name).id) != id_:
                lines.append(f"The image {name} already exists; the old one, {old}, loses the name")
        # Docker's words: what has no name is told by its id.
        lines.append(f"Loaded image ID: {name}" if is_digest(name) else f"Loaded image: {name}")
    say({"stream": f"{line}\n"} for line in lines)


def read_asked_name(call: Call) -> str:
    """Return the name that an image is to get, or "". Raises ApiError."""
    name = with_tag(call.request.query.text("repo"), call.request.query.text("tag"))
    # As `tag NAME ID` asks, by mistake. Such a name would hide the image whose id begins so.
    if name.removeprefix("docker.io/").removeprefix("library/").partition(":")[0] == "sha256":
        reason = "refusing to create an ambiguous tag using digest algorithm as name"
        raise ApiError(400, f"{reason}: the image comes first, and then its new name")
    return name


def read_asked_platform(call: Call) -> Platform | None:
    """Return the platform that is asked for, if any. Raises ApiError."""
    return _read_platform(call, call.request.query.text("platform"))


def _read_platforms(call: Call, name: str = "platform") -> list[Platform]:
    """Return those that are asked for where there may be several. Raises ApiError."""
    return [one for text in call.request.query.all(name) if (one := _read_platform(call, text))]


def _read_platform(call: Call, text: str) -> Platform | None:
    """*text* is `linux/arm64`, or a JSON object as in OCI indexes. Raises ApiError."""
    try:
        if text.startswith("{"):
            fields = Fields(parse_json(text))
            parts = [fields.text(key) for key in ("os", "architecture", "variant")]
            text = "/".join(part for part in parts if part)
        return read_platform(text, call.node.images.platform) if text else None
    except ValueError as exc:
        raise ApiError(400, f"platform: {exc}") from exc


async def tag_image(call: Call) -> Answer:
    if not (target := read_asked_name(call)):
        raise ApiError(400, "repo: the new name is missing")
    await call.node.images.tag(call.params["name"], target)
    with suppress(BlobNotFound):  # other nodes learn the names of whole images only
        await complete_image(call.node.images, call.node.images.resolve(target).digest)
    image = call.node.images.resolve(target)
    tell_of_image(call, "tag", image.id, parse_reference(target).familiar)
    return Response(201)


async def remove_image(call: Call) -> Answer:
    query, platforms = call.request.query, _read_platforms(call, "platforms")
    await wait_departed(call.node)
    users = await users_in_the_way(call.node, call.params["name"], platforms)
    removal = await call.node.images.remove(
        call.params["name"],
        force=query.flag("force"),
        pins=call.node.needed_images(),
        running={digest for digest, found in users.items() if any(one.runs for one in found)},
        users={digest: in_words(found) for digest, found in users.items()},
        platforms=platforms,
    )
    rows = write_removal(call, removal)
    if rows or query.text("platforms"):
        return json_response(rows)
    # Docker succeeds here, and scripts that clean up count on it.
    return with_warning(json_response(rows), f"the image stays: it is needed by {ANY_USER}")


def write_removal(call: Call, removal: Removal) -> list[dict[str, Any]]:
    """Docker's rows of what was removed, which is told as well."""
    for name in removal.untagged:
        owner = removal.owners[name]
        tell_of_image(call, "untag", owner, name, removal.labels.get(owner))
    for digest in removal.deleted:
        tell_of_image(call, "delete", digest, labels=removal.labels[digest])
    rows: dict[str, list[dict[str, Any]]] = {}  # those of one image stand together
    for name in removal.untagged:
        rows.setdefault(removal.owners[name], []).append({"Untagged": name})
    for digest in removal.deleted:
        rows.setdefault(digest, []).append({"Deleted": digest})
    return [row for own in rows.values() for row in own]


def tell_of_image(
    call: Call, action: str, id_: str, name: str = "", labels: Mapping[str, str] | None = None
) -> None:
    """Send an event that says what was done to the image. One that is gone needs its *labels*."""
    if labels is None:
        with suppress(ImageError):  # somebody removed it meanwhile
            labels = call.node.images.resolve(id_).config.labels
    call.node.events.tell("image", action, id_, {**(labels or {}), "name": name or id_})


async def save_image(call: Call) -> Answer:
    return await _save(call, [call.params["name"]])


async def save_images(call: Call) -> Answer:
    names = call.request.query.all("names")
    if not 1 <= len(names) <= IMAGES_SAVED_MAX:
        raise ApiError(400, f"names: give one to {IMAGES_SAVED_MAX} images to save")
    return await _save(call, names)


async def save_bundle(call: Call) -> Answer:
    """Images as services name them, with all that is known of them; other nodes may have them."""
    names, store = call.request.query.all("names"), call.node.images
    if not 1 <= len(names) <= IMAGES_SAVED_MAX:
        raise ApiError(400, f"names: give one to {IMAGES_SAVED_MAX} images to save")
    for name in names:
        await call.node.sharing.gather(name)
        try:
            is_here = store.is_complete(store.resolve(name).digest)
        except ImageNotFound:
            is_here = False
        if not is_here and not await call.node.sharing.bring(name):
            raise ImageNotFound(f"{name}: no node has it; pull it, or for a service ask a manager")
    return await _save(call, names, whole=True)


async def save_built(call: Call) -> Answer:
    """The result of a build under its tags, which another build may have taken by now."""
    query = call.request.query
    tags = [parse_reference(text) for text in query.all("tags")]
    return await _save(call, [query.text("image")], whole=query.text("type") == "oci", tags=tags)


async def _save(
    call: Call, names: list[str], *, whole: bool = False, tags: Sequence[Reference] = ()
) -> Answer:
    names = list(dict.fromkeys(names))  # each may stand for thousands of tags
    for name in names:
        await complete_image(call.node.images, name)
    archive = call.node.images.save(names, whole=whole, names=tags, platforms=_read_platforms(call))

    async def produce(send: Send) -> None:
        async with aclosing(archive) as chunks:
            async for chunk in chunks:
                await send(chunk)

    for name in names:
        with suppress(ImageNotFound):  # somebody removed it meanwhile
            tell_of_image(call, "save", call.node.images.resolve(name).id, name)
    return Streamed(200, produce, TAR_STREAM)


async def check_login(call: Call) -> Answer:
    """`docker login`: whether a registry takes a user and a password. Nothing is kept here."""
    fields = Fields(await call.request.body.json())
    credentials = Credentials(
        fields.text("username"), fields.text("password"), fields.text("identitytoken")
    )
    host = registry_host(fields.text("serveraddress"))
    for unused in ("auth", "email", "registrytoken"):
        fields.take(unused)
    registry = Registry(
        Reference(host, ""),
        credentials=credentials,
        policy=call.node.images.registries,
        connects=1,  # a user waits for the answer, and can try again
    )
    async with registry:
        try:
            token = await registry.check_login()
        except RegistryDenied as exc:
            raise ApiError(401, str(exc)) from exc  # by which clients know a wrong password
    return json_response({"Status": "Login Succeeded", "IdentityToken": token})


def registry_host(address: str) -> str:
    """The host in what clients call a server: "", "https://index.docker.io/v1/", "host:5000"."""
    host = address.partition("://")[2] or address
    host = host.partition("/")[0]
    return DEFAULT_REGISTRY if host in ("", LEGACY_REGISTRY) else host


async def inspect_distribution(call: Call) -> Answer:
    """The digest that a tag means at its registry now; docker's client pins services to that.

    Where the registry does not say it, that is the answer: the client warns, and leaves the choice
    to the manager (daemon/imagepinning.py).
    """
    images, reference = call.node.images, parse_reference(call.params["name"])
    if reference.digest is not None:
        with suppress(ImageNotFound):  # a digest means the same everywhere
            # No platforms: Terraform's client would put them in the place of those that its file
            # names, also for an image that no registry has, and find a change at each run.
            return _write_distribution(images.resolve(reference.digest).target)
    auth = call.request.headers.get("x-registry-auth", "")
    target = await images.tags.resolve(reference, auth, insists=False)
    platforms: tuple[Platform, ...] = ()
    with trio.move_on_after(REGISTRY_TIMEOUT), suppress(ImageError):  # then any node may have it
        platforms = await platforms_of(reference.at(target.digest), images.registries, auth)
    return _write_distribution(target, platforms)


def _write_distribution(target: Descriptor, platforms: Sequence[Platform] = ()) -> Answer:
    """The client has the tasks of a service run on nodes of these *platforms* only."""
    shown = [
        {"architecture": one.architecture, "os": one.os}
        | ({"variant": one.variant} if one.variant else {})
        for one in platforms
    ]
    return json_response({"Descriptor": write_descriptor(target), "Platforms": shown})


async def find_shared(call: Call) -> Answer:
    """What a node asks the leader: what a name means in the swarm, and which nodes have it."""
    found = await call.node.sharing.find(call.params["name"])
    if found is None:
        raise ImageNotFound(f"no node has {call.params['name']}")
    return json_response(write_shared(found))


ROUTES = (
    Route("POST", "/auth", check_login, Right.NODE),
    Route("GET", "/images/json", list_images, Right.NODE, VIEWER),
    Route("POST", "/images/load", load_images, Right.NODE),
    Route("GET", "/images/get", save_images, Right.NODE),
    Route("GET", "/images/{name...}/get", save_image, Right.NODE),
    Route("GET", "/images/{name...}/json", inspect_image, Right.NODE, VIEWER),
    Route("GET", "/images/{name...}/history", image_history, Right.NODE),
    Route("GET", "/images/{name...}/attestations", list_attestations, Right.NODE),
    Route("POST", "/images/{name...}/tag", tag_image, Right.NODE),
    Route("DELETE", "/images/{name...}", remove_image, Right.NODE),
    Route("GET", "/swarmlet/bundle", save_bundle, Right.NODE),
    Route("GET", "/swarmlet/images/{name...}", find_shared, Right.READ),
    Route("GET", "/distribution/{name...}/json", inspect_distribution, Right.NODE),
)
