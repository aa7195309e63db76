"""The ingress and the gateway as nodes run them: requests go on, whatever else restarts."""

from __future__ import annotations

import json
import re
import signal
from functools import partial

import pytest
import trio

from swarmlet.model.proxies import DASHBOARD_UID, INGRESS_SOCKET, INGRESS_UID
from tests.addons.ingress.pairs import pair
from tests.e2e.cluster import Swarm, swarm
from tests.lab import Completed, Host, eventually

pytestmark = pytest.mark.level5

INGRESS = "swarmlet", "ingress"
ROUTES = "curl", "-s", "--unix-socket", "/run/swarmlet/swarmlet.sock", "http://h/swarmlet/routes"
CANNOT_CONNECT = 7  # the exit code of curl
#: It refuses clients from loopback, and ends at SIGTERM without finishing its requests.
SERVER = """
printf 'D:127.0.0.1\\n' > /tmp/rules; mkdir -p /tmp/w/cgi-bin; cd /tmp/w
echo "$WORD" > index.html; truncate -s 60M big
printf '#!/bin/sh\\nusleep 200000; echo; echo "$WORD $HTTP_X_FORWARDED_FOR"\\n' > cgi-bin/slow
chmod +x cgi-bin/slow; trap exit TERM; httpd -f -p 0.0.0.0:8080 -c /tmp/rules & wait
"""
#: Asks until the file is gone, and prints the status of each answer.
LOAD = """
while [ -e "$1" ]; do
    curl -sk -m 20 -o /dev/null -w '%{http_code}\\n' -d x --resolve "shop:443:$2" "$3"
done
"""


async def curl(s: Swarm, host: Host, path: str = "/", *more: str, name: str = "shop") -> str:
    resolve = (
        word for port in (80, 443) for word in ("--resolve", f"{name}:{port}:{host.address}")
    )
    words = "curl", "-skL", "--max-time", "10", *resolve, *more, f"http://{name}{path}"
    return (await s.lab.client(*words, check=False)).stdout.strip()


async def helper_of(host: Host, name: str = "ingress") -> str:
    return (await host.run("pgrep", "-f", f"swarmlet[.]addons[.]{name}", check=False)).stdout


async def assert_unprivileged(host: Host, pid: str) -> None:
    """The ingress has no root, and its user can neither call the API nor read the node's state."""
    status = (await host.run("cat", f"/proc/{int(pid)}/status")).stdout
    assert f"Uid:{f'\t{INGRESS_UID}' * 4}\n" in status
    assert re.search(r"CapPrm:\t0+\n.*NoNewPrivs:\t1", status, re.DOTALL)

    async def as_user(uid: int, *words: str) -> Completed:
        ids = f"--reuid={uid}", f"--regid={uid}", "--clear-groups"
        return await host.run("setpriv", *ids, *words, check=False)

    own = "curl", "-s", "--unix-socket", f"/run/swarmlet/{INGRESS_SOCKET}", "http://h/info"
    assert "only tells the ingress its routes" in (await as_user(INGRESS_UID, *own)).stdout
    assert (await as_user(DASHBOARD_UID, *own)).code == CANNOT_CONNECT
    assert (await as_user(INGRESS_UID, *ROUTES)).code == CANNOT_CONNECT
    assert (await as_user(INGRESS_UID, "ls", str(host.state_dir))).code != 0


async def test_no_request_is_lost_while_tasks_daemons_and_certificates_change(tmp_path) -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        options = "--replicas", "2", "--env", "WORD=one", "--update-order", "start-first"
        await s.create("shop", *options, command=("sh", "-c", SERVER))
        tasks = partial(h1.run, "swarmlet", "service", "ps", "-q", "shop")
        before = (await tasks()).stdout

        # Tasks that run already get an address, and a worker with the label serves them.
        label = "swarmlet.routes=shop 8080"
        await h1.run("swarmlet", "service", "update", "--label-add", label, "shop")
        assert (
            "no node has the label"
            in (await h1.run(*INGRESS, "enable", "--node-label", "edge")).stderr
        )
        await h1.run("swarmlet", "node", "update", "--label-add", "edge", "h2")
        await eventually(lambda: curl(s, h2), until=lambda said: said == "one")
        assert (await tasks()).stdout == before
        assert await helper_of(h1) == ""
        assert await curl(s, h2, "/cgi-bin/slow") == f"one {s.lab.client_address}"

        # They do not reach each other at those addresses.
        (service,) = json.loads((await h2.run(*ROUTES)).stdout)["Services"]
        own, other = service["Tasks"]
        fetch = "timeout", "1", "wget", "-qO-", f"http://{other['Address']}:8080/"
        assert (await h1.run("swarmlet", "exec", own["ID"], *fetch, check=False)).stdout == ""
        assert (await h1.run("busybox", *fetch)).stdout == "one\n"

        async def add_certificate(name: str) -> None:
            pem = b"".join(pair("shop")).decode()
            await h1.run("swarmlet", "secret", "create", "-l", "swarmlet.tls", name, "-", stdin=pem)
            listed = *INGRESS, "ls", "--format", "{{.Host}} {{.Ready}} {{.Certificate}}"
            await eventually(
                lambda: h2.run(*listed), until=lambda x: x.stdout == f"shop 2/2 {name}\n"
            )

        await add_certificate("first")
        version = partial(curl, s, h2, "/", "-o", "/dev/null", "-w", "%{scheme} %{http_version}")
        await eventually(version, until=lambda said: said.lower() == "https 2")

        (going := tmp_path / "going").touch()
        statuses: list[str] = []

        async def load() -> None:
            url = "https://shop/cgi-bin/slow"
            statuses.extend(
                (
                    await s.lab.client(
                        "sh", "-c", LOAD, "sh", str(going), h2.address, url, within=200
                    )
                ).stdout.split()
            )

        async def download() -> None:
            slowly = "--limit-rate", "10M", "--max-time", "60", "-o", "/dev/null"
            assert await curl(s, h2, "/big", *slowly, "-w", "%{size_download}") == str(60 << 20)

        process = await helper_of(h2)
        await assert_unprivileged(h2, process)
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(load)
            try:
                await h1.run("swarmlet", "service", "update", "--env-add", "WORD=two", "shop")
                await add_certificate("second")
                async with trio.open_nursery() as restarting:
                    restarting.start_soon(download)
                    for host in (h2, h1):
                        await host.stop_daemon(signal.SIGTERM if host is h2 else signal.SIGKILL)
                        await host.start_daemon()
                        await host.wait_ready()
            finally:
                going.unlink()
        assert set(statuses) == {"200"}
        assert await helper_of(h2) == process

        # Without the manager it leaves that node's tasks, and comes back after a power cut.
        await s.wait_running("shop", 2)
        await h1.kill()
        assert [await curl(s, h2) for _ in range(4)] == ["two"] * 4
        await h2.kill()
        await h2.boot()
        await h2.start_daemon()
        await eventually(lambda: curl(s, h2), until=lambda said: said == "two")
        assert (await version()).lower() == "https 2"
        await assert_unprivileged(h2, await helper_of(h2))
        await h2.run("swarmlet", "leave")
        assert await helper_of(h2) == ""


