"""Compose files: docker's own `stack` commands at a node's socket."""

from __future__ import annotations

import base64
import json
import re
import textwrap
from functools import partial
from pathlib import Path

import pytest

from swarmlet.stack.sidecars import all_containers
from tests.addons.ingress.pairs import pair
from tests.e2e.cluster import swarm
from tests.e2e.shared import shared_swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

COMPOSE = """
services:
  web:
    image: busybox
    command: httpd -f -h /srv
    ports: ["8080:80"]
    networks: [front]
    environment: {COLOUR: red}
    secrets: [token]
    configs: [{source: page, target: /srv/index.html}]
    stop_grace_period: 1s
    deploy:
      replicas: 2
      update_config: {parallelism: 2, monitor: 1s}
      resources: {limits: {memory: 32M, cpus: "0.5"}}
  db:
    image: busybox
    command: ["sleep", "100000"]
    networks: {front: {aliases: [database]}}
    volumes: ["data:/data"]
    stop_grace_period: 1s
    deploy: {placement: {constraints: [node.role==manager]}}
networks: {front: {}}
volumes: {data: {}}
secrets: {token: {file: ./token}}
configs: {page: {file: ./page}}
"""


async def test_docker_deploys_changes_and_removes_a_stack(tmp_path: Path) -> None:
    (tmp_path / "compose.yml").write_text(COMPOSE)
    (tmp_path / "token").write_text("s3cret")
    (tmp_path / "page").write_text("hello")
    async with swarm(1, 1) as s:
        h1 = s.first
        deploy = ["docker", "stack", "deploy", "--detach=true", "-c", f"{tmp_path}/compose.yml"]
        await h1.run(*deploy, "shop")
        await s.wait_running("shop_web", 2)
        await s.wait_running("shop_db", 1)
        await eventually(lambda: s.ask(h1), until=lambda page: page == "hello")
        before = {task["ID"] for task in await s.running("shop_db")}

        (tmp_path / "compose.yml").write_text(COMPOSE.replace("red", "blue"))
        await h1.run(*deploy, "shop")
        show = ["docker", "service", "inspect", "--format", "{{.UpdateStatus.State}}", "shop_web"]
        await eventually(lambda: h1.run(*show), until=lambda d: "completed" in d.stdout)
        after = {task["ID"] for task in await s.running("shop_db")}
        assert after == before, "nothing of it has changed"
        services = (await h1.run("docker", "stack", "services", "shop")).stdout
        assert services.count("busybox") == 2

        await h1.run("docker", "stack", "rm", "shop")
        for kind in ("service", "network", "secret", "config"):
            left = (await h1.run("docker", kind, "ls", "--filter", "name=shop", "-q")).stdout
            assert left == "", kind


#: As it lies on a laptop: built here, with a job before the service, and a check of its health.
LAPTOP = """
services:
  child:
    build: {dockerfile_inline: FROM base, additional_contexts: {base: "service:web"}}
    scale: 0
  web:
    build: {context: ., args: {WORD: one}, secrets: [token]}
    command: httpd -f -h /srv
    ports: ["8080:80"]
    container_name: shop-web
    deploy: {replicas: 4, update_config: {parallelism: 4, monitor: 1s}}
    stop_grace_period: 1s
    depends_on:
      migrate: {condition: service_completed_successfully}
      db: {condition: service_healthy}
  migrate:
    image: busybox
    command: touch /data/done
    volumes: ["data:/data"]
  db:
    image: busybox
    command: ["sleep", "100000"]
    stop_grace_period: 1s
    healthcheck: {test: "true", interval: 1s}
    devices: ["/dev/fuse:/dev/modem"]
    post_start: [{command: touch /begun}]
    pre_stop: [{command: touch /data/ending}]
    volumes: ["data:/data", "./notes:/notes"]
  idle: {image: busybox, scale: 0}
  side: {image: shop_web, network_mode: "service:idle"}
volumes: {data: {}}
secrets: {token: {file: Dockerfile}}
"""


