"""A real Prometheus scrapes a swarm, with the configuration, rules and dashboard of the manual."""

from __future__ import annotations

import json
import re
import shutil
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.lab import Host, eventually
from tests.pages import DOCS

PROMETHEUS = shutil.which("prometheus") or ""

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(not PROMETHEUS, reason="needs Prometheus"),
]

TOKEN = "a-token-that-is-long-enough"


async def fetch(host: Host, url: str, *options: str) -> tuple[str, str]:
    """Return the status and the body."""
    words = "curl", "-s", "--noproxy", "*", "-w", "\n%{http_code}", *options, url
    body, _, status = (await host.run(*words, check=False)).stdout.rpartition("\n")
    return status, body


def write_configuration(directory: Path, hosts: list[Host]) -> Path:
    found = re.search(r"```yaml\n(.*?)```", (DOCS / "monitoring.md").read_text(), re.DOTALL)
    assert found is not None
    targets = json.dumps([f"{host.address}:9323" for host in hosts])
    text = re.sub(r"targets: .*", f"targets: {targets}", found[1])
    shutil.copy(DOCS / "monitoring/alerts.yml", directory)
    path = directory / "prometheus.yml"
    path.write_text(f"global: {{scrape_interval: 2s, evaluation_interval: 1s}}\n{text}")
    return path


async def test_prometheus_scrapes_the_nodes_and_raises_an_alert(tmp_path: Path) -> None:
    token_file = tmp_path / "metrics-token"
    token_file.write_text(f"{TOKEN}\n")
    options = "--listen-metrics=tcp://0.0.0.0:9323", f"--metrics-token-file={token_file}"
    async with swarm(1, 1, options=options) as s:
        h1, h2 = s.hosts
        prometheus = await h1.popen(
            PROMETHEUS,
            f"--config.file={write_configuration(tmp_path, list(s.hosts))}",
            f"--storage.tsdb.path={tmp_path}/data",
            "--web.listen-address=127.0.0.1:9090",
        )
        await s.create("web", "--replicas", "2", "--route", "shop.test:80")
        await h1.run("swarmlet", "ingress", "enable")

        async def query(expression: str) -> list[Any]:
            url = f"http://127.0.0.1:9090/api/v1/query?{urlencode({'query': expression})}"
            status, body = await fetch(h1, url)
            return list(json.loads(body)["data"]["result"]) if status == "200" else []

        async def has_requests() -> list[Any]:
            await fetch(h1, f"http://{h2.address}/", "-H", "Host: shop.test")
            return await query(
                'rate(swarmlet_ingress_requests_total{service="web",code="2xx"}[1m]) > 0'
            )

        await eventually(has_requests)
        for host in s.hosts:
            text = (await host.api("GET", "/metrics")).body
            await trio.run_process(["promtool", "check", "metrics"], stdin=text)
        assert "CPU" in json.loads((await h2.api("GET", "/swarmlet/usage")).body)
        for expression in (
            "sum(up) == 2",
            'sum(swarmlet_service_replicas_running{service="web"}) == 2',
            'count(swarmlet_task_memory_bytes{service="web",slot=~"1|2"} > 0) == 2',
            "count(swarmlet_node_network_receive_bytes_total > 0) == 2",
            'sum(swarmlet_gossip_members{state="alive"}) == 4',
            "sum(swarmlet_raft_is_leader) == 1",
            'ALERTS{alertname="SwarmletWarning",kind="quorum-at-risk"}',
        ):
            await eventually(partial(query, expression), until=bool)
        for panel in json.loads((DOCS / "monitoring/grafana.json").read_text())["panels"]:
            for target in panel["targets"]:
                expression = target["expr"].replace("$__rate_interval", "1m")
                if "volume" not in expression:  # this swarm has none
                    await eventually(partial(query, expression), until=bool)

        await prometheus.kill()

        url, bearer = f"http://{h2.address}:9323", ("-H", f"Authorization: Bearer {TOKEN}")
        assert (await fetch(h1, f"{url}/metrics", *bearer))[0] == "200"
        assert (await fetch(h1, f"{url}/metrics"))[0] == "401"
        assert (await fetch(h1, f"{url}/containers/json", *bearer))[0] == "404"
        token_file.write_text(f"{TOKEN}-changed")
        assert (await fetch(h1, f"{url}/metrics", *bearer))[0] == "401"
        token_file.write_text("")
        assert (await fetch(h1, f"{url}/metrics", "-H", "Authorization: Bearer "))[0] == "503"
