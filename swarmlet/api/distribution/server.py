"""Serves the OCI distribution protocol to docker, containerd, buildx, podman and skopeo."""

from __future__ import annotations

import hmac
import json
import logging
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from dataclasses import field, replace
from typing import Any, Final, TypeAlias
from urllib.parse import quote, unquote

import trio

from swarmlet.api.distribution.ranges import chunk_start, wanted_range
from swarmlet.api.distribution.referrers import (
    Referrer,
    describe_referrer,
    listing_tag,
    read_listing,
    subject_of,
    write_listing,
)
from swarmlet.api.distribution.repositories import Repositories, Repository
from swarmlet.api.http.router import image_status
from swarmlet.docker.localauth import REGISTRY_AUTH
from swarmlet.http.basicauth import has_login
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Headers,
    Request,
    Response,
    Send,
    Streamed,
)
from swarmlet.images.document import DOCUMENT_BYTES_MAX, read_document
from swarmlet.images.errors import (
    BadManifest,
    BadReference,
    BlobNotFound,
    DigestMismatch,
    ImageError,
)
from swarmlet.images.hosted import OutOfOrder, TooManyUploads, Upload, UploadNotFound, named_in
from swarmlet.images.manifest import INDEXES, OCI_INDEX, OCI_MANIFEST, Descriptor
from swarmlet.images.peers import fetch_named
from swarmlet.images.policy import OWN_REALM, OWN_USER
from swarmlet.images.reference import (
    ALGORITHMS,
    Digest,
    algorithm_of,
    digest_of,
    is_blob_digest,
    parse_reference,
)
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import SOURCE_FAULTS, BlobSource, BlobStream
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

Handler: TypeAlias = Callable[..., Awaitable[Answer]]

#: On every answer; by it clients know that this is a registry.
VERSION: Final = (("Docker-Distribution-Api-Version", "registry/2.0"),)
JSON: Final = (("Content-Type", "application/json"),)
#: Names in one answer.
PAGE: Final = 1000
#: What goes wrong, in the protocol's codes.
CODES: Final[tuple[tuple[type[ImageError], str], ...]] = (
    (UploadNotFound, "BLOB_UPLOAD_UNKNOWN"),
    (BlobNotFound, "MANIFEST_BLOB_UNKNOWN"),
    (DigestMismatch, "DIGEST_INVALID"),
    (BadManifest, "MANIFEST_INVALID"),
    (BadReference, "NAME_INVALID"),
)


class Refusal(Exception):
    """An answer of the protocol that is an error."""

    def __init__(self, status: int, code: str, message: str, headers: Headers = ()) -> None:
        super().__init__(message)
        self.status, self.code, self.headers = status, code, headers


