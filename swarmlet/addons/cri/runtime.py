"""RuntimeService: pods, their containers, and commands in them."""

from __future__ import annotations

import json
import logging
import os
import platform
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from swarmlet import VERSION
from swarmlet.addons.cri import convert
from swarmlet.addons.cri.convert import CONTAINER, SANDBOX
from swarmlet.addons.cri.logs import Logs
from swarmlet.addons.cri.messages import MESSAGES, Running
from swarmlet.addons.cri.pause import CHANGES, IMAGE, rootfs
from swarmlet.addons.cri.streaming import Command, Streaming, run_command
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused
from swarmlet.docker.wellknown import KIND, POD
from swarmlet.fields.errors import SpecError
from swarmlet.grpc.connection import Code, Status
from swarmlet.util.waiting import Turns, for_each

#: The longest wait for a container that is to stop, beyond the time that it was given.
STOP_SECONDS = 30.0
#: How long the end of a pod waits for its turn, before it stops the containers that hold it up.
START_SECONDS = 2.0
#: Of one pod's containers.
STOPS_AT_ONCE = 16
#: In the filter of one list: the head of a request has a limit.
IDS_MAX = 100
#: Of both streams of ExecSync; the rest is thrown away. A kubelet takes messages of 16 MiB.
OUTPUT_BYTES_MAX = (16 << 20) - 1024
#: The longest wait for a log's last lines before an exit is told. `crictl` gives a call 2 seconds.
LAST_LINES_SECONDS = 1.5
#: Of a file with a seccomp profile. Docker's default one has 20 KB.
PROFILE_BYTES_MAX = 1 << 20

#: proc_pid_oom_score_adj(5).
OOM_SCORE_MIN = -1000
#: cgroups(7): a line for each controller, which ends with whether it is enabled.
CONTROLLERS = Path("/proc/cgroups")
#: What errors call each kind.
WORDS = {SANDBOX: "pod", CONTAINER: "container"}

logger = logging.getLogger(__name__)

Handler = Callable[[Any], Awaitable[Any]]


