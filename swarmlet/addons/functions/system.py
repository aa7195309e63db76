"""The gateway's /system endpoints: functions, secrets and logs, by way of the daemon's API."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Mapping
from functools import partial
from typing import Any
from urllib.parse import unquote

from swarmlet.addons.functions.errors import CallFailed
from swarmlet.addons.functions.invoker import Calls
from swarmlet.addons.functions.scaling import REPLICAS_MAX, USED, Scaling, Used
from swarmlet.addons.functions.spec import (
    NAMESPACE,
    OPENFAAS,
    OWNER,
    check_namespace,
    read_function,
    replicas_of,
    secrets_for_functions,
    write_function,
)
from swarmlet.client.asyncclient import Daemon
from swarmlet.docker.multiplexing import FrameReader, split_details
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Request,
    Response,
    Send,
    Streamed,
    json_response,
)
from swarmlet.model.routes import FUNCTION

TASK_ID = "com.docker.swarm.task.id"


class Administration:
    def __init__(self, daemon: Daemon, calls: Calls) -> None:
        self._daemon = daemon
        self._calls = calls

    async def respond(self, request: Request, path: str) -> Answer:
        """Raises ApiError, SpecError, CallFailed, ClientError."""
        kind, _, name = path.partition("/")
        name = unquote(name)
        check_namespace(request.query.text("namespace"))
        match request.method, kind:
            case "GET", "functions":
                return await self._list()
            case "POST" | "PUT", "functions":
                return await self._deploy(request)
            case "DELETE", "functions":
                fields = Fields(await request.body.json())
                check_namespace(fields.text("namespace"))
                return await self._remove(fields.text("functionName"))
            case "GET", "function":
                return json_response(await self._describe(name))
            case "POST", "scale-function":
                return await self._scale(name, Fields(await request.body.json()))
            case "GET", "logs":
                return await self._logs(request)
            case _, "secrets":
                return await self._secrets(request)
        raise ApiError(404, f"page not found: {request.method} {request.path[:100]}")

    async def _list(self) -> Answer:
        services = await self._daemon.ask(
            "GET", "/services", filters={"label": [FUNCTION]}, status=True
        )
        return json_response([self._write(service) for service in services])

    def _write(self, service: Mapping[str, Any], available: int | None = None) -> dict[str, Any]:
        known = self._calls.functions.get(service["Spec"]["Name"])
        return write_function(service, known.invocations if known is not None else 0, available)

    async def _describe(self, name: str) -> dict[str, Any]:
        function = self._calls.function(name)
        await self._calls.look(function)
        return self._write(function.service, await self._calls.running(function))

    async def _deploy(self, request: Request) -> Answer:
        """POST makes a function or, as `faas-cli` expects, replaces it; PUT only replaces it."""
        document, is_update = await request.body.json(), request.method == "PUT"
        asks = request.query.flag("queryRegistry", default=True)  # ours, for a module's file
        secrets = await self._secret_ids()
        networks = {row["Name"]: row["Id"] for row in await self._daemon.ask("GET", "/networks")}
        wanted = read_function(document, secrets, networks, self._calls.seconds)
        name = wanted["Name"]
        current = await self._calls.find_service(name)
        if not current:
            if is_update:
                raise CallFailed(404, f"there is no function {name}; deploy it first")
            await self._daemon.ask("POST", "/services/create", wanted, queryRegistry=asks)
            return Response(202)
        await self._calls.update(current, partial(_with_size, wanted), queryRegistry=asks)
        return Response(200 if is_update else 202)

    async def _secret_ids(self) -> dict[str, str]:
        """The secrets that are meant for functions, by name. The gateway knows no others."""
        if not (secrets := await self._daemon.ask("GET", "/secrets")):
            return {}
        functions = await self._daemon.ask("GET", "/services", filters={"label": [FUNCTION]})
        return secrets_for_functions(secrets, functions)

    async def _remove(self, name: str) -> Answer:
        function = self._calls.function(name)
        await self._calls.look(function)
        await self._daemon.ask("DELETE", f"/services/{function.service['ID']}")
        self._calls.functions.pop(name, None)
        return Response(202)

    async def _scale(self, name: str, fields: Fields) -> Answer:
        replicas = fields.integer("replicas", least=0)
        if replicas > REPLICAS_MAX:
            raise ApiError(400, f"replicas: {replicas} is more than {REPLICAS_MAX}")
        function = self._calls.function(name)
        await self._calls.look(function)

        def by_hand() -> int:
            function.used = Used(replicas, now := time.time(), now)
            return replicas

        await self._calls.scale(function, by_hand)
        return Response(202)

    # Secrets.

    async def _secrets(self, request: Request) -> Answer:
        if request.method == "GET":
            names = sorted(await self._secret_ids())
            return json_response([{"name": name, "namespace": NAMESPACE} for name in names])
        fields = Fields(await request.body.json())
        name = fields.text("name")
        check_namespace(fields.text("namespace"))
        match request.method:
            case "POST":
                raw = fields.text("rawValue")
                data = raw or base64.b64encode(fields.text("value").encode()).decode()
                spec = {"Name": name, "Data": data, "Labels": {OWNER: OPENFAAS}}
                await self._daemon.ask("POST", "/secrets/create", spec)
                return Response(201)
            case "DELETE":
                known = await self._secret_ids()
                if name not in known:
                    raise CallFailed(404, f"there is no secret {name[:60]!r}")
                await self._daemon.ask("DELETE", f"/secrets/{known[name]}")
                return Response(202)  # faas-cli takes no other
        raise ApiError(
            405, "a secret cannot be changed; create one with another name, and deploy with that"
        )

    # Logs.

    async def _logs(self, request: Request) -> Answer:
        """A JSON object for each line."""
        query = request.query
        name, instance = query.text("name"), query.text("instance")
        await self._calls.look(self._calls.function(name))
        tail = query.number("tail", 0)
        options: dict[str, Any] = {
            "stdout": True,
            "stderr": True,
            "timestamps": True,
            "details": True,
            "follow": query.text("follow").lower() in ("1", "t", "true"),
            "tail": tail if tail > 0 else "all",
            "since": query.text("since") or None,
        }
        opened = self._daemon.stream("GET", f"/services/{name}/logs", **options)
        upstream = await opened.__aenter__()

        async def produce(send: Send) -> None:
            reader = FrameReader()
            while piece := await upstream.receive():
                lines = [_log_entry(name, line) for _, line in reader.feed(piece)]
                lines = [line for line in lines if instance in ("", line["instance"])]
                await send("".join(f"{json.dumps(line)}\n" for line in lines).encode())

        async def close() -> None:
            await opened.__aexit__(None, None, None)

        return Streamed(200, produce, (("Content-Type", "application/x-ndjson"),), close)


def _with_size(wanted: dict[str, Any], current: dict[str, Any]) -> dict[str, Any]:
    """The spec *wanted*, with the size and the use of the service *current*. Raises CallFailed."""
    name, labels = wanted["Name"], current["Spec"].get("Labels") or {}
    if FUNCTION not in labels:
        text = f"{name} is a service of the swarm that is not a function; take another name"
        raise CallFailed(409, text)
    used = {USED: labels[USED]} if USED in labels else {}
    scaling = Scaling.read(wanted["Labels"])
    mode = {"Replicated": {"Replicas": min(max(replicas_of(current), scaling.least), scaling.most)}}
    return wanted | {"Labels": wanted["Labels"] | used, "Mode": mode}


def _log_entry(name: str, line: bytes) -> dict[str, str]:
    moment, details, text = split_details(line, timestamps=True)
    return {
        "name": name,
        "namespace": NAMESPACE,
        "instance": details.get(TASK_ID, ""),
        "timestamp": moment,
        "text": text.decode(errors="replace").rstrip("\n"),
    }
