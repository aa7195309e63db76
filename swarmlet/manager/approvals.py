"""The rules for a hub's enrollment files, and for the approvals of blank machines. Pure."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from swarmlet.cluster.state import Draft
from swarmlet.manager.errors import Conflicting, NotFound
from swarmlet.manager.fleet import SITES_MAX, admit_site
from swarmlet.manager.view import View
from swarmlet.model import Approval, EnrollmentFile, FleetMachine, FleetSite, Table
from swarmlet.model.enrollment import JOIN, NEW_SITE, RESTORE, describe

#: Files for any number of machines. Each lets a limited number wait, so this bounds their sum.
SHARED_FILES_MAX: Final = 20
#: A machine that is done stays in the list for so long.
DONE_SECONDS: Final = 86_400.0


def valid_files(view: View) -> list[EnrollmentFile]:
    files = view.state.rows(Table.ENROLLMENT_FILE).values()
    return [one for one in files if not 0 < one.expires_at < view.now]


def recent_machines(view: View) -> list[FleetMachine]:
    machines = view.state.rows(Table.FLEET_MACHINE).values()
    return [one for one in machines if not 0 < one.done_at < view.now - DONE_SECONDS]


def unfinished(view: View, site: str = "") -> list[FleetMachine]:
    machines = view.state.rows(Table.FLEET_MACHINE).values()
    return [one for one in machines if not one.done_at and site in ("", one.approval.site)]


def _open(view: View) -> list[FleetMachine | EnrollmentFile]:
    return [*unfinished(view), *valid_files(view)]


def founder_of(view: View, site: str) -> Approval | None:
    """The approval by which a machine is going to create or restore *site*."""
    found = (one.approval for one in _open(view) if one.approval and one.approval.site == site)
    return next((one for one in found if one.action != JOIN), None)


def add_file(view: View, draft: Draft, file: EnrollmentFile) -> None:
    """Raises ControlError."""
    if file.approval:
        _check(view, file.approval)
    elif sum(not one.approval for one in valid_files(view)) >= SHARED_FILES_MAX:
        advice = "revoke one with `swarmlet fleet provision --revoke ID`"
        raise Conflicting(f"{SHARED_FILES_MAX} enrollment files are valid; {advice}")
    _prune(view, draft)
    draft.put(replace(file, created_at=view.now, updated_at=view.now))


def approve(view: View, draft: Draft, machine: FleetMachine) -> None:
    """Raises ControlError."""
    if (stored := view.state.find(Table.FLEET_MACHINE, machine.id)) is not None:
        advice = f"`swarmlet fleet machine rm {stored.code}` withdraws that"
        raise Conflicting(f"it is approved as {describe(stored.approval)}; {advice}")
    _check(view, machine.approval)
    _prune(view, draft)
    draft.put(replace(machine, created_at=view.now, updated_at=view.now))


def use_file(view: View, draft: Draft, file: str, machine: FleetMachine) -> None:
    """Give *machine* the approval of a file, which no other can use then. Raises NotFound."""
    found = next((one for one in valid_files(view) if one.id == file), None)
    if found is None or found.approval is None:
        raise NotFound("enrollment file", file[:8])
    draft.delete(found)
    draft.put(replace(machine, approval=found.approval, created_at=view.now, updated_at=view.now))


def create_site(view: View, draft: Draft, id_: str, certificate: str) -> None:
    """Admit the site of a machine, again if it has lost the answer. Raises ControlError."""
    machine: FleetMachine | None = view.state.find(Table.FLEET_MACHINE, id_)
    if machine is None or machine.done_at:
        raise NotFound("machine", id_)
    approval = machine.approval
    site: FleetSite | None = view.state.find(Table.FLEET_SITE, approval.site)
    if site is None or site.certificate != machine.certificate:
        new = FleetSite(id=approval.site, labels=approval.labels, variables=approval.variables)
        site = replace(admit_site(view.state, new, site), created_at=view.now)
    draft.put(replace(site, certificate=certificate, updated_at=view.now))
    draft.put(replace(machine, certificate=certificate))
    if (history := view.state.find(Table.SITE_HISTORY, site.id)) and history.left_at:
        draft.put(replace(history, left_at=0.0, labels=frozendict()))


def _check(view: View, approval: Approval) -> None:
    name, rows = approval.site, _open(view)
    site: FleetSite | None = view.state.find(Table.FLEET_SITE, name)
    if len(rows) >= SITES_MAX:
        raise Conflicting(f"a hub has at most {SITES_MAX} approvals and files that are open")
    for row in rows:
        if (other := row.approval) and other.site == name and _collide(approval, other):
            way = (
                f"machine rm {row.code}"
                if isinstance(row, FleetMachine)
                else f"provision --revoke {row.id[:8]}"
            )
            reason = f"another machine is approved as {describe(other)}"
            raise Conflicting(f"{reason}; `swarmlet fleet {way}` withdraws that")
    if approval.action == NEW_SITE:
        admit_site(view.state, FleetSite(id=name), site)
    elif site is None and (approval.action == RESTORE or not founder_of(view, name)):
        raise NotFound("site", name)
    elif site and approval.action == RESTORE and not site.backup_access:
        raise Conflicting(f"site {name} has shared no backups; its schedule needs --share-with-hub")


def _collide(one: Approval, other: Approval) -> bool:
    """Two machines must not become the same site, or the same node."""
    node = one.replaces or one.name
    is_same_node = bool(node) and node == (other.replaces or other.name)
    return is_same_node or JOIN not in (one.action, other.action)


def _prune(view: View, draft: Draft) -> None:
    kept = {one.id for one in valid_files(view)} | {one.id for one in recent_machines(view)}
    for table in Table.ENROLLMENT_FILE, Table.FLEET_MACHINE:
        for row in view.state.rows(table).values():
            if row.id not in kept:
                draft.delete(row)


def withdraw_all(draft: Draft, site: str = "") -> None:
    """Delete the approvals for *site*; without one, all approvals and files."""
    for table in Table.ENROLLMENT_FILE, Table.FLEET_MACHINE:
        for row in draft.state.rows(table).values():
            if not site or (row.approval and row.approval.site == site):
                draft.delete(row)
