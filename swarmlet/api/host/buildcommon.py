"""What the calls for a build have in common, whichever client makes them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from swarmlet.api.host.images import registry_host, tell_of_image
from swarmlet.api.http.call import ENDED, Call
from swarmlet.api.http.router import as_api_error
from swarmlet.http.exchange import Send
from swarmlet.util.waiting import leaf_of
lazy from swarmlet.api.containers.streams import ClientLeft
lazy from swarmlet.api.convert.build import from_query, read_build, read_logins
lazy from swarmlet.build.errors import BuildError

if TYPE_CHECKING:
    from swarmlet.build.request import BuildRequest
    from swarmlet.images.reference import Reference


def read_docker_build(call: Call) -> BuildRequest:
    """Return what the query of `POST /build` asks for. Raises ApiError, SpecError."""
    logins = read_logins(call.request.headers.get("x-registry-config", ""))
    known = {registry_host(address): login for address, login in logins.items()}
    return read_build(from_query(call.request.query, known), call.node.images.platform)


async def send_to_client(send: Send, data: bytes) -> None:
    """Raises ClientLeft, which known_failure() tells from the end of any other stream."""
    try:
        await send(data)
    except ENDED as exc:
        raise ClientLeft(str(exc)) from exc


def known_failure(exc: Exception, call: Call) -> Exception:
    """What the user is told: what is wrong with the build as it is, and a bug as one."""
    if isinstance(cause := leaf_of(exc), ClientLeft):
        return BuildError(f"the build broke off: {cause}")
    return exc if isinstance(exc, BuildError) else as_api_error(exc, call.request)


def tell_built(call: Call, id_: str, names: Iterable[Reference]) -> None:
    tell_of_image(call, "create", id_)
    for name in names:
        tell_of_image(call, "tag", id_, name.familiar)