@dataclass(frozen=True, slots=True)
class Registry:
    store: ImageStore
    repositories: Repositories
    is_mirror: bool = False
    #: Held while a list of referrers is read, changed and written.
    listing: trio.Lock = field(default_factory=trio.Lock)

    async def respond(self, request: Request) -> Answer:
        """Answer *request*; whatever goes wrong is an answer, too."""
        try:
            answer = await self._respond(request)
        except Refusal as error:
            answer = refuse(error.status, error.code, str(error), error.headers)
        except TooManyUploads as error:
            answer = refuse(429, "TOOMANYREQUESTS", str(error), (("Retry-After", "5"),))
        except ApiError as error:
            code = {403: "DENIED", 503: "UNAVAILABLE"}.get(error.status, "UNKNOWN")
            answer = refuse(error.status, code, str(error))
        except ImageError as error:
            code = next((code for kind, code in CODES if isinstance(error, kind)), "UNKNOWN")
            answer = refuse(image_status(error), code, str(error))
        except OSError as error:
            answer = refuse(500, "UNKNOWN", str(error))
        except Exception as error:
            logger.error("request failed method=%s path=%s", request.method, request.path)
            logger.error("the reason", exc_info=error)
            answer = refuse(500, "UNKNOWN", "a bug in the daemon; its log has the details")
        if isinstance(answer, Response):
            return Response(answer.status, answer.body, (*VERSION, *answer.headers))
        assert isinstance(answer, Streamed)
        return Streamed(answer.status, answer.produce, (*VERSION, *answer.headers), answer.close)

    async def _respond(self, request: Request) -> Answer:
        path = unquote(request.path)
        for expression, handlers in ROUTES:
            if (found := expression.fullmatch(path)) is None:
                continue
            method = "GET" if request.method == "HEAD" else request.method
            if method not in handlers:
                raise Refusal(405, "UNSUPPORTED", f"{request.method[:20]} is not supported here")
            if name := found.groupdict().get("name"):
                parse_reference(f"localhost:5000/{name}:latest")
            return await handlers[method](self, request, **found.groupdict())
        raise Refusal(404, "NOT_FOUND", f"{path[:100]}: this is a registry; there is no such path")

    # Looking.
    async def hello(self, request: Request) -> Answer:
        return Response(200, b"{}", JSON)

    async def catalog(self, request: Request) -> Answer:
        names = await self.repositories.names()
        return _page(request, "/v2/_catalog", names, lambda some: {"repositories": some})

    async def list_tags(self, request: Request, name: str) -> Answer:
        tags = sorted((await self.repositories.find(name)).tags)
        if not tags:
            raise Refusal(404, "NAME_UNKNOWN", f"nothing was pushed to {name}")
        path = f"/v2/{name}/tags/list"
        return _page(request, path, tags, lambda some: {"name": name, "tags": some})

    # Manifests.
    async def get_manifest(self, request: Request, name: str, reference: str) -> Answer:
        repository = await self._find(name, reference)
        media_type = None
        if digest := _digest_in(reference):
            await self._check_not_deleted(name, digest)
        elif target := repository.tags.get(reference):
            digest, media_type = target.digest, target.media_type
        else:
            raise Refusal(404, "MANIFEST_UNKNOWN", f"{name}:{reference} was not pushed here")
        data = await self._read_manifest(name, digest, repository)
        may_push = request.method == "HEAD" and is_blob_digest(reference) and not self.is_mirror
        if may_push and (
            await self._lacks(name, digest, data) or await self._has_only_part(name, data)
        ):
            raise Refusal(404, "MANIFEST_UNKNOWN", f"{name}@{reference} was not pushed here")
        headers = (
            ("Content-Type", media_type or _media_type_of(data)),
            ("Docker-Content-Digest", digest),
            ("Etag", f'"{digest}"'),
        )
        return Response(200, data, headers)

    async def _read_manifest(self, name: str, digest: Digest, repository: Repository) -> bytes:
        try:
            return await self.store.read_document(digest, repository.sources)
        except BlobNotFound as error:
            text = f"{name}@{digest}: no node that is up has it ({error})"
            raise Refusal(404, "MANIFEST_UNKNOWN", text) from None

    async def _lacks(self, name: str, digest: Digest, manifest: bytes) -> bool:
        """Whether *manifest* refers to an image, as a signature does, and is not in *name*.

        All else is shared by all repositories. But a referrer is listed for its image only when
        it is pushed, and a client pushes only what is missing.
        """
        subject = read_document(manifest, what="a manifest")["subject"]
        pushed = (one for (home, _), one in self.store.hosted.entries().items() if home == name)
        if not subject.is_given or any(digest in one.content for one in pushed):
            return False
        repository = await self.repositories.find(name)
        known = list(repository.tags.values())
        # An attestation is in its image's own index, which its client has read here before.
        indexes = {
            one.digest for one in known if one.media_type in INDEXES and self.store.has(one.digest)
        }
        if listing := repository.tags.get(listing_tag(subject["digest"].text(""))):
            indexes.add(listing.digest)
        for index in indexes:
            known += named_in(await self.store.read_document(index, repository.sources))
        return all(one.digest != digest for one in known)

    async def _has_only_part(self, name: str, manifest: bytes) -> bool:
        """Whether *manifest* is an index that a pull has left here, without the other platforms.

        A client that finds it would not push those.
        """
        is_index = read_document(manifest, what="a manifest")["manifests"].is_given
        if not is_index or all(self.store.has(one.digest) for one in named_in(manifest)):
            return False
        try:
            repository = await self.repositories.find(name)
            if digest_of(manifest) not in (one.digest for one in repository.tags.values()):
                for one in named_in(manifest):
                    await self.store.fetch_blob(one, list(repository.sources))
        except BlobNotFound:
            return True
        except ApiError:
            pass  # a pull by digest needs no leader
        return False

    async def put_manifest(self, request: Request, name: str, reference: str) -> Answer:
        data = await request.body.read(DOCUMENT_BYTES_MAX)
        if announced := _digest_in(reference):
            if (found := digest_of(data, algorithm_of(announced))) != announced:
                raise DigestMismatch(f"{announced} was announced, but the manifest is {found}")
        else:
            parse_reference(f"localhost:5000/{name}:{reference}")
        media_type = request.headers.get("content-type", "").partition(";")[0].strip()
        if not media_type or media_type == "application/json":
            media_type = _media_type_of(data)
        subject = subject_of(data)
        target = await self._store(name, reference, data, media_type)
        digest = target.digest
        logger.info("manifest pushed name=%s reference=%s digest=%s", name, reference, digest)
        where = ("Location", f"/v2/{name}/manifests/{digest}")
        headers: Headers = (where, ("Docker-Content-Digest", digest))
        if subject is not None:
            await self._change_referrers(name, subject, digest, describe_referrer(data, target))
            headers += (("OCI-Subject", subject),)
        return Response(201, b"", headers)

    async def _store(self, name: str, reference: str, data: bytes, media_type: str) -> Descriptor:
        await self._gather(name, data)
        hosted, swarm = self.store.hosted, self.repositories.swarm
        if swarm and not is_blob_digest(reference):
            # The swarm must hear only of what is kept here, and the tag moves only if it agrees.
            target = await hosted.put(name, digest_of(data), data, media_type, swarm)
            await self.repositories.put(name, reference, target)
        return await hosted.put(name, reference, data, media_type, swarm)

    async def _gather(self, name: str, manifest: bytes) -> None:
        """Bring what *manifest* needs from other nodes, as far as they have it.

        A client sends nothing below a manifest that it finds here, though this node may only have
        passed that on, and for another repository than *name*.
        """
        if await fetch_named(self.store, manifest, []):
            return
        others = set(await self.repositories.names()) - {name}
        asked: list[BlobSource] = []  # a node answers the same for all its repositories
        for home in (name, *sorted(others)):
            repository = await self.repositories.find(home)
            sources = [one for one in repository.sources if one not in asked]
            asked += sources
            if sources and await fetch_named(self.store, manifest, sources):
                return

    async def delete_manifest(self, request: Request, name: str, reference: str) -> Answer:
        """A tag alone, or with a digest the manifest and all tags that mean it."""
        repository, hosted = await self.repositories.find(name), self.store.hosted
        gone = [tag for tag, target in repository.tags.items() if reference in (tag, target.digest)]
        if digest := _digest_in(reference):
            await self._detach(name, digest, repository, has_tags=bool(gone))
        elif not gone and hosted.find(name, reference) is None:
            raise Refusal(404, "MANIFEST_UNKNOWN", f"{name}:{reference} was not pushed here")
        await self._remove_tags(name, gone)
        await hosted.remove(name, [reference], self.store.in_use())
        if digest:
            await hosted.mark_deleted(name, digest)
        return Response(202)

    async def _detach(
        self, name: str, digest: Digest, repository: Repository, *, has_tags: bool
    ) -> None:
        """Check that the manifest can be deleted, and take it out of its subject's referrers."""
        subject = None
        try:
            await self._check_not_deleted(name, digest)
            subject = subject_of(await self._read_manifest(name, digest, repository))
        except Refusal:
            if not has_tags:  # tags can be deleted while the nodes with the manifest are down
                raise
        others = [tag for tag in repository.tags if not subject or tag != listing_tag(subject)]
        if tag := await self._index_with(digest, repository, others):
            text = f"{digest} is part of the index {name}:{tag}; delete that first"
            raise Refusal(405, "DENIED", text)
        if subject is not None:
            await self._change_referrers(name, subject, digest, None)

    async def _remove_tags(self, name: str, tags: Sequence[str]) -> None:
        if tags:
            await self.repositories.remove(name, tags)
            await self.store.hosted.remove(name, tags, self.store.in_use())

    async def _check_not_deleted(self, name: str, digest: Digest) -> None:
        if self.store.hosted.was_deleted(name, digest):
            # It may have been pushed again, to another node.
            repository = await self.repositories.find(name)
            is_tagged = any(target.digest == digest for target in repository.tags.values())
            if not is_tagged and not await self._index_with(digest, repository, repository.tags):
                raise Refusal(404, "MANIFEST_UNKNOWN", f"{name}@{digest} was deleted")

    async def _index_with(self, digest: Digest, repository: Repository, tags: Iterable[str]) -> str:
        """Return one of *tags* that means an index with *digest* in it; "" if none does."""
        sources = list(repository.sources)
        for tag in tags:
            if (target := repository.tags[tag]).media_type in INDEXES:
                with suppress(BlobNotFound):
                    index = await self.store.read_document(target.digest, sources)
                    if any(one.digest == digest for one in named_in(index)):
                        return tag
        return ""

    # Referrers.
    async def list_referrers(self, request: Request, name: str, digest: str) -> Answer:
        if self.is_mirror:  # an empty list would say that the image has no signature
            raise Refusal(404, "NOT_FOUND", "a mirror does not know the referrers of an image")
        referrers = await self._referrers(name, _digest(digest))
        headers: Headers = (("Content-Type", OCI_INDEX),)
        if kind := request.query.text("artifactType"):
            # A media type has no blanks: that was a plus sign which the client did not escape.
            kind = kind.replace(" ", "+")
            referrers = [one for one in referrers if one.get("artifactType") == kind]
            headers += (("OCI-Filters-Applied", "artifactType"),)
        return Response(200, write_listing(referrers), headers)

    async def _referrers(self, name: str, subject: Digest) -> list[Referrer]:
        repository = await self.repositories.find(name)
        if (listing := repository.tags.get(listing_tag(subject))) is None:
            return []
        try:
            return read_listing(await self.store.read_document(listing.digest, repository.sources))
        except BlobNotFound as error:  # 404 would say that there is no referrers API
            raise ApiError(503, f"no node that is up has the referrers ({error})") from None

    async def _change_referrers(
        self, name: str, subject: Digest, digest: Digest, referrer: Referrer | None
    ) -> None:
        """List the manifest *digest* as *referrer* of *subject*; with None no longer."""
        async with self.listing:
            before = await self._referrers(name, subject)
            after = [one for one in before if one.get("digest") != digest]
            after += [referrer] if referrer else []
            if len(after) == len(before):
                return
            if after:
                await self._store(name, listing_tag(subject), write_listing(after), OCI_INDEX)
            else:
                await self._remove_tags(name, [listing_tag(subject)])

    # Blobs.
    async def get_blob(self, request: Request, name: str, digest: str) -> Answer:
        wanted, etag = _digest(digest), f'"{digest}"'
        async with AsyncExitStack() as stack:
            blob = await self._open_blob(stack, name, wanted, 0)
            size, part = blob.size, None
            assert size is not None
            if request.method == "GET" and request.headers.get("if-range", etag) == etag:
                part = wanted_range(request.headers.get("range", ""), size)
            if part is not None and not part:
                unsatisfied = (("Content-Range", f"bytes */{size}"),)
                return refuse(416, "RANGE_INVALID", f"the blob has {size} bytes", unsatisfied)
            if part and part.start:
                await stack.aclose()
                blob = await self._open_blob(stack, name, wanted, part.start)
            close = stack.pop_all().aclose
        length = len(part) if part else size
        headers: Headers = (
            ("Content-Type", "application/octet-stream"),
            ("Content-Length", str(length)),
            ("Accept-Ranges", "bytes"),
            ("Docker-Content-Digest", digest),
            ("Etag", etag),
        )
        if part:
            headers += (("Content-Range", f"bytes {part.start}-{part[-1]}/{size}"),)

        async def produce(send: Send) -> None:
            rest = length
            async for chunk in blob.chunks:
                await send(chunk[:rest])
                rest -= len(chunk)
                if rest <= 0:
                    break

        return Streamed(206 if part else 200, produce, headers, close)

    async def _open_blob(
        self, stack: AsyncExitStack, name: str, digest: Digest, start: int
    ) -> BlobStream:
        """Open a blob here, or at another node that has it."""
        if self.store.has(digest):
            return await stack.enter_async_context(self.store.open_blob(digest, offset=start))
        for source in (await self.repositories.find(name)).sources:
            with suppress(*SOURCE_FAULTS):
                return await stack.enter_async_context(source.open_blob(digest, offset=start))
        raise Refusal(404, "BLOB_UNKNOWN", f"{digest} of {name} is on no node that is up")

    # Uploads.
    async def begin_upload(self, request: Request, name: str) -> Answer:
        query = request.query
        if mount := query.text("mount"):
            digest = _digest(mount)
            if await self._has_or_takes(digest, query.text("from") or name):
                return _stored(name, digest)
        if (algorithm := query.text("digest-algorithm")) not in ("", *ALGORITHMS):
            raise Refusal(400, "DIGEST_INVALID", f"{algorithm[:20]!r} is not sha256 or sha512")
        whole = _digest(query.text("digest")) if query.text("digest") else None
        upload = await self.store.uploads.begin()
        if whole is None:
            upload.writer.use(algorithm or "sha256")
            return _progress(202, name, upload)
        try:
            return await self._finish(request, upload, name, whole)
        finally:
            self.store.uploads.cancel(upload.id)  # the client was not told where to resume it

    async def _has_or_takes(self, digest: Digest, repository: str) -> bool:
        if self.store.has(digest):
            return True
        for source in (await self.repositories.find(repository)).sources:
            with suppress(*SOURCE_FAULTS):
                async with source.open_blob(digest) as blob:
                    if blob.size is not None:
                        await self.store.ingest(digest, blob.size, blob.chunks)
                        return True
        return False

    async def tell_upload(self, request: Request, name: str, upload: str) -> Answer:
        return _progress(204, name, self.store.uploads.find(upload))

    async def continue_upload(self, request: Request, name: str, upload: str) -> Answer:
        found = self.store.uploads.find(upload)
        await self._append(request, name, found)
        return _progress(202, name, found)

    async def end_upload(self, request: Request, name: str, upload: str) -> Answer:
        found, digest = self.store.uploads.find(upload), _digest(request.query.text("digest"))
        return await self._finish(request, found, name, digest)

    async def _finish(self, request: Request, upload: Upload, name: str, digest: Digest) -> Answer:
        await self._append(request, name, upload)
        await self.store.uploads.finish(upload, digest)
        return _stored(name, digest)

    async def _append(self, request: Request, name: str, upload: Upload) -> None:
        headers = request.headers
        try:
            start = chunk_start(headers.get("content-range", ""), headers.get("content-length", ""))
            async with aclosing(request.body.pieces()) as pieces:
                await self.store.uploads.append(upload, pieces, start)
        except OutOfOrder as error:
            where = _progress(416, name, upload).headers
            raise Refusal(416, "BLOB_UPLOAD_INVALID", str(error), where) from None

    async def cancel_upload(self, request: Request, name: str, upload: str) -> Answer:
        self.store.uploads.find(upload)
        self.store.uploads.cancel(upload)
        return Response(204)

    async def _find(self, name: str, reference: str) -> Repository:
        """The repository, unless it is asked for what this node has itself."""
        if is_blob_digest(reference) and self.store.has(Digest(reference)):
            return Repository()
        return await self.repositories.find(name)


