"""The catalog: which images a store has, their names, and the blobs and layers that they need.

Pure. A Catalog is frozen: a change gives a new one, which the store writes to the disk and only
then puts in the place of the old. The two share the records that did not change, and with them what
was worked out for those.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace
from functools import cached_property
from json.encoder import encode_basestring as quoted

from swarmlet.images.config import ImageConfig
from swarmlet.images.document import read_object, write_document
from swarmlet.images.errors import (
    AmbiguousImage,
    BadReference,
    ImageInUse,
    ImageNotFound,
    NoPlatform,
)
from swarmlet.images.manifest import (
    Descriptor,
    Manifest,
    Platform,
    chain_ids,
    describe,
    rank,
    read_descriptor,
)
from swarmlet.images.reference import Digest, Reference, is_digest, parse_reference
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass

# The table of images: which manifests this store holds on purpose, and what they are called.
#
#  On disk it is the `index.json` of an OCI image layout, so skopeo and umoci read the store as
# it is. An image has an entry for each of its names, or one without a name. Names are canonical;
# one with a digest in the place of its tag (`docker.io/library/web@sha256:…`) says where a pinned
# image came from.


LAYOUT = b'{"imageLayoutVersion":"1.0.0"}'
#: containerd's annotation: the whole name. OCI's: what `oci:DIRECTORY:NAME` is looked up by.
FULL_NAME = "io.containerd.image.name"
SHORT_NAME = "org.opencontainers.image.ref.name"
#: Ours: when the image was tagged last, in seconds since 1970.
TAGGED_AT = "io.swarmlet.image.tagged-at"
#: Ours: when a user asked for it without a tag, likewise.
KEPT_AT = "io.swarmlet.image.kept-at"
#: Ours: an archive gave it a name with a digest, which otherwise says that it was fetched.
LOADED = "io.swarmlet.image.loaded"
#: Ours: its digest in the repository of this name, to which it was pushed.
PUSHED_AS = "io.swarmlet.image.pushed-as"
#: Entries of about 400 bytes each, all of which are written at each change.
ENTRIES_MAX = 8_000


@dataclass(frozen=True, slots=True)
class Row:
    """What the table says of one image: see ImageRecord."""

    names: tuple[Reference, ...] = ()
    tagged_at: float = 0.0
    kept_at: float = 0.0
    is_loaded: bool = False
    pushed: frozenset[Reference] = frozenset()


def encode_table(entries: Iterable[tuple[Descriptor, Sequence[Reference]]]) -> bytes:
    """Return the document for images (each with its names), in the given order."""
    each = (encode_entries(descriptor, Row(tuple(names))) for descriptor, names in entries)
    return join_entries([entry for some in each for entry in some])


def encode_entries(descriptor: Descriptor, row: Row) -> tuple[bytes, ...]:
    """Return what stands in the document for one image.

    A new tag changes the time in all of its entries, so what they have in common is encoded once.
    """
    notes = {KEPT_AT: str(row.kept_at)} if row.kept_at else {}
    bare = replace(descriptor, annotations={} if row.names else notes, platform=None)
    entry = write_document(describe(bare))
    head = f'{entry[:-1].decode()},"annotations":{{"{FULL_NAME}":'
    kept = f',"{KEPT_AT}":"{row.kept_at}"' if row.kept_at else ""
    kept += f',"{LOADED}":"true"' if row.is_loaded else ""
    tagged = f'{kept},"{TAGGED_AT}":"{row.tagged_at}"' if row.tagged_at else kept
    pushed = {one.name: f',"{PUSHED_AS}":"{one.digest}"' for one in row.pushed}
    return tuple(
        f'{head}{quoted(name.canonical)},"{SHORT_NAME}":{quoted(name.familiar)}'
        f"{pushed.get(name.name, '')}{tagged if name.tag else kept}}}}}".encode()
        for name in row.names
    ) or (entry,)


def join_entries(entries: Sequence[bytes]) -> bytes:
    """Return the document of *entries* from encode_entries()."""
    assert len(entries) <= ENTRIES_MAX, len(entries)
    return b'{"schemaVersion":2,"manifests":[%b]}' % b",".join(entries)


def decode_rows(data: bytes) -> dict[Digest, Row]:
    """Return what the table says of each image. Raises BadManifest, BadReference."""
    document = read_object(data, what="the table of images")
    table: dict[Digest, Row] = {}
    names: dict[Digest, list[Reference]] = {}
    for entry in document["manifests"].required().items(most=ENTRIES_MAX):
        descriptor = read_descriptor(entry)
        row, name = table.get(descriptor.digest, Row()), descriptor.annotations.get(FULL_NAME)
        pushed = row.pushed
        if name:
            names.setdefault(descriptor.digest, []).append(reference := parse_reference(name))
            if is_digest(there := descriptor.annotations.get(PUSHED_AS, "")):
                pushed |= {replace(reference, tag=None, digest=Digest(there))}
        table[descriptor.digest] = Row(
            tagged_at=max(row.tagged_at, _time(descriptor, TAGGED_AT)),
            kept_at=max(row.kept_at, _time(descriptor, KEPT_AT)),
            is_loaded=row.is_loaded or LOADED in descriptor.annotations,
            pushed=pushed,
        )
    return {key: replace(row, names=tuple(names.get(key, ()))) for key, row in table.items()}


def _time(descriptor: Descriptor, key: str) -> float:
    with suppress(ValueError):  # of other tools: it is as if it had none
        return float(descriptor.annotations.get(key, 0.0))
    return 0.0


PREFIX_MIN = 4
#: The words by which Docker's clients know that they may pull.
NO_SUCH = "No such image"
#: What a refusal names if it knows no container of the image.
ANY_USER = "a container, or by a service's current or previous version or scheduled run"


@dataclass(frozen=True)
class ImageRecord:
    """An image of this node.

    Attributes:
        target: Its manifest, or the index when it exists for several platforms. The digest of
            this is what the cluster pins.
        manifest_digest: The manifest for this host; the same as the target's without an index.
        content: All blobs that belong to it, the target first.
        names: Canonical; a name with a digest instead of a tag came with a pinned image.
        tagged_at: When it was tagged last, in seconds since 1970; 0.0 if unknown.
        variants: Of an index, the image for each platform that is here whole.
        lacks_own: The index has an image for this host, but that is not here.
        kept_at: When a user made, loaded or pulled it without a tag, so that only a user removes
            it; 0.0 for other images.
        is_loaded: A name with a digest came from an archive, so there may be no other copy.
        former_names: Those with a digest that it has lost, which still tell a push where its blobs
            are. They are not stored.
        lacks: The architectures of nodes whose image in the index is not here.
        pushed: Its digest in those repositories of its names that it was pushed to. It differs from
            ours if layers were compressed on the way, or one platform of several was sent.
    """

    target: Descriptor
    manifest_digest: Digest
    manifest: Manifest
    config: ImageConfig
    content: tuple[Descriptor, ...]
    names: tuple[Reference, ...] = ()
    tagged_at: float = 0.0
    variants: tuple[ImageRecord, ...] = ()
    lacks_own: bool = False
    kept_at: float = 0.0
    is_loaded: bool = False
    former_names: frozenset[Reference] = field(default=frozenset(), compare=False)
    lacks: tuple[str, ...] = ()
    pushed: frozenset[Reference] = frozenset()

    @property
    def digest(self) -> Digest:
        return self.target.digest

    @property
    def id(self) -> Digest:
        """What Docker calls the image's id."""
        return self.manifest.config.digest

    @cached_property
    def references(self) -> tuple[str, ...]:
        """The names that users gave it, as they write them."""
        return tuple(name.familiar for name in self.names if name.tag)

    @property
    def is_only_here(self) -> bool:
        """Whether a user made, loaded or named it here, so that no pull would bring it back."""
        pulled = () if self.is_loaded else (name for name in self.names if name.digest)
        elsewhere = {name.name for name in (*pulled, *self.pushed)}
        if not self.names:
            return bool(self.kept_at)
        return any(name.name not in elsewhere for name in self.names)

    @property
    def size(self) -> int:
        """Bytes of its blobs: what it costs to store and to send."""
        return sum(blob.size for blob in self.content)

    @cached_property
    def chain(self) -> tuple[Digest, ...]:
        """The chain ids of its layers, bottom first."""
        return chain_ids(self.config.diff_ids)

    @cached_property
    def table_entries(self) -> tuple[bytes, ...]:
        """Its part of the table on the disk, all of which is written at each change."""
        row = Row(self.names, self.tagged_at, self.kept_at, self.is_loaded, self.pushed)
        return encode_entries(self.target, row)

    @property
    def platform(self) -> Platform:
        """What it is for: an index knows better than configurations, which builders copy."""
        return self.target.platform or self.config.platform

    def names_meant(self, text: str) -> list[Reference]:
        """Return the names that `image rm` of *text* takes; none when it is an id or a digest.

        The last tag of a repository takes the repository's name with a digest along. Each
        repository is listed with the digest, so that form means its tags unless the image has that
        very name, as with Docker's containerd store. With a tag in it, it means no other tag.

        Raises:
            ImageNotFound: The image has other names only.
        """
        try:
            name = parse_reference(text)
        except BadReference:
            return []
        own = [one for one in self.names if one.name == name.name]
        if name.tag and name.digest:
            if (tagged := replace(name, digest=None)) in own:
                name = tagged
            else:
                own = [one for one in own if not one.tag]
        others = [one for one in own if one.tag != name.tag or one.digest != name.digest]
        if len(others) < len(own):
            return [name] if any(one.tag for one in others) else [name, *others]
        if name.digest and self.names and not own:
            raise ImageNotFound(f"{NO_SUCH}: {text}; the image with that digest has other names")
        return own if name.digest else []

    def on(self, platform: Platform) -> ImageRecord:
        """Return the image as hosts with *platform* use it. Raises NoPlatform: it is not here."""
        variants = self.variants or (self,)
        ranked = [(rank(platform, variant.platform), variant) for variant in variants]
        found = [(place, variant) for place, variant in ranked if place is not None]
        if not found:
            here = ", ".join(sorted(str(variant.platform) for variant in variants))
            raise NoPlatform(
                f"{self.references[0] if self.references else self.digest} is not here for "
                f"{platform}, only for {here}; `swarmlet pull --platform {platform}` brings it"
            )
        best = min(found, key=lambda item: item[0])[1]
        return replace(best, names=self.names, tagged_at=self.tagged_at)

    def answers_to(self, digest: str) -> bool:
        return digest in (self.digest, self.manifest_digest, self.id)

    def has_id(self, text: str) -> bool:
        """Whether *text* is its id, or the beginning of that."""
        prefix = text.removeprefix("sha256:")
        return self.id.startswith(f"sha256:{prefix}") and _is_prefix(prefix)


