"""Pulling from a registry: the OCI distribution API. What pushing has beside it is in push.py.

Trio. Import it when a registry is needed, not before: TLS and HTTP cost megabytes. A Registry is a
BlobSource for one repository, so all that ImageStore.fetch promises holds: what is here is not
asked for, every byte is verified, and what broke off goes on.

    async with Registry(reference, credentials=..., policy=...) as registry:
        pinned = await registry.resolve()
        await store.fetch(pinned.digest, peer, registry)
"""

from __future__ import annotations

import logging
import math
import random
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, asynccontextmanager

import trio

from swarmlet.fields.jsontext import parse_json
from swarmlet.images.auth import Authorization
from swarmlet.images.credentials import Credentials
from swarmlet.images.document import DOCUMENT_BYTES_MAX
from swarmlet.images.endpoint import Endpoint
from swarmlet.images.errors import (
    BadManifest,
    BlobNotFound,
    ImageNotFound,
    NeverReached,
    RateLimited,
    RegistryDenied,
    RegistryError,
    RegistryUnavailable,
    TunnelRefused,
    WithoutTls,
)
from swarmlet.images.http import CONNECT_TIMEOUT, Origin, Response, Upload, split_url
from swarmlet.images.manifest import (
    INDEXES,
    MANIFESTS,
    Descriptor,
    decode_manifest_untrusted,
)
from swarmlet.images.policy import RegistryPolicy, plain_host
from swarmlet.images.reference import (
    DEFAULT_REGISTRY,
    DEFAULT_TAG,
    NO_REGISTRY,
    Digest,
    Reference,
    digest_of,
    is_digest,
)
from swarmlet.images.responses import read_count, seconds_until, words_of
from swarmlet.images.transfer import STALL, BlobStream

logger = logging.getLogger(__name__)

#: Docker Hub's name is not its address.
HUB = "registry-1.docker.io"
ACCEPT = ", ".join(sorted(INDEXES | MANIFESTS))
#: A request is tried so often, with pauses that double (seconds), when trying may help.
ATTEMPTS_MAX = 4
#: Seconds that a mirror has to say what a tag means, before the next one is asked.
MIRROR_TIMEOUT = 4.0
#: A blob that breaks off is asked for so often without getting further; its beginning is kept.
RESUMES_MAX = 8
#: Seconds for which a registry is tried that went away in the middle of a pull.
RETURN_TIMEOUT = 45.0
PAUSE = 0.5
PAUSE_MAX = 30.0
TOO_MANY = 429
#: With those from 520 on Cloudflare says that it has lost the server behind it.
BUSY = frozenset({408, TOO_MANY, 500, 502, 503, 504, *range(520, 525)})
REFUSED = BUSY | {400, 403, 405}
#: Failures that asking again soon does not cure.
NOT_AGAIN = (RateLimited, TunnelRefused, WithoutTls)
#: What a stranger may be told of a private repository, in the place of 401.
HIDDEN = frozenset({403, 404})
#: Servers that may ask for authorization on the way to one answer.
CHALLENGES_MAX = 3
#: What servers answer to HEAD that have a route only for GET.
NO_HEAD = frozenset({404, 501})
#: Seconds that a registry may ask for before it is tried again; a user is told of a longer time.
WAIT_MAX = 5.0
#: What to do when an image cannot be pulled.
LOAD_IT = "; `swarmlet image load` takes the image from an archive that `docker save` wrote"
#: Tags of a repository that are fetched at most, and where the next page of a list of them is.
TAGS_MAX = 1000
#: Repositories of a registry that are looked at for a name.
REPOSITORIES_MAX = 100_000
NEXT_PAGE = re.compile(r'<([^<>]+)>; *rel="?next"?')


