"""The metrics of a node and of the swarm, in Prometheus' text format. Pure.

No label has the id of a task or a container, so a restart or an update starts no new series.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import Any

from swarmlet.api.cluster.replicatedvolumes import describe_all
from swarmlet.api.cluster.servicecounts import job_status, service_status
from swarmlet.api.convert.node import node_state
from swarmlet.api.convert.task import state_name, state_of
from swarmlet.api.monitoring.conditions import (
    assess,
    backup_schedule,
    managers_to_spare,
    node_names,
)
from swarmlet.api.monitoring.site import Site, worst
from swarmlet.api.raftstate import RaftState
from swarmlet.cluster.state import by_service
from swarmlet.engine.hostusage import HostUsage
from swarmlet.manager import certificates
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import Table, TaskState
from swarmlet.model.proxies import INGRESS
from swarmlet.model.requestcounts import BUCKETS, CLASSES, RequestCounts
from swarmlet.model.routes import LABEL, valid_routes
from swarmlet.runtime.statistics import ContainerUsage
lazy from swarmlet.api.fleet.conditions import VERDICTS, write_sites

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
#: Each name without `swarmlet_`, and its help. Those that end in `_total` are counters.
METRICS = {
    # Every node.
    "info": "Always 1; the labels describe this node.",
    "node_cpus": "CPUs of this host.",
    "node_cpu_seconds_total": "Time that the CPUs of this host have worked.",
    "node_memory_bytes": "Memory of this host.",
    "node_memory_available_bytes": "Memory that is available without swapping.",
    "node_disk_bytes": "Size of the file system with the state directory.",
    "node_disk_available_bytes": "Free space on the file system with the state directory.",
    "node_network_receive_bytes_total": "Bytes that this host has received.",
    "node_network_transmit_bytes_total": "Bytes that this host has sent.",
    "task_cpu_seconds_total": "CPU time of a replica on this node.",
    "task_memory_bytes": "Memory of a replica on this node, without inactive file cache.",
    "task_network_receive_bytes_total": "Bytes that a replica on this node has received.",
    "task_network_transmit_bytes_total": "Bytes that a replica on this node has sent.",
    "gossip_members": "Nodes by their state in this node's gossip.",
    "gossip_health_score": "Lifeguard's score of this node; 0 is healthy.",
    "gossip_packets_sent_total": "Gossip packets sent.",
    "gossip_packets_received_total": "Gossip packets received.",
    "gossip_packets_rejected_total": "Gossip packets that were received and refused.",
    "gossip_sent_bytes_total": "Bytes of gossip sent.",
    "gossip_received_bytes_total": "Bytes of gossip received.",
    "gossip_refutations_total": "Suspicions about this node that it has refuted.",
    # Nodes that run the ingress.
    "ingress_requests_total": "Requests to the ingress, by the class of their status.",
    "ingress_request_duration_seconds": "Time from a request's head to the end of its answer.",
    # Managers.
    "raft_has_leader": "Whether this manager knows a leader.",
    "raft_is_leader": "Whether this manager leads.",
    "raft_term": "The Raft term, which grows with each election.",
    "raft_commit_index": "The last committed entry of the log.",
    "raft_last_index": "The last entry of the log.",
    "raft_voters": "Managers with a vote.",
    # The leader, and a node that has lost it.
    "status": "The exit code of `swarmlet status`: 0 well, 1 warning, 2 critical.",
    "condition": "Always 1; one for each condition that `swarmlet status` lists.",
    # The leader.
    "spare_managers": "How many more managers may be lost.",
    "node_ready": "Whether a node is connected to the leader.",
    "service_replicas_desired": "Tasks that a service should run.",
    "service_replicas_running": "Tasks that a service runs.",
    "fleet_sites": "Sites of this hub, by their verdict.",
    "fleet_site_connected": "Whether a site has a link to this hub.",
    "job_failed_tasks": "Tasks of a job's last run that have failed.",
    "tasks": "Tasks that should run, by their state.",
    "volume_size_bytes": "Size of a replicated volume.",
    "volume_used_bytes": "Used space of a replicated volume, while it is mounted.",
    "volume_copies_desired": "Copies that a replicated volume should have.",
    "volume_copies_in_sync": "Copies of a replicated volume that are in sync and on a live node.",
    "backup_last_success_timestamp_seconds": "When the last complete backup began; 0 if none was.",
    "proxy_up": "Whether the ingress or the function gateway runs on a node.",
    "ingress_route_ready_tasks": "Ready tasks behind a route of the ingress.",
    "ingress_certificate_expiry_timestamp_seconds": "When the certificate of a host expires.",
    "floating_ip_held": "Whether a node holds a floating IP.",
}
_GOSSIP = {
    "Health": "gossip_health_score",
    "PacketsSent": "gossip_packets_sent_total",
    "PacketsReceived": "gossip_packets_received_total",
    "BytesSent": "gossip_sent_bytes_total",
    "BytesReceived": "gossip_received_bytes_total",
    "Refutations": "gossip_refutations_total",
}
_HISTOGRAM = "ingress_request_duration_seconds"
_LIVE_STATES = [state for state in TaskState if not state.is_terminal]


class Metrics:
    """Collects samples. Those with the same name and labels add up, as a task's containers do."""

    def __init__(self) -> None:
        self._samples: dict[str, dict[str, float]] = {}

    def add(self, metric: str, value: float, suffix: str = "", /, **labels: str) -> None:
        """A *suffix* names one of a histogram's series."""
        assert metric in METRICS, metric
        pairs = ",".join(f'{key}="{_escaped(text)}"' for key, text in labels.items())
        samples, key = self._samples.setdefault(metric, {}), suffix + (pairs and f"{{{pairs}}}")
        samples[key] = samples.get(key, 0) + value  # which also makes a bool a number

    def text(self) -> bytes:
        lines: list[str] = []
        for metric, samples in self._samples.items():
            name, kind = f"swarmlet_{metric}", "counter" if metric.endswith("_total") else "gauge"
            kind = "histogram" if metric == _HISTOGRAM else kind
            lines += f"# HELP {name} {METRICS[metric]}", f"# TYPE {name} {kind}"
            lines += (f"{name}{labels} {value}" for labels, value in samples.items())
        return "".join(f"{line}\n" for line in lines).encode(errors="replace")