@dataclass(frozen=True)
class _Uses:
    """What the images of a catalog add up to. The next catalog corrects a copy of it."""

    #: How many images have each blob, and each unpacked layer.
    blobs: dict[Digest, int] = field(default_factory=dict)
    chains: dict[Digest, int] = field(default_factory=dict)
    #: The images that have a manifest or an id.
    aliases: dict[Digest, tuple[Digest, ...]] = field(default_factory=dict)

    def after(self, gone: Iterable[ImageRecord], came: Iterable[ImageRecord]) -> _Uses:
        blobs, chains, aliases = self.blobs.copy(), self.chains.copy(), self.aliases.copy()
        for step, images in ((-1, gone), (1, came)):
            for image in images:
                _count(blobs, (blob.digest for blob in image.content), step)
                _count(chains, image.chain, step)
                for alias in (image.manifest_digest, image.id):
                    others = tuple(key for key in aliases.pop(alias, ()) if key != image.digest)
                    if having := ((*others, image.digest) if step > 0 else others):
                        aliases[alias] = having
        return _Uses(blobs, chains, aliases)


def _count(counts: dict[Digest, int], keys: Iterable[Digest], step: int) -> None:
    for key in keys:
        if count := counts.pop(key, 0) + step:
            counts[key] = count


@dataclass(frozen=True)
class Catalog:
    """Images by the digest of their target, in the order in which they came.

    Invariant: no name belongs to two images.
    """

    images: dict[Digest, ImageRecord] = field(default_factory=dict)

    def __iter__(self) -> Iterator[ImageRecord]:
        return iter(self.images.values())

    # Finding.
    @cached_property
    def _by_name(self) -> dict[Reference, Digest]:
        return {name: key for key, image in self.images.items() for name in image.names}

    @cached_property
    def _uses(self) -> _Uses:
        return _Uses().after((), self)

    @cached_property
    def _aliases(self) -> list[Digest]:
        return sorted(self._uses.aliases)

    @cached_property
    def _by_repository(self) -> dict[str, list[Reference]]:
        found: dict[str, list[Reference]] = {}
        for name in (name for image in self for name in image.names if name.tag):
            found.setdefault(name.name, []).append(name)
        return found

    def _beginning(self, start: str) -> list[Digest]:
        """Return the manifests and ids that begin so."""
        return self._aliases[
            bisect_left(self._aliases, start) : bisect_left(self._aliases, f"{start}~")
        ]

    def _having(self, alias: Digest) -> list[ImageRecord]:
        """Return the images with this manifest or id, in the order in which they came."""
        keys = self._uses.aliases.get(alias, ())
        in_order = filter({*keys}.__contains__, self.images) if len(keys) > 1 else keys
        return [self.images[key] for key in in_order]

    def by_digest(self, digest: Digest) -> ImageRecord | None:
        """Return the image with this target, manifest or id; the newest where an id has several."""
        return self.images.get(digest) or next(reversed(self._having(digest)), None)

    def resolve(self, text: str) -> ImageRecord:
        """Return the image that *text* means: a name, a digest, or an id or its beginning.

        A name wins over the beginning of an id (there may be an image called `cafe`); a digest in
        a name wins over the name, which may have moved on.

        Raises:
            ImageNotFound, AmbiguousImage: With what to do.
        """
        if is_digest(text) or is_digest(f"sha256:{text}"):
            digest = Digest(text if is_digest(text) else f"sha256:{text}")
            found = self.by_digest(digest)
            if found is None:
                raise ImageNotFound(f"{NO_SUCH}: {text}")
            return found
        prefix = text.removeprefix("sha256:")
        try:
            reference = parse_reference(text)
        except BadReference:
            if not _is_prefix(prefix):
                raise
            reference = None
        if reference is not None:
            found = self.by_digest(reference.digest) if reference.digest else self._named(reference)
            if found := found or self._pushed_as(reference):
                return found
        aliases = self._beginning(f"sha256:{prefix}") if _is_prefix(prefix) else ()
        candidates = [one for key in aliases for one in self._having(key)]
        matches = {image.id: image for image in candidates if image.has_id(prefix)}
        if len(matches) > 1:
            ids = ", ".join(sorted(digest[7 : 7 + SHORT_ID] for digest in matches))
            raise AmbiguousImage(f"{text} begins the ids of {len(matches)} images: {ids}")
        if matches:
            return next(iter(matches.values()))
        raise ImageNotFound(
            f"{NO_SUCH}: {reference.familiar if reference else text}; bring it with `image load`,"
            " `image import` or `image pull`"
        )

    def to_remove(self, image: ImageRecord, text: str, *, force: bool) -> list[ImageRecord]:
        """Return what `image rm` means by *text*, which resolves to *image*.

        An index and its manifest, or two manifests, may have one id. With *force* it means all of
        them. Else it means one without a tag: scripts remove dangling images by their ids.
        """
        if not image.has_id(text) or image.names_meant(text):
            return [image]
        duplicates = self._having(image.id)
        untagged = [] if force else [one for one in duplicates if not one.references]
        return untagged[:1] or duplicates or [image]

    def has_tagged_duplicate(self, image: ImageRecord) -> bool:
        """Whether *image* has no tag, but its id has: `rmi -f` of that would take the tag."""
        return not image.references and any(one.references for one in self._having(image.id))

    def named(self, text: str) -> list[tuple[ImageRecord, Reference | None]]:
        """Return what `docker save` means by *text*, each image with the name that it was asked by.

        A name without a tag means all of its tags, an id or a digest no name at all. Raises as
        resolve().
        """
        with suppress(BadReference):
            name = parse_reference(text)
            if name.digest is None:
                asked = [name] if ":" in text.rpartition("/")[2] else self._tags(name)
                found = [(self._named(reference), reference) for reference in asked]
                if pairs := [(image, reference) for image, reference in found if image is not None]:
                    return list(pairs)
        return [(self.resolve(text), None)]

    def _tags(self, name: Reference) -> list[Reference]:
        return self._by_repository.get(name.name, [])

    def _named(self, reference: Reference) -> ImageRecord | None:
        key = self._by_name.get(reference)
        return self.images[key] if key else None

    def _pushed_as(self, reference: Reference) -> ImageRecord | None:
        if not reference.digest:
            return None
        wanted = replace(reference, tag=None)
        return next((image for image in self if wanted in image.pushed), None)

    # Changing.
    def with_image(self, image: ImageRecord) -> Catalog:
        """Add *image*; its names move here from other images, and it keeps those it had."""
        return self.with_images([image])

    def with_images(self, added: Iterable[ImageRecord]) -> Catalog:
        """As with_image() for each in turn."""
        images, owners = self.images.copy(), self._by_name.copy()
        changed = set()
        for image in added:
            known = images.get(image.digest)
            new = [name for name in dict.fromkeys(image.names) if owners.get(name) != image.digest]
            _take_names(images, owners, new)
            images[image.digest] = _merged(image, known, new)
            owners.update(dict.fromkeys(new, image.digest))
            changed.add(image.digest)
        return self._next(images, owners, changed)

    def _next(
        self,
        images: dict[Digest, ImageRecord],
        owners: dict[Reference, Digest],
        changed: Collection[Digest] = (),
    ) -> Catalog:
        """Return the catalog of *images*, of which only the *changed* differ in more than names."""
        gone = [self.images[key] for key in changed if key in self.images]
        came = [images[key] for key in changed if key in images]
        catalog = Catalog(images)
        vars(catalog).update(_by_name=owners, _uses=self._uses.after(gone, came))
        return catalog

    def new_of(self, loaded: Iterable[ImageRecord]) -> list[ImageRecord]:
        """Return what is to be added of the images of an archive.

        `save` writes one platform's part of an index. Where that index is here with the part, it
        keeps its names: it would be left without any, and hold on to the layers. In the place of a
        part without a name comes an index that stays and has it, to be kept as the part would be.
        """
        found = []
        for image in loaded:
            names = tuple(name for name in image.names if not _has_part(self._named(name), image))
            if names:
                has_digest = any(name.digest for name in names)
                found.append(replace(image, names=names, is_loaded=has_digest))
            elif not image.names:
                staying = (o for o in self._having(image.digest) if o.references or o.kept_at)
                shown = next((one for one in staying if _is_shown_as(one, image)), image)
                found.append(replace(shown, names=()))
        return found

    def with_name(self, digest: Digest, name: Reference, at: float | None = None) -> Catalog:
        at = self.images[digest].tagged_at if at is None else at
        named = replace(self.images[digest], names=(name,), tagged_at=at, kept_at=0.0)
        return self.with_image(named)

    def with_push(self, digest: Digest, name: Reference) -> Catalog:
        """Note that the image *digest* is *name*, which has a digest, at a registry."""
        image = self.images.get(digest)
        if image is None or name in image.pushed or not _in_repositories([name], image.names):
            return self
        pushed = frozenset({name, *(one for one in image.pushed if one.name != name.name)})
        return self._next(self.images | {digest: replace(image, pushed=pushed)}, self._by_name)

    def without_names(self, names: Collection[Reference]) -> Catalog:
        images, owners = self.images.copy(), self._by_name.copy()
        _take_names(images, owners, names)
        return self._next(images, owners)

    def without(self, digests: Collection[Digest]) -> Catalog:
        images, owners = self.images.copy(), self._by_name.copy()
        gone = images.keys() & digests
        for key in gone:
            for name in images.pop(key).names:
                owners.pop(name, None)  # a table that was edited may give two the same
        return self._next(images, owners, gone)

    # Keeping.
    def unwanted(self, pins: Collection[Digest], *, tagged_too: bool = False) -> set[Digest]:
        """Return the images that no pin and no tag asks to keep; with *tagged_too* no pin alone.

        A pin is a target's, a manifest's or a configuration's digest.
        """
        return {
            image.digest
            for image in self
            if not is_pinned(image, pins) and (tagged_too or not image.references)
        }

    def kept(self) -> set[Digest]:
        """Return the images that only a user removes."""
        return {image.digest for image in self if image.kept_at}

    def lost_in(self, later: Catalog) -> Catalog:
        """Return the images that this host could run, and of which *later* lacks what it ran."""
        lost = {
            key: image
            for key, image in self.images.items()
            if (now := later.images.get(key)) is not image and not (now and _has_own_of(now, image))
        }
        return Catalog(lost)

    def count_entries(self) -> int:
        """How many the table on the disk has: one for each name, or for an image without any."""
        return len(self._by_name) + sum(1 for image in self if not image.names)

    def blobs(self) -> set[Digest]:
        return set(self._uses.blobs)

    def chains(self) -> set[Digest]:
        return set(self._uses.chains)

    def parts(self) -> set[Digest]:
        """All that its images have on the disk, packed and unpacked."""
        return self.blobs() | self.chains()


