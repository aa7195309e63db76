"""Asks every node what it has installed, for a rolling upgrade (daemon/upgrader.py)."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.api.convert.node import node_name, node_state, write_manager
from swarmlet.api.host.installation import PATH
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.upstream import Broken, fetch
from swarmlet.manager import upgrades
from swarmlet.manager.errors import ControlError
from swarmlet.manager.upgrades import Host, Report
from swarmlet.manager.view import View
from swarmlet.model import Node, Role
from swarmlet.util.waiting import for_each

#: Seconds for a node's report.
REPORT_SECONDS = 10.0
REPORT_BYTES_MAX, ERROR_MAX, NODES_AT_ONCE = 65_536, 1000, 16
#: Failures of a call to a node after which another try may succeed.
PASSING = (ControlError, Broken, OSError, trio.TooSlowError)


async def survey(own: LocalNode, view: View) -> list[Host]:
    """Return all nodes, each with its report if it answers."""
    hosts = []

    async def ask(node: Node) -> None:
        host = _host(own, view, node)
        if not host.is_down:
            seconds = REPORT_SECONDS + 10 * own.round_trip(node.id)
            with trio.move_on_after(seconds), suppress(*PASSING, SpecError):
                stream = await own.dial_api(node.id, looks=True)
                status, document = await fetch(stream, PATH, bytes_max=REPORT_BYTES_MAX)
                if status == 200:
                    host = replace(host, report=_read_report(document))
                elif status == 404:  # a release from before there were packages
                    host = replace(host, report=Report(running=host.version))
        hosts.append(host)

    await for_each(list(view.state.nodes.values()), ask, at_once=NODES_AT_ONCE)
    return upgrades.in_order(hosts)


def hosts_of(own: LocalNode, view: View) -> list[Host]:
    """Return all nodes as the leader knows them, without asking any."""
    return upgrades.in_order([_host(own, view, node) for node in view.state.nodes.values()])


def _host(own: LocalNode, view: View, node: Node) -> Host:
    leader, state = own.status.node_id, node_state(node, view)
    is_manager, is_healthy = node.role is Role.MANAGER, state == "ready"
    if is_manager and is_healthy:
        status, _ = write_manager(node, view, leader, own.recovery.peers())
        is_healthy = status["Reachability"] == "reachable"
    return Host(
        id=node.id,
        name=node_name(node, node.id),
        architecture=node.facts.architecture,
        version=node.facts.engine_version,
        level=node.facts.schema,
        is_manager=is_manager,
        is_witness=node.witness,
        is_leader=node.id == leader,
        is_down=state == "down",
        is_healthy=is_healthy,
    )


def _read_report(document: Any) -> Report:
    fields = Fields(document)
    sizes = fields.within("Packages")
    return Report(
        running=fields.text("Running"),
        current=fields.text("Current"),
        rollback=fields.text("Rollback"),
        is_busy=fields.flag("Busy"),
        attempt=fields.integer("Attempt"),
        error=fields.text("Error")[:ERROR_MAX],
        packages={digest: sizes.integer(digest) for digest in sizes.names()},
    )
