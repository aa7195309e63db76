"""The one function that says what is wrong with a site. Pure.

docs/monitoring.md lists the kinds of conditions. They are public: alert rules name them.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Any

from swarmlet.api.backend import NO_NODE, LocalState
from swarmlet.api.convert.node import node_faults, node_name, node_state, write_manager, write_node
from swarmlet.api.convert.quorum import quorum_risk, spare_managers
from swarmlet.api.monitoring.data import data_conditions
from swarmlet.api.monitoring.ingress import ingress_conditions
from swarmlet.api.monitoring.restores import restore_conditions
from swarmlet.api.monitoring.site import Condition, Severity, Site, duration
from swarmlet.api.monitoring.stacks import stack_conditions
from swarmlet.api.monitoring.volumes import volume_conditions
from swarmlet.api.monitoring.workloads import workload_conditions
from swarmlet.manager import autolock, certificates, encryption
from swarmlet.manager.rootrotation import is_rotating
from swarmlet.manager.view import View
from swarmlet.model import BackupSchedule, Node, NodeId, Proxy, Role, Table, UpgradePhase, backups
from swarmlet.model.proxies import DASHBOARD, FUNCTIONS, INGRESS
lazy from swarmlet.api.fleet.conditions import fleet_conditions
lazy from swarmlet.api.monitoring.settings import drift_conditions

NOTE, WARNING, CRITICAL = Severity
#: Seconds before its end from which a certificate that nothing will renew is reported.
CERTIFICATE_SECONDS = 14 * 86_400.0
#: Attempts in a row after which a receiver of alerts is reported as failing.
ALERT_ATTEMPTS = 3
#: All kinds of conditions that a daemon finds.
KINDS = """
    alert-failing backup-damaged backup-failed backup-none backup-overdue backup-undecided
    ca-rotation certificate fleet-hub fleet-link floating-ip floating-ip-conflict ingress-ca
    job-failed job-missed job-waiting manager-locked manager-unreachable managers-unsealed
    networks-unencrypted no-leader no-swarm node-address node-clock node-disk node-down
    node-encryption node-error node-ingress node-memory node-shutdown node-tasks node-version
    port-taken proxy-down quorum-at-risk rehearsal restore-unfinished rollout-halted route-errors
    route-shared route-unserved service-crash-loop service-one-node service-replicas service-unbound
    service-update service-waiting settings-drift
    site-duplicate site-silent site-unwell stack-deploying
    stack-drift stack-follow stack-followed stack-unfinished upgrade upgrade-halted volume-damaged
    volume-degraded volume-displaced volume-full volume-growth volume-leftover volume-replaced
    volume-split volume-unavailable
