"""/swarmlet/nodes/{id}/...: calls that the named node answers. `self` is the one that is asked.

POST connect    upgrades to a connection to its API
GET  logs       ?tail=&follow=1&kernel=1, as text
GET  doctor     as `swarmlet doctor --json`
POST shell      {"Command", "Term"}, ?session=&h=&w=; upgrades. With a Term it has a terminal
POST resize     ?session=&h=&w=
GET  report     its files for GET /swarmlet/report, which answers with a tar.gz
"""

from __future__ import annotations

from swarmlet.api.http.call import Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.api.nodes import host, relay, report, shell
from swarmlet.api.nodes.relay import on_named_node

_NODE = f"{relay.PATH}/{{id}}"
ROUTES = (
    # The node applies the caller's role to each call.
    Route("POST", f"{_NODE}/connect", on_named_node(relay.connect), Right.NODE, VIEWER),
    Route("GET", f"{_NODE}/logs", on_named_node(host.logs), Right.NODE),
    Route("GET", f"{_NODE}/doctor", on_named_node(host.doctor), Right.NODE),
    Route("POST", f"{_NODE}/shell", shell.shell, Right.NODE),
    Route("POST", f"{_NODE}/resize", on_named_node(shell.resize), Right.NODE),
    Route("GET", f"{_NODE}/report", on_named_node(report.of_node), Right.NODE),
    Route("GET", "/swarmlet/report", report.of_swarm, Right.HOST),
    Route("POST", shell.RECORDS, shell.record, Right.MANAGE),
)