class Runtime:
    def __init__(self, daemon: Daemon, logs: Logs, streaming: Streaming) -> None:
        self._daemon = daemon
        self._logs = logs
        self._streaming = streaming
        # Held to add to a pod or to end it: an end would miss what is being made or started.
        self._turns = Turns()
        self._making_image = trio.Lock()
        self._lowest_oom_score = find_lowest_oom_score()
        self._limits_huge_pages = _has_controller("hugetlb")
        self.handlers: dict[str, Handler] = {
            "Version": self._version,
            "Status": self._status,
            "RuntimeConfig": self._runtime_config,
            "UpdateRuntimeConfig": self._do_nothing("UpdateRuntimeConfigResponse"),
            "RunPodSandbox": self._run_pod,
            "StopPodSandbox": self._stop_pod,
            "RemovePodSandbox": self._remove_pod,
            "PodSandboxStatus": self._pod_status,
            "ListPodSandbox": self._list_pods,
            "CreateContainer": self._create,
            "StartContainer": self._start,
            "StopContainer": self._stop,
            "RemoveContainer": self._remove,
            "ListContainers": self._list_containers,
            "ContainerStatus": self._container_status,
            "UpdateContainerResources": self._update,
            "ReopenContainerLog": self._reopen_log,
            "ExecSync": self._exec_sync,
            "Exec": self._streamed("exec", "ExecResponse"),
            "Attach": self._streamed("attach", "AttachResponse"),
            "PortForward": self._streamed("portforward", "PortForwardResponse"),
            "ContainerStats": self._container_stats,
            "ListContainerStats": self._list_container_stats,
            "PodSandboxStats": self._pod_stats,
            "ListPodSandboxStats": self._list_pod_stats,
        }

    # The runtime itself.

    @staticmethod
    def _do_nothing(answer: str) -> Handler:
        async def handle(request: Any) -> Any:
            return MESSAGES[answer]()

        return handle

    async def _version(self, request: Any) -> Any:
        return MESSAGES["VersionResponse"](
            version="0.1.0",  # of the kubelet's interface, as all runtimes say
            runtime_name="swarmlet",
            runtime_version=VERSION,
            runtime_api_version="v1",
        )

    async def _status(self, request: Any) -> Any:
        await self._daemon.ask("GET", "/version")
        conditions = [{"type": kind, "status": True} for kind in ("RuntimeReady", "NetworkReady")]
        features = {"user_namespaces": True, "recursive_read_only_mounts": True}
        return MESSAGES["StatusResponse"](
            status={"conditions": conditions}, runtime_handlers=[{"features": features}]
        )

    async def _runtime_config(self, request: Any) -> Any:
        cgroupfs = 1
        return MESSAGES["RuntimeConfigResponse"](linux={"cgroup_driver": cgroupfs})

    # Pods.

    @asynccontextmanager
    async def _last_turn_at(self, pod: str) -> AsyncIterator[None]:
        """The turn to end a pod. A start that keeps it for long is ended."""
        async with AsyncExitStack() as held:
            while True:
                with trio.move_on_after(START_SECONDS):
                    await held.enter_async_context(self._turns.take(pod))
                    break
                await self._stop_containers(pod)
            yield

    async def _post(self, path: str, document: Any = None, **query: Any) -> Any:
        """Wait for the answer even if the client gives up: the daemon goes on all the same."""
        await trio.lowlevel.checkpoint_if_cancelled()
        with trio.CancelScope(shield=True):
            return await self._daemon.ask("POST", path, document, **query)

    async def _run_pod(self, request: Any) -> Any:
        if request.runtime_handler:
            text = f"runtime handler {request.runtime_handler!r} is not known; leave it out"
            raise Status(Code.INVALID_ARGUMENT, text)
        name, document = convert.write_sandbox(request.config)
        self._fit(document["HostConfig"])
        if folder := request.config.log_directory:
            os.makedirs(folder, mode=0o755, exist_ok=True)
        try:
            made = await self._post("/containers/create", document, name=name)
        except Refused as exc:
            if exc.status != 404:
                raise
            async with self._making_image:
                await self._make_pause_image()
            made = await self._post("/containers/create", document, name=name)
        try:
            await self._daemon.ask("POST", f"/containers/{made['Id']}/start")
        except BaseException:
            with trio.CancelScope(shield=True):
                await self._remove_one(made["Id"])
            raise
        return MESSAGES["RunPodSandboxResponse"](pod_sandbox_id=made["Id"])

    async def _make_pause_image(self) -> None:
        with suppress_missing():
            await self._daemon.ask("GET", f"/images/{IMAGE}/json")
            return  # it was made for another pod meanwhile
        repository, _, tag = IMAGE.partition(":")
        await self._daemon.send(
            "/images/create",
            rootfs(platform.machine()),
            fromSrc="-",
            repo=repository,
            tag=tag,
            changes=CHANGES,
        )

    async def _stop_pod(self, request: Any) -> Any:
        pod = await self._find(request.pod_sandbox_id, SANDBOX)
        async with self._last_turn_at(pod or request.pod_sandbox_id):
            # Its containers outlive a pod that was removed by hand.
            await self._stop_containers(pod or request.pod_sandbox_id)
            if pod:
                await self._stop_one(pod, 0)
        return MESSAGES["StopPodSandboxResponse"]()

    async def _stop_containers(self, pod: str) -> None:
        rows = await self._rows(CONTAINER, pod=pod)
        # One that is being started is still "created".
        alive = [row["Id"] for row in rows if convert.state_of(row["State"]) != Running.EXITED]
        # By force, as the interface says: they have had their time with StopContainer.
        await for_each(alive, lambda id_: self._stop_one(id_, 0), at_once=STOPS_AT_ONCE)

    async def _remove_pod(self, request: Any) -> Any:
        pod = await self._find(request.pod_sandbox_id, SANDBOX)
        async with self._last_turn_at(pod or request.pod_sandbox_id):
            for row in await self._rows(CONTAINER, pod=pod or request.pod_sandbox_id):
                await self._remove_one(row["Id"])
            if pod:
                await self._remove_one(pod)
        return MESSAGES["RemovePodSandboxResponse"]()

    async def _pod_status(self, request: Any) -> Any:
        now = time.time_ns()  # what changes from now on is not missed by who follows events
        found = await self._inspect(request.pod_sandbox_id, SANDBOX)
        pod, containers = await self._state_of_pod(found["Id"])
        if pod is None:
            raise _missing("pod", request.pod_sandbox_id)
        return MESSAGES["PodSandboxStatusResponse"](
            status=pod, containers_statuses=containers, timestamp=now, info=_info(request, found)
        )

    async def _list_pods(self, request: Any) -> Any:
        wanted = request.filter
        items = [convert.read_sandbox(row) for row in await self._rows(SANDBOX)]
        items = [item for item in items if _matches(item, wanted)]
        return MESSAGES["ListPodSandboxResponse"](items=items)

    # Containers.

    async def _create(self, request: Any) -> Any:
        pod = (await self._inspect(request.pod_sandbox_id, SANDBOX))["Id"]
        config, sandbox = request.config, request.sandbox_config
        await self._name_user(config)
        file = convert.seccomp_file(config)
        seccomp = "" if file is None else await trio.to_thread.run_sync(_read_profile, file)
        name, document = convert.write_container(pod, config, sandbox, seccomp)
        self._fit(document["HostConfig"])
        async with self._turns.take(pod):
            await self._find_running(pod, SANDBOX)
            made = await self._post("/containers/create", document, name=name, strict=1)
        return MESSAGES["CreateContainerResponse"](container_id=made["Id"])

    async def _name_user(self, config: Any) -> None:
        """Give a group without a user the image's user: the daemon would take root."""
        security = config.linux.security_context
        has_user = security.run_as_username or security.HasField("run_as_user")
        if security.HasField("run_as_group") and not has_user:
            image = await self._daemon.ask("GET", f"/images/{config.image.image}/json")
            security.run_as_username = (image["Config"].get("User") or "").partition(":")[0]

    async def _start(self, request: Any) -> Any:
        found = await self._inspect(request.container_id, CONTAINER)
        async with self._turns.take(found["Config"]["Labels"][POD]):
            await self._start_one(found["Id"])
        return MESSAGES["StartContainerResponse"]()

    async def _start_one(self, id_: str) -> None:
        found = await self._inspect(id_, CONTAINER)
        state = convert.state_of(found["State"]["Status"], found["State"]["Error"])
        if state != Running.CREATED:
            # The daemon would run it again; in Kubernetes each attempt is a container of its own.
            how = "is running" if state == Running.RUNNING else "has exited"
            text = f"container {found['Id']} {how}, and starts only once; create another"
            raise Status(Code.FAILED_PRECONDITION, text)
        try:
            await self._post(f"/containers/{id_}/start")
        finally:  # it may also run if the daemon has not answered
            self._logs.follow(id_, convert.log_path(found["Config"]["Labels"]))

    async def _stop(self, request: Any) -> Any:
        if id_ := await self._find(request.container_id, CONTAINER):
            await self._stop_one(id_, request.timeout)
        return MESSAGES["StopContainerResponse"]()

    async def _stop_one(self, id_: str, seconds: int) -> None:
        with suppress_missing():
            await self._daemon.ask(
                "POST", f"/containers/{id_}/stop", t=seconds, seconds=seconds + STOP_SECONDS
            )

    async def _remove(self, request: Any) -> Any:
        if id_ := await self._find(request.container_id, CONTAINER):
            await self._remove_one(id_)
        return MESSAGES["RemoveContainerResponse"]()

    async def _remove_one(self, id_: str) -> None:
        await self._stop_one(id_, 0)
        await self._logs.finish(id_)
        with suppress_missing():
            await self._daemon.ask("DELETE", f"/containers/{id_}", force=True, v=True)

    async def _list_containers(self, request: Any) -> Any:
        wanted = request.filter
        found = [await self._read_container(row) for row in await self._rows(CONTAINER)]
        found = [one for one in found if _matches(one, wanted)]
        return MESSAGES["ListContainersResponse"](containers=found)

    async def _read_container(self, row: Mapping[str, Any]) -> Any:
        if row["State"] != "created":
            return convert.read_container(row)
        try:
            found = await self._inspect(row["Id"], CONTAINER)
        except Status:  # removed a moment ago
            return convert.read_container(row)
        return convert.read_container(row, found["State"]["Error"])

    async def _container_status(self, request: Any) -> Any:
        found = await self._inspect(request.container_id, CONTAINER)
        return MESSAGES["ContainerStatusResponse"](
            status=await self._read_status(found), info=_info(request, found)
        )

    async def _read_status(self, found: Mapping[str, Any]) -> Any:
        state = convert.state_of(found["State"]["Status"])
        if state != Running.CREATED:
            self._logs.catch_up(found["Id"])
        if state == Running.EXITED:
            # Clients stop reading the log when they learn of the exit.
            await self._logs.finish(found["Id"], LAST_LINES_SECONDS)
        image: dict[str, Any] = {}
        with suppress_missing():  # it may have been removed by force
            image = await self._daemon.ask("GET", f"/images/{found['Image']}/json")
        return convert.read_container_status(found, image)

    async def _update(self, request: Any) -> Any:
        id_ = (await self._inspect(request.container_id, CONTAINER))["Id"]
        limits = convert.write_resources(request.linux)
        limits.pop("OomScoreAdj", None)  # is set at the start
        await self._daemon.ask("POST", f"/containers/{id_}/update", limits)
        return MESSAGES["UpdateContainerResourcesResponse"]()

    async def _reopen_log(self, request: Any) -> Any:
        self._logs.reopen(await self._find_running(request.container_id, CONTAINER))
        return MESSAGES["ReopenContainerLogResponse"]()

    # Commands.

    async def _exec_sync(self, request: Any) -> Any:
        output = {1: bytearray(), 2: bytearray()}

        async def take(stream: int, data: bytes) -> None:
            room = OUTPUT_BYTES_MAX - sum(map(len, output.values()))
            output[stream] += data[: max(0, room)]

        id_ = await self._find_running(request.container_id, CONTAINER)
        command = Command(id_, tuple(request.cmd))
        with trio.move_on_after(request.timeout if request.timeout > 0 else float("inf")):
            code = await run_command(self._daemon, command, take)
            return MESSAGES["ExecSyncResponse"](
                stdout=bytes(output[1]), stderr=bytes(output[2]), exit_code=code
            )
        text = f"the command did not end within {request.timeout} seconds, and was killed"
        raise Status(Code.DEADLINE_EXCEEDED, text)

    def _streamed(self, kind: str, answer: str) -> Handler:
        async def handle(request: Any) -> Any:
            id_ = request.pod_sandbox_id if kind == "portforward" else request.container_id
            id_ = await self._find_running(id_, SANDBOX if kind == "portforward" else CONTAINER)
            return MESSAGES[answer](url=self._streaming.offer(kind, id_, request))

        return handle

    # What they use.

    async def _container_stats(self, request: Any) -> Any:
        id_ = await self._find(request.container_id, CONTAINER)
        rows = await self._sized_rows([id_] if id_ else [])
        if not rows:
            raise _missing("container", request.container_id)
        return MESSAGES["ContainerStatsResponse"](stats=(await self._read_stats(rows))[0])

    async def _list_container_stats(self, request: Any) -> Any:
        rows = await self._running_rows(
            lambda row: _matches(convert.read_container(row), request.filter)
        )
        return MESSAGES["ListContainerStatsResponse"](stats=await self._read_stats(rows))

    async def _read_stats(self, rows: list[dict[str, Any]]) -> list[Any]:
        info = await self._daemon.ask("GET", "/info")
        return [
            convert.read_stats(row, await self._ask_stats(row), info, time.time_ns())
            for row in rows
        ]

    async def _ask_stats(self, row: Mapping[str, Any]) -> dict[str, Any]:
        query: dict[str, Any] = {"stream": False, "one-shot": True}
        path = f"/containers/{row['Id']}/stats"
        stats: dict[str, Any] = {"cpu_stats": {}, "memory_stats": {}, "pids_stats": {}}
        with suppress_missing():  # removed since it was listed: it uses nothing
            stats = await self._daemon.ask("GET", path, **query)
        return stats

    async def _pod_stats(self, request: Any) -> Any:
        id_ = await self._find(request.pod_sandbox_id, SANDBOX)
        for row in await self._rows(SANDBOX):
            if row["Id"] == id_:
                (stats,) = await self._stats_of_pods([row])
                return MESSAGES["PodSandboxStatsResponse"](stats=stats)
        raise _missing("pod", request.pod_sandbox_id)

    async def _list_pod_stats(self, request: Any) -> Any:
        rows = [
            row
            for row in await self._rows(SANDBOX)
            if row["State"] == "running" and _matches(convert.read_sandbox(row), request.filter)
        ]
        return MESSAGES["ListPodSandboxStatsResponse"](stats=await self._stats_of_pods(rows))

    async def _stats_of_pods(self, pods: list[dict[str, Any]]) -> list[Any]:
        ids = {pod["Id"] for pod in pods}
        running = await self._running_rows(lambda row: row["Labels"][POD] in ids)
        info = await self._daemon.ask("GET", "/info")
        return [await self._stats_of_pod(pod, running, info) for pod in pods]

    async def _stats_of_pod(
        self, row: Mapping[str, Any], running: list[dict[str, Any]], info: Mapping[str, Any]
    ) -> Any:
        of_pod = [one for one in running if one["Labels"][POD] == row["Id"]]
        own, *stats = [await self._ask_stats(one) for one in (row, *of_pod)]
        now = time.time_ns()
        containers = [
            convert.read_stats(one, its, info, now) for one, its in zip(of_pod, stats, strict=True)
        ]
        return convert.read_pod_stats(row, containers, [own, *stats], now)

    # The daemon's containers.

    def _fit(self, host: dict[str, Any]) -> None:
        """Take from a HostConfig what would keep the container from starting here."""
        lowest = self._lowest_oom_score
        if host["UsernsMode"]:  # it sets its score itself, without the host's CAP_SYS_RESOURCE
            lowest = max(lowest, 0)
        host["OomScoreAdj"] = max(host.get("OomScoreAdj", 0), lowest)
        if not self._limits_huge_pages:
            host.pop("HugePages", None)

    async def _rows(self, kind: str, *, pod: str = "") -> list[dict[str, Any]]:
        labels = [f"{KIND}={kind}", *([f"{POD}={pod}"] if pod else [])]
        rows: list[dict[str, Any]] = await self._daemon.ask(
            "GET", "/containers/json", all=True, filters={"label": labels}
        )
        return [row for row in rows if convert.is_whole(row["Labels"])]

    async def _running_rows(self, is_wanted: Callable[[Any], bool]) -> list[dict[str, Any]]:
        """With their sizes, for which the daemon walks through the files of each."""
        running = [row for row in await self._rows(CONTAINER) if row["State"] == "running"]
        return await self._sized_rows([row["Id"] for row in running if is_wanted(row)])

    async def _sized_rows(self, ids: list[str]) -> list[dict[str, Any]]:
        rows = []
        for at in range(0, len(ids), IDS_MAX):
            filters = {"id": ids[at : at + IDS_MAX]}
            rows += await self._daemon.ask(
                "GET", "/containers/json", all=True, size=True, filters=filters
            )
        return rows

    async def _inspect(self, id_: str, kind: str) -> dict[str, Any]:
        """Raises Status if it is not there, or not one of ours."""
        word = WORDS[kind]
        if not id_:
            raise Status(Code.INVALID_ARGUMENT, f"the id of the {word} is missing")
        try:
            found: dict[str, Any] = await self._daemon.ask("GET", f"/containers/{id_}/json")
        except Refused as exc:
            if exc.status != 404:
                raise
            raise _missing(word, id_) from None
        labels = found["Config"].get("Labels") or {}
        if labels.get(KIND) != kind or not convert.is_whole(labels):
            raise _missing(word, id_)
        return found

    async def _find_running(self, id_: str, kind: str) -> str:
        """Return the whole id. Raises Status."""
        found = await self._inspect(id_, kind)
        if convert.state_of(found["State"]["Status"]) != Running.RUNNING:
            raise Status(Code.FAILED_PRECONDITION, f"{WORDS[kind]} {id_} is not running")
        return str(found["Id"])

    async def _find(self, id_: str, kind: str) -> str | None:
        """Return the whole id; None if it is not there, or not one of ours."""
        try:
            return str((await self._inspect(id_, kind))["Id"])
        except Status as exc:
            if exc.code != Code.NOT_FOUND:
                raise
            return None

    async def events(self) -> AsyncGenerator[Any]:
        """Yield ContainerEventResponse for each start, end and removal, for ever."""
        kinds = {"create": 0, "start": 1, "die": 2, "destroy": 3}
        async for event in self._daemon.lines("/events", filters={"type": ["container"]}):
            id_, labels = event["Actor"]["ID"], event["Actor"]["Attributes"]
            if event["Action"] in kinds and KIND in labels:
                pod, containers = await self._state_of_pod(labels.get(POD, id_))
                yield MESSAGES["ContainerEventResponse"](
                    container_id=id_,
                    container_event_type=kinds[event["Action"]],
                    created_at=event["timeNano"],
                    pod_sandbox_status=pod,
                    containers_statuses=containers,
                )

    async def _state_of_pod(self, id_: str) -> tuple[Any, list[Any]]:
        """PodSandboxStatus, None if it has gone, and the ContainerStatus of each container."""
        found = []
        for one, kind in (
            (id_, SANDBOX),
            *((row["Id"], CONTAINER) for row in await self._rows(CONTAINER, pod=id_)),
        ):
            try:
                found.append(await self._inspect(one, kind))
            except Status:
                continue  # removed a moment ago
        pods = [one for one in found if one["Id"] == id_]
        statuses = [await self._read_status(one) for one in found if one["Id"] != id_]
        return convert.read_sandbox_status(pods[0]) if pods else None, statuses