""".split()  # noqa: SIM905 (a list would take a line for each)
_NO_ANSWER = "it does not answer this node"
#: For each of node_faults(): the kind, what to call it, and the command to run on that node.
_NODE_FAULTS = {
    "Clock": ("node-clock", "has a wrong clock", "timedatectl"),
    "Disk": ("node-disk", "cannot write to its disk", "swarmlet system df"),
    "Address": ("node-address", "has lost its address", "swarmlet info"),
    "Ingress": ("node-ingress", "has no address on the ingress network", "swarmlet info"),
    "Host": ("node-shutdown", "is shutting down", "swarmlet info"),
    "Tasks": ("node-tasks", "runs tasks that the managers do not know", "swarmlet ps"),
    "Release": ("node-version", "runs a release that is too old", "swarmlet version"),
    "Error": ("node-error", "cannot be managed", "swarmlet info"),
}
#: For each proxy: what to call it, the command that tells more, and how bad it is if none runs.
_PROXIES = {
    INGRESS: ("ingress", "swarmlet ingress ls", CRITICAL),
    FUNCTIONS: ("function gateway", "swarmlet function ls", CRITICAL),
    DASHBOARD: ("dashboard", "swarmlet dashboard status", WARNING),
}


def assess(site: Site) -> list[Condition]:
    """Return the conditions of *site*, the worst first, and causes before their effects."""
    found, view = list(_leader(site)), site.view
    if view is None:
        found += _members(site)
    else:
        found += _nodes(site, view)
        found += _quorum(site, view)
        found += () if site.is_masked else _sealing(view)
        found += volume_conditions(view)
        found += data_conditions(view)
        found += () if site.is_masked else stack_conditions(site, view)
        found += sorted(workload_conditions(view, is_masked=site.is_masked), key=lambda c: c.id)
        found += _proxies(site)
        found += _certificates(view)
        found += ingress_conditions(site, view, found)
        found += () if site.is_masked else _backups(site, view)
        found += restore_conditions(view)
        if view.state.rows(Table.SITE_SETTINGS) and not site.is_masked:
            found += drift_conditions(view.state)
        found += _networks(view)
        found += _upgrade(view)
        found += _reboots(view)
        found += fleet_conditions(view, site.fleet) if site.fleet else ()
    found += _floating_ips(site)
    found += _alerts(site)
    return sorted(found, key=lambda condition: -condition.severity)


def managers_to_spare(site: Site, view: View) -> int:
    return max(0, spare_managers(_node_documents(site, view)))


def _node_documents(site: Site, view: View) -> list[dict[str, Any]]:
    return [
        write_node(node, view, _leader_of(site), site.peers) for node in view.state.nodes.values()
    ]


def _leader_of(site: Site) -> NodeId:
    return NO_NODE if site.no_leader else site.here.node_id


def _leader(site: Site) -> Iterator[Condition]:
    here = site.here
    if here.state is LocalState.INACTIVE:
        cause = "it has not created or joined one, or it has left"
        yield Condition(
            "no-swarm", "", WARNING, "this node is not in a swarm", cause, "swarmlet init"
        )
    elif here.state is LocalState.LOCKED:
        summary, cause = f"manager {here.name} is locked", here.error
        yield Condition("manager-locked", here.name, CRITICAL, summary, cause, "swarmlet unlock")
    elif site.no_leader:
        summary = "the swarm has no leader" if site.view else "this node cannot reach a leader"
        yield Condition("no-leader", "", CRITICAL, summary, site.no_leader, "swarmlet members")


def _down(name: str, cause: str) -> Condition:
    return Condition("node-down", name, WARNING, f"node {name} is down", cause, "swarmlet members")


def _why_down(view: View, node: Node, name: str) -> str:
    since = duration(view.now - node.state_since)
    demote = "demote it and " if node.spec.role is Role.MANAGER else ""
    return (
        f"it was lost {since} ago; check its power and `systemctl status swarmlet` there. If it is "
        f"lost for good, replace it, or {demote}run `swarmlet node rm {name}`"
    )


def _members(site: Site) -> Iterator[Condition]:
    """Without the managers' state, gossip still tells which nodes are down."""
    for name in sorted({member.name for member in site.members if member.state == "dead"}):
        yield _down(name, _NO_ANSWER)


def node_names(view: View) -> dict[NodeId, str]:
    """Return a name for each node that no other has: a reinstalled host joins under its old one."""
    names: dict[str, NodeId] = {}
    for node in sorted(view.state.nodes.values(), key=lambda node: (node.created_at, node.id)):
        name = node_name(node, node.id)
        names[node.id if name in names else name] = node.id
    return {id_: name for name, id_ in sorted(names.items())}


def _nodes(site: Site, view: View) -> Iterator[Condition]:
    for id_, name in node_names(view).items():
        node = view.state.nodes[id_]
        state = node_state(node, view)
        if state == "down":
            yield _down(name, _NO_ANSWER if site.no_leader else _why_down(view, node, name))
        elif state == "ready":
            # One condition of each kind: the first is the worse one.
            found = reversed(list(_node(site, view, node, name)))
            yield from reversed({condition.kind: condition for condition in found}.values())
        else:
            cause = "its daemon is restarting, or the leader is new; its tasks go on"
            summary = f"node {name} is not connected to the leader"
            yield Condition("node-down", name, WARNING, summary, cause, "swarmlet members")


def _node(site: Site, view: View, node: Node, name: str) -> Iterator[Condition]:
    def condition(
        kind: str, what: str, cause: str, command: str, severity: Severity = WARNING
    ) -> Condition:
        command = command.replace("swarmlet", f"swarmlet --node {shlex.quote(name)}", 1)
        return Condition(kind, name, severity, f"node {name} {what}", cause, command)

    for part, _, cause in node_faults(node, view):
        kind, what, command = _NODE_FAULTS[part]
        yield condition(kind, what, cause, command, CRITICAL if part == "Disk" else WARNING)
    if node.role is Role.MANAGER:
        manager, reason = write_manager(node, view, _leader_of(site), site.peers)
        if manager["Reachability"] == "unreachable":
            yield condition(
                "manager-unreachable", "does not act as a manager", reason, "swarmlet info"
            )
    host = view.hosts.get(node.id)
    if host is not None and (host.is_disk_low or host.is_log_short):
        cause = "when the disk is full, the node gets no new tasks"
        yield condition("node-disk", "is low on disk space", cause, "swarmlet system df")
    if host is not None and host.is_memory_low:
        cause = "when it runs out, the kernel kills processes"
        yield condition("node-memory", "is low on memory", cause, "swarmlet stats --no-stream")
    if (version := node.facts.engine_version) != (own := _own_version(site, view)) and own:
        cause = f"it runs {version} and {site.here.name} runs {own}; upgrade the older one"
        yield condition("node-version", "runs another version", cause, "swarmlet version")
    is_needed = len(view.state.nodes) > 1 and any(n.encrypted for n in view.state.networks.values())
    has_tried = view.now - node.created_at > encryption.NEW
    if is_needed and has_tried and not (node.witness or encryption.can_encrypt(node)):
        what = "cannot join encrypted networks"
        yield condition("node-encryption", what, encryption.WHAT_TO_DO, "swarmlet doctor")


