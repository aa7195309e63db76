"""The API's calls that create, start, stop, change and remove containers.

Containers run by hand obey to the word. Those of tasks belong to the swarm: they can be signalled,
stopped, paused, renamed and waited for, and what becomes of them then is their service's policy;
the rest is refused with the command that does it.
"""

from __future__ import annotations

from functools import partial

import trio

from swarmlet.api.containers.execs import terminal_size
from swarmlet.api.containers.lookup import find_container, tell
from swarmlet.api.containers.recreate import forget_given_macs
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.convert.hostconfigspelling import with_empty_as_sent
from swarmlet.api.convert.vms import discarded_in_machine
from swarmlet.api.host.images import read_asked_platform
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import OPERATOR, Right
from swarmlet.engine.errors import NoSuch, not_running
from swarmlet.engine.images import choose_image, platform_notices
from swarmlet.engine.logoptions import SCHEMES
from swarmlet.engine.records import (
    HOST_NETWORK,
    NO_NETWORK,
    ContainerConfig,
    MountKind,
)
from swarmlet.engine.tasks import AnyContainer
from swarmlet.engine.volumes.mounts import pinning_notices, propagation_notices
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, Send, Streamed, json_response
from swarmlet.images.errors import ImageNotFound
from swarmlet.images.manifest import Platform
from swarmlet.runtime.external.programs import notices
from swarmlet.runtime.spec import signal_number
from swarmlet.util.waiting import Turns
lazy from swarmlet.api.containers.logservers import server_notices
lazy from swarmlet.api.convert.containers import write_host_config
lazy from swarmlet.api.convert.create import (
    discarded_addresses,
    discarded_of_host,
    discarded_of_kernel,
    read_create,
    read_restart,
)
lazy from swarmlet.api.convert.limits import discarded, merge_limits, read_limits
lazy from swarmlet.engine.lookup import Found

#: Longest that `stop` may wait for a container: more is for ever.
GRACE_MAX = 100_000_000
CONDITIONS = ("not-running", "next-exit", "removed")

#: By container: an update begins with the limits that the one before has left.
_updating = Turns()


async def _read_config(call: Call, body: object) -> ContainerConfig:
    """The container's own MAC and links are for the network of its mode, which the request may name
    in two ways. For a network of the swarm only the managers know that they are the same."""
    networks, overlays = call.node.engine.networks, call.node.engine.overlays
    config = read_create(body, networks.identify)
    named = [a.network for a in config.attachments]
    if len(named) < 2 or config.network in named:
        return config
    swarm = await overlays.find(networks.strangers([config.network, *named]))
    return read_create(body, lambda n: swarm[n].network if n in swarm else networks.identify(n))


async def create_container(call: Call) -> Answer:
    query = call.request.query
    body = await call.request.body.json()
    forget_given_macs(call.node, body)
    config = call.node.engine.lookup.with_tasks_found(await _read_config(call, body))
    if not call.request.is_of_own_cli:  # whose containers look like those of `docker run`
        config = with_empty_as_sent(config, body)
    platform, images = read_asked_platform(call), call.node.images
    # Docker looks for networks at the start. Our own clients want no container of a typing error.
    name, awaits = query.text("name"), not query.flag("strict")
    create = partial(call.node.engine.create, config, name=name, platform=platform, awaits=awaits)
    try:
        try:
            container = await create()
        except ImageNotFound:
            # With a 404 the client would pull from a registry, which may be far away or lack the
            # image.
            needed = {p.source: None for p in config.mounts if p.kind is MountKind.IMAGE}
            for image, wanted in {**needed, config.image: platform}.items():
                await _take_from_others(call, image, wanted)
            container = await create()
    except ImageNotFound as exc:
        raise ApiError(404, str(exc)) from exc
    except NoSuch as exc:
        # 404 means the image to that client, and nothing else.
        raise ApiError(400, str(exc)) from exc
    warnings = discarded(config.limits, call.node.supervisor.host.controls)
    warnings += notices(config.runtime) + discarded_in_machine(config)
    if platform is None:
        warnings += platform_notices(images.platform, images.resolve(container.record.image))
    if any(point.propagation for point in config.mounts):
        warnings += await trio.to_thread.run_sync(propagation_notices, config.mounts)
    warnings += pinning_notices(config.mounts, str(call.node.engine.volumes.folder))
    if config.ports and config.network in (HOST_NETWORK, NO_NETWORK):
        warnings.append(f"Published ports are discarded when using {config.network} network mode")
    warnings += discarded_addresses(body, config.network)
    if (host := Fields(body).child("HostConfig")) is not None:
        warnings += discarded_of_host(host)
    if f"{container.record.config.log_driver}-address" in SCHEMES:
        warnings += await server_notices(container.record.config)
    return json_response({"Id": container.id, "Warnings": warnings}, 201)