class Registry:
    """One repository of one registry. Use it in an `async with`."""

    def __init__(
        self,
        reference: Reference,
        *,
        credentials: Credentials | None = None,
        policy: RegistryPolicy | None = None,
        host: str | None = None,
        rng: random.Random | None = None,
        connects: int = ATTEMPTS_MAX,
        scopes: Sequence[str] = (),
    ) -> None:
        """*host* is a mirror that is asked in the place of the reference's registry.

        *connects*: how often a request whose connection fails is tried. *scopes*: what a token has
        to allow; by default what the registry asks for.
        """
        self._reference = reference
        self._credentials = credentials or Credentials()
        name, policy = host or reference.registry, policy or RegistryPolicy()
        self._endpoint = Endpoint(
            HUB if name == DEFAULT_REGISTRY else name,
            policy,
            way_out=LOAD_IT if reference.repository and not scopes else "",
            connect_timeout=MIRROR_TIMEOUT if host else CONNECT_TIMEOUT,
        )
        self._host, self._client = self._endpoint.host, self._endpoint.client
        self._rng = rng or random.Random()
        self._connects = connects
        self._is_mirror = bool(host)
        self._has_answered = False
        self._own = Authorization(
            self._client, self._host, self._credentials, reference.repository, scopes
        )
        self._own.own_password = policy.own_passwords.get(plain_host(self._host), "")
        self._others: dict[Origin, Authorization] = {}
        self._root_challenge: str | None = None  # that of /v2/, once it was asked

    def __str__(self) -> str:
        return f"registry {self._host}"

    async def __aenter__(self) -> Registry:
        return self

    async def __aexit__(self, *_: object) -> None:
        with trio.CancelScope(shield=True):  # closing forcefully does not wait
            await self._client.aclose()

    async def resolve(self) -> Descriptor:
        """Return what the reference's digest, or else its tag, stands for now.

        The size is 0 when the registry does not say it.

        Raises:
            ImageNotFound: The registry has no such image.
            RegistryDenied, RegistryUnavailable, RegistryError: Why it did not say.
        """
        wanted = self._reference.digest or self._reference.tag or DEFAULT_TAG
        headers = {"accept": ACCEPT}
        path = f"{self._reference.repository}/manifests/{wanted}"
        async with self.ask("HEAD", path, headers) as response:
            digest = ""
            if response.status not in NO_HEAD:
                await self._check(response, wanted)
                digest = response.headers.get("docker-content-digest", "")
            kind = response.headers.get("content-type", "").partition(";")[0]
            size = response.headers.get("content-length", "0")
        if is_digest(digest) and self._reference.digest in (None, digest):
            return Descriptor(Digest(digest), read_count(size) or 0, kind)
        async with self.ask("GET", path, headers) as response:
            await self._check(response, wanted)
            data = await response.read(DOCUMENT_BYTES_MAX)
        try:
            kind = decode_manifest_untrusted(data).media_type
        except BadManifest as error:
            if data.lstrip()[:1] == b"<":
                raise RegistryError(
                    f"{self._host} answers with a web page: it is not a registry, or a proxy or a "
                    "login page of the network stands before it"
                ) from error
            raise RegistryError(f"{self._host} answers {wanted} with no image: {error}") from error
        if self._reference.digest not in (None, found := digest_of(data)):
            raise RegistryError(f"{self._host} answers {wanted} with another image: {found}")
        return Descriptor(found, len(data), kind)

    @asynccontextmanager
    async def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AsyncIterator[BlobStream]:
        """See BlobSource. What breaks off is asked for again from there, some times."""
        is_document = media_type is None or media_type in MANIFESTS | INDEXES
        kind = "manifests" if is_document else "blobs"
        path = f"{self._reference.repository}/{kind}/{digest}"
        headers = {"accept": ACCEPT} if is_document else {}
        if offset and not is_document:
            headers["range"] = f"bytes={offset}-"
        async with AsyncExitStack() as stack:
            if is_document or self._is_mirror or not self._has_answered:
                response = await stack.enter_async_context(self.ask("GET", path, headers))
            else:
                response = await self._ask_patiently(stack, path, headers)
            for url in urls:
                if response.status != 404:
                    break
                await stack.aclose()
                path = self._elsewhere(url)
                response = await stack.enter_async_context(self.ask("GET", path, headers))
            await self._check(response, digest)
            start = offset if response.status == 206 else 0
            length = response.headers.get("content-length", "")
            left = read_count(length)
            size = None if left is None else start + left
            # _going_on() mends a silent connection. A silent mirror makes way for the next source.
            time_limit = STALL if self._is_mirror else math.inf
            async with aclosing(self._going_on(response, path, start, size)) as chunks:
                yield BlobStream(size, start, chunks, response.pour, time_limit)

    def _elsewhere(self, url: str) -> str:
        """Return *url*, which an image names for a layer of its own."""
        if not url.lower().startswith("https://") and not self._endpoint.is_insecure:
            raise RegistryError(f"{self._host} names {url[:200]!r} for a layer, which has no TLS")
        return url

    async def _going_on(
        self, first: Response, path: str, at: int, size: int | None
    ) -> AsyncGenerator[bytes]:
        """Yield the body of *first*, and when it breaks off that of further answers."""
        at += first.poured
        failures = skipped = 0
        async with AsyncExitStack() as stack:
            response = first
            while True:
                try:
                    async for chunk in response.chunks:
                        chunk, skipped = chunk[skipped:], max(skipped - len(chunk), 0)
                        if chunk:
                            at, failures = at + len(chunk), 0
                            yield chunk
                    if size is None or at >= size:
                        return
                    raise RegistryUnavailable(f"{self._host} sent {at} bytes of {size}")
                except RegistryUnavailable:
                    failures += 1
                    if size is None or failures > RESUMES_MAX:
                        raise
                await stack.aclose()
                await self.pause(failures)
                response = await self._ask_patiently(stack, path, {"range": f"bytes={at}-"})
                if response.status not in (200, 206):
                    raise RegistryUnavailable(f"{self._host} cannot resume in the middle of a blob")
                skipped = at if response.status == 200 else 0  # that server knows no ranges

    async def _ask_patiently(
        self, stack: AsyncExitStack, path: str, headers: Mapping[str, str]
    ) -> Response:
        """It has just answered, so it is waited for: a mobile line takes a while to come back."""
        until = trio.current_time() + RETURN_TIMEOUT
        while True:
            try:
                return await stack.enter_async_context(self.ask("GET", path, headers))
            except RegistryUnavailable as error:
                if trio.current_time() >= until or isinstance(error, (*NOT_AGAIN, NeverReached)):
                    raise
            await self.pause(1)

    async def tags(self) -> list[str]:
        """Return the tags that the repository has now. Raises as resolve()."""
        return await self._list(f"{self._reference.repository}/tags/list", "tags", TAGS_MAX)

    async def repositories(self) -> list[str]:
        """Return the names of all that the registry has. Raises RegistryError."""
        return await self._list("_catalog", "repositories", REPOSITORIES_MAX)

    async def _list(self, path: str, what: str, most: int) -> list[str]:
        """Return the texts below *what* on the pages from *path* on."""
        found: list[str] = []
        while path and len(found) < most:
            async with self.ask("GET", path, {}) as response:
                if response.status == 404:
                    of = f" of {self._reference.familiar_name}" if what == "tags" else ""
                    raise ImageNotFound(f"list of {what}{of} not found at {self._host}")
                await self._check(response, what)
                data = await response.read(DOCUMENT_BYTES_MAX)
                onward = NEXT_PAGE.search(response.headers.get("link", ""))
            try:
                found += [str(text) for text in parse_json(data)[what] or ()]
            except (ValueError, LookupError, TypeError) as error:
                raise RegistryError(f"{self._host} answers with no list of {what}") from error
            # With a mirror's own path before it, or without.
            path = re.sub("^(/[^?]*?)??/v2/", "", onward[1]) if onward else ""
        return found[:most]

    async def check_login(self) -> str:
        """Return if the registry takes the credentials: with an identity token, if it gives one.

        Raises:
            RegistryDenied, RegistryUnavailable, RegistryError: Why not.
        """
        self._own.wants_identity_token = True
        self._own.own_password = ""  # it would make every login succeed
        async with self.ask("GET", "", {}) as response:
            if response.status in (401, 403):
                status = "401 Unauthorized" if response.status == 401 else "403 Forbidden"
                raise RegistryDenied(f"{self._host} does not take this user and password: {status}")
            if response.status != 200:
                said = f"{response.status}{await words_of(response)}"
                kind = "refuses" if response.status == 400 else "is not a registry"
                raise RegistryError(f"{self._host} {kind}: it answers {said}")
            if self._others:  # which has let us in without the login
                other = split_url(response.url)[0]
                raise RegistryError(f"{self._host} redirects to {other}: log in there")
        return self._own.identity_token

    async def _check(self, response: Response, what: str) -> None:
        if response.status in (200, 206):
            return
        name = self._reference.familiar_name
        if response.status == 404:
            if what == self._reference.digest:
                raise BlobNotFound(
                    f"manifest for {name}@{what} not found: manifest unknown at {self._host}"
                )
            if is_digest(what):
                raise BlobNotFound(f"{self._host} has no {what} of {name}")
            raise ImageNotFound(
                f"manifest for {name}:{what} not found: manifest unknown at {self._host}; check "
                "the name and the tag"
            )
        words = await words_of(response)
        if response.status in (401, 403):
            raise RegistryDenied(
                f"{self._host} does not give {name} ({response.status}{words}): it does not exist"
                f" there, or wants (other) credentials; log in with `swarmlet login {self._host}`"
            )
        raise RegistryError(f"{self._host} answered {response.status}{words} for {name}:{what}")

    # Asking.
    @asynccontextmanager
    async def ask(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes | Upload = b""
    ) -> AsyncIterator[Response]:
        """Ask for *path* below /v2/, with authorization, and again when that may help.

        *path* may be a whole address that the registry gave. An Upload that breaks off is not sent
        again: that has to begin elsewhere.
        """
        attempt = 0
        attempts = ATTEMPTS_MAX if isinstance(body, bytes) else 1
        answered: set[Authorization] = set()
        async with AsyncExitStack() as stack:
            while True:
                attempt += 1
                wait: float | None = None
                is_anonymous = not self._own.headers
                try:
                    request = self._request(method, path, headers, body)
                    response = await stack.enter_async_context(request)
                    if method == "HEAD" and response.status in REFUSED:
                        # Only the answer to GET may have the registry's reason.
                        method = "GET"
                        await stack.aclose()
                        continue
                    challenge = await self._challenge_of(response, is_anonymous)
                    if challenge is not None and len(answered) < CHALLENGES_MAX:
                        authorization = self._authorization_at(response.url)
                        if authorization not in answered:
                            await stack.aclose()
                            await authorization.answer(
                                challenge, insecure=self._endpoint.is_insecure
                            )
                            answered.add(authorization)  # not before: its service may be away
                            if authorization is not self._own:
                                path = response.url  # no token follows a redirect
                            continue
                    if response.status not in BUSY or attempt >= attempts:
                        break
                    wait = seconds_until(response.headers.get("retry-after", ""), time.time())
                    if response.status == TOO_MANY if wait is None else wait > WAIT_MAX:
                        break
                    await stack.aclose()
                except RegistryUnavailable as error:
                    if attempt >= min(attempts, self._connects) or isinstance(error, NOT_AGAIN):
                        raise
                await self.pause(attempt, wait)
                answered = {one for one in answered if one.headers}
            if response.status in BUSY:
                when = f"in {math.ceil(wait)} s" if wait else "later"
                raise (RateLimited if response.status == TOO_MANY else RegistryUnavailable)(
                    f"{self._host} refuses for now ({response.status}{await words_of(response)});"
                    f" try again {when}"
                )
            self._has_answered = True
            yield response

    async def _challenge_of(self, response: Response, was_anonymous: bool) -> str | None:
        """Some registries hide a repository from strangers, and ask for a login only at /v2/."""
        if response.status == 401 and "www-authenticate" in response.headers:
            return response.headers["www-authenticate"]
        has_login = self._credentials != Credentials()
        may_hide = response.status == 401 or (response.status in HIDDEN and has_login)
        if not (may_hide and was_anonymous and self._endpoint.is_own(response.url)):
            return None
        if self._root_challenge is None:
            async with self._request("GET", "", {}, b"") as root:
                asks = root.status == 401 and self._endpoint.is_own(root.url)
                self._root_challenge = root.headers.get("www-authenticate", "") if asks else ""
        return self._root_challenge or ("" if response.status == 401 else None)

    def _authorization_at(self, url: str) -> Authorization:
        """The login is for the registry alone: a redirect or an image can name any other server."""
        if self._endpoint.is_own(url):
            return self._own
        origin = split_url(url)[0]
        host, repository = origin.authority, self._reference.repository
        anonymous = Authorization(self._client, host, Credentials(), repository, ())
        return self._others.setdefault(origin, anonymous)

    def _request(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes | Upload
    ) -> AbstractAsyncContextManager[Response]:
        authorization = self._authorization_at(self._endpoint.url_of(path))
        return self._endpoint.request(method, path, {**headers, **authorization.headers}, body)

    async def pause(self, attempt: int, wait: float | None = None) -> None:
        pause = min(PAUSE * 2**attempt, PAUSE_MAX) * self._rng.uniform(0.5, 1.0)
        pause = max(pause, wait or 0)
        logger.info("registry busy host=%s pause=%.1f attempt=%d", self._host, pause, attempt)
        await trio.sleep(pause)