def find_lowest_oom_score() -> int:
    """Return what containers may have here: without CAP_SYS_RESOURCE nobody can lower it.

    A kubelet wants it for pods that have all that they ask for; they run without as well.
    """
    file = Path("/proc/self/oom_score_adj")
    own = file.read_text()
    try:
        file.write_text(str(OOM_SCORE_MIN))
        file.write_text(own)
    except PermissionError:
        logger.warning(
            "no CAP_SYS_RESOURCE: pods have an oom_score_adj of at least %s", own.strip()
        )
        return int(own)
    return OOM_SCORE_MIN


def _has_controller(name: str) -> bool:
    with suppress(FileNotFoundError):
        rows = map(str.split, CONTROLLERS.read_text().splitlines())
        return any(row[0] == name and row[-1] == "1" for row in rows)
    return False


def _read_profile(path: str) -> str:
    """Return the JSON of a seccomp profile: the daemon takes no path. Raises SpecError."""
    try:
        with open(path, "rb") as file:
            return json.dumps(json.loads(file.read(PROFILE_BYTES_MAX)))
    except OSError as exc:
        reason = f"cannot be read: {exc.strerror}"
    except ValueError as exc:
        reason = f"is not JSON of at most {PROFILE_BYTES_MAX} bytes: {exc}"
    raise SpecError("seccomp.localhost_ref", f"{path} {reason}")


def _info(request: Any, found: Mapping[str, Any]) -> dict[str, str]:
    """Tools look for a container's process at `.info.pid` of `crictl inspect`."""
    return {"info": json.dumps({"pid": found["State"]["Pid"]})} if request.verbose else {}


def _missing(word: str, id_: str) -> Status:
    return Status(Code.NOT_FOUND, f"there is no {word} {id_[:80]}")


class suppress_missing(suppress):  # noqa: N801 (as contextlib's)
    """Go on when the daemon says that a container is not there."""

    def __exit__(self, kind: Any, exc: Any, trace: Any) -> bool:
        return isinstance(exc, Refused) and exc.status == 404


def _matches(found: Any, wanted: Any) -> bool:
    """Whether a pod or a container passes a filter of the client."""
    names = {field.name for field, _ in wanted.ListFields()}
    if "id" in names and not found.id.startswith(wanted.id):
        return False
    if "state" in names and found.state != wanted.state.state:
        return False
    if "pod_sandbox_id" in names and not found.pod_sandbox_id.startswith(wanted.pod_sandbox_id):
        return False
    labels = dict(found.labels)
    return all(labels.get(key) == value for key, value in wanted.label_selector.items())