def _escaped(text: str) -> str:
    return text.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")


def add_host(metrics: Metrics, usage: HostUsage) -> None:
    metrics.add("node_cpus", usage.cpus)
    metrics.add("node_cpu_seconds_total", usage.cpu_seconds)
    metrics.add("node_memory_bytes", usage.memory_bytes)
    metrics.add("node_memory_available_bytes", usage.memory_available_bytes)
    metrics.add("node_disk_bytes", usage.disk_bytes)
    metrics.add("node_disk_available_bytes", usage.disk_available_bytes)
    metrics.add("node_network_receive_bytes_total", usage.received_bytes)
    metrics.add("node_network_transmit_bytes_total", usage.sent_bytes)


def add_container(
    metrics: Metrics, stats: ContainerUsage, *, service: str, slot: str, is_sidecar: bool
) -> None:
    labels = {"service": service, "slot": slot}
    metrics.add("task_cpu_seconds_total", stats.cpu_usage_us / 1e6, **labels)
    metrics.add("task_memory_bytes", stats.memory_bytes, **labels)
    for interface in () if is_sidecar else stats.interfaces:  # which the containers of a task share
        metrics.add("task_network_receive_bytes_total", interface.received_bytes, **labels)
        metrics.add("task_network_transmit_bytes_total", interface.sent_bytes, **labels)


def add_requests(metrics: Metrics, service: str, counts: RequestCounts) -> None:
    for code, count in zip(CLASSES, counts.classes, strict=True):
        metrics.add("ingress_requests_total", count, service=service, code=code)
    for bound, count in zip((*BUCKETS, "+Inf"), accumulate(counts.buckets), strict=True):
        metrics.add(_HISTOGRAM, count, "_bucket", service=service, le=str(bound))
    metrics.add(_HISTOGRAM, counts.seconds, "_sum", service=service)
    metrics.add(_HISTOGRAM, sum(counts.buckets), "_count", service=service)


def add_gossip(metrics: Metrics, counters: Mapping[str, Any]) -> None:
    if not counters:
        return
    for state in "alive", "suspect", "dead", "left":
        metrics.add("gossip_members", counters["Members"].get(state, 0), state=state)
    for key, metric in _GOSSIP.items():
        metrics.add(metric, counters[key])
    metrics.add("gossip_packets_rejected_total", sum(counters["Rejected"].values()))


