"""BuildKit's services Control and LLBBridge, as far as building Dockerfiles needs them."""

from __future__ import annotations

import hashlib
import json
import logging
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Container,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import aclosing, suppress
from dataclasses import field, replace
from functools import partial
from tarfile import BLOCKSIZE
from typing import TYPE_CHECKING, Any, TypeAlias

import trio

from swarmlet import VERSION
from swarmlet.build.bases import IMAGE
from swarmlet.build.buildkit.filesync import read_files, send_folder
from swarmlet.build.buildkit.frontend import (
    ARCHIVES,
    DOCKERFILE_V0,
    TO_STORE,
    Exporter,
    annotations_of,
    read_exporter,
    read_options,
)
from swarmlet.build.buildkit.protocol import control, gateway
from swarmlet.build.buildkit.sessions import UPLOADS, Client, Jobs, Sessions
from swarmlet.build.buildkit.status import Backlog, now, warn_of
from swarmlet.build.buildkit.status import Status as Steps
from swarmlet.build.errors import BuildError, DockerfileError
from swarmlet.build.lint import find_hints
from swarmlet.build.outputs import send_files
from swarmlet.build.parser import read_dockerfile
from swarmlet.build.patterns import IGNORE_FILE, dockerfile_names, ignore_files, read_patterns
from swarmlet.build.progress import Event, Noted
from swarmlet.build.request import CachePlace, read_cache_place
from swarmlet.build.subrequests import Answered, write_answer
from swarmlet.build.usage import IDS, Pruning, kinds_of
from swarmlet.grpc.connection import Call, Code, Status
from swarmlet.images.builds import Claim, no_claim
from swarmlet.images.errors import ImageError
from swarmlet.images.manifest import describe
from swarmlet.images.reference import Digest, Reference
from swarmlet.runtime.failures import explained
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier
lazy from swarmlet.build.buildkit import exports
lazy from swarmlet.images.credentials import decode_credentials_untrusted
lazy from swarmlet.images.push import push

if TYPE_CHECKING:
    from swarmlet.build.builder import Builder
    from swarmlet.build.request import BuildRequest
    from swarmlet.images.store import ImageStore

logger = logging.getLogger(__name__)

# The result of one build as a context of another: `target:` of bake, `service:` of Compose.
#
#  The client takes a result as a graph of BuildKit's operations, and hands that to the next
# build without looking into it. Ours have one operation, which names the image in the store.


INPUT = "input:"


def define(image: Digest) -> Any:
    """Return the graph that stands for an image: its source, and the end that points to it."""
    source = gateway["Op"](source={"identifier": f"{IMAGE}{image}"}).SerializeToString()
    digest = f"sha256:{hashlib.sha256(source).hexdigest()}"
    end = gateway["Op"](inputs=[{"digest": digest}]).SerializeToString()
    return gateway["Definition"](ops=[source, end], metadata={digest: gateway["OpMetadata"]()})


def with_inputs(options: Mapping[str, str], inputs: Mapping[str, Any]) -> dict[str, str]:
    """Return *options* with images in the place of the graphs that they name. Raises BuildError."""
    return {
        key: _image_of(inputs, value.removeprefix(INPUT))
        if key.startswith("context:") and value.startswith(INPUT)
        else value
        for key, value in options.items()
    }


def _image_of(inputs: Mapping[str, Any], name: str) -> str:
    ops = list(inputs[name].ops) if name in inputs else []
    link: str = gateway["Op"].FromString(ops[0]).source.identifier if len(ops) == 2 else ""
    if not link.startswith(IMAGE):
        raise BuildError(f"the context {name[:80]} is not an image that was built here")
    return link


CONTROL, BRIDGE = "/moby.buildkit.v1.Control/", "/moby.buildkit.v1.frontend.LLBBridge/"
#: The header by which the calls of a build's frontend name their build.
BUILD_ID = "buildkit-controlapi-buildid"
#: What a worker has by whose label buildx knows that caches and archives can be written.
SNAPSHOTTER = {"org.mobyproject.buildkit.worker.snapshotter": "overlayfs"}
#: The label from which buildx takes the address for `--add-host NAME:host-gateway`.
HOST_GATEWAY = "org.mobyproject.buildkit.worker.moby.host-gateway-ip"
#: Without it buildx refuses `--push --load`, and any other two outputs.
SEVERAL_OUTPUTS = "exporter.multiple"
#: What a frontend may ask of us, in BuildKit's words.
CAPABILITIES = (
    *("solve.base", "resolveimage", "return", "returnmap", "proto.refarray"),
    *("reference.output", "frontend.inputs", "gateway.evaluate"),
)
#: Builds that some call was about, but no Control.Solve yet, and those that are over.
IDLE_MAX = 100