def is_pinned(image: ImageRecord, pins: Collection[Digest]) -> bool:
    return image.digest in pins or image.manifest_digest in pins or image.id in pins


def _has_part(index: ImageRecord | None, part: ImageRecord) -> bool:
    below = index.content[1:] if index else ()
    return not part.variants and any(blob.digest == part.digest for blob in below)


def _is_shown_as(index: ImageRecord, part: ImageRecord) -> bool:
    """Whether the id of *part*, by which `load` names it, finds *index*."""
    return index.manifest_digest == part.digest and _has_part(index, part)


def _merged(image: ImageRecord, known: ImageRecord | None, new: Iterable[Reference]) -> ImageRecord:
    names = (*(known.names if known else ()), *new)
    tagged_at = max(image.tagged_at, known.tagged_at if known else 0.0)
    kept_at = max(image.kept_at, known.kept_at if known else 0.0)
    if image.names and not image.kept_at and all(name.tag for name in names):
        # Its tags keep it now, or each rebuild under one tag would leave an image.
        kept_at = 0.0
    former = known.former_names if known else frozenset()
    return replace(
        image,
        names=names,
        tagged_at=tagged_at,
        kept_at=kept_at,
        is_loaded=image.is_loaded or bool(known and known.is_loaded),
        former_names=former,
        pushed=known.pushed if known else image.pushed,
    )