_NAME = r"/v2/(?P<name>[^/].*)"
ROUTES: Final[Sequence[tuple[re.Pattern[str], Mapping[str, Handler]]]] = (
    (re.compile("/v2/?"), {"GET": Registry.hello}),
    (re.compile("/v2/_catalog"), {"GET": Registry.catalog}),
    (re.compile(f"{_NAME}/tags/list"), {"GET": Registry.list_tags}),
    (
        re.compile(f"{_NAME}/manifests/(?P<reference>[^/]+)"),
        {
            "GET": Registry.get_manifest,
            "PUT": Registry.put_manifest,
            "DELETE": Registry.delete_manifest,
        },
    ),
    (re.compile(f"{_NAME}/referrers/(?P<digest>[^/]+)"), {"GET": Registry.list_referrers}),
    (re.compile(f"{_NAME}/blobs/uploads/?"), {"POST": Registry.begin_upload}),
    (
        re.compile(f"{_NAME}/blobs/uploads/(?P<upload>[^/]+)"),
        {
            "GET": Registry.tell_upload,
            "PATCH": Registry.continue_upload,
            "PUT": Registry.end_upload,
            "DELETE": Registry.cancel_upload,
        },
    ),
    (re.compile(f"{_NAME}/blobs/(?P<digest>[^/]+)"), {"GET": Registry.get_blob}),
)