@asynccontextmanager
async def open_sources(
    reference: Reference,
    policy: RegistryPolicy,
    *,
    credentials: Credentials | None = None,
    rng: random.Random | None = None,
    connects: int = ATTEMPTS_MAX,
) -> AsyncIterator[list[Registry]]:
    """Yield the registry of *reference*, behind the mirrors that are to be asked before it."""
    async with AsyncExitStack() as stack:
        sources = []
        for host in (*policy.mirrors.get(reference.registry, ()), None):
            # Credentials are for the registry; a mirror has to do without.
            given = None if host else credentials
            source = Registry(
                reference,
                credentials=given,
                policy=policy,
                host=host,
                rng=rng,
                connects=1 if host else connects,
            )
            sources.append(await stack.enter_async_context(source))
        yield sources


def check_registry(reference: Reference) -> None:
    """Raise ImageNotFound if the name is one that no registry has: such images stay on the site."""
    if reference.registry == NO_REGISTRY:
        raise ImageNotFound(
            f"{reference.familiar}: images named {NO_REGISTRY}/… are made on the site and never "
            "pulled; if no node has this one, load it with `swarmlet image load` or check the name"
        )


async def resolve_by_first(sources: list[Registry]) -> Descriptor:
    """Return what the first of *sources* that knows the reference says, or raise as the last."""
    return await resolve_by_mirrors(sources) or await sources[-1].resolve()


