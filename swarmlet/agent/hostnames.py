"""The host names by which others on a network find tasks, as with Docker.

Pure. Members of a cluster often know each other so: `--hostname 'db-{{.Task.Slot}}'`. Every node
fills in such templates for the tasks of all, with what it is told of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from overlay.memo import Memo
from overlay.topology import Alias, Name, NetworkId, Sandbox, is_name
from swarmlet.agent.errors import UnusableTemplate
from swarmlet.agent.templates import expand, task_words
from swarmlet.cluster.session import EndpointView, NodeView, ServiceView
from swarmlet.docker.template import Budget
from swarmlet.model import NodeId
from swarmlet.util.numerals import SHORT_ID

#: For one name: every node of a network works out those of all its tasks.
WORK_MAX = 10_000


def host_names(
    endpoints: Iterable[EndpointView],
    services: Sequence[ServiceView],
    nodes: Mapping[NodeId, NodeView],
    drafts: Memo,
) -> Iterator[tuple[EndpointView, str]]:
    """Yield the endpoints that have one, with it.

    A name of a service stays the service's: only tasks that are ready are behind that.
    Of tasks that share a name, as one does with its successor, the ready ones have it;
    without any, those whose ports are waited for, or else all.
    """
    named = [endpoint for endpoint in endpoints if endpoint.hostname]
    if not named:
        return
    service_names = {service.id: service.name for service in services}
    taken = {
        (entry.network, name.lower())
        for service in services
        for entry in service.networks
        for name in (service.name, *entry.aliases)
    }
    sharing: dict[tuple[str, str], list[tuple[EndpointView, str]]] = {}
    for endpoint in named:
        node = nodes.get(endpoint.node)
        basis = endpoint, service_names.get(endpoint.service, ""), node.name if node else ""
        key = "host name", endpoint.task, endpoint.network
        name = drafts.make(key, basis, partial(_fill_in, *basis))
        if name and (endpoint.network, name.lower()) not in taken:
            sharing.setdefault((endpoint.network, name.lower()), []).append((endpoint, name))
    for found in sharing.values():
        ready = [(endpoint, name) for endpoint, name in found if endpoint.ready]
        yield from ready or [(e, name) for e, name in found if e.opening] or found


def with_own_names(
    sandboxes: Iterable[Sandbox],
    own: Iterable[EndpointView],
    services: Iterable[ServiceView],
    node: str,
    names: Iterable[Name],
) -> tuple[Sandbox, ...]:
    """Let each of the *own* tasks find itself by a host name that is its service's name or alias.

    Only where that has no address, as without a virtual one while no task is ready: its check may
    wait for a program that asks for it, and does not read /etc/hosts. Nobody else is told.
    """
    waiting = [endpoint for endpoint in own if endpoint.hostname and not endpoint.ready]
    if not waiting:
        return tuple(sandboxes)
    by_id = {service.id: service for service in services}
    answered = {(n.network, n.name.lower()) for n in names if n.addresses or n.starting}
    more: dict[str, list[Alias]] = {}
    for endpoint in waiting:
        if (service := by_id.get(endpoint.service)) is None:
            continue
        network, name = NetworkId(endpoint.network), _fill_in(endpoint, service.name, node).lower()
        aliases = (a for e in service.networks if e.network == endpoint.network for a in e.aliases)
        if name in map(str.lower, (service.name, *aliases)) and (network, name) not in answered:
            alias = Alias(network, name, endpoint.task[:SHORT_ID])
            more.setdefault(endpoint.task, []).append(alias)
    return tuple(
        replace(one, aliases=(*one.aliases, *more[one.id])) if one.id in more else one
        for one in sandboxes
    )


def _fill_in(endpoint: EndpointView, service: str, node: str) -> str:
    """Return "" for what is not a name, or needs more than other nodes know of the task."""
    name = f"{service}.{endpoint.slot or endpoint.node}.{endpoint.task}"
    words = {
        "Service": {"ID": endpoint.service, "Name": service},
        "Node": {"ID": endpoint.node, "Hostname": node},
        "Task": task_words(endpoint.task, name, endpoint.slot, endpoint.node),
    }
    try:
        filled = expand(endpoint.hostname, words, "hostname", budget=Budget(WORK_MAX, WORK_MAX))
    except UnusableTemplate:
        return ""
    return filled if is_name(filled) else ""
