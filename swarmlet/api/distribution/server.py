"""Serves the OCI distribution protocol to docker, containerd, buildx, podman and skopeo."""

from __future__ import annotations

import hmac
import json
import logging
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from dataclasses import replace
from typing import Any, Final, TypeAlias
from urllib.parse import quote, unquote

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
from swarmlet.images.hosted import OutOfOrder, Upload, UploadNotFound, named_in
from swarmlet.images.manifest import INDEXES, OCI_INDEX, OCI_MANIFEST
from swarmlet.images.peers import fetch_named
from swarmlet.images.policy import OWN_REALM, OWN_USER
from swarmlet.images.reference import Digest, digest_of, is_digest, parse_digest, parse_reference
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
    (OutOfOrder, "BLOB_UPLOAD_INVALID"),
    (BlobNotFound, "MANIFEST_BLOB_UNKNOWN"),
    (DigestMismatch, "DIGEST_INVALID"),
    (BadManifest, "MANIFEST_INVALID"),
    (BadReference, "NAME_INVALID"),
)


class Refusal(Exception):
    """An answer of the protocol that is an error."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status, self.code = status, code


@dataclass(frozen=True, slots=True)
class Registry:
    store: ImageStore
    repositories: Repositories
    is_mirror: bool = False

    async def respond(self, request: Request) -> Answer:
        """Answer *request*; whatever goes wrong is an answer, too."""
        try:
            answer = await self._respond(request)
        except Refusal as error:
            answer = refuse(error.status, error.code, str(error))
        except ApiError as error:
            code = {403: "DENIED", 503: "UNAVAILABLE"}.get(error.status, "UNKNOWN")
            answer = refuse(error.status, code, str(error))
        except ImageError as error:
            code = next((code for kind, code in CODES if isinstance(error, kind)), "UNKNOWN")
            status = 416 if isinstance(error, OutOfOrder) else image_status(error)
            answer = refuse(status, code, str(error))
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
        if is_digest(reference):
            digest = Digest(reference)
        elif target := repository.tags.get(reference):
            digest, media_type = target.digest, target.media_type
        else:
            raise Refusal(404, "MANIFEST_UNKNOWN", f"{name}:{reference} was not pushed here")
        try:
            data = await self.store.read_document(digest, repository.sources)
        except BlobNotFound as error:
            text = f"{name}:{reference}: no node that is up has it ({error})"
            raise Refusal(404, "MANIFEST_UNKNOWN", text) from None
        may_push = request.method == "HEAD" and is_digest(reference) and not self.is_mirror
        if may_push and (await self._lacks(name, data) or await self._has_only_part(name, data)):
            raise Refusal(404, "MANIFEST_UNKNOWN", f"{name}@{reference} was not pushed here")
        headers = (
            ("Content-Type", media_type or _media_type_of(data)),
            ("Docker-Content-Digest", digest),
            ("Etag", f'"{digest}"'),
        )
        return Response(200, data, headers)

    async def _lacks(self, name: str, manifest: bytes) -> bool:
        """Whether *manifest* refers to an image, as a signature does, and is not in *name*.

        All else is shared by all repositories. But a client lists a referrer under the tag
        `sha256-…` of its image only when it pushes it, and it pushes only what is missing.
        """
        subject, digest = read_document(manifest, what="a manifest")["subject"], digest_of(manifest)
        shelved = (one for (home, _), one in self.store.shelf.entries().items() if home == name)
        if not subject.is_given or any(digest in one.content for one in shelved):
            return False
        repository = await self.repositories.find(name)
        known = list(repository.tags.values())
        # An attestation is in its image's own index, which its client has read here before.
        indexes = {
            one.digest for one in known if one.media_type in INDEXES and self.store.has(one.digest)
        }
        if listing := repository.tags.get(subject["digest"].text("").replace(":", "-")):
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
        digest = digest_of(data)
        if is_digest(reference) and reference != digest:
            raise DigestMismatch(f"{reference} was announced, but the manifest is {digest}")
        if not is_digest(reference):
            parse_reference(f"localhost:5000/{name}:{reference}")
        media_type = request.headers.get("content-type", "").partition(";")[0].strip()
        if not media_type or media_type == "application/json":
            media_type = _media_type_of(data)
        await self._gather(name, data)
        shelf, swarm = self.store.shelf, self.repositories.swarm
        if swarm and not is_digest(reference):
            # The swarm must hear only of what is kept here, and the tag moves only if it agrees.
            target = await shelf.put(name, digest, data, media_type, swarm)
            await self.repositories.put(name, reference, target)
        await shelf.put(name, reference, data, media_type, swarm)
        logger.info("manifest pushed name=%s reference=%s digest=%s", name, reference, digest)
        where = ("Location", f"/v2/{name}/manifests/{digest}")
        return Response(201, b"", (where, ("Docker-Content-Digest", digest)))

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
        """A tag alone, or with a digest all tags that mean it."""
        tags = (await self.repositories.find(name)).tags
        gone = [tag for tag, target in tags.items() if reference in (tag, target.digest)]
        shelved = self.store.shelf.find(name, reference)
        if not gone and shelved is None:
            raise Refusal(404, "MANIFEST_UNKNOWN", f"{name}:{reference} was not pushed here")
        if gone:
            await self.repositories.remove(name, gone)
        await self.store.shelf.remove(name, [*gone, reference], self.store.in_use())
        return Response(202)

    # Blobs.
    async def get_blob(self, request: Request, name: str, digest: str) -> Answer:
        wanted = _digest(digest)
        start, end = _range_of(request)
        stack = AsyncExitStack()
        try:
            blob = await self._open_blob(stack, name, wanted, start)
            assert blob.size is not None
            if start and start >= blob.size:
                raise Refusal(416, "RANGE_INVALID", f"the blob has {blob.size} bytes")
        except BaseException:
            await stack.aclose()
            raise
        last = blob.size - 1 if end is None else min(end, blob.size - 1)
        left = last + 1 - start
        headers: Headers = (
            ("Content-Type", "application/octet-stream"),
            ("Content-Length", str(left)),
            ("Accept-Ranges", "bytes"),
            ("Docker-Content-Digest", digest),
            ("Etag", f'"{digest}"'),
        )
        is_part = "range" in request.headers and request.method != "HEAD"
        if is_part:
            headers += (("Content-Range", f"bytes {start}-{last}/{blob.size}"),)

        async def produce(send: Send) -> None:
            rest = left
            async for chunk in blob.chunks:
                await send(chunk[:rest])
                rest -= len(chunk)
                if rest <= 0:
                    break

        return Streamed(206 if is_part else 200, produce, headers, stack.aclose)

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
        upload = await self.store.uploads.begin()
        if digest_text := query.text("digest"):
            return await self._finish(request, upload, name, _digest(digest_text))
        return _progress(202, name, upload)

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
        start = re.match(r"(?:bytes[ =])?([0-9]{1,18})-", request.headers.get("content-range", ""))
        async with aclosing(request.body.pieces()) as pieces:
            await self.store.uploads.append(found, pieces, int(start[1]) if start else None)
        return _progress(202, name, found)

    async def end_upload(self, request: Request, name: str, upload: str) -> Answer:
        found, digest = self.store.uploads.find(upload), _digest(request.query.text("digest"))
        return await self._finish(request, found, name, digest)

    async def _finish(self, request: Request, upload: Upload, name: str, digest: Digest) -> Answer:
        async with aclosing(request.body.pieces()) as pieces:
            await self.store.uploads.append(upload, pieces)
        await self.store.uploads.finish(upload, digest)
        return _stored(name, digest)

    async def cancel_upload(self, request: Request, name: str, upload: str) -> Answer:
        self.store.uploads.find(upload)
        self.store.uploads.cancel(upload)
        return Response(204)

    async def _find(self, name: str, reference: str) -> Repository:
        """The repository, unless it is asked for what this node has itself."""
        if is_digest(reference) and self.store.has(Digest(reference)):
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
    try:
        return parse_digest(text)
    except BadReference as error:
        raise Refusal(400, "DIGEST_INVALID", str(error)) from None


def _range_of(request: Request) -> tuple[int, int | None]:
    """The first byte that is wanted, and the last one if it is named."""
    found = re.fullmatch(r"bytes=([0-9]{1,18})-([0-9]{0,18})", request.headers.get("range", ""))
    return (int(found[1]), int(found[2]) if found[2] else None) if found else (0, None)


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


def refuse(status: int, code: str, message: str) -> Response:
    document = {"errors": [{"code": code, "message": message, "detail": None}]}
    return Response(status, json.dumps(document).encode(), JSON)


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
