"""/networks: this host's own (bridge) and the swarm's (overlay), in one list.

What names a network of this host is answered here; the rest goes to the leader. So a host in no
swarm, or one whose managers are away, has its own networks all the same.

What the leader answers is in cluster/networks.py, loaded with the first call for it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from swarmlet.api.backend import LocalNode, LocalState
from swarmlet.api.containers.lookup import connected_containers, find_container
from swarmlet.api.containers.recreate import forget_given_macs
from swarmlet.api.host.prunefilters import may_prune, read_prune_filters, tell_prune
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.filters import (
    NETWORK_FILTERS,
    Filters,
    check_values,
    matches_exactly,
    matches_labels,
    parse_filters,
    wants_true,
    with_pattern,
)
from swarmlet.api.http.forwarding import look_at_leader
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.api.http.router import answer_as
from swarmlet.cluster.session import Kind, NetworkView
from swarmlet.engine.errors import Forbidden, NoSuch, not_connected
from swarmlet.engine.records import BUILT_IN, DEFAULT_NETWORK
from swarmlet.engine.taskids import TASK_ID
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    Response,
    Upgraded,
    error_response,
    gathered,
    json_list_response,
    json_response,
    with_warning,
)
from swarmlet.manager.errors import ControlError, NameTaken, NotFound, Unavailable
from swarmlet.model import Role
from swarmlet.model.subnets import length_of
from swarmlet.network.interfaces import is_own
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.waiting import Turns
lazy from swarmlet.api.cluster import networks as swarm
lazy from swarmlet.api.convert.containers import mac_on_bridge
lazy from swarmlet.api.convert.create import read_endpoint
lazy from swarmlet.api.convert.localnetwork import (
    config_source,
    is_config_only,
    name_of_built_in,
    name_warnings,
    read_local_network,
    warning_for,
    with_config,
    write_built_in,
    write_config,
    write_local_network,
)
lazy from swarmlet.api.convert.network import (
    with_warnings,
    write_assigned,
    write_status,
)

VALUES = {"type": "builtin|custom"}
#: The leader's time to send its networks; the list is also useful without them.
LEADER_SECONDS = 5.0
#: Each network may have hundreds of KB of labels.
LEADER_BYTES_MAX = 256 << 20
ONLY_KNOWN = "the leader's list did not arrive: these are the networks that this node knows"
ONLY_ASSIGNED = "no leader answers: the network is shown without its labels, options and peers"

#: By name. The host and the swarm each look at the other's names before they take one.
_creating = Turns()


async def list_networks(call: Call) -> Answer:
    if call.request.peer is not None:
        return await answer_as(call, Right.READ, swarm.list_networks)
    filters = parse_filters(call.request.query, NETWORK_FILTERS)
    check_values(filters, VALUES)
    await _look_around(call.node)
    rows = [row for row in _local_rows(call.node) if _row_matches(row, filters, call.node)]
    if call.request.is_before(1, 28):  # such clients take a network without Containers for unused
        rows = [await _inspect_local(call.node, row["Name"]) or row for row in rows]
    of_cluster = await _ask_cluster(call)
    rows += _known_rows(call) if of_cluster is None else of_cluster
    # Matched here for both halves: no worker's pattern may keep the leader busy.
    rows = with_pattern(filters, "name", rows, lambda row: (row["Name"],))
    rows = with_pattern(filters, "id", rows, lambda row: (row["Id"],))
    rows.sort(key=lambda row: str(row["Name"]))
    answer = await json_list_response(rows)
    return with_warning(answer, ONLY_KNOWN) if of_cluster is None else answer


async def _look_around(node: LocalNode) -> None:
    """Notice a new network interface; a host without containers checks at no other time."""
    host = await node.engine.network.observer.look()
    if node.control is not None:
        node.control.see_own_host(host)


async def _rows_of_cluster(call: Call) -> list[dict[str, Any]]:
    rows = await _ask_cluster(call)
    return _known_rows(call) if rows is None else rows


def _known_rows(call: Call) -> list[dict[str, Any]]:
    """The swarm's networks without a leader: a manager knows all, a worker those that it is on."""
    if (view := call.node.own_view) is not None:
        return swarm.rows_of(view, call.request.query)
    filters = parse_filters(call.request.query, NETWORK_FILTERS)
    assigned = call.node.engine.network.assignment.all(Kind.NETWORK, NetworkView)
    return [row for row in map(write_assigned, assigned) if _row_matches(row, filters, call.node)]


