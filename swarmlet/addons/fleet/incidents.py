"""On the hub: tells the daemon when a problem of a site begins or ends, and nothing else."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import batched
from typing import Any

import trio

from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.model.fleet import SILENT
from swarmlet.util.texts import shortened

#: Between two looks at the sites. No site can cause writes more often than that.
LOOK_SECONDS = 10.0
#: A shorter silence does not count: after a change of the hub's leader all sites dial again.
SILENT_SECONDS = 60.0
#: So many histories fit into one change of the state, with texts of these lengths.
SITES_AT_ONCE, TEXT_CHARACTERS_MAX = 15, 100


def problems_of(link: Mapping[str, Any], known_for: float) -> list[dict[str, Any]] | None:
    """None while nothing can be said. This process has known the site for *known_for* seconds."""
    if link["Connected"]:
        return [
            {key: shortened(one[key], TEXT_CHARACTERS_MAX) for key in ("ID", "Severity", "Summary")}
            for one in link["Report"]["Conditions"]
            if one["Severity"] != "note" and one["ID"] != SILENT
        ]
    if (seconds := link["SilentSeconds"] or known_for) < SILENT_SECONDS:
        return None
    return [
        {"ID": SILENT, "Severity": "warning", "Summary": "the site is silent", "Seconds": seconds}
    ]


async def report_problems(daemon: Daemon, links: Callable[[], Mapping[str, Any]]) -> None:
    """For ever. *links* gives the state of each site, by its name."""
    told: dict[str, set[str]] = {}
    since: dict[str, float] = {}
    while True:
        await trio.sleep(LOOK_SECONDS)
        now, states, changed = trio.current_time(), links(), {}
        since = {name: since.get(name, now) for name in states}
        told = {name: ids for name, ids in told.items() if name in states}
        for name, link in states.items():
            problems = problems_of(link, now - since[name])
            if problems is not None and {one["ID"] for one in problems} != told.get(name):
                changed[name] = problems
        with suppress(ClientError):  # they are told at the next look
            for names in batched(changed, SITES_AT_ONCE, strict=False):
                sites = [{"Name": name, "Problems": changed[name]} for name in names]
                await daemon.ask("PUT", "/swarmlet/fleet/problems", {"Sites": sites})
                told |= {name: {one["ID"] for one in changed[name]} for name in names}