def _digest(text: str) -> Digest:
    if not is_blob_digest(text):
        raise Refusal(400, "DIGEST_INVALID", f"{text[:80]!r} is not a sha256 or sha512 digest")
    return Digest(text)


def _digest_in(reference: str) -> Digest | None:
    """Return the digest that the reference of a manifest is; None if it is a tag."""
    return _digest(reference) if ":" in reference else None


def _media_type_of(data: bytes) -> str:
    document = read_document(data, what="a manifest")
    plain = OCI_INDEX if document["manifests"].is_given else OCI_MANIFEST
    return document["mediaType"].text("") or plain


def _page(
    request: Request, path: str, names: list[str], write: Callable[[list[str]], Any]
) -> Answer:
    """The names behind *last*, at most *n* of them, and where the next ones are."""
    last = request.query.text("last")
    count = min(max(request.query.number("n", PAGE), 0), PAGE)
    rest = [name for name in names if name > last]
    headers: Headers = JSON
    if 0 < count < len(rest):
        following = f'<{path}?last={quote(rest[count - 1])}&n={count}>; rel="next"'
        headers += (("Link", following),)
    return Response(200, json.dumps(write(rest[:count])).encode(), headers)


def _progress(status: int, name: str, upload: Upload) -> Response:
    headers = (
        ("Location", f"/v2/{name}/blobs/uploads/{upload.id}"),
        ("Range", f"0-{max(upload.offset - 1, 0)}"),
        ("Docker-Upload-Uuid", upload.id),
    )
    return Response(status, b"", headers)


