"""Connects to a registry: with TLS and the certificates of certs.d, or as an insecure registry."""

from __future__ import annotations

import os
import ssl
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

import trio

from swarmlet.files.textfiles import certificates
from swarmlet.files.tlskeys import default_context, load_pair
from swarmlet.images.errors import RegistryError, RegistryUnavailable, WithoutTls
from swarmlet.images.http import HttpClient, Origin, Response, Upload, split_url
from swarmlet.images.policy import RegistryPolicy, plain_host
from swarmlet.images.proxies import find_proxy
from swarmlet.streams.addresses import is_loopback, without_port

# Which certificates a registry's client trusts and presents: certs.d, insecure registries.
#
# Loaded with registry.py only: TLS costs megabytes.


class Trust:
    """The TLS settings for all servers that one registry leads to.

    Its token service and its store of blobs often have other names, and certificates of the same
    CA. So what is set for the registry holds for them too, as it does for Docker.
    """

    def __init__(self, policy: RegistryPolicy, host: str, *, checks: bool) -> None:
        self._policy = policy
        self._host = host
        self._checks = checks
        self._contexts: dict[str, ssl.SSLContext] = {}

    def context(self, origin: Origin) -> ssl.SSLContext:
        """Raises RegistryError if a file of certs.d cannot be used."""
        name = origin.authority
        if name not in self._contexts:
            self._contexts[name] = self._make(name)
        return self._contexts[name]

    def _make(self, name: str) -> ssl.SSLContext:
        context = default_context()
        for folder in _folders(self._policy.certificates, {name, self._host}):
            for file in sorted(folder.glob("*.crt")):
                with _named(file):
                    context.load_verify_locations(cadata=certificates(file.read_bytes()))
        own = list(_folders(self._policy.certificates, {name}))
        for folder in own or _folders(self._policy.certificates, {self._host}):
            for file in sorted(folder.glob("*.cert")):
                key = file.with_suffix(".key")
                if not key.exists():
                    raise RegistryError(
                        f"{file} is a client's certificate, but {key.name}, its key, is missing;"
                        " a CA's certificate has to end in .crt"
                    )
                with _named(file):
                    load_pair(context, file, key)
        if not self._checks:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context


@contextmanager
def _named(file: Path) -> Iterator[None]:
    """Say which file is at fault."""
    try:
        yield
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        reason = "it is not a certificate" if isinstance(error, ssl.SSLError) else str(error)
        raise RegistryError(f"{file} cannot be used: {reason}") from error


def _folders(certificates: Path, hosts: set[str]) -> Iterator[Path]:
    """The directories of *hosts*, which may be written in capitals and with the usual port."""
    wanted = {plain_host(host) for host in hosts}
    try:
        there = sorted(certificates.iterdir())
    except FileNotFoundError:
        return
    except OSError as error:
        raise RegistryError(f"{certificates} cannot be read: {error.strerror}") from None
    yield from (folder for folder in there if plain_host(folder.name) in wanted)


#: For an answer that the resolver has just had; without a line there is none.
LOOK_UP_SECONDS = 1.0


class Endpoint:
    """*way_out* and *connect_timeout* are those of its *client*, which the owner closes."""

    def __init__(
        self, place: str, policy: RegistryPolicy, *, way_out: str, connect_timeout: float
    ) -> None:
        """*place* is a host; that of a mirror may have a path, and begin with `http://`."""
        self._scheme = "http" if place.startswith("http://") else "https"
        self._place = place.removeprefix("http://")
        self.host = host = self._place.partition("/")[0]
        self._policy = policy
        self._is_looked_up = False
        is_local = is_loopback(without_port(host).strip("[]"))
        self.is_insecure = policy.is_insecure(host) or is_local or self._scheme == "http"
        self._trust = Trust(policy, host, checks=not self.is_insecure)
        self.client = HttpClient(
            lambda origin: self._trust.context(origin),
            advice=f"put the certificate of its CA into {policy.certificates / host}/"
            "ca.crt on each node that uses it, or name the registry in insecure-registries",
            way_out=way_out,
            connect_timeout=connect_timeout,
            may_lack_tls=lambda other: self.is_insecure or policy.is_insecure(other),
        )

    def url_of(self, path: str, scheme: str = "") -> str:
        """*path* is below /v2/, or a whole address."""
        return path if "://" in path else f"{scheme or self._scheme}://{self._place}/v2/{path}"

    def is_own(self, url: str) -> bool:
        return split_url(url)[0] == split_url(self.url_of(""))[0]

    @asynccontextmanager
    async def request(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes | Upload
    ) -> AsyncIterator[Response]:
        async with AsyncExitStack() as stack:

            async def ask(scheme: str = "") -> Response:
                request = self.client.request(method, self.url_of(path, scheme), headers, body)
                try:
                    return await stack.enter_async_context(request)
                except RegistryError:
                    if not await self._turns_out_insecure():
                        raise
                return await ask(scheme)

            try:
                response = await ask()
            except RegistryUnavailable as error:
                if not self.is_insecure or self._scheme == "http" or "://" in path:
                    raise
                response = await ask("http")
                if response.status == 400 and not isinstance(error, WithoutTls):
                    raise error  # it does speak TLS, and was not reached by it
                self._scheme = "http"
            yield response

    async def _turns_out_insecure(self) -> bool:
        """Whether its name leads into an insecure subnet. Asked once, after a failure."""
        origin = split_url(self.url_of(""))[0]
        if self.is_insecure or self._is_looked_up:
            return False
        self._is_looked_up = True
        if any(find_proxy(one, origin.host, origin.port, os.environ) for one in ("http", "https")):
            return False  # which has addresses of its own for the name
        found: set[str] = set()
        with trio.move_on_after(LOOK_UP_SECONDS), suppress(OSError, UnicodeError):
            found = {str(row[4][0]) for row in await trio.socket.getaddrinfo(origin.host, None)}
        if not found or not all(
            is_loopback(a) or self._policy.is_insecure(f"[{a}]") for a in found
        ):
            return False
        # Else whoever answers for the name could say this once, and then get the password.
        self.client.only_at[origin.host] = frozenset(found)
        self.is_insecure, self._trust = True, Trust(self._policy, self.host, checks=False)
        return True
