"""/swarmlet/check: what creating or updating an object would be refused for. Nothing is changed.

A deployment asks this for all its objects before it changes the first. These calls have paths of
their own because an older leader would ignore a parameter of the real call, and make the change.
"""

from __future__ import annotations

from functools import partial

from swarmlet.api.cluster.mountchecks import ask_nodes, check_mounts, check_replicated
from swarmlet.api.cluster.secrets import Payloads
from swarmlet.api.cluster.services import check_spec, preview_images
from swarmlet.api.convert.network import read_network_spec
from swarmlet.api.convert.node import node_name
from swarmlet.api.convert.service import read_service_spec
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import ClusterState
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, json_response
from swarmlet.manager import levels, routing, secrets
from swarmlet.manager.constraints import first_unmet
from swarmlet.manager.ports import Ports
from swarmlet.manager.replication import by_name
from swarmlet.model import Config, Secret, Service, Table
from swarmlet.model.replicatedvolumes import named_mounts
from swarmlet.model.validation import check_network_spec, check_service


async def service(call: Call) -> Answer:
    """Check `Spec`, whose secrets, configs and networks need not exist yet.

    `Changing` names other services whose ports do not count. The images of `Unbuilt` are not looked
    for. With `SameTasks`, the mounts are checked only if a tag has come to mean another image.
    """
    fields, state = Fields(await call.request.body.json()), call.view.state
    spec = read_service_spec(fields.take("Spec"))
    current = next((one for one in state.services.values() if one.spec.name == spec.name), None)
    await check_spec(spec)
    levels.check_service(state, spec)
    routing.check_label(spec, current)
    routing.check_owner(state, spec)
    changing = set(fields.texts("Changing")) - {spec.name}
    staying: dict[str, Service] = {
        id_: one for id_, one in state.services.items() if one.spec.name not in changing
    }
    Ports(ClusterState(state.index, {**state.tables, Table.SERVICE: staying})).choose(spec, current)
    pinned = await preview_images(call, spec, current, skip=fields.texts("Unbuilt"))
    running = {one.image for one in current.spec.task.containers} if current else set()
    is_same = fields.flag("SameTasks") and all(one.image in running for one in pinned.values())
    warnings = [] if is_same else await check_mounts(call, spec, current)
    new_volumes = await check_replicated(call, spec, warnings)
    warnings += [one.warning for one in pinned.values() if one.warning]
    warnings += routing.route_warnings(state, spec)
    defaults, known = {mount.source for mount in new_volumes.values()}, by_name(state)
    sources = {mount.source for mount in named_mounts(spec.task)}
    replicated = sorted(defaults | (sources & {*known, *(current.replicated if current else ())}))
    images = {asked: one.image for asked, one in pinned.items()}
    return json_response({"Images": images, "Warnings": warnings, "Replicated": replicated})


async def network(call: Call) -> Answer:
    check_network_spec(read_network_spec(await call.request.body.json()))
    return json_response({})


async def payload[P: (Secret, Config)](cls: type[P], call: Call) -> Answer:
    # Another client may take the name meanwhile, so that is not checked.
    secrets.check_new(await Payloads(cls).read_new(Fields(await call.request.body.json())))
    return json_response({})


async def volumes(call: Call) -> Answer:
    """Which nodes have the volumes `Names`, and which meet the constraints of each of `Specs`."""
    fields, nodes = Fields(await call.request.body.json()), call.view.state.nodes
    specs = fields.take("Specs")
    eligible = {}
    for spec in map(read_service_spec, specs if isinstance(specs, list) else ()):
        check_service(spec)
        placement = spec.task.placement
        eligible[spec.name] = [id_ for id_, one in nodes.items() if not first_unmet(placement, one)]
    asked = list(fields.texts("Names"))
    answers = await ask_nodes(call, nodes, [], asked)
    labels = {
        id_: {name: dict(volume.labels) for name, volume in one.volumes.items()}
        for id_, one in answers.items()
    }
    replicated = sorted(by_name(call.view.state).keys() & set(asked))
    names = {id_: node_name(node, id_) for id_, node in nodes.items()}
    return json_response(
        {"Nodes": names, "Eligible": eligible, "Volumes": labels, "Replicated": replicated}
    )


ROUTES = (
    Route("POST", "/swarmlet/check/service", service, Right.MANAGE),
    Route("POST", "/swarmlet/check/network", network, Right.MANAGE),
    Route("POST", "/swarmlet/check/volumes", volumes, Right.MANAGE),
    Route("POST", "/swarmlet/check/secret", partial(payload, Secret), Right.MANAGE),
    Route("POST", "/swarmlet/check/config", partial(payload, Config), Right.MANAGE),
)