async def _take_from_others(call: Call, image: str, platform: Platform | None) -> None:
    """Have *image* for *platform* here, if it is not and another node has it."""
    images, sharing = call.node.images, call.node.sharing

    async def is_missing() -> bool:
        try:
            await choose_image(images, image, platform)
        except ImageNotFound:
            return True
        return False

    if platform not in (None, images.platform) and await is_missing():
        await sharing.gather(image)
    if await is_missing():
        await sharing.bring(image, runs=True)


async def start_container(call: Call) -> Answer:
    if call.request.query.text("checkpoint"):
        raise ApiError(501, "checkpoint: checkpoints are not supported")
    await call.request.body.read()
    engine, container = call.node.engine, _named(call)
    if engine.is_awaited(container):
        agent = call.request.headers.get("user-agent", "")
        await call.projects.wait_for_listener(agent, container.record.config.labels)
    return Response(204 if await engine.start(container) else 304)


async def stop_container(call: Call) -> Answer:
    container, (signal, grace) = _named(call), _end(call)
    done = await call.node.engine.stop(container, signal=signal, grace=grace)
    return Response(204 if done else 304)


async def restart_container(call: Call) -> Answer:
    container, (signal, grace) = _named(call), _end(call)
    await call.node.engine.restart(container, signal=signal, grace=grace)
    return Response(204)


def _end(call: Call) -> tuple[str, float | None]:
    """Signal and grace of a call that ends a container; None: its own grace."""
    query = call.request.query
    signal = query.text("signal")
    if signal:
        _check_signal(signal)
    seconds = query.number("t", 0)
    if not query.text("t"):
        return signal, None
    return signal, float("inf") if seconds < 0 else float(min(seconds, GRACE_MAX))


def _check_signal(text: str) -> None:
    try:
        signal_number(text)
    except SpecError:
        raise ApiError(400, f"invalid signal: {text[:40]}") from None


async def kill_container(call: Call) -> Answer:
    container, signal = _named(call), call.request.query.text("signal") or "SIGKILL"
    _check_signal(signal)
    await call.node.engine.kill(container, signal)
    return Response(204)


async def pause_container(call: Call) -> Answer:
    await call.node.engine.pause(_named(call))
    return Response(204)


async def unpause_container(call: Call) -> Answer:
    await call.node.engine.unpause(_named(call))
    return Response(204)


async def wait_container(call: Call) -> Answer:
    found = find_container(call.node, call.params["id"])
    condition = call.request.query.text("condition") or CONDITIONS[0]
    if condition not in CONDITIONS:
        raise ApiError(400, f'invalid condition: "{condition[:40]}"')

    # Where it stands now is noted before the head of the answer is out: the client starts the
    # container as soon as it has that.
    waiting = call.node.engine.waiter(found.container, condition)

    async def produce(send: Send) -> None:
        await send(b'{"StatusCode":%d}\n' % await waiting())

    return Streamed(200, produce, (("Content-Type", "application/json"),))


async def remove_link(call: Call) -> Answer:
    """`docker rm --link web/db`. The container keeps the name until its next start."""
    name, alias = call.params["id"], call.params["alias"]
    found = find_container(call.node, name)
    if not call.request.query.flag("link"):
        raise NoSuch("container", f"{name}/{alias}")
    await call.node.engine.unlink(found.container, alias)
    return Response(204)


