"""From a request to its handler: the table of routes, and the one boundary of errors.

A route is (method, pattern, handler, right, access). In a pattern `{name}` stands for one part of
the path, which may begin with a slash as names do that `docker inspect` prints, and `{name...}` for
the rest, slashes included: names of images have them, and `inspect me/app` asks for them
everywhere. Patterns are tried in the order of the table.

Handlers raise ApiError, SpecError, ControlError or ImageError, and those become Docker's
`{"message": "..."}` with their status and code (util/errorcodes.py) here. Anything else is a bug:
it is logged with its traceback and answered with 500. This is the one exception to "a bug ends the
daemon", because any client could otherwise end a manager with one odd request.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING
from urllib.parse import unquote

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers.exectable import ExecTable
from swarmlet.api.containers.projects import Projects
from swarmlet.api.http.call import ENDS, Call, Handler, OnAnyManager, Route
from swarmlet.api.http.callers import with_caller
from swarmlet.api.http.dockerwording import in_dockers_words
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.idempotency import Once, Tries
from swarmlet.api.http.rights import Forward, Refuse, Right, Serve, authorize, decide
from swarmlet.engine.errors import LocalError, Taken
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Request,
    Response,
    Streamed,
    Upgraded,
    error_response,
    maybe_old,
)
from swarmlet.http.upstream import FORWARDED
from swarmlet.images.errors import (
    AmbiguousImage,
    BadArchive,
    BadChange,
    BadLayer,
    BadManifest,
    BadReference,
    BlobNotFound,
    DigestMismatch,
    ImageError,
    ImageInUse,
    ImageNotFound,
    NoPlatform,
    NoSpace,
    RegistryDenied,
    RegistryUnavailable,
)
from swarmlet.manager.errors import ControlError, NotFound, SpecError, Unavailable, Unclear
from swarmlet.network.controller import NetworkFailed
from swarmlet.runtime.failures import NoLog, NoSuchContainer, RuntimeFailure, ZygoteLost, explained
from swarmlet.util import errorcodes
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import leaf_of

if TYPE_CHECKING:
    from swarmlet.manager.view import View

logger = logging.getLogger(__name__)

API_VERSION = (1, 57)
#: The Docker Engine release that has this API. Many clients check it in place of the API version.
DOCKER_VERSION = "29.9.0"
API_VERSION_MIN = (1, 24)

#: The first match decides.
IMAGE_STATUS: tuple[tuple[type[ImageError], int], ...] = (
    (AmbiguousImage, 400),
    (ImageNotFound, 404),
    (BlobNotFound, 404),
    (NoPlatform, 404),
    (ImageInUse, 409),
    (BadReference, 400),
    (BadManifest, 400),
    (BadChange, 400),
    (BadLayer, 400),
    (BadArchive, 400),
    (DigestMismatch, 400),
    (NoSpace, 507),
    (RegistryDenied, 403),
    (RegistryUnavailable, 503),
)

#: Resources that only a swarm has.
OF_SWARM = frozenset({"configs", "nodes", "secrets", "services", "tasks"})
#: Those of which a worker is not shown all (View.for_node).
SEEN_IN_PART = "/configs/", "/secrets/", "/services/", "/tasks/"
#: Docker's calls that are not supported, which say so by name.
UNSUPPORTED = re.compile(r"/(plugins)(?:/.*)?|/containers/.+/(checkpoints)(?:/[^/]*)?")
#: What a client asks for whose address of the daemon ends with a slash. Docker redirects it.
DOUBLED = re.compile(r"(/v[0-9.]+)?/+(/\w.*)", re.ASCII)


#: Debian 12's skopeo asks for this version alone, for `docker-daemon:`. The two calls that it makes
#: have not changed since.
ARCHIVES_VERSION, ARCHIVES = (1, 22), re.compile("/images/(get|load)")


@dataclass(frozen=True, slots=True)
class LateRoutes:
    """Routes whose modules are loaded for the first call that no loaded route is for."""

    load: Callable[[], Iterable[Route]]
    paths: str = ""  # a regular expression for how all their paths begin

    def __call__(self) -> Iterable[Route]:
        return self.load()


class Router:
    """Answers requests: respond() is what serve_stream and serve_unix want."""

    def __init__(
        self,
        node: LocalNode,
        routes: Iterable[Route],
        late: Iterable[LateRoutes] = (),
    ) -> None:
        self._node = node
        self._execs = ExecTable()
        self._projects = Projects()
        self._routes = _compiled(routes)
        self._late = list(late)

    async def respond(self, request: Request) -> Answer:
        try:
            answer = await self._respond(request)
        except Exception as exc:
            cause = leaf_of(exc)  # a handler's nursery wraps its refusals
            error = as_api_error(cause if isinstance(cause, Exception) else exc, request)
            message = str(error) if request.is_of_own_cli else in_dockers_words(str(error))
            answer = error_response(error.status, message, error.code)
        return self._finished(answer, request)

    async def _respond(self, request: Request) -> Answer:
        if doubled := DOUBLED.fullmatch(request.target):
            # Not answered here: a proxy that allows calls by their paths must see the real one.
            status = 301 if request.method in ("GET", "HEAD") else 308  # which keeps the method
            return Response(status, b"", (("Location", "".join(doubled.groups(""))),))
        if request.version != ARCHIVES_VERSION or not ARCHIVES.fullmatch(request.path):
            check_version(request.version)
        if request.method == "OPTIONS":
            # As Docker, for any path. Without headers of CORS it allows a web page nothing.
            return Response(200, b"", ())
        route, params = self.find(request.method, request.path)
        request = with_caller(request, self._node.status.name)
        if refusal := authorize(request, route.access, params):
            raise ApiError(refusal.status, refusal.message)
        call = Call(
            request, self._node, params, self._execs, projects=self._projects, respond=self.respond
        )
        return await answer_as(call, route.right, route.handler)

    def find(self, method: str, path: str) -> tuple[Route, dict[str, str]]:
        """Raises ApiError: 404 for no such path, 405 for no such method of it, 501."""
        resource = path.split("/")[1] if path.startswith("/") else ""
        known = False
        for routes in self._parts(resource, path):
            for pattern, route in routes:
                found = pattern.fullmatch(path)
                if found is None:
                    continue
                if route.method == method or (route.method == "GET" and method == "HEAD"):
                    return route, {name: unquote(text) for name, text in found.groupdict().items()}
                # A name at the end fits any word, also that of a call that we do not have.
                known = known or not route.pattern.endswith("}")
        if missing := UNSUPPORTED.fullmatch(path):
            what = missing[1] or missing[2]
            raise ApiError(501, f"{what} are not supported ({method[:20]} {path[:100]})")
        if known:
            raise ApiError(405, f"{method[:20]} is not a method of {path[:100]}")
        hint = "; is a name or an id empty?" if "//" in f"{path}/" else ""  # as of `exec "$id"`
        raise ApiError(404, f"page not found: {path[:100]}{hint}", errorcodes.UNKNOWN_ROUTE)

    def _parts(self, resource: str, path: str) -> Iterator[list[tuple[re.Pattern[str], Route]]]:
        """Yield the routes, and then those that are loaded now while nothing was found."""
        yield self._routes
        if not self._late:
            return
        here = self._node.status
        if resource in OF_SWARM and not here.in_swarm:
            refusal = decide(Right.READ, here, None)
            assert isinstance(refusal, Refuse)
            raise ApiError(refusal.status, refusal.message)
        for group in [one for one in self._late if re.match(one.paths, path)]:
            more = _compiled(group())
            self._late.remove(group)
            self._routes += more
            yield more

    def _finished(self, answer: Answer, request: Request) -> Answer:
        """*answer* with the headers of every answer, and with its errors made ApiErrors."""
        common = (
            ("Api-Version", "{}.{}".format(*API_VERSION)),
            ("Date", time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime())),
            ("Docker-Experimental", "false"),
            ("Ostype", "linux"),
            ("Server", f"swarmlet/{self._node.status.version} (linux)"),
        )
        match answer:
            case Response(status, body, headers):
                return Response(status, body, (*_besides(headers, common), *common))
            case Streamed(_, produce, headers):
                both = (*_besides(headers, common), *common)
                return replace(answer, produce=_guarded(produce, request), headers=both)
            case Upgraded(run):
                return replace(answer, run=_guarded(run, request))


async def answer_as(call: Call, right: Right, handler: Handler) -> Answer:
    """Answer the call here if *right* lets it be answered here, or have the leader do it.

    Handlers of Right.BOTH ask for the cluster's half with it. Raises ApiError, Unavailable.
    """
    request, node = call.request, call.node
    tries = Tries(request, node.status.index) if isinstance(handler, Once) else None
    forwarded = FORWARDED in request.headers
    match decide(right, node.status, request.peer, forwarded=forwarded):
        case Refuse(status, message):
            raise ApiError(status, message)
        case Serve(masked):
            if tries is None:
                return await _serve(handler, replace(call, masked=masked))
            control = node.control
            try:
                return await handler(replace(call, masked=masked, request=await tries.next()))
            except Unavailable as exc:
                if request.peer is not None or node.control is control:
                    raise
                # The next leader knows whether the change was made. It may be this node again.
                tries.unclear = str(exc) if isinstance(exc, Unclear) else ""
        case Forward():
            if isinstance(handler, OnAnyManager) and await node.catch_up():
                with suppress(NotFound):
                    return await handler(call)
    return await _ask_leader(call, handler, tries)


async def _serve(handler: Handler, call: Call) -> Answer:
    try:
        return await handler(call)
    except NotFound as exc:
        if not (call.masked and call.request.path.startswith(SEEN_IN_PART)):
            raise
        # The same whether it exists or not: a worker must not learn that.
        text = f"{exc}; a worker sees only the services that it runs, so ask a manager"
        raise ApiError(exc.status, text, exc.error_code) from exc


async def _ask_leader(call: Call, handler: Handler, tries: Tries | None) -> Answer:
    """Hand the call to the leader.

    While no manager can lead, reads are answered from this manager's own copy, with a warning.
    During an election they wait: the next leader knows what was confirmed.
    """
    memory = _memory(call)
    if memory is None:
        try:
            return await forward(call.request, call.node, tries=tries)
        except Unavailable:
            if (memory := _memory(call)) is None:
                raise
    view, reason = memory
    answer = await handler(replace(call, known=view))
    if isinstance(answer, Response) or (isinstance(answer, Streamed) and answer.never_waits):
        return maybe_old(answer, call.node.status.name, reason)
    return answer


def _memory(call: Call) -> tuple[View, str] | None:
    return call.node.last_known if call.request.method in ("GET", "HEAD") else None


def as_api_error(exc: Exception, request: Request) -> ApiError:
    """The refusal that *exc* is; a bug is logged here, and is one too."""
    match exc:
        case ApiError():
            return exc
        case SpecError():
            return ApiError(400, str(exc), exc.error_code)
        case ControlError() | LocalError():
            return ApiError(exc.status, str(exc), exc.error_code)
        case UnusableTemplate():
            return ApiError(400, str(exc))
        case Taken():
            return ApiError(409, str(exc))
        case NetworkFailed():
            return ApiError(500, str(exc))
        case BadReference():
            return ApiError(400, f"invalid reference format: {exc}")
        case ImageNotFound():
            return ApiError(404, str(exc), errorcodes.NO_SUCH_IMAGE)
        case ImageError():
            return ApiError(image_status(exc), str(exc))
        case NoSuchContainer():
            return ApiError(404, str(exc), "no-such-container")
        case ZygoteLost():
            return ApiError(503, str(exc))
        case NoLog():  # Compose goes on with the other containers at this status
            return ApiError(501, f"configured logging driver does not support reading: {exc}")
        case RuntimeFailure():
            return ApiError(409, str(exc))
        case OSError():
            return ApiError(500, explained(exc))
        case trio.TooSlowError():
            return ApiError(500, f"{type(exc).__name__}: {exc}")
    logger.error("request failed method=%s path=%s", request.method, request.path, exc_info=exc)
    return ApiError(500, f"{type(exc).__name__} in the daemon: a bug; its log has the details")


def _guarded[T](
    act: Callable[[T], Awaitable[None]], request: Request
) -> Callable[[T], Awaitable[None]]:
    """*act*, which runs when the head of the answer is out: its errors become ApiErrors."""

    async def guarded(argument: T) -> None:
        try:
            await act(argument)
        except BaseExceptionGroup as group:
            # Nurseries wrap: what ends the connection goes on, the rest is one error.
            ends, others = group.split(lambda e: isinstance(e, ENDS))
            if others is None:
                raise
            first = leaf_of(others)
            if not isinstance(first, Exception):
                raise
            error = as_api_error(first, request)
            if ends is not None:
                raise ends from None  # the client is gone: it gets no error
            raise error from group
        except ENDS:
            raise
        except Exception as exc:
            raise as_api_error(exc, request) from exc

    return guarded


def _besides(
    headers: tuple[tuple[str, str], ...], common: tuple[tuple[str, str], ...]
) -> list[tuple[str, str]]:
    """*headers* less those in *common*: the leader's answer has them as well."""
    names = {name.lower() for name, _ in common}
    return [(name, value) for name, value in headers if name.lower() not in names]


