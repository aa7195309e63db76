"""An archive from a web server, for `import URL`. Loads TLS and HTTP, so import it late."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from urllib.parse import urlsplit

from swarmlet.files.tlskeys import default_context
from swarmlet.images.errors import ImageNotFound, RegistryError, WithoutTls
from swarmlet.images.http import HttpClient, split_url
from swarmlet.images.proxies import login_in


@asynccontextmanager
async def open_url(url: str) -> AsyncIterator[AsyncGenerator[bytes]]:
    """Give the pieces of the file. Raises ImageError, as they do if the answer breaks off."""
    origin, target = split_url(url)
    login = login_in(urlsplit(url))
    client = HttpClient(
        lambda _: default_context(),
        advice="add the certificate of its CA to this host's, or fetch the file and import that",
    )
    headers = {"authorization": login} if login else {}
    try:
        async with aclosing(client), client.request("GET", f"{origin}{target}", headers) as answer:
            if answer.status != 200:
                refusal = ImageNotFound if answer.status == 404 else RegistryError
                raise refusal(f"{origin} answered with status {answer.status}")
            yield answer.chunks
    except WithoutTls:  # its advice is for registries
        raise RegistryError(f"{origin} does not speak TLS") from None
