"""Downloads a file from a web server: for `import URL`, for ADD in builds, and for scans.

It loads TLS and HTTP, so import it lazily.
"""

from __future__ import annotations

import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import aclosing, asynccontextmanager
from string import punctuation
from urllib.parse import quote, urlsplit

import trio

from swarmlet.files.tlskeys import default_context
from swarmlet.images.errors import ImageNotFound, RegistryError, WithoutTls
from swarmlet.images.http import HttpClient, Response, split_url
from swarmlet.images.proxies import login_in

#: The most that is decompressed at once.
PIECE_BYTES = 1 << 16
GZIP = 16 + zlib.MAX_WBITS


@asynccontextmanager
async def open_url(url: str) -> AsyncIterator[AsyncGenerator[bytes]]:
    """Give the pieces of an archive. Raises ImageError, as they do if the answer breaks off."""
    client = HttpClient(
        lambda _: default_context(),
        advice="add the certificate of its CA to this host's, or fetch the file and import that",
    )
    async with _get(client, url) as answer:
        if answer.status != 200:
            refusal = ImageNotFound if answer.status == 404 else RegistryError
            raise refusal(f"{split_url(url)[0]} answered with status {answer.status}")
        yield answer.chunks


def fetch(url: str, write: Callable[[bytes], object], *, seconds: float) -> Mapping[str, str]:
    """Give the file to *write* in pieces, and return its headers, with names in lower case.

    It blocks, for callers without an event loop. *seconds* is how long the server may be silent.
    Raises RegistryError, and what *write* raises.
    """
    return trio.run(_fetch, _escaped(url), write, seconds)


async def _fetch(url: str, write: Callable[[bytes], object], seconds: float) -> Mapping[str, str]:
    client = HttpClient(
        lambda _: default_context(),
        advice="add the certificate of its CA to this host's",
        connect_timeout=seconds,
        read_timeout=seconds,
        may_lack_tls=lambda _: True,  # as in Docker; download sites redirect to plain mirrors
    )
    async with _get(client, url) as answer:
        if answer.status // 100 != 2:
            raise RegistryError(answer.reason or f"it answered with status {answer.status}")
        # Object stores send a file as it was uploaded, whatever the client accepts.
        if answer.headers.get("content-encoding", "").lower() == "gzip":
            await _gunzip(answer.chunks, write)
        else:
            async for piece in answer.chunks:
                write(piece)
        return answer.headers


@asynccontextmanager
async def _get(client: HttpClient, url: str) -> AsyncIterator[Response]:
    """Request *url* with the login that it has in it, and close *client* afterwards."""
    origin, target = split_url(url)
    login = login_in(urlsplit(url))
    headers = {"authorization": login} if login else {}
    try:
        async with aclosing(client), client.request("GET", f"{origin}{target}", headers) as answer:
            yield answer
    except WithoutTls:  # its advice is for registries
        raise RegistryError(f"{origin} does not speak TLS") from None


def _escaped(url: str) -> str:
    """Return *url* in ASCII, as a browser would send it."""
    try:
        parts = urlsplit(url)
        login, at, host = parts.netloc.rpartition("@")
        netloc = login + at + (host if host.isascii() else host.encode("idna").decode())
        parts.port  # noqa: B018
    except ValueError:  # its text may quote the login
        text = "the host or port is wrong, or the login needs escapes such as %2F for /"
        raise RegistryError(text) from None
    path, query = quote(parts.path, punctuation), quote(parts.query, punctuation)
    return parts._replace(netloc=netloc, path=path, query=query).geturl()


async def _gunzip(chunks: AsyncIterator[bytes], write: Callable[[bytes], object]) -> None:
    member = zlib.decompressobj(GZIP)
    try:
        async for data in chunks:
            while data:
                if member.eof:
                    member = zlib.decompressobj(GZIP)
                write(member.decompress(data, PIECE_BYTES))
                data = member.unused_data if member.eof else member.unconsumed_tail
    except zlib.error as error:
        raise RegistryError(f"the answer is not valid gzip: {error}") from None
    if not member.eof:
        raise RegistryError("the answer broke off in the middle of its gzip stream")