def _stored(name: str, digest: Digest) -> Response:
    headers = (("Location", f"/v2/{name}/blobs/{digest}"), ("Docker-Content-Digest", digest))
    return Response(201, b"", headers)


def refuse(status: int, code: str, message: str, headers: Headers = ()) -> Response:
    document = {"errors": [{"code": code, "message": message, "detail": None}]}
    return Response(status, json.dumps(document).encode(), (*JSON, *headers))


# Who may use the registry and the mirror: only callers with the password (daemon/passwords.py).


CHALLENGE: Final = ("WWW-Authenticate", f'Basic realm="{OWN_REALM}"')


def admit(request: Request, password: str, *, in_path: bool = False) -> Request | None:
    """Return the request to answer; None if it lacks the *password*.

    With *in_path* the password may also be the first part of the path, which is then removed.
    Docker's daemon cannot log in to a mirror, but a mirror's address may have a path.
    """
    first, _, rest = request.path.removeprefix("/").partition("/")
    if in_path and hmac.compare_digest(first.encode(errors="replace"), password.encode()):
        return replace(request, path=f"/{rest}")
    return request if has_login(request, OWN_USER, password) else None


def unauthorized(host: str) -> Response:
    refusal = refuse(
        401,
        "UNAUTHORIZED",
        f"authentication required: run `swarmlet login {host}`, or use the auth file"
        f" {REGISTRY_AUTH} beside the daemon's socket",
    )
    return replace(refusal, headers=(*VERSION, CHALLENGE, *refusal.headers))