def _own_version(site: Site, view: View) -> str:
    own = view.state.nodes.get(site.here.node_id)
    return own.facts.engine_version if own is not None else ""


def _quorum(site: Site, view: View) -> Iterator[Condition]:
    if not site.no_leader and (risk := quorum_risk(_node_documents(site, view))):
        problem, *advice = risk
        yield Condition(
            "quorum-at-risk",
            "",
            WARNING,
            problem.removesuffix("."),
            " ".join(advice),
            "swarmlet node ls",
        )


def _sealing(view: View) -> Iterator[Condition]:
    cluster = view.state.cluster
    if cluster is not None and autolock.could_seal(view.state) and not cluster.recovery_key_holder:
        summary = "a manager's disk opens on any machine, with all secrets"
        cause = "the disks are sealed only once somebody has been shown the recovery key"
        yield Condition("managers-unsealed", "", NOTE, summary, cause, "swarmlet unlock-key")


def _upgrade(view: View) -> Iterator[Condition]:
    command = "swarmlet upgrade"
    for one in view.state.rows(Table.UPGRADE).values():
        title = f"the upgrade to {one.release}"
        if one.halted:
            yield Condition(
                "upgrade-halted", "", WARNING, f"{title} is halted", one.halted, command
            )
        elif one.phase is UpgradePhase.UPGRADED:
            cause = "it can be rolled back, and features that need new stored formats are refused"
            yield Condition("upgrade", "", NOTE, f"{title} is not finalized", cause, command)
        elif one.phase in (UpgradePhase.UPGRADING, UpgradePhase.ROLLING_BACK):
            summary = f"{title} is {'under way' if one.phase == 'upgrading' else one.phase}"
            yield Condition("upgrade", "", NOTE, summary, "one daemon restarts at a time", command)


def _reboots(view: View) -> Iterator[Condition]:
    command = "swarmlet node reboot"
    for one in view.state.rows(Table.REBOOT).values():
        if one.halted:
            summary = "a rolling reboot is halted"
            yield Condition("reboot-halted", "", WARNING, summary, one.halted, command)
        elif one.is_active:
            summary, cause = "a rolling reboot is under way", "one host is away at a time"
            yield Condition("reboot", "", NOTE, summary, cause, command)
    asking = (id_ for id_, host in view.hosts.items() if host.needs_reboot and view.is_up(id_))
    if names := sorted(node_name(view.state.nodes[id_], id_) for id_ in asking):
        summary = f"an update needs a reboot of {', '.join(names)}"
        cause = "the operating system has made /run/reboot-required"
        yield Condition("reboot-required", "", NOTE, summary, cause, f"{command} --required")


def _proxies(site: Site) -> Iterator[Condition]:
    for name, nodes in site.proxies.items():
        title, command, severity = _PROXIES[name]
        failed = [f"{node['Name']}: {node['Error']}" for node in nodes if node["State"] == "failed"]
        if not any(node["State"] in ("running", "starting") for node in nodes):
            cause = failed[0] if failed else "no node that is to run it is up"
            yield Condition(
                "proxy-down", name, severity, f"the {title} runs on no node", cause, command
            )
        elif failed:
            summary = f"the {title} has failed on {len(failed)} of {len(nodes)} nodes"
            yield Condition("proxy-down", name, WARNING, summary, failed[0], command)


def _certificates(view: View) -> Iterator[Condition]:
    state = view.state
    if state.cluster is not None and is_rotating(state.cluster):
        summary = "the swarm's root certificate is being replaced"
        yield Condition(
            "ca-rotation",
            "",
            NOTE,
            summary,
            "some nodes still have the old one",
            "swarmlet node ls",
        )
    proxy: Proxy | None = state.find(Table.PROXY, INGRESS)
    if proxy is None:
        return
    errors = {
        host: error for host, error, _ in certificates.describe(state, proxy, view.now) if error
    }
    ends = certificates.expiries(state)
    for host in sorted({*errors, *ends}):
        left = ends[host] - view.now if host in ends else None
        cause = errors.get(host, "store a new one as a secret, or use `ingress enable --acme`")
        if left is not None and left <= 0:
            severity, what = CRITICAL, f"expired {duration(-left)} ago"
        elif host in errors:
            severity, what = WARNING, "cannot be ordered"
        elif left is not None and left < CERTIFICATE_SECONDS and not proxy.issuers.has_any:
            severity, what = WARNING, f"expires in {duration(left)}"
        else:
            continue
        yield Condition(
            "certificate",
            host,
            severity,
            f"the certificate of {host} {what}",
            cause,
            "swarmlet ingress ls",
        )