def _in_repositories(pushed: Iterable[Reference], of: Sequence[Reference]) -> frozenset[Reference]:
    return frozenset(one for one in pushed if any(one.name == name.name for name in of))


def _take_names(
    images: dict[Digest, ImageRecord],
    owners: dict[Reference, Digest],
    names: Iterable[Reference],
) -> None:
    """Take *names* from those *images* that have them. The others stay the very same records."""
    gone = set(names)
    for key in {owners.pop(name) for name in gone if name in owners}:
        left = tuple(name for name in images[key].names if name not in gone)
        lost = {name for name in images[key].names if name.digest and name in gone}
        former = images[key].former_names | lost
        pushed = _in_repositories(images[key].pushed, left)
        images[key] = replace(images[key], names=left, former_names=former, pushed=pushed)


def _has_own_of(now: ImageRecord, before: ImageRecord) -> bool:
    own = before.manifest_digest
    was_whole = not before.variants or any(one.digest == own for one in before.variants)
    return not was_whole or any(blob.digest == own for blob in now.content)


def _is_prefix(text: str) -> bool:
    return PREFIX_MIN <= len(text) <= 64 and all(c in "0123456789abcdef" for c in text)


def plan_removal(
    images: Sequence[ImageRecord],
    text: str,
    pins: Collection[Digest],
    running: Collection[Digest],
    users: Mapping[Digest, str],
    *,
    force: bool,
) -> tuple[list[Reference], list[ImageRecord]]:
    """Return the names that `image rm` of *text* takes from *images*, and those that go too.

    *users* says in words which containers have an image.

    Raises:
        ImageInUse: With Docker's words.
    """
    gone: list[Reference] = []
    deleted = []
    tags = [tag for image in images for tag in image.references]
    for image in images:
        names, user = image.names_meant(text), _user_of(image, users)
        if not names and is_pinned(image, running):
            raise ImageInUse(
                f"conflict: unable to delete {text} (cannot be forced) - image is being used by"
                f" {user or 'running container'}; remove that first"
            )
        if not names and len(tags) > 1 and not force:
            raise ImageInUse(
                f"conflict: unable to delete {text} (must be forced) - image is referenced"
                f" in multiple repositories, as {', '.join(tags)};"
                " remove those, or use force to remove all"
            )
        gone += names or image.names
        if 0 < len(names) < len(image.names):
            continue
        if not is_pinned(image, pins):
            deleted.append(image)
        elif not force:
            what, needed = f"delete {text} (must be forced)", f"image is being used by {user}"
            if names:
                what = f'remove repository reference "{text}" (must force)'
                needed = f"{user} is using its referenced image {image.id[7 : 7 + SHORT_ID]}"
            if not user:
                needed = f"it is needed by {ANY_USER}"
            raise ImageInUse(
                f"conflict: unable to {what} - {needed}; remove that first, or use force to take"
                " the name away only"
            )
    return gone, deleted


def _user_of(image: ImageRecord, users: Mapping[Digest, str]) -> str:
    return next((user for digest, user in users.items() if is_pinned(image, (digest,))), "")


def read_new_name(text: str) -> Reference:
    """Return the name that an image is to get. Raises BadReference."""
    name = parse_reference(text)
    if name.digest:
        raise BadReference(f"{text!r}: a name that is given to an image has no digest")
    if name.familiar_name == "sha256" and _is_prefix(name.tag or ""):
        raise BadReference(f"{text!r} reads as the id of an image, and would hide that image")
    return name
