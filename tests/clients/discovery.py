"""Programs that find their targets at our socket, by groups: see test_clients.py."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import docker

from tests.clients.groups import TIMEOUT, eventually, remove_containers, run_groups

IMAGE = "busybox:latest"
SERVE = ["sh", "-c", "echo It works. > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]
LABELS = {
    "traefik.http.routers.web.rule": "PathPrefix(`/`)",
    "traefik.http.services.web.loadbalancer.server.port": "80",
}
client = docker.from_env(timeout=TIMEOUT)
socket = os.environ["DOCKER_HOST"]


@contextmanager
def running(*words: str) -> Iterator[None]:
    """A program beside us, whose last words are shown when the block fails."""
    with tempfile.TemporaryFile() as said:
        process = subprocess.Popen(words, stdout=said, stderr=said)
        try:
            yield
        except BaseException:
            said.seek(0)
            print(said.read().decode(errors="replace")[-3000:])
            raise
        finally:
            process.kill()
            process.wait()


def get(url: str) -> str:
    with urllib.request.urlopen(url, timeout=5) as answer:
        return str(answer.read().decode())


def prometheus() -> None:
    """Nodes, services, tasks and containers, each with its labels."""
    client.swarm.init(advertise_addr="eth0")
    client.networks.create("shop", driver="overlay")
    client.services.create(
        IMAGE, command=SERVE, name="web", networks=["shop"], labels={"team": "a"}
    )
    client.containers.run(IMAGE, SERVE, name="alone", detach=True, ports={"80/tcp": 18080})
    source = {"host": socket, "port": 80, "refresh_interval": "1s"}  # the task may come later
    jobs = [
        {"job_name": role, "dockerswarm_sd_configs": [source | {"role": role}]}
        for role in ("nodes", "services", "tasks")
    ]
    jobs.append({"job_name": "containers", "docker_sd_configs": [source]})
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "prometheus.yml")
        config.write_text(json.dumps({"scrape_configs": jobs}))
        words = (f"--config.file={config}", f"--storage.tsdb.path={folder}")
        with running("prometheus", *words, "--web.listen-address=127.0.0.1:9090"):

            def labels() -> dict[str, list[dict[str, str]]]:
                found: dict[str, list[dict[str, str]]] = {}
                data = json.loads(get("http://127.0.0.1:9090/api/v1/targets"))["data"]
                for target in data["activeTargets"]:
                    found.setdefault(target["scrapePool"], []).append(target["discoveredLabels"])
                return found

            found = eventually(labels, lambda found: len(found) == len(jobs))
    swarm = "__meta_dockerswarm"
    assert found["nodes"][0][f"{swarm}_node_role"] == "manager"
    assert found["services"][0][f"{swarm}_service_label_team"] == "a"
    assert found["tasks"][0][f"{swarm}_network_name"] == "shop"
    names = [labels["__meta_docker_container_name"] for labels in found["containers"]]
    assert "/alone" in names, names
    remove_containers(client)
    client.swarm.leave(force=True)


def traefik() -> None:
    """It finds a container, and reaches it at its own address; and it finds a service's tasks."""
    client.networks.create("yard")
    client.containers.run(IMAGE, SERVE, name="web", detach=True, network="yard", labels=LABELS)
    words = ("--entrypoints.web.address=:8000", "--api.insecure", "--providers.docker")
    with running("traefik", *words, f"--providers.docker.endpoint={socket}"):
        eventually(lambda: get("http://127.0.0.1:8000/"), lambda said: said == "It works.\n")
    client.swarm.init(advertise_addr="eth0")
    client.networks.create("shop", driver="overlay")
    client.services.create(IMAGE, command=SERVE, name="shop", networks=["shop"], labels=LABELS)
    words = (
        "--api.insecure",
        "--providers.swarm.refreshSeconds=1",
        f"--providers.swarm.endpoint={socket}",
    )
    with running("traefik", *words):
        url = "http://127.0.0.1:8080/api/http/services/web@swarm"
        eventually(lambda: json.loads(get(url))["serverStatus"], lambda servers: len(servers) == 1)
    client.swarm.leave(force=True)


if __name__ == "__main__":
    run_groups((prometheus, traefik), partial(remove_containers, client))