async def test_a_file_of_a_laptop_runs_on_the_swarm(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(LAPTOP)
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox\nARG WORD\nRUN mkdir /srv && echo $WORD > /srv/index.html\n"
        "RUN --mount=type=secret,id=token grep ARG /run/secrets/token\n"
    )
    async with swarm(1, 1) as s:
        h1 = s.first
        deploy = ["swarmlet", "stack", "deploy", "-c", f"{tmp_path}/compose.yaml"]
        said = (await h1.run(*deploy, "shop")).stdout
        assert said.index("Created service shop_db") < said.index("Created service shop_web")
        assert await s.hosts_of("shop_web") == ["h1", "h1", "h2", "h2"], "all have the image"
        # Its tasks were watched for a second only: the port may open after that.
        assert await eventually(partial(s.ask, h1)) == "one"
        (job,) = await s.tasks("shop_migrate")
        assert job["Status"]["State"] == "complete"

        before = {task["ID"] for task in await s.running("shop_web")}
        version = "docker", "service", "inspect", "--format={{.Version.Index}}", "shop_web"
        stored = (await h1.run(*version)).stdout
        assert "Nothing has changed" in (await h1.run(*deploy, "shop")).stdout
        assert (await h1.run(*version)).stdout == stored
        assert {task["ID"] for task in await s.running("shop_web")} == before
        assert len(await s.tasks("shop_migrate")) == 1, "the job has run once"

        assert await s.hosts_of("shop_db") == ["h1"], "it has a folder beside the file"
        enter = ["swarmlet", "exec", "shop_db.1", "ls", "/begun", "/dev/modem"]
        assert (await h1.run(*enter)).stdout == "/begun\n/dev/modem\n"

        (tmp_path / "compose.yaml").write_text(LAPTOP.replace("one", "two"))
        await h1.run(*deploy, "shop")
        assert await eventually(partial(s.ask, h1)) == "two"
        look = ["swarmlet", "run", "--rm", "shop_child", "cat", "/srv/index.html"]
        assert (await h1.run(*look)).stdout == "two\n", "it starts from this deployment's image"
        look = ["swarmlet", "service", "inspect", "shop_web", "shop_idle"]
        web, idle = (row["Spec"] for row in json.loads((await h1.run(*look)).stdout))
        assert all_containers(idle)[1]["Image"] == all_containers(web)[0]["Image"]
        await h1.run("swarmlet", "stack", "diff", *deploy[3:], "shop")
        assert "shop" in (await h1.run("docker", "stack", "ls")).stdout
        await h1.run("swarmlet", "stack", "rm", "shop")
        look = ["swarmlet", "run", "--rm", "-v", "shop_data:/data", "busybox", "ls", "/data"]
        await eventually(lambda: h1.run(*look), until=lambda found: "ending" in found.stdout)
        assert (await h1.run("swarmlet", "network", "ls", "-q", "-f", "name=shop")).stdout == ""