def backup_schedule(view: View) -> BackupSchedule | None:
    found: BackupSchedule | None = view.state.find(Table.BACKUP_SCHEDULE, backups.SCHEDULE_ID)
    return found


def _backups(site: Site, view: View) -> Iterator[Condition]:
    schedule, command = backup_schedule(view), "swarmlet backup status"
    if schedule is None:
        if view.state.bindings or view.state.volumes:
            summary, cause = "no backups are scheduled", "services keep data in volumes"
            yield Condition(
                "backup-none", "", NOTE, summary, cause, "swarmlet backup schedule --help"
            )
        return
    last, age = schedule.last, duration(view.now - schedule.complete_at)
    complete = (
        f"the last complete one began {age} ago"
        if schedule.complete_at
        else "none was complete yet"
    )
    if names := backups.undecided(
        schedule, view.state.bindings.values(), view.state.services.values()
    ):
        summary, cause = "services write data that is not backed up", backups.undecided_text(names)
        yield Condition("backup-undecided", "", WARNING, summary, cause, "swarmlet backup include")
    if schedule.damaged:
        summary = f"these backups lack data: {', '.join(schedule.damaged[:5])}"
        cause = "the repository was damaged, and no space is freed until they are removed"
        yield Condition("backup-damaged", "", WARNING, summary, cause, "swarmlet backup rm ID")
    is_said = last is not None and last.message == backups.undecided_text(schedule.undecided)
    if last is not None and (last.outcome != backups.COMPLETE or last.message) and not is_said:
        what = {backups.FAILED: "has failed", backups.PARTIAL: "was partial"}
        summary = f"the last backup {what.get(last.outcome, 'had an error')}, and {complete}"
        yield Condition("backup-failed", "", WARNING, summary, last.message, "swarmlet backup now")
    if backups.runner_of(schedule, view.state.nodes, site.here.node_id) is None:
        node = node_name(view.state.nodes.get(schedule.node), schedule.node)
        summary = f"no backups are made, and {complete}"
        cause = f"their directory is on {node}, which is down or no longer a manager"
        yield Condition("backup-overdue", "", WARNING, summary, cause, command)
    elif (late := -backups.seconds_until_due(schedule, view.now)) > schedule.every:
        summary, cause = f"a backup is overdue, and {complete}", f"it was due {duration(late)} ago"
        yield Condition("backup-overdue", "", WARNING, summary, cause, command)


def _networks(view: View) -> Iterator[Condition]:
    networks = view.state.networks.values()
    plain = sorted(one.spec.name for one in networks if not (one.encrypted or one.spec.is_lan))
    if plain and len(view.state.nodes) > 1 and view.state.cluster is not None:
        names = ", ".join(plain[:5]) + (f" and {len(plain) - 5} more" if len(plain) > 5 else "")
        cause, command = "the swarm's setting is off", "swarmlet update --encrypt-networks"
        if view.state.cluster.spec.encrypt_networks:
            cause, command = "they were created with `encrypted=false`", "swarmlet network ls"
        yield Condition(
            "networks-unencrypted",
            "",
            NOTE,
            f"some networks are not encrypted: {names}",
            cause,
            command,
        )


def _floating_ips(site: Site) -> Iterator[Condition]:
    for one in site.floating_ips:
        if one.has_conflict and one.holders:
            summary = f"another machine answers at the floating IP {one.address}"
            cause = f"give it another address; the log of {one.holders[0][1]} has its MAC address"
            command = f"swarmlet node logs {shlex.quote(one.holders[0][1])}"
            yield Condition("floating-ip-conflict", one.address, CRITICAL, summary, cause, command)
        if not one.holders:
            summary = f"no node holds the floating IP {one.address}"
            cause = (
                "another machine answers at it"
                if one.is_blocked
                else "all nodes on its LAN are down or drained"
            )
            yield Condition(
                "floating-ip", one.address, CRITICAL, summary, cause, "swarmlet floating-ip ls"
            )


def _alerts(site: Site) -> Iterator[Condition]:
    for name, failure in sorted(site.alert_failures.items()):
        if failure.attempts >= ALERT_ATTEMPTS:
            summary, command = f"alert {name} cannot be delivered", f"swarmlet alert test {name}"
            yield Condition("alert-failing", name, WARNING, summary, failure.error, command)
