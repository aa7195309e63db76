"""The metrics of a swarm, the history of a host, and the settings of the metrics port."""

from __future__ import annotations

import re
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.api.backend import FloatingIpState
from swarmlet.api.monitoring.metrics import METRICS, Metrics, add_requests, add_site
from swarmlet.cli.daemon import DEFAULTS, check_settings
from swarmlet.engine.hostusage import STEPS, HostUsage, UsageHistory, read_usage
from swarmlet.model import BackupSchedule, NodeId, ReplicatedJob, ReplicatedVolume
from swarmlet.model.objects import HostCertificate
from swarmlet.model.replicatedvolumes import CopyReport, StorageReport
from swarmlet.model.requestcounts import RequestCounts
from tests.api.test_conditions import N1, managers, site_of
from tests.manager.world import GIB, World, service_spec
from tests.pages import DOCS

needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="needs promtool")


def lines_of(world: World, **fields: object) -> list[str]:
    add_site(metrics := Metrics(), site_of(world, **fields))
    return metrics.text().decode().splitlines()


def test_the_leader_reports_the_swarm() -> None:
    world, n3 = managers(), NodeId("n3")
    routed = replace(service_spec(replicas=2), labels={"swarmlet.routes": "shop.test/api 80"})
    world.add_service(routed)
    world.add_service(replace(service_spec("job"), mode=ReplicatedJob()))
    world.lose("n3")
    world.tick(5)
    volume = ReplicatedVolume(id="v", name="db", size=GIB, copies=2, formatted=True, writer=N1)
    world.write(
        replace(volume, nodes=(N1, n3), in_sync=(N1, n3)),
        BackupSchedule(id="default", every=1e9, complete_at=7.0),
        HostCertificate(id="shop.test", valid_until=2e9),
    )
    report = StorageReport(copies=(CopyReport(volume="v", used_bytes=5),))
    lines = lines_of(
        world,
        view=replace(world.view, storage={N1: report}),
        proxies={"ingress": [{"ID": "n1", "Name": "n1", "State": "running", "Error": ""}]},
        floating_ips=[FloatingIpState(address="::2", holders=(), standbys=(), is_blocked=False)],
    )
    expected = """
        status 2
        condition{kind="volume-degraded",subject="db",severity="warning"} 1
        spare_managers 0
        node_ready{node="n1"} 1
        node_ready{node="n3"} 0
        service_replicas_running{service="web"} 2
        job_failed_tasks{service="job"} 0
        tasks{state="running"} 3
        volume_used_bytes{volume="db"} 5
        volume_copies_in_sync{volume="db"} 1
        backup_last_success_timestamp_seconds 7.0
        proxy_up{proxy="ingress",node="n1"} 1
        ingress_route_ready_tasks{service="web",route="shop.test/api"} 2
        ingress_certificate_expiry_timestamp_seconds{host="shop.test"} 2000000000.0
        floating_ip_held{address="::2"} 0
    """
    wanted = {f"swarmlet_{line.strip()}" for line in expected.strip().splitlines()}
    assert wanted - {*lines} == set()
    without_leader = {re.split("[{ ]", line)[0] for line in lines_of(world, no_leader="why")}
    assert without_leader == {"#", "swarmlet_status", "swarmlet_condition"}


def test_replaced_tasks_start_no_new_series() -> None:
    world = managers()
    service = world.add_service(service_spec())
    world.tick(5)
    before = lines_of(world)
    world.update(service, service_spec(image="busybox:2"))
    world.tick(60)
    assert world.images(service) == ["busybox:2"] * 3
    assert lines_of(world) == before


@needs_promtool
def test_promtool_accepts_every_metric_with_any_label_and_the_alert_rules() -> None:
    metrics = Metrics()
    text = 'a"b\\c\nd \u00e9 \udc80'
    add_requests(metrics, text, RequestCounts())
    for name in METRICS.keys() - {"ingress_requests_total", "ingress_request_duration_seconds"}:
        metrics.add(name, True, node=text)
    subprocess.run(["promtool", "check", "metrics"], input=metrics.text(), check=True)
    subprocess.run(["promtool", "check", "rules", DOCS / "monitoring/alerts.yml"], check=True)


def test_the_dashboard_and_the_rules_use_only_metrics_that_exist() -> None:
    for path in (DOCS / "monitoring").iterdir():
        assert (
            set()
            < set(re.findall(r"swarmlet_(\w+?)(?:_bucket)?\b", path.read_text()))
            <= METRICS.keys()
        )


def test_requests_are_counted_by_class_and_in_a_cumulative_histogram() -> None:
    counts, metrics = RequestCounts(), Metrics()
    for status, seconds in (101, 0.005), (200, 0.02), (0, 0.975), (502, 99.0), (999, 100.0):
        counts.add(status, seconds)
    add_requests(metrics, "web", RequestCounts.read(counts.write()))
    samples = (line.split() for line in metrics.text().decode().splitlines() if line[0] != "#")
    values = [float(value) for _, value in samples]
    assert values == [1, 1, 0, 1, 2, *(1, 2, 2, 2, 2, 3, 3, 3, 3, 5), 200.0, 5]


def test_the_history_keeps_one_day_of_rates(tmp_path: Path) -> None:
    history = UsageHistory()
    for step in range(STEPS + 10):
        at = 60.0 * step
        history.add(HostUsage(at=at, monotonic=at, cpu_seconds=at / 2, sent_bytes=600 * step))
    history.add(HostUsage(at=at + 60, monotonic=at + 60))  # the counters were reset
    series = history.series()
    assert {len(values) for values in series.values()} == {STEPS}
    assert series["Time"][0] == 11 * 60
    assert (series["CPU"][-2:], series["SentBytes"][-2:]) == ([0.5, 0], [10, 0])
    real = read_usage(str(tmp_path))
    assert 0 < real.memory_available_bytes < real.memory_bytes
    assert min(real.cpu_seconds, real.disk_bytes) > 0


@pytest.mark.parametrize(
    ("where", "file", "reason"),
    [
        ("tcp://0.0.0.0:9323", "", "needs the absolute path of a token"),
        ("tcp://127.0.0.1:9323", "token", "needs the absolute path of a token"),
        ("9323", "/token", "such as tcp://0.0.0.0:9323"),
        ("", "/token", "goes with listen-metrics"),
    ],
)
def test_the_metrics_port_needs_a_token(where: str, file: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        check_settings({**DEFAULTS, "listen_metrics": where, "metrics_token_file": file})