MANIFESTS = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      shareProcessNamespace: true
      initContainers:
      - name: copy
        image: busybox
        command: [cp, /page/index.html, /srv/]
        volumeMounts: [{name: page, mountPath: /page}, {name: files, mountPath: /srv}]
      containers:
      - name: web
        image: busybox
        command: [httpd, -f, -h, /srv, -p, "8080"]
        ports: [{containerPort: 8080, name: web}]
        volumeMounts: [{name: files, mountPath: /srv}]
      - name: look
        image: busybox
        command: [sh, -c, "until wget -qO- 127.1:8080; do :; done; pidof httpd; exec sleep 1000"]
      volumes: [{name: page, configMap: {name: page}}, {name: files, emptyDir: {}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: page}
data: {index.html: one}
---
apiVersion: v1
kind: Service
metadata: {name: front}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: web, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: front}
spec:
  rules:
  - host: shop.example.com
    http: {paths: [{path: /, backend: {service: {name: front, port: {number: 80}}}}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: ask}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      initContainers:
      - name: beside
        image: busybox
        restartPolicy: Always
        command: [sh, -c, "trap 'echo stopped; exit' TERM; while :; do sleep 0.1; done"]
      containers:
      - {name: ask, image: busybox, command: [wget, -qO-, "http://front.default.svc.cluster.local"]}
      - name: slower
        image: busybox
        command: [sh, -c, "sleep 2; until wget -qO- other; do sleep 0.2; done; echo done"]
---
apiVersion: v1
kind: Service
metadata: {name: other}
spec: {type: ExternalName, externalName: front.default.svc.cluster.local}
"""


async def test_manifests_of_kubernetes_run_on_the_swarm() -> None:
    async with swarm(1, 1) as s:
        apply = ["swarmlet", "apply", "-f", "-"]
        await s.first.run(*apply, stdin=MANIFESTS)
        assert await eventually(partial(s.ask, s.hosts[1], 30080)) == "one"
        words = (await s.first.run("swarmlet", "service", "logs", "default_ask")).stdout
        assert "one" in words
        assert "| onedone\n" in words, "a job has ended when all its containers have"
        words = (await s.first.run("swarmlet", "logs", "-c", "beside", "default_ask")).stdout
        assert words.endswith("| stopped\n"), "but a side car is ended with it"
        words = (await s.first.run("docker", "service", "logs", "default_ask")).stdout
        assert "| slower | onedone\n" in words
        listen = ("--listen", "127.0.0.1:8000", "--listen-tls", "127.0.0.1:8443")
        await s.first.popen("swarmlet", "ingress", "serve", *listen)
        ask = ["curl", "--silent", "--header", "Host: shop.example.com", "http://127.0.0.1:8000"]
        await eventually(
            lambda: s.first.run(*ask, check=False), until=lambda done: done.stdout == "one"
        )
        chain, key = (base64.b64encode(part).decode() for part in pair("shop.example.com"))
        data = f"{{tls.crt: {chain}, tls.key: {key}}}"
        secret = f"{{kind: Secret, metadata: {{name: tls}}, type: kubernetes.io/tls, data: {data}}}"
        await s.first.run(*apply, stdin=secret)
        await eventually(
            lambda: s.first.run(*ask, "--write-out", "%{redirect_url}"),
            until=lambda done: done.stdout.startswith("https://"),
        )
        secure = ["--location", "--insecure", "--resolve", "shop.example.com:8443:127.0.0.1"]
        assert (await s.first.run(*ask, *secure)).stdout == "one", "sent on to HTTPS"
        for task in ("1", "2"):  # one of them is on the other node
            logs = partial(s.first.run, "swarmlet", "logs", f"default_web.{task}.look")
            logged = await eventually(logs, until=lambda done: done.stdout.endswith("\n"))
            # Before the server's own number there may be that of its child, which has answered.
            shared = re.match(r"one(\d+ )*1\b", logged.stdout)
            assert shared, f"it shares the network and the processes: {logged.stdout}"
        end = "until killall sleep; do usleep 100000; done"  # its shell may not have come so far
        ended = await s.first.run(
            "swarmlet", "exec", "default_web.1.look", "sh", "-c", end, check=False
        )
        assert ended.code in (0, 137), "the shell may be killed with the container it ends"
        shown = ["swarmlet", "service", "ps", "default_web"]
        said = "container look: non-zero exit (143); it is started again"
        await eventually(lambda: s.first.run(*shown), until=lambda found: said in found.stdout)
        await s.first.run(*apply, "--prune", stdin=MANIFESTS.replace("html: one", "html: two"))
        assert await eventually(partial(s.ask, s.hosts[1], 30080)) == "two"
        web = (
            await s.first.run("swarmlet", "ps", "-qf", "name=default_web.[12].[0-9a-z]*$")
        ).stdout
        assert len(web.split()) == 1
        look = ["swarmlet", "exec", web.strip(), "ls", "/srv"]
        assert (await s.first.run(*look)).stdout == "index.html\n"
        await s.first.run("swarmlet", "service", "rm", "default_web")
        shown = ["swarmlet", "volume", "ls", "-q"]
        await eventually(lambda: s.first.run(*shown), until=lambda found: not found.stdout)


async def test_the_log_of_a_service_with_a_terminal_reads_as_any_other() -> None:
    async with shared_swarm() as s:
        command = ("sh", "-c", "echo one; echo $TERM; sleep 1000")
        await s.create("talk", "--tty", "--detach", command=command)
        logs = partial(s.first.run, "swarmlet", "service", "logs", "--no-task-ids", "talk")
        wanted = ["talk.1@h1 | one", "talk.1@h1 | xterm"]
        await eventually(logs, until=lambda said: said.stdout.splitlines() == wanted)
        assert (await logs("--raw")).stdout.split() == ["one", "xterm"]


async def test_the_words_of_an_init_container_that_fails_are_shown_once(tmp_path: Path) -> None:
    first = "{name: first, image: busybox, command: [sh, -c, 'echo no luck; exit 3']}"
    then = "{name: a, image: busybox, command: [sleep, '9']}"
    pod = f"restartPolicy: Never, initContainers: [{first}], containers: [{then}]"
    (tmp_path / "pods").mkdir()
    (tmp_path / "pods/a.yaml").write_text(f"{{kind: Pod, metadata: {{name: a}}, spec: {{{pod}}}}}")
    async with shared_swarm() as s:
        apply = partial(s.first.run, "swarmlet", "apply", "-f", str(tmp_path), check=False)
        assert "-R also reads the directories in it" in (await apply()).stderr
        await apply("-R")
        await eventually(
            lambda: s.tasks("default_a"),
            until=lambda tasks: [task["Status"]["State"] for task in tasks] == ["failed"],
        )
        for command in (("service", "logs", "default_a"), ("stack", "logs", "default")):
            (line,) = (await s.first.run("swarmlet", *command)).stdout.splitlines()
            assert line.startswith("default_a.1.first.")
            assert line.endswith(" | no luck")


async def test_a_service_that_the_swarm_refuses_is_named(tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text("services:\n  door: {image: busybox, ports: ['7947:80']}\n")
    async with swarm(workers=0) as s:
        words = ("swarmlet", "stack", "deploy", "-c", str(file), "shop")
        said = (await s.first.run(*words, check=False)).stderr
        assert "swarmlet: service shop_door: " in said
        assert "Nothing was deployed" in said
        for name in ("door", "gate"):  # the port of one that is pruned is free in time
            file.write_text(f"services: {{{name}: {{image: busybox, scale: 0, ports: ['81:80']}}}}")
            await s.first.run(*words, "--prune")


@pytest.mark.costly
async def test_single_services_come_back_from_their_exports() -> None:
    text = """
        services: {web: {image: busybox, deploy: {replicas: 0}, networks: [default, plant]}}
        networks: {plant: {ipam: {config: [{subnet: 10.140.0.0/24}]}}}
        """
    async with shared_swarm() as s:
        run = partial(s.first.run, "swarmlet")
        await run("stack", "deploy", "-d", "-c", "-", "my_shop", stdin=textwrap.dedent(text))
        await s.create("alone", "--detach", "--replicas", "0", "--network", "my_shop_plant")
        for name, subnets in (("my_shop_web", ["10.140.0.0/24"]), ("alone", [])):
            for form, back in (("compose", "stack deploy -c -"), ("kubernetes", "apply -f -")):
                file = await run("export", "--as", form, name)
                assert (file.stderr, re.findall(r"10\.[0-9.]+/24", file.stdout)) == ("", subnets)
                again = await run(*back.split(), "--plan", stdin=file.stdout)
                assert again.stdout == "Nothing would change.\n"


@pytest.mark.parametrize("used", ["/volumes/data", "/images/busybox"])
async def test_what_a_service_used_can_be_removed_as_soon_as_its_tasks_are_gone(used):
    """What scripts do after `stack rm --detach=false`."""
    async with swarm(1, 0) as s:
        options = "--replicas=4", "--mount=src=data,dst=/d", "--update-monitor=100ms"
        await s.create("db", *options, "--stop-signal=KILL")
        await s.first.api("DELETE", "/services/db")
        tasks = partial(s.first.api, "GET", "/tasks")
        await eventually(tasks, until=lambda said: not json.loads(said.body), every=0.001)
        answer = await s.first.api("DELETE", used)
        assert answer.status in (200, 204), answer.body