async def _ask_cluster(call: Call) -> list[dict[str, Any]] | None:
    """The swarm's networks; None when no leader can be asked just now."""
    node, here = call.node, call.node.status
    if here.state is not LocalState.ACTIVE:
        return None if here.in_swarm else []
    if node.control is not None:
        return swarm.rows_of(call.view, call.request.query)
    _, _, query = call.request.target.partition("?")
    status, document = await look_at_leader(
        node, f"/networks?{query}", seconds=LEADER_SECONDS, bytes_max=LEADER_BYTES_MAX
    )
    return document if status == 200 and isinstance(document, list) else None


def _built_in(node: LocalNode, name: str) -> dict[str, Any]:
    return write_built_in(name, node.engine.gateway, node.engine.network.common_mtu_bytes)


def _local_rows(node: LocalNode) -> list[dict[str, Any]]:
    networks = node.engine.networks
    built_in = [(name, _built_in(node, name)) for name in BUILT_IN]
    others = [(network.id, write_local_network(network)) for network in networks.table.values()]
    others += [(config.id, write_config(config)) for config in networks.configs.values()]
    rows = dict(built_in + others)
    return [with_warnings(rows[id_], faults) for id_, faults in networks.faults(rows).items()]


def _row_matches(row: Mapping[str, Any], filters: Filters, node: LocalNode) -> bool:
    if "dangling" in filters:
        may_dangle = row["Scope"] == "local" and row["Name"] not in BUILT_IN
        unused = may_dangle and not node.engine.networks.users(row["Id"])
        if unused is not wants_true(filters, "dangling"):
            return False
    return (
        matches_exactly(filters, "driver", row["Driver"])
        and matches_exactly(filters, "scope", row["Scope"])
        and matches_exactly(filters, "type", "builtin" if row["Name"] in BUILT_IN else "custom")
        and matches_labels(filters, "label", row["Labels"])
    )


async def inspect_network(call: Call) -> Answer:
    name, scope = name_of_built_in(call.params["id"]), call.request.query.text("scope")
    if scope not in ("", "local", "swarm"):
        raise NotFound("network", f"{name} with scope {scope[:20]}")
    if scope == "swarm" and name in BUILT_IN:
        # So Docker's client asks before it makes a service on it.
        return json_response({**_built_in(call.node, name), "Scope": "swarm"})
    if call.request.peer is None:
        await _look_around(call.node)
        if scope != "swarm" and (document := await _inspect_local(call.node, name)) is not None:
            return json_response(document)
        if scope == "local" or call.node.status.state is LocalState.INACTIVE:
            raise NotFound("network", name)
    if call.request.query.flag("brief") or call.request.peer is not None:
        return await answer_as(call, Right.READ, swarm.inspect_network)
    answer = await _inspect_in_swarm(call, name)
    tasks = any(TASK_ID in s.spec.annotations for s in call.node.supervisor.containers.values())
    here = [c.record.config.attachments for c in call.node.engine.containers.values()]
    others = any(attachment.swarm for attachments in here for attachment in attachments)
    if isinstance(answer, Upgraded) or not (tasks or others):
        return answer
    found = await gathered(answer)
    if found.status != 200:
        return found
    document = json.loads(found.body)
    subnets = [config["Subnet"] for config in document["IPAM"]["Config"]]
    document["Containers"] = await _containers_on(call.node, document["Id"], *subnets)
    return replace(found, body=json_response(document).body)  # with its warning, if it has one


async def _inspect_in_swarm(call: Call, name: str) -> Answer:
    """Return the leader's answer, or without one what this node was told of the network."""
    answer = await _answer_of_swarm(call, Right.READ, swarm.inspect_network)
    if not _is_unavailable(answer):
        return answer
    assigned = list(call.node.engine.network.assignment.all(Kind.NETWORK, NetworkView))
    found = [network for network in assigned if name in (network.id, network.name)]
    # A shorter beginning of an id may well be the name of a network that this node is not on.
    if not found and len(name) >= SHORT_ID:
        found = [network for network in assigned if network.id.startswith(name)]
    if not found and not call.request.query.text("scope"):
        raise _not_known(name)
    if len(found) != 1:
        return answer
    return with_warning(json_response(write_assigned(found[0])), ONLY_ASSIGNED)


async def _answer_of_swarm(call: Call, right: Right, handler: Handler) -> Answer:
    """A refusal is an answer, whether it is this node's or the leader's."""
    try:
        return await answer_as(call, right, handler)
    except (ApiError, ControlError) as exc:
        code = exc.code if isinstance(exc, ApiError) else exc.error_code
        return error_response(exc.status, str(exc), code)