STACK = """
services:
  first: {image: busybox, command: sleep 999, stop_signal: KILL}
  web:
    image: busybox
    command: [sh, -c, "echo NAME > /dev/shm/index.html; exec httpd -f -p 8080 -h /dev/shm"]
    stop_signal: KILL
    ports: ["8080:8080"]
    x-swarmlet: {routes: [shop 8080 WEIGHT, shop/NAME 8080 allow=192.0.2.1]}
"""


async def test_a_route_has_one_owner_unless_it_is_shared_by_weights() -> None:
    async with swarm(workers=0) as s:
        run = partial(s.first.run, "swarmlet", check=False)

        async def deploy(name: str, weight: str, *flags: str) -> Completed:
            text = STACK.replace("NAME", name).replace("WEIGHT", weight)
            text = text.replace("8080:", "8081:") if name == "canary" else text
            return await run("stack", "deploy", *flags, "-c", "-", name, stdin=text)

        await s.first.run("chmod", "700", "/run/swarmlet")  # the ingress's user still gets routes
        await run("ingress", "enable")
        assert "port 8080 is also published" in (await deploy("prod", "", "--plan")).stderr
        assert "port 8080 is also published" in (await deploy("prod", "", "-d")).stderr
        taken = "the route shop belongs to stack prod"
        assert taken in (await deploy("canary", "weight=1")).stderr
        created = await run("service", "create", "-d", "--route", "SHOP/ 80", "busybox")
        assert taken in created.stderr
        listed = await run("service", "ls", "--format", "{{.Name}}")
        assert listed.stdout.split() == ["prod_first", "prod_web"]

        assert (await deploy("prod", "weight=3", "-d")).code == 0
        assert (await deploy("canary", "weight=1", "-d")).code == 0

        async def answers() -> list[str]:
            return sorted([await curl(s, s.first) for _ in range(4)])

        await eventually(answers, until=["canary", "prod", "prod", "prod"].__eq__)
        shared = "stack canary and stack prod share the route shop"
        assert shared not in (await run("status")).stdout
        assert shared in (await deploy("prod", "", "-d")).stderr
        assert shared in (await run("status")).stdout


async def test_a_worker_wakes_a_function_and_what_cannot_work_says_why() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        labels = "com.openfaas.function=f", "com.openfaas.scale.min=0"
        options = "--replicas", "0", "--constraint", "node.role==manager", "--env", "WORD=called"
        await s.create(
            "f", *options, *(f"--label={one}" for one in labels), command=("sh", "-c", SERVER)
        )
        assert "on h1, h2" in (await h1.run("swarmlet", "function", "enable")).stdout
        called = await h2.run("curl", "-s", "http://127.0.0.1:8080/function/f/")
        assert called.stdout == "called\n"
        refused = await h2.run("swarmlet", "function", "rm", "f", check=False)
        assert "not a swarm manager" in refused.stderr

        taken = await h1.run(*INGRESS, "enable", "--listen", "127.0.0.1:8080", check=False)
        assert "on h2: 127.0.0.1:8080 cannot be listened on: Address already in use" in taken.stderr
        assert taken.code == 1
        await h1.run(*INGRESS, "enable")
        await h1.run("swarmlet", "function", "disable")
        await eventually(lambda: helper_of(h2, "functions"), until=lambda found: not found)

        # On its host's network a task is reached at the node's address.
        on_host = "--network", "host", "--env", "WORD=host", "--constraint", "node.role==manager"
        await s.create(
            "web", *on_host, "--label", "swarmlet.routes=web 8080", command=("sh", "-c", SERVER)
        )
        for host in s.hosts:
            await eventually(partial(curl, s, host, name="web"), until=lambda said: said == "host")

        await h1.run(*INGRESS, "disable")
        await eventually(lambda: helper_of(h2), until=lambda found: not found)
        assert "does not know the routes" in (await h2.run(*INGRESS, "ls", check=False)).stderr
