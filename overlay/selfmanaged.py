"""Leaves alone what a sandbox with NET_ADMIN has changed in its own network.

A VPN client replaces the default route, and keepalived adds an address. So of such a sandbox the
addresses, the main routes and the settings of interfaces are set once, and not healed. Its rules
for virtual IPs and published ports, and its limits, stay ours.

What was set is noted in a file for each sandbox, so that a daemon that starts again can tell what
it has yet to set from what a program has taken away. Sync; one thread at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from overlay.egress import MAIN_TABLE
from overlay.plan import Create, Operation, ends_of, link_of
from overlay.resources import (
    InterfaceAddress,
    LinkSettings,
    Namespace,
    Neighbour,
    Resource,
    Route,
    Sublink,
    Sysctl,
    Veth,
)
from overlay.topology import Topology

logger = logging.getLogger(__name__)


class SelfManaged:
    """The notes are in *folder*, which is there only while there are any."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._noted: dict[str, frozenset[Resource]] = {}  # what the notes were made of

    @cached_property
    def notes(self) -> dict[str, frozenset[str]]:
        """By sandbox, a line for each thing that was set there."""
        found = {}
        for path in self._folder.glob("*"):
            with suppress(OSError):
                found[path.name] = frozenset(path.read_text(errors="replace").splitlines())
        return found

    def as_ever(self, topology: Topology) -> Topology:
        """Return *topology* in which a sandbox manages itself if it ever has: its routes stay."""
        once = {s.id for s in topology.sandboxes if s.id in self.notes and not s.manages_itself}
        if not once:
            return topology
        marked = (
            replace(s, manages_itself=True, forwards=True) if s.id in once else s
            for s in topology.sandboxes
        )
        return replace(topology, sandboxes=tuple(marked))

    def note(self, done: Mapping[str, frozenset[Resource]], *, there: Collection[str]) -> None:
        """The sandboxes of *done* have got those resources; those that are not *there* are gone."""
        for sandbox in [sandbox for sandbox in self.notes if sandbox not in there]:
            self._keep(sandbox, None)
        for sandbox, resources in done.items():
            if self._noted.get(sandbox) is not resources:
                own = (resource for resource in resources if resource.namespace == sandbox)
                self._keep(sandbox, frozenset(filter(None, map(_line_of, own))))
                self._noted[sandbox] = resources

    def begin(self, operations: Iterable[Operation]) -> None:
        """Before *operations*: all is set again where they make a namespace or interface again."""
        for operation in operations if self.notes else ():
            match operation:
                case Create(Namespace(sandbox)) if sandbox in self.notes:
                    self._keep(sandbox, None)
                case Create(Veth() | Sublink() as link):
                    sandbox, name = ends_of(link)[-1]
                    lines = self.notes.get(sandbox, ())
                    if any(line.partition(" ")[0] == name for line in lines):
                        # Routes of other interfaces go with an address that they send from.
                        self._keep(sandbox, frozenset())

    def excuse(
        self, wanted: frozenset[Resource], found: frozenset[Resource]
    ) -> frozenset[Resource]:
        """Return *found* as it would be if the sandboxes had changed nothing that they may."""
        notes = self.notes
        asked, there = ([r for r in some if r.namespace in notes] for some in (wanted, found))
        was_set = {r for r in (*asked, *there) if _line_of(r) in notes[r.namespace]}
        # A route that is still ours follows a narrower interface, which would drop what it sends.
        widths = {(r.namespace, r.name): r.mtu_bytes for r in asked if isinstance(r, LinkSettings)}
        too_wide = {
            r.key
            for r in was_set
            if isinstance(r, Route) and r.mtu_bytes > widths.get((r.namespace, r.link), r.mtu_bytes)
        }
        excused = {r for r in was_set.intersection(asked) if r.key not in too_wide}
        keys = {resource.key for resource in excused}
        down = {
            (r.namespace, r.name)
            for r in there
            if isinstance(r, LinkSettings) and not r.up and r.key in keys
        }
        # The kernel takes no route on such an interface. Ours come back with the first look after.
        excused |= {
            r for r in asked if isinstance(r, Route | Neighbour) and (r.namespace, r.link) in down
        }
        # Nor one of IPv6 where that is turned off, such as the way back to a host that has joined.
        switches = (r for r in there if isinstance(r, Sysctl) and r.name.endswith("/disable_ipv6"))
        off = {(r.namespace, r.link) for r in switches if r.key in keys and r.value != "0"}
        excused |= {r for r in asked if _is_way_by_ipv6(r) and (r.namespace, link_of(r)) in off}
        added = {r for r in there if isinstance(r, InterfaceAddress)} - was_set - wanted
        return found - added - {r for r in there if r.key in keys} | excused

    def _keep(self, sandbox: str, lines: frozenset[str] | None) -> None:
        self._noted.pop(sandbox, None)
        if self.notes.get(sandbox) == lines:
            return
        path = self._folder / sandbox
        try:
            if lines is None:
                del self.notes[sandbox]
                path.unlink(missing_ok=True)
                if not self.notes:
                    self._folder.rmdir()
            else:
                self.notes[sandbox] = lines
                self._folder.mkdir(exist_ok=True)
                # Not by a rename: what a crash cuts off is only set once more.
                path.write_text("".join(f"{line}\n" for line in sorted(lines)))
        except OSError as exc:
            logger.warning("settings of a sandbox not noted sandbox=%s error=%s", sandbox, exc)


def _is_way_by_ipv6(resource: Resource) -> bool:
    match resource:
        case Route(gateway=address) | Neighbour(address=address):
            return address.version == 6
    return False


def _line_of(resource: Resource) -> str:
    """Its interface and itself; "" if it is nothing that a sandbox may change."""
    match resource:
        case InterfaceAddress(link=link) | Sysctl(link=link) | LinkSettings(name=link):
            return f"{link} {resource!r}"
        # Where it turns IPv6 off, the kernel takes no route of that in any table.
        case Route(_, table, to, link=link) if table == MAIN_TABLE or to.version == 6:
            return f"{link} {resource!r}"
    return ""