async def remove_container(call: Call) -> Answer:
    query = call.request.query
    if query.flag("link"):
        raise ApiError(400, "link: name it as CONTAINER/ALIAS")
    force, volumes = query.flag("force"), query.flag("v")
    await call.node.engine.remove(_named(call), force=force, volumes=volumes)
    return Response(204)


async def rename_container(call: Call) -> Answer:
    name = call.request.query.text("name")
    if not name:
        raise ApiError(400, "Neither old nor new names may be empty")
    await call.node.engine.rename(_named(call), name)
    return Response(204)


async def update_container(call: Call) -> Answer:
    id_ = find_container(call.node, call.params["id"]).id
    body = await call.request.body.json()
    async with _updating.take(id_):
        return await _update(call, find_container(call.node, id_), body)


async def _update(call: Call, found: Found, body: object) -> Answer:
    fields, sent = Fields(body), Fields(body)  # each gives a field once
    # An update of limits comes with a restart policy whose name is empty.
    policy = sent.child("RestartPolicy")
    says = policy is not None and bool(policy.text("Name"))
    restart = read_restart(fields.child("RestartPolicy"))
    # Clients of an older API send a PidsLimit of 0 with every update.
    asked = read_limits(fields, zero_lifts_pids=not call.request.is_before(1, 40))
    changed = merge_limits(found.config.limits, asked)
    shown, unkept = write_host_config(found.record), discarded_of_kernel(fields)
    for name in (
        "CgroupParent",
        "CpuCount",
        "CpuPercent",
        "DeviceCgroupRules",
        "DeviceRequests",
        "Devices",
        "IOMaximumBandwidth",
        "IOMaximumIOps",
        "Init",
        "OomKillDisable",
        "Ulimits",
    ):
        # Programs change one limit in what `inspect` shows, and send all of it back.
        if sent.take(name) != shown.get(name):
            fields.refuse(name, "cannot be changed while the container lives; make another one")
    await call.node.engine.update(
        found.container, limits=changed, restart=restart if says else None
    )
    warnings = discarded(changed, call.node.supervisor.host.controls)
    return json_response({"Warnings": [*warnings, *unkept] or None})


async def resize_container(call: Call) -> Answer:
    found = find_container(call.node, call.params["id"])
    rows, columns = terminal_size(call)
    if not found.runs:
        raise not_running(call.params["id"], found.status)
    session = await call.node.supervisor.attach(found.id)
    async with session:
        session.resize(rows, columns)
    tell(call.node, found, "resize", height=str(rows), width=str(columns))
    await trio.lowlevel.checkpoint()
    return Response(200)


def _named(call: Call) -> AnyContainer:
    return find_container(call.node, call.params["id"]).container


ROUTES = (
    Route("POST", "/containers/create", create_container, Right.NODE),
    Route("POST", "/containers/{id}/start", on_any_node(start_container), Right.NODE),
    Route("POST", "/containers/{id}/stop", on_any_node(stop_container), Right.NODE),
    Route("POST", "/containers/{id}/restart", on_any_node(restart_container), Right.NODE, OPERATOR),
    Route("POST", "/containers/{id}/kill", on_any_node(kill_container), Right.NODE),
    Route("POST", "/containers/{id}/pause", on_any_node(pause_container), Right.NODE),
    Route("POST", "/containers/{id}/unpause", on_any_node(unpause_container), Right.NODE),
    Route("POST", "/containers/{id}/wait", on_any_node(wait_container), Right.NODE),
    Route("POST", "/containers/{id}/rename", on_any_node(rename_container), Right.NODE),
    Route("POST", "/containers/{id}/update", on_any_node(update_container), Right.NODE),
    Route("POST", "/containers/{id}/resize", on_any_node(resize_container), Right.NODE),
    Route("DELETE", "/containers/{id}/{alias}", remove_link, Right.NODE),
    Route("DELETE", "/containers/{id}", on_any_node(remove_container), Right.NODE),
)