def _is_unavailable(answer: Answer) -> bool:
    return isinstance(answer, Response) and answer.status == Unavailable.status


def _not_known(name: str) -> ApiError:
    """Compose and others ask for a network before they make it, and go on only after a 404."""
    return ApiError(404, f"network {name} not found on this node, and no leader can be asked")


def _by_family(address: str, address_ipv6: str) -> dict[str, str]:
    """The first is of IPv6 where a network has that alone."""
    own = ("", address) if ":" in address else (address, address_ipv6)
    return {"IPv4Address": own[0], "IPv6Address": own[1]}


async def _inspect_local(node: LocalNode, name: str) -> dict[str, Any] | None:
    warnings = []
    if name in BUILT_IN:
        row, network = _built_in(node, name), name
        row["Containers"] = await _containers_on(node, network, str(node.engine.gateway))
    else:
        if (config := node.engine.networks.find_config(name)) is not None:
            return write_config(config)
        try:
            found = node.engine.networks.find(name)
        except NoSuch:
            return None
        row, network = write_local_network(found), found.id
        warnings += name_warnings(found)  # `docker network create` prints none
        subnets = [one.subnet for one in (found.pool, *found.more, found.ipv6) if one]
        row["Containers"] = await _containers_on(node, network, *subnets)
    held = [
        one[key] for one in row["Containers"].values() for key in ("IPv4Address", "IPv6Address")
    ]
    warnings += node.engine.networks.faults([network])[network]
    return with_warnings(row | write_status(row, held), warnings)


async def _containers_on(node: LocalNode, network: str, *subnets: str) -> dict[str, Any]:
    """The containers of this host that have an address on *network* now, and its tasks."""

    def with_prefix(address: str) -> str:
        if not address or "/" in address:  # as tasks' are
            return address
        return f"{address}/{length_of(address, *subnets)}"

    found = {}
    for container in await connected_containers(node, network):
        for attachment in container.config.attachments:
            if attachment.network != network:
                continue
            address, mac = attachment.address, attachment.mac
            if network == DEFAULT_NETWORK and not address:
                address, mac = container.address, mac_on_bridge(container, attachment)
            found[container.id] = {
                "Name": container.name,
                "EndpointID": container.id,
                "MacAddress": mac,
                **_by_family(with_prefix(address), with_prefix(attachment.address_ipv6)),
            }
    return found


async def create_network(call: Call) -> Answer:
    text = await call.request.body.read()
    body = await Body.of(text).json()
    call = replace(call, request=replace(call.request, body=Body.of(text)))
    if call.request.peer is not None:
        return await _create_in_swarm(call)
    async with _creating.take(Fields(body).text("Name")):
        return await _create(call, body)


async def _create_in_swarm(call: Call) -> Answer:
    return await answer_as(call, Right.MANAGE, swarm.CREATE)


async def _create(call: Call, body: Any) -> Answer:
    source = config_source(body)
    if source:
        config = call.node.engine.networks.find_config(source)
        if config is None:
            raise ApiError(404, f"configuration network {source} not found")
        body = with_config(body, config.name, config.document)
        call = replace(call, request=replace(call.request, body=Body.of(json.dumps(body).encode())))
    asked = read_local_network(body)
    if asked is not None and is_config_only(body):
        return await _create_config(call, asked.name, body)
    if asked is None:
        _refuse_taken(Fields(body).text("Name"), _local_rows(call.node))
        return await _create_in_swarm(call)
    _refuse_taken(asked.name, await _rows_of_cluster(call))
    network = await call.node.engine.networks.create(
        asked.name,
        ipv4=asked.ipv4,
        subnet=asked.ipam.subnet,
        gateway=asked.ipam.gateway,
        ip_range=asked.ipam.ip_range,
        reserved=asked.ipam.reserved,
        internal=asked.internal,
        labels=asked.labels,
        options=asked.options,
        mtu=asked.mtu,
        ipv6=asked.ipv6,
        driver=asked.driver,
        config_from=source,
        attachable=asked.attachable,
        ipam_options=asked.ipam.options,
        more=asked.more,
        unused=[asked.ipam.ipv6] if asked.ipam.ipv6 and not asked.ipv6 else (),
    )
    await call.node.engine.sandboxes.follow_networks()
    warnings = filter(None, (warning_for(asked, is_own), *name_warnings(network)))
    return json_response({"Id": network.id, "Warning": "; ".join(warnings)}, 201)


async def _create_config(call: Call, name: str, body: dict[str, Any]) -> Answer:
    settings = {key: value for key, value in body.items() if key.lower() != "configonly"}
    config = await call.node.engine.networks.create_config(name, json.dumps(settings))
    return json_response({"Id": config.id, "Warning": ""}, 201)


