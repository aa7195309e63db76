"""/networks: the swarm's half of these calls, beside that of the host in host/networks.py."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

from swarmlet.api.cluster.lookup import error_of, find_network
from swarmlet.api.convert.network import (
    read_network_spec,
    with_warnings,
    without_effect,
    write_asked,
    write_network,
    write_network_service,
    write_status,
)
from swarmlet.api.host.prunefilters import PRUNE_FILTERS, may_prune
from swarmlet.api.http.call import Call
from swarmlet.api.http.filters import (
    NETWORK_FILTERS,
    Filters,
    matches_exactly,
    matches_labels,
    parse_filters,
    wants_true,
)
from swarmlet.api.http.idempotency import Once
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Query,
    json_list_response,
    json_response,
)
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.attachments import on_network
from swarmlet.manager.hostconflicts import AllUsed, address_faults
from swarmlet.manager.networks import default_ingress
from swarmlet.manager.view import View
from swarmlet.model import Network, NetworkId, Table, Task, TaskState
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.waiting import run_long


async def list_networks(call: Call) -> Answer:
    return await json_list_response(rows_of(call.view, call.request.query))


def rows_of(view: View, query: Query) -> list[dict[str, Any]]:
    filters = parse_filters(query, NETWORK_FILTERS)
    used = _used_networks(view) if "dangling" in filters else frozenset()
    networks = [n for n in _networks(view) if _matches(n, filters, used)]
    networks.sort(key=lambda network: network.spec.name)
    asked, of_hosts = query.flag("asked"), AllUsed(view)
    return [_write(n, view, of_hosts) | (write_asked(n) if asked else {}) for n in networks]


def _networks(view: View) -> Iterator[Network]:
    """The swarm's, with the one for published ports, whether or not there are any yet.

    It gets its addresses with the first of them: until then it costs no node anything.
    """
    yield from view.state.networks.values()
    cluster = view.state.cluster
    if view.state.ingress is None and cluster is not None and not cluster.ingress_removed:
        id_, spec, made = NetworkId(cluster.id), default_ingress(view.state), cluster.created_at
        yield Network(
            id=id_,
            spec=spec,
            subnet="",
            gateway="",
            vni=0,
            created_at=made,
            encrypted_by_default=cluster.spec.encrypt_networks,
        )


def _write(
    network: Network, view: View, of_hosts: AllUsed | None = None, *, brief: bool = False
) -> dict[str, Any]:
    faults = [
        f"{used}: tasks on network {network.spec.name} do not reach it; make the network again "
        "with other addresses"
        for used in (address_faults(view, network, of_hosts) if network.subnet else ())
    ]
    return with_warnings(write_network(network, brief=brief), faults + without_effect(network.spec))


async def inspect_network(call: Call) -> Answer:
    view = call.view
    network = find_network(view.state, call.params["id"], _networks(view))
    brief = call.request.query.flag("brief")  # asked for each new container: nothing of the others
    document = _write(network, view, brief=brief) | error_of(network, view)
    if brief:
        return json_response(document)
    verbose = call.request.query.flag("verbose")
    # With thousands of tasks it takes long, and a view does not change.
    return await run_long(partial(_with_members, document, network, view, verbose))


def _with_members(document: dict[str, Any], network: Network, view: View, verbose: bool) -> Answer:
    with suppress(ValueError, IndexError):  # a damaged record is shown, with its error
        held = Allocator(view.state, Random()).in_use(network) if network.subnet else ()
        document |= write_status(document, held)
    if verbose:
        document["Services"] = _services_on(network, view)
    if peers := _peers_on(network, view):
        document["Peers"] = peers
    return json_response(document)


async def _create(call: Call) -> list[str]:
    spec = read_network_spec(await call.request.body.json())
    if spec.ingress and spec.attachable:
        raise ApiError(400, "the ingress network cannot be attachable; leave out one of the two")
    call.control.see_own_host(await call.node.engine.network.observer.look())
    await call.control.create_network(spec)
    return without_effect(spec)


async def _remove(call: Call) -> None:
    view = call.view
    network = find_network(view.state, call.params["id"], _networks(view))
    if network.id not in view.state.networks:
        await call.control.unlist_ingress()
        return
    await call.control.remove_network(network.id)


async def _prune(call: Call) -> None:
    filters = parse_filters(call.request.query, PRUNE_FILTERS)
    view = call.view
    used = _used_networks(view)
    unused = [
        network.id
        for network in view.state.networks.values()
        if network.id not in used
        and not network.spec.ingress
        and may_prune(filters, network.spec.labels, network.created_at)
    ]
    if unused:
        await call.control.remove_networks(unused)


def _services_on(network: Network, view: View) -> dict[str, Any]:
    found = []
    for service in view.state.services.values():
        vips = (vip.address for vip in service.virtual_addresses if vip.network == network.id)
        if (vip := next(vips, "")) or service.is_on(network):
            found.append((service, vip))
    running: dict[str, list[tuple[Task, str, str]]] = {service.id: [] for service, _ in found}
    for task in view.state.tasks.values():
        if task.service in running and view.status_of(task).state is TaskState.RUNNING:
            node = view.state.nodes.get(task.node)
            host = node.facts.vtep if node else ""
            on = (one for one in task.endpoints if one.network == network.id)
            running[task.service] += [(task, one.address, host) for one in on]
    return {
        service.spec.name: write_network_service(service, vip, running[service.id])
        for service, vip in found
    }


def _peers_on(network: Network, view: View) -> list[dict[str, str]]:
    """The nodes that take part: those with a live task or a container on the network."""
    nodes = {
        task.node
        for task in view.state.tasks.values()
        if task.node and task.outcome is None
        if any(endpoint.network == network.id for endpoint in task.endpoints)
    }
    nodes |= {row.node for row in on_network(view.state, network.id)}
    rows = [view.state.nodes[node] for node in sorted(nodes) if node in view.state.nodes]
    return [{"Name": node.id[:SHORT_ID], "IP": node.facts.vtep} for node in rows]


def _used_networks(view: View) -> frozenset[NetworkId]:
    of_tasks = {e.network for task in view.state.tasks.values() for e in task.endpoints}
    of_services = {
        NetworkId(attachment.target)
        for service in view.state.services.values()
        for attachment in service.spec.task.overlays
    }
    rows = view.state.rows(Table.CONTAINER_ENDPOINT).values()
    return frozenset(of_tasks | of_services | {row.endpoint.network for row in rows})


def _matches(network: Network, filters: Filters, used: frozenset[NetworkId]) -> bool:
    spec = network.spec
    if "dangling" in filters:
        is_dangling = network.id not in used and not spec.ingress
        if is_dangling is not wants_true(filters, "dangling"):
            return False
    return (
        matches_exactly(filters, "driver", spec.driver)
        and matches_exactly(filters, "scope", "swarm")
        and matches_exactly(filters, "type", "custom")
        and matches_labels(filters, "label", spec.labels)
    )


CREATE = Once(_create, 201, lambda id_: {"Id": id_, "Warning": ""})
REMOVE = Once(_remove, 204)
PRUNE = Once(_prune, 200, lambda names: {"NetworksDeleted": names.split() or None}, may_skip=True)