async def resolve_by_mirrors(sources: list[Registry]) -> Descriptor | None:
    """Return what the first mirror among *sources* says that knows the reference, if one does.

    One that fails is taken out of *sources*, so that no later request waits for it.
    """
    return await _ask_mirrors(sources, Registry.resolve)


async def tags_of(
    reference: Reference, policy: RegistryPolicy, credentials: Credentials | None
) -> list[str]:
    """Return the repository's tags at the first mirror that has any, or else at its registry."""
    check_registry(reference)
    async with open_sources(reference, policy, credentials=credentials) as sources:
        return await _ask_mirrors(sources, Registry.tags) or await sources[-1].tags()


async def _ask_mirrors[T](
    sources: list[Registry], ask: Callable[[Registry], Awaitable[T]]
) -> T | None:
    for source in sources[:-1]:
        try:
            with trio.fail_after(MIRROR_TIMEOUT):
                if answer := await ask(source):
                    return answer
        except (ImageNotFound, BlobNotFound) as error:
            logger.info("mirror skipped source=%s reason=%s", source, error)
        except (RegistryError, trio.TooSlowError) as error:
            sources.remove(source)
            reason = str(error) or f"no answer in {MIRROR_TIMEOUT:g} s"
            logger.info("mirror skipped source=%s reason=%s", source, reason)
    return None
