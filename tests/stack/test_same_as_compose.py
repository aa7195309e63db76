"""What `docker-compose config` makes of files is the same stack as what they are themselves.

So Docker's own program is the judge of merging, extending, including and filling in.
"""

from __future__ import annotations

import subprocess
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.cli.compose import PROGRAM
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.plan import differences
from tests.stack.reading import read

COMPOSE = Path(__file__).parents[2] / "build" / "plugins" / PROGRAM
pytestmark = pytest.mark.skipif(not COMPOSE.exists(), reason="scripts/test unpacks Compose")

FULL = """
x-log: &log {driver: json-file, options: {max-size: 1m}}
services:
  web:
    image: nginx:${TAG:-1}
    command: [a, "${WORD}", "$$HOME"]
    entrypoint: run --fast
    environment: {A: 1, B: "${NONE:-x}${WORD:+y}", C: }
    env_file: [web.env, {path: none.env, required: false}]
    labels: [one=1, two=2]
    logging: *log
    ports: ["80:80", "8000-8002:9000-9002", {target: 90, published: "91", protocol: udp}]
    volumes: ["data:/data", {type: tmpfs, target: /t}, {type: bind, source: ./x, target: /x}]
    networks: {front: {aliases: [x]}, back: }
    depends_on: [db]
    dns: 1.1.1.1
    cap_add: [NET_ADMIN]
    ulimits: {nofile: {soft: 1, hard: 2}, nproc: 3}
    healthcheck: {test: "true", interval: 5s}
    deploy: {replicas: 2, labels: {a: b}, resources: {limits: {memory: 64m, cpus: "0.5"}}}
    sysctls: [a.b=1]
    extra_hosts: {one: 10.0.0.1}
    tmpfs: /run
    secrets: [token]
  db: {image: db, profiles: [other, all]}
networks: {front: , back: {internal: true}}
volumes: {data: {labels: [x=y]}}
secrets: {token: {file: ./web.env}}
"""
OVER = """
services:
  web:
    command: other
    environment: [B=2, D=3]
    labels: {two: 3}
    logging: {driver: local}
    ports: !override ["81:80"]
    volumes: ["other:/data", "/more:/more:ro"]
    networks: [third]
    depends_on: {late: {condition: service_healthy}}
    dns: [9.9.9.9]
    cap_add: [NET_ADMIN, CHOWN]
    ulimits: {nproc: 4}
    healthcheck: {test: [CMD, "false"], retries: 2}
    deploy: {replicas: 5, resources: {limits: {pids: 7}}}
    sysctls: !reset []
    extra_hosts: ["two:10.0.0.2"]
    tmpfs: [/run, /tmp]
    secrets: [{source: token, target: name}]
  late: {image: late, healthcheck: {test: "true"}}
networks: {third: }
volumes: {other: }
"""
ENV = """
# of the service
A=from the file
QUOTED="a b\\n$TAG"
SINGLE='$TAG' # comment
export E=${TAG:-none}-x
EMPTY=
"""
CASES: dict[str, dict[str, str]] = {
    "as it is": {"compose.yaml": FULL},
    "with another over it": {"compose.yaml": FULL, "over.yaml": OVER},
    "extended and included": {
        "compose.yaml": "include: [sub/compose.yaml]\nservices: {web: {extends: {service: base, "
        "file: sub/base.yaml}, environment: {A: 2}, ports: ['81:81'], labels: [x=2]}}",
        "sub/base.yaml": "services: {base: {image: a, extends: root, ports: ['80:80']}, root: "
        "{image: b, environment: [A=1, B=1], volumes: ['/v:/v'], labels: {x: 1}, env_file: e}}",
        "sub/e": "FROM=sub",
        "sub/compose.yaml": "services: {db: {image: 'db:$TAG', env_file: e}}",
        "sub/.env": "TAG=sub",
    },
}


def compared(stack: Stack) -> Stack:
    """Compose makes folders that are missing on its one host, and writes out where secrets are."""
    for spec in stack.services.values():
        container = spec["TaskTemplate"]["ContainerSpec"]
        for mount in container.get("Mounts", ()):
            mount.pop("BindOptions", None)
        for secret in container.get("Secrets", ()):
            secret["File"]["Name"] = secret["File"]["Name"].removeprefix("/run/secrets/")
    stack = replace(stack, warnings=(), unset={}, source="")
    return replace(stack, builds={}, bound=(), relative_paths=())  # its paths are absolute


@pytest.mark.parametrize("case", CASES)
def test_docker_compose_reads_the_same(case: str, tmp_path: Path) -> None:
    files: Mapping[str, str] = {"web.env": ENV, ".env": "TAG=7\nWORD=word\n", **CASES[case]}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    paths = [name for name in ("compose.yaml", "over.yaml") if name in files]
    words = [word for path in paths for word in ("-f", path)]
    shown = subprocess.run(
        [COMPOSE, "-p", "shop", "--profile", "all", *words, "config"],
        cwd=tmp_path,
        env={"HOME": str(tmp_path)},
        capture_output=True,
        check=True,
        timeout=60,
    ).stdout.replace(f"{tmp_path}/".encode(), b"/")
    ours, said = read(files, *paths, variables={"HOME": "/"}, profiles=("all",))
    assert said == []
    theirs, said = read({**files, "shown": shown}, "shown", profiles=("all",))
    assert said == []
    ours, theirs = compared(ours), compared(theirs)
    assert "\n".join(differences(vars(theirs), vars(ours))) == ""