def _compiled(routes: Iterable[Route]) -> list[tuple[re.Pattern[str], Route]]:
    return [(compile_pattern(route.pattern), route) for route in routes]


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """`/images/{name...}/json` as a regular expression with named groups."""
    parts = re.split(r"(\{\w+(?:\.\.\.)?\})", pattern)
    expression = ""
    for part in parts:
        if part.startswith("{") and part.endswith("...}"):
            expression += f"(?P<{part[1:-4]}>.+)"
        elif part.startswith("{"):
            # `inspect` shows containers as /NAME, and programs pass that on.
            expression += f"(?P<{part[1:-1]}>/?[^/]+)"
        else:
            expression += re.escape(part)
    return re.compile(expression)


def check_version(version: tuple[int, int]) -> None:
    """Raises ApiError; (0, 0) is a path without version, which means the newest."""
    if version == (0, 0):
        return
    asked = "{}.{}".format(*version)
    if version > API_VERSION:
        newest = "{}.{}".format(*API_VERSION)
        raise ApiError(
            400,
            f"client version {asked} is too new. Maximum supported API version is {newest}",
        )
    if version < API_VERSION_MIN:
        oldest = "{}.{}".format(*API_VERSION_MIN)
        raise ApiError(
            400,
            f"client version {asked} is too old. Minimum supported API version is {oldest}, "
            "please upgrade your client to a newer version",
        )


def image_status(exc: ImageError) -> int:
    return next((status for cls, status in IMAGE_STATUS if isinstance(exc, cls)), 500)