def add_raft(metrics: Metrics, raft: RaftState) -> None:
    metrics.add("raft_has_leader", raft.leader)
    metrics.add("raft_is_leader", raft.role == "leader")
    metrics.add("raft_term", raft.term)
    metrics.add("raft_commit_index", raft.commit_index)
    metrics.add("raft_last_index", raft.last_index)
    metrics.add("raft_voters", raft.voters)


def add_site(metrics: Metrics, site: Site) -> None:
    conditions, view = assess(site), site.view
    metrics.add("status", worst(conditions))
    for one in conditions:
        severity = one.severity.name.lower()
        metrics.add("condition", 1, kind=one.kind, subject=one.subject, severity=severity)
    if view is None or site.no_leader:
        return  # old figures would look like present ones
    metrics.add("spare_managers", managers_to_spare(site, view))
    for id_, name in node_names(view).items():
        metrics.add("node_ready", node_state(view.state.nodes[id_], view) == "ready", node=name)
    _add_services(metrics, view, has_ingress=INGRESS in site.proxies)
    _add_volumes(metrics, view)
    if (schedule := backup_schedule(view)) is not None:
        metrics.add("backup_last_success_timestamp_seconds", schedule.complete_at)
    _add_proxies(metrics, view, site.proxies)
    if site.fleet is not None and view.state.rows(Table.FLEET_SITE):
        _add_sites(metrics, write_sites(view, site.fleet))
    for address in site.floating_ips:
        metrics.add("floating_ip_held", bool(address.holders), address=address.address)


def _add_sites(metrics: Metrics, sites: Iterable[Mapping[str, Any]]) -> None:
    for verdict in VERDICTS:
        metrics.add("fleet_sites", 0, verdict=verdict)
    for site in sites:
        metrics.add("fleet_sites", 1, verdict=site["Verdict"])
        metrics.add("fleet_site_connected", site["Verdict"] != "silent", site=site["Name"])


def _add_services(metrics: Metrics, view: View, *, has_ingress: bool) -> None:
    tasks = by_service(view.state.tasks.values())
    for service in view.state.services.values():
        own, name = tasks.get(service.id, []), service.spec.name
        if service.spec.is_job:
            failed = job_status(service, own, view)["FailedTasks"]
            metrics.add("job_failed_tasks", failed, service=name)
            continue
        counts = service_status(service, own, view)
        metrics.add("service_replicas_desired", counts["DesiredTasks"], service=name)
        metrics.add("service_replicas_running", counts["RunningTasks"], service=name)
        label = service.spec.labels.get(LABEL, "") if has_ingress else ""
        for route in sorted({f"{r.host}{r.path}" for r in valid_routes(label)}) if label else ():
            ready = sum(map(view.is_ready, own))
            metrics.add("ingress_route_ready_tasks", ready, service=name, route=route)
    wanted = filter(is_wanted, view.state.tasks.values())
    # What ran on a node that is down is not known to run.
    states = Counter(
        state_of(task, view.status_of(task))
        for task in wanted
        if not task.node or view.is_up(task.node)
    )
    for state in _LIVE_STATES:
        metrics.add("tasks", states[state], state=state_name(state))


def _add_volumes(metrics: Metrics, view: View) -> None:
    volumes = {volume.name: volume for volume in view.state.volumes.values() if not volume.removed}
    for document in describe_all(view):
        name, status = document["Name"], document["Status"]
        metrics.add("volume_size_bytes", status["Size"], volume=name)
        if status["Used"] is not None:
            metrics.add("volume_used_bytes", status["Used"], volume=name)
        metrics.add("volume_copies_desired", volumes[name].copies, volume=name)
        in_sync = sum(map(view.is_up, volumes[name].in_sync))
        metrics.add("volume_copies_in_sync", in_sync, volume=name)


def _add_proxies(
    metrics: Metrics, view: View, proxies: Mapping[str, Iterable[Mapping[str, str]]]
) -> None:
    names: Mapping[Any, str] = node_names(view)
    for proxy, nodes in proxies.items():
        for node in nodes:
            name = names.get(node["ID"], node["Name"])
            metrics.add("proxy_up", node["State"] == "running", proxy=proxy, node=name)
    for host, end in certificates.expiries(view.state).items() if INGRESS in proxies else ():
        metrics.add("ingress_certificate_expiry_timestamp_seconds", end, host=host)