@dataclass(slots=True)
class Solving:
    """One Control.Solve, with what its client's other calls have to do with it."""

    ref: str
    session: str = ""
    entitlements: tuple[str, ...] = ()
    caches: tuple[CachePlace, ...] = ()  # to write
    exporters: Sequence[Exporter] = ()
    claim: Claim = no_claim
    known: trio.Event = field(default_factory=trio.Event)  # Control.Solve has come
    returned: trio.Event = field(default_factory=trio.Event)
    images: dict[str, Digest] = field(default_factory=dict)
    result: str = ""  # which of them
    failure: Status | None = None
    steps: Backlog = field(default_factory=Backlog)
    notifier: Notifier = field(default_factory=Notifier)
    is_over: bool = False
    is_followed: bool = False

    @property
    def stays(self) -> bool:
        """Whether the image is to stay in the store."""
        return any(exporter.kind in TO_STORE for exporter in self.exporters)

    def tell(self, message: Any) -> None:
        self.steps.add(message)
        self.notifier.ring()

    def end(self) -> None:
        self.is_over = True
        self.known.set()  # nothing waits for it any longer
        self.notifier.ring()

    async def follow(self, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Give *send* each StatusResponse, until the build is over."""
        self.is_followed = True
        while True:
            since = self.notifier.rung
            while self.steps:
                await send(self.steps.take())
            if self.is_over:
                return
            await self.notifier.wait_beyond(since)


#: Is told the id and the names of each image that stays in the store.
Built: TypeAlias = Callable[[str, Iterable[Reference]], None]
Tar: TypeAlias = AsyncGenerator[bytes]


class Control:
    """One a daemon."""

    def __init__(self, builder: Builder, images: ImageStore) -> None:
        self.sessions = Sessions()
        self.jobs = Jobs()
        self._builder = builder
        self._images = images
        self._solvings: dict[str, Solving] = {}
        self._calls: dict[str, Callable[[Call], Awaitable[None]]] = {
            f"{CONTROL}Status": self._status,
            f"{CONTROL}ListWorkers": self._list_workers,
            f"{CONTROL}Info": self._info,
            f"{CONTROL}DiskUsage": self._disk_usage,
            f"{CONTROL}Prune": self._prune,
            f"{CONTROL}Session": self.sessions.keep_in,
            f"{BRIDGE}Evaluate": self._evaluate,
            f"{BRIDGE}Ping": self._ping,
            f"{BRIDGE}Solve": self._build,
            f"{BRIDGE}Return": self._return,
        }

    async def handle(self, built: Built, call: Call) -> None:
        """Answer one call of a client's. Raises Status."""
        is_solve = call.path == f"{CONTROL}Solve"
        answer = partial(self._solve, built) if is_solve else self._calls.get(call.path)
        if answer is None:
            raise Status(Code.UNIMPLEMENTED, f"{call.path} is not supported")
        try:
            await answer(call)
        except (ImageError, OSError) as error:  # such as a full disk, which is not a bug
            text = explained(error) if isinstance(error, OSError) else str(error)
            raise Status(Code.UNKNOWN, text) from error

    # About this builder.

    async def _list_workers(self, call: Call) -> None:
        here = self._images.platform
        platform = control["Platform"](
            Architecture=here.architecture, OS=here.os, Variant=here.variant
        )
        labels = SNAPSHOTTER | {HOST_GATEWAY: self._builder.host_gateway}
        worker = control["WorkerRecord"](ID="swarmlet", Labels=labels, platforms=[platform])
        await _reply(call, control["ListWorkersResponse"](record=[worker]))

    async def _info(self, call: Call) -> None:
        version = control["BuildkitVersion"](package="swarmlet", version=f"v{VERSION}")
        await _reply(call, control["InfoResponse"](buildkitVersion=version))

    async def _ping(self, call: Call) -> None:
        capabilities = [gateway["APICap"](ID=name, Enabled=True) for name in CAPABILITIES]
        several = [gateway["APICap"](ID=SEVERAL_OUTPUTS, Enabled=True)]
        await _reply(call, gateway["PongResponse"](FrontendAPICaps=capabilities, LLBCaps=several))

    async def _disk_usage(self, call: Call) -> None:
        found = await self._builder.usage()
        records = [_usage(usage.kind, usage.size, usage.description) for usage in found]
        await _reply(call, control["DiskUsageResponse"](record=records))

    async def _prune(self, call: Call) -> None:
        request = control["PruneRequest"].FromString(await _message(call))
        # One of its filters must be met, and each is a list of conditions.
        kinds = [kinds_of(text.split(",")) for text in request.filter or [""]]
        asked = Pruning(
            kinds=frozenset().union(*kinds),
            older_than=request.keepDuration / 1_000_000_000,
            reserved_bytes=request.reservedSpace,
            used_bytes_max=request.maxUsedSpace,
            free_bytes_min=request.minFreeSpace,
        )
        for kind, freed in sorted((await self._builder.prune(asked)).items()):
            if freed:
                await _reply(call, _usage(kind, freed))

    # One build.

    def _solving(self, ref: str) -> Solving:
        """A client makes its calls about a build at once, in any order."""
        if ref not in self._solvings:
            # What only came after its build is over has no end of its own.
            idle = [k for k, one in self._solvings.items() if one.is_over or not one.known.is_set()]
            for key in idle[:-IDLE_MAX]:
                self._solvings.pop(key).end()
            self._solvings[ref] = Solving(ref)
        return self._solvings[ref]

    async def _solve(self, built: Built, call: Call) -> None:
        request = control["SolveRequest"].FromString(await _message(call))
        if self._solving(request.Ref).is_over:  # an earlier build of that name
            del self._solvings[request.Ref]
        solving = self._solving(request.Ref)
        solving.session, solving.entitlements = request.Session, tuple(request.Entitlements)
        try:
            if request.HasField("Definition") and not request.Frontend:
                raise Status(Code.UNIMPLEMENTED, "only Dockerfiles are built, no graphs of LLB")
            solving.caches = tuple(_read_cache(one) for one in request.Cache.Exports)
            asked = [(one.Type, one.Attrs) for one in request.Exporters]
            asked = asked or [(request.Exporter, request.ExporterAttrs)]
            solving.exporters = [read_exporter(at, *one) for at, one in enumerate(asked)]
        except Status as refusal:
            # It stays in the table: the client shows nothing before its other calls are answered.
            solving.failure = refusal
            solving.end()
            raise
        try:
            async with self._images.results.claiming(stays=solving.stays) as solving.claim:
                solving.known.set()
                if request.Frontend:
                    options = dict(request.FrontendAttrs)
                    solving.result = await self._build_image(solving, request.Frontend, options)
                else:
                    await solving.returned.wait()
                if solving.failure is not None:
                    raise solving.failure
                answer = await self._deliver(solving, built)
            await _reply(call, answer)
        except Answered as found:
            said = {key: text.decode() for key, text in write_answer(found.answer).items()}
            await _reply(call, control["SolveResponse"](ExporterResponse=said))
        finally:
            solving.end()
            if solving.is_followed:
                self._solvings.pop(solving.ref, None)
            else:  # a late Control.Status must find it over, or its client fails the build
                solving.steps.clear()

    async def solve(
        self, solving: Solving, request: BuildRequest, tar: Tar | None, built: Built
    ) -> str:
        """The same for `POST /build`. Return the image's id; "" if it has only gone to the client.

        Without a *tar* or a remote the files are the session's.

        Raises:
            BuildError, ImageError.
        """
        try:
            async with self._images.results.claiming(stays=solving.stays) as solving.claim:
                solving.result = await self._build_from(solving, request, tar)
                answer = await self._deliver(solving, built)
        except Status as status:
            raise BuildError(str(status)) from status
        return answer.ExporterResponse["containerimage.config.digest"] if solving.stays else ""

    async def _deliver(self, solving: Solving, built: Built) -> Any:
        """Bring the result to all outputs; return the SolveResponse."""
        answer = await self._finish(solving, built)
        for exporter in solving.exporters if solving.result in solving.images else ():
            answer.ExporterResponse.update(await self._export(solving, exporter))
        return answer

    async def _export(self, solving: Solving, exporter: Exporter) -> dict[str, str]:
        """Send the result where *exporter* wants it; return what the client is told of that."""
        if exporter.kind in TO_STORE:
            pushed = [await self._push(solving, name) for name in exporter.names if exporter.pushes]
            return {"containerimage.digest": pushed[-1]} if pushed else {}

        client, image = await self.sessions.find(solving.session), solving.images[solving.result]
        if exporter.is_layout:
            return await exports.export_layout(client, self._images, image)
        target = exports.Target(client.connection, exporter.number)
        if exporter.kind in ARCHIVES:
            archive = self._images.save([image], whole=exporter.kind == "oci", names=exporter.names)
            await exports.export_archive(target, archive)
            return {}
        with self._builder.lend_folder() as place:
            write = partial(send_files, self._images, image, place)
            if exporter.kind == "tar":
                await exports.export_tar(target, write)
            else:
                await exports.export_folder(target, write, place.parent)
        return {}

    async def _push(self, solving: Solving, name: Reference) -> Digest:
        """Send the result to the registry of *name*, and return its digest there.

        Older versions of buildx then push it once more by itself, which finds everything there.
        """
        client, steps = await self.sessions.find(solving.session), Steps(f"{solving.ref} {name}")
        credentials = decode_credentials_untrusted(await client.find_login(name.registry))
        solving.tell(steps.take(Noted(f"pushing {name}")))
        source = solving.images[solving.result]
        try:
            done = await push(self._images, name, credentials=credentials, source=source)
        except ImageError as error:
            raise Status(Code.UNKNOWN, f"failed to push {name}: {error}") from error
        solving.tell(steps.take(Noted(f"pushed {name}@{done.digest}")))
        return done.digest

    async def _finish(self, solving: Solving, built: Built) -> Any:
        """Give the image its names, if it stays here; return what the client is told."""
        digest = solving.images.get(solving.result)
        if digest is None:
            return control["SolveResponse"]()
        stored = (exporter for exporter in solving.exporters if exporter.kind in TO_STORE)
        tags = dict.fromkeys(name for exporter in stored for name in exporter.names)
        for name in tags:
            await self._images.tag(digest, str(name))
        names = dict.fromkeys(name for exporter in solving.exporters for name in exporter.names)
        id_ = self._images.find(digest).id
        if solving.stays:
            built(id_, tags)
        response: dict[str, str] = {
            # Of an image in the store Docker says the id here. Compose notes it on its containers,
            # and makes them again at the next `up` if that is not the image's id.
            "containerimage.digest": id_ if solving.stays else digest,
            "containerimage.config.digest": id_,
        }
        if solving.exporters and all(one.kind in ("local", "tar") for one in solving.exporters):
            response = {}  # no image: buildx -q would print its id, also into `--output -`
        if names:
            response["image.name"] = ",".join(map(str, names))
        if solving.caches and (written := (await self.sessions.find(solving.session)).written):
            response["cache.manifest"] = json.dumps(describe(written))
        return control["SolveResponse"](ExporterResponse=response)

    async def _build(self, call: Call) -> None:
        request = gateway["SolveRequest"].FromString(await _message(call))
        solving = self._solving(call.metadata.get(BUILD_ID, ""))
        await solving.known.wait()
        if solving.is_over:
            raise solving.failure or Status(Code.UNKNOWN, "this build is over")
        try:
            options = with_inputs(request.FrontendOpt, request.FrontendInputs)
            id_ = await self._build_image(solving, request.Frontend, options)
            graph = define(solving.images[id_])
            result = gateway["Result"](ref=gateway["Ref"](id=id_, graph=graph))
        except Answered as found:
            result = gateway["Result"](metadata=write_answer(found.answer))
        except BuildError as error:
            raise Status(Code.UNKNOWN, str(error)) from error
        await _reply(call, gateway["SolveResponse"](result=result))

    async def _evaluate(self, call: Call) -> None:
        """BuildKit builds a result only when it is needed; ours is there already."""
        await _reply(call, gateway["SolveResponse"]())

    async def _return(self, call: Call) -> None:
        request = gateway["ReturnRequest"].FromString(await _message(call))
        solving = self._solving(call.metadata.get(BUILD_ID, ""))
        if request.HasField("error"):
            solving.failure = Status(request.error.code, request.error.message)
        else:
            refs = [one.id for one in request.result.refs.refs.values()]
            solving.result = request.result.ref.id or request.result.refDeprecated
            solving.result = solving.result or next(iter(refs), "")
        solving.returned.set()
        await _reply(call, gateway["SolveResponse"]())

    async def _build_image(self, solving: Solving, frontend: str, options: dict[str, str]) -> str:
        if frontend != DOCKERFILE_V0:
            raise Status(Code.UNIMPLEMENTED, "only Dockerfiles are built, with dockerfile.v0")
        client = await self.sessions.find(solving.session)
        try:
            request, remote = read_options(options, self._images.platform), options.get("context")
            if remote and "dockerfilekey" in options:  # `docker build -f - ADDRESS`
                own, _ = await _read_dockerfile(client, request.dockerfile)
                request = replace(request, text=own)
            if remote and remote.startswith(UPLOADS):
                return await self._build_from(solving, request, client.upload(remote))
            return await self._build_from(solving, replace(request, remote=remote or ""), None)
        except Answered:
            raise
        except (BuildError, ImageError, ValueError) as error:
            text = str(error)
            if isinstance(error, DockerfileError) and error.excerpt:
                text = "\n".join((text, f"{error.file}:", *error.excerpt))
            raise Status(Code.UNKNOWN, text) from error

    async def _build_from(self, solving: Solving, request: BuildRequest, tar: Tar | None) -> str:
        """Return the id of the result. Without a *tar* or a remote the files are the session's."""
        steps = Steps(solving.ref)

        async def tell(event: Event) -> None:
            if (message := steps.take(event)) is not None:
                solving.tell(message)

        is_named = any(one.names for one in solving.exporters if one.kind in TO_STORE)
        request = replace(
            request,
            is_kept=solving.stays and not is_named,
            claim=solving.claim,
            allowed=solving.entitlements,
            cache_to=solving.caches,
            annotations=annotations_of(solving.exporters, "manifest"),
            index_annotations=annotations_of(solving.exporters, "index"),
        )
        if tar is None and request.remote:
            tar = _no_files()
        if solving.session or tar is None:
            client = await self.sessions.find(solving.session)
            request = replace(
                request,
                ask_store=client.open_store,
                ask_folder=client.send_folder,
                ask_secret=client.find_secret,
                ask_login=client.find_login,
                ask_agent=client.lend_agent,
            )
            if tar is None:
                request, tar = await self._open_folders(solving, client, request)
        async with aclosing(tar):
            image = await self._builder.build(request, tar, tell)
        id_ = f"{solving.ref}-{len(solving.images)}"
        solving.images[id_] = image.digest
        return id_

    async def _open_folders(
        self, solving: Solving, client: Client, request: BuildRequest
    ) -> tuple[BuildRequest, Tar]:
        """Read the client's Dockerfile; return the request with it, and the context."""
        text, left_out = await _read_dockerfile(client, request.dockerfile)
        request = replace(request, text=text)
        if request.question:
            return request, _no_files()
        if left_out is None:
            found = await read_files(client.connection, "context", [IGNORE_FILE])
            left_out = found.get(IGNORE_FILE, b"")
        with suppress(BuildError):  # the build tells of it
            if hints := find_hints(read_dockerfile(text, request.file)):
                solving.tell(warn_of(hints))
        return self._open_context(client, request, read_patterns(left_out))

    def _open_context(
        self, client: Client, request: BuildRequest, besides: Sequence[str]
    ) -> tuple[BuildRequest, Tar]:
        """Have the client send what has changed in its directory since the last build."""
        if not client.folder:
            return request, send_folder(client.connection, "context", besides=besides)
        token = ""

        async def choose(listing: bytes) -> Container[int]:
            nonlocal token
            stage = partial(self._builder.contexts.stage, client.folder, listing)
            token, needed = await trio.to_thread.run_sync(stage)
            return set(needed)

        async def doubt(numbers: Container[int]) -> None:
            await trio.to_thread.run_sync(self._builder.contexts.doubt, token, numbers)

        async def ask_staged() -> str:
            await anext(context)  # the files are chosen now
            return token

        context = send_folder(
            client.connection, "context", besides=besides, choose=choose, doubt=doubt
        )
        return replace(request, ask_staged=ask_staged), context

    async def _status(self, call: Call) -> None:
        request = control["StatusRequest"].FromString(await _message(call))
        await self._solving(request.Ref).follow(call.send)


async def _read_dockerfile(client: Client, path: str) -> tuple[bytes, bytes | None]:
    """Return the client's Dockerfile, and its own .dockerignore if it has one."""
    names = dockerfile_names(path)
    beside, usual = ignore_files(path)
    files = await read_files(client.connection, "dockerfile", [*names, beside, usual])
    if (text := next((files[name] for name in names if name in files), None)) is None:
        raise BuildError(f"the Dockerfile {path} is not there")
    return text, files.get(beside)


async def _no_files() -> Tar:
    yield bytes(2 * BLOCKSIZE)  # the end of a tar


def _usage(kind: str, size: int, description: str = "") -> Any:
    return control["UsageRecord"](
        ID=IDS[kind], Size=size, CreatedAt=now(), Description=description, RecordType=kind
    )


async def _message(call: Call) -> bytes:
    return await call.receive() or b""


async def _reply(call: Call, message: Any) -> None:
    await call.send(message.SerializeToString())


def _read_cache(entry: Any) -> CachePlace:
    try:
        return read_cache_place({"type": entry.Type, **entry.Attrs}, writes=True)
    except BuildError as error:
        raise Status(Code.INVALID_ARGUMENT, str(error)) from None