def _refuse_taken(name: str, rows: Iterable[Mapping[str, Any]]) -> None:
    """One name means one network on a host, of its own or of the swarm."""
    for row in rows:
        if row["Name"] == name:
            raise NameTaken(f"network with name {name} already exists (scope {row['Scope']})")


async def remove_network(call: Call) -> Answer:
    name = name_of_built_in(call.params["id"])
    if call.request.peer is None:
        try:
            await call.node.engine.networks.remove(name)
            await call.node.engine.sandboxes.follow_networks()
            return Response(204)
        except NoSuch:
            if call.node.status.state is LocalState.INACTIVE:
                raise NotFound("network", name) from None
    answer = await _answer_of_swarm(call, Right.MANAGE, swarm.REMOVE)
    # That a worker may not, or that none leads, is not the reason if there is no such network.
    if call.request.peer is None and _is_unavailable(answer):
        rows = await _ask_cluster(call)
        if not _is_among(name, _known_rows(call) if rows is None else rows):
            raise _not_known(name) if rows is None else NotFound("network", name)
    return answer


async def connect_network(call: Call) -> Answer:
    forget_given_macs(call.node, body := await call.request.body.json())
    fields = Fields(body)
    reference = fields.text("Container")
    endpoint = fields.child("EndpointConfig") or Fields({}, "EndpointConfig")
    network = name_of_built_in(call.params["id"])
    asked = read_endpoint(network, endpoint)
    found = find_container(call.node, reference)
    await call.node.engine.connect(found.container, network, asked)
    return Response(200)


async def disconnect_network(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    reference = fields.text("Container")
    fields.ignore("Force")  # nothing of a container stays connected when it is gone
    found = find_container(call.node, reference)
    network = name_of_built_in(call.params["id"])
    try:
        await call.node.engine.disconnect(found.container, network)
    except NoSuch as exc:
        # Of the swarm's networks the host knows only those that the container is on.
        if exc.kind == "network" and _is_among(network, await _rows_of_cluster(call)):
            raise not_connected(found.name, network, is_up=found.is_up) from None
        raise
    return Response(200)


def _is_among(reference: str, rows: Iterable[Mapping[str, Any]]) -> bool:
    return any(row["Name"] == reference or row["Id"].startswith(reference) for row in rows)


async def prune_networks(call: Call) -> Answer:
    """Remove what no container, and of the swarm's what no service and task uses."""
    if call.request.peer is not None:
        return await answer_as(call, Right.MANAGE, swarm.PRUNE)
    filters = read_prune_filters(call.request.query)
    local = call.node.engine.networks
    removed = []
    for network in list(local.table.values()):
        if not local.users(network.id) and may_prune(filters, network.labels, network.created_at):
            with suppress(NoSuch, Forbidden):  # another call has removed or joined it meanwhile
                await local.remove(network.id)
                removed.append(network.name)
    await call.node.engine.sandboxes.follow_networks()
    of_swarm, refusal = await _prune_in_swarm(call)
    tell_prune(call, "network", 0)
    answer = json_response({"NetworksDeleted": removed + of_swarm or None})
    return with_warning(answer, f"the swarm's networks stay: {refusal}") if refusal else answer


async def _prune_in_swarm(call: Call) -> tuple[list[str], str]:
    """Return the names of those that were removed, or why none were.

    That is not a failure: `system prune` would end here, before the images that fill the disk.
    """
    here = call.node.status
    if here.state is not LocalState.ACTIVE or here.role is not Role.MANAGER:
        return [], ""
    answer = await _answer_of_swarm(call, Right.MANAGE, swarm.PRUNE)
    assert not isinstance(answer, Upgraded)
    document = json.loads((await gathered(answer)).body)
    return document.get("NetworksDeleted") or [], document.get("message", "")


ROUTES = (
    Route("GET", "/networks", list_networks, Right.BOTH, VIEWER),
    Route("GET", "/networks/", list_networks, Right.BOTH, VIEWER),
    Route("POST", "/networks/create", create_network, Right.BOTH),
    Route("POST", "/networks/prune", prune_networks, Right.BOTH),
    Route("POST", "/networks/{id...}/connect", connect_network, Right.NODE),
    Route("POST", "/networks/{id...}/disconnect", disconnect_network, Right.NODE),
    Route("GET", "/networks/{id...}", inspect_network, Right.BOTH, VIEWER),
    Route("DELETE", "/networks/{id...}", remove_network, Right.BOTH),
)
