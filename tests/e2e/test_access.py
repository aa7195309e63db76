"""What viewers, operators, the hub, a receiver of alerts and a repository get, on real swarms."""

import json
import re
import sys
import time
from functools import partial

import pytest
import trio

from swarmlet.model.users import UserRole
from tests.addons.gitops import gitserver
from tests.api.test_roles import ROUTES
from tests.e2e.cluster import Swarm, a_few_at_once, swarm
from tests.e2e.test_alerts import Receiver
from tests.e2e.test_fleet import start
from tests.e2e.test_remote import Desk
from tests.e2e.test_users import ask, curl
from tests.lab import Lab, eventually

pytestmark = pytest.mark.level5

MARK = "m4rk3r"
TELLS = ["sh", "-c", f"echo $KEY {MARK}; exit 3"]
SOON = {"interval": "200ms", "retries": 1, "timeout": "1s"}


def check(*test):
    return {"test": list(test), **SOON}


#: Each way to fail, and what the task's error says instead of the marker.
FAILURES = {
    "line": ({"command": [f"serve --key {MARK}"]}, '"serve ..." not found'),
    "variable": ({"command": f"KEY={MARK} serve"}, '"KEY=..." not found'),
    "hook": ({"post_start": [{"command": TELLS}]}, "'sh' failed: exit code 3"),
    "nohook": ({"post_start": [{"command": [f"seed {MARK}"]}]}, '"seed ..." not found'),
    "urlhook": ({"post_start": [{"command": [f"http://:0/{MARK}"]}]}, "needs a port"),
    "check": ({"healthcheck": check("CMD", *TELLS)}, "(exit code 3)"),
    "nocheck": ({"healthcheck": check("CMD", f"probe {MARK}")}, '"probe ..." not found'),
    "slow": ({"healthcheck": check("CMD-SHELL", "echo $KEY; sleep 99")}, "took too long"),
    "url": ({"healthcheck": check("CMD-SHELL", f"http://:81/{MARK}")}, "refused"),
    "start": ({"x-swarmlet": {"start_check": check("CMD", *TELLS)}}, "passed: exit code 3"),
    "ready": ({"x-swarmlet": {"ready_check": check("CMD", *TELLS)}}, "ready: exit code 3"),
    "volume": ({"volumes": ["share:/share"]}, "cannot be mounted"),
    "log": (
        {"logging": {"driver": "syslog", "options": {"syslog-address": f"udp://{MARK}..x"}}},
        "log's server",
    ),
}
SHARE = {"driver_opts": {"type": "tmpfs", "device": MARK, "o": f"size={MARK}"}}


def compose():
    usual = {
        "image": "localhost/app",
        "command": ["sh", "-c", f"sleep 999; : {MARK}"],
        "environment": {"KEY": MARK},
        "pre_stop": [{"command": TELLS, "environment": {"OTHER": MARK}}],
        "network_mode": "none",
        "stop_grace_period": "1s",
        "deploy": {"restart_policy": {"condition": "none"}},
    }
    services = {name: usual | own for name, (own, _) in FAILURES.items()}
    return json.dumps({"services": services, "volumes": {"share": SHARE}}).replace("$", "$$")


async def test_no_failure_shows_an_argument_or_a_value(tmp_path, nursery):
    hook = Receiver(tmp_path)
    async with Lab(2) as lab:
        await a_few_at_once(start, lab.hosts)
        for host in lab.hosts:
            await host.run("swarmlet", "init")
            await Swarm(lab).load_busybox(host)
        hub, shop = desks = [Desk(host) for host in lab.hosts]
        receiver = await hook.listen(lab, nursery, tmp_path)
        for desk in desks:
            del desk.host.environment["SWARMLET_HOST"]
            await desk("swarmlet tag busybox localhost/app")
            await desk(f"swarmlet alert add ops --to http://{receiver}/ --after 1s")
        await hub(f"swarmlet fleet init --address {hub.host.address}")
        await shop(f"swarmlet fleet join {await hub('swarmlet fleet token -q --name shop')}")
        (shop.folder / "compose.yaml").write_text(compose())
        await shop("swarmlet stack deploy --detach app")

        async def unexplained():
            errors = await shop("swarmlet stack ps --no-trunc --format '{{.Name}} {{.Error}}' app")
            wanted = {name: f"app_{name}.1 .*{re.escape(one[1])}" for name, one in FAILURES.items()}
            return [name for name, pattern in wanted.items() if not re.search(pattern, errors)]

        await eventually(unexplained, until=lambda names: not names, within=120, every=2)

        # A rollout that fails on the site quotes the site's error at the hub.
        web = {"image": "localhost/app", "command": ["serve ${KEY}"], "restart": "no"}
        (hub.folder / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        await hub(f"swarmlet fleet update --env-add KEY={MARK} shop")
        assert "not found" in await hub("swarmlet fleet deploy sale", code=1, within=180)
        hook_fails = "service-replicas/app_hook"
        for condition in hook_fails, f"site-unwell/shop/{hook_fails}", "rollout-halted/sale":
            await eventually(partial(hook.told, condition), within=90)

        # Only an admin sees what a check has printed.
        ids = (await shop("swarmlet ps -aq --no-trunc")).split()
        assert f"{MARK} {MARK}\\n" in await shop(f"swarmlet inspect {' '.join(ids)}")
        paths = {
            r.pattern for r in ROUTES if r.method == "GET" and r.access.role is UserRole.VIEWER
        }
        paths = {path for path in paths if "{" not in path}
        paths -= {"/events", "/swarmlet/watch", "/swarmlet/stats"}
        paths |= {f"/containers/{id_}/json" for id_ in ids} | {"/containers/json?all=1"}
        events = f"/events?since=1&until={int(time.time())}"
        paths |= {events, "/swarmlet/stacks/sale", "/swarmlet/alerts/ops"}
        paths |= {"/swarmlet/stacks/app/revisions/1", "/services?status=1"}
        seen = {"alerts": json.dumps(hook.messages())}
        for name, desk in ("hub", hub), ("shop", shop):
            await desk("swarmlet user add vera --no-password")
            token = (await desk("swarmlet user token create vera desk")).strip()
            for path in paths:
                words = curl(desk.host, token, "GET", path)
                seen[name + path] = (await desk.host.run(*words, "-m", "20")).stdout
        assert "health_status" in seen[f"shop{events}"]
        assert "not found" in seen["hub/swarmlet/fleet/sites"] + seen["hub/swarmlet/status"]
        found = {path: re.findall(f".{{0,60}}{MARK}", text) for path, text in seen.items()}
        assert {path: places for path, places in found.items() if places} == {}


async def test_a_repository_and_an_operator_stay_off_the_hosts(tmp_path, nursery):
    repository = gitserver.Repository(tmp_path / "shop")
    async with swarm(workers=1) as s:
        first, worker = s.hosts
        desk = Desk(first)
        del first.environment["SWARMLET_HOST"]
        server = [*s.lab.network.enter(), sys.executable, gitserver.__file__]
        await nursery.start(trio.run_process, [*server, s.lab.client_address, "8099", tmp_path])
        await desk("swarmlet tag busybox localhost/app; echo a | swarmlet secret create key -")
        options = "--opt=type=none", "--opt=o=bind", f"--opt=device={tmp_path}"
        await worker.run("swarmlet", "volume", "create", *options, "files")
        await worker.run("swarmlet", "volume", "create", "ledger")

        def commit(*volumes):
            web = {"image": "localhost/app", "command": "sleep 999", "stop_grace_period": "1ms"}
            web |= {"secrets": ["key"], "volumes": [f"{name}:/{name}" for name in volumes]}
            web["deploy"] = {"update_config": {"monitor": "1ms"}}
            web["deploy"]["placement"] = {
                "constraints": ["node.role==worker"]
            }  # it has the volumes
            file = {"services": {"web": web}, "secrets": {"key": {"external": True}}}
            file["volumes"] = {name: {"name": name} for name in volumes}
            return repository.commit({"compose.yaml": json.dumps(file)})[:12]

        async def wait_for(text):
            look = partial(desk, "swarmlet stack following shop")
            await eventually(look, until=lambda said: re.search(text, said), within=90, every=1)

        commit()
        url = f"http://{s.lab.client_address}:8099/shop"
        follow = f"swarmlet stack follow shop --git {url} --insecure --every 1s --token-file -"
        follow = f"echo {gitserver.TOKEN} | {follow}"
        assert "is granted secret=key." in await desk(follow)
        second = commit("ledger")
        await wait_for("--grant volume=ledger")
        await desk("swarmlet stack follow shop --grant volume=ledger --grant volume=files")
        await wait_for(f"Commit: +{second}")
        commit("ledger", "files")
        await wait_for("volume files, a directory .* --allow-host-access")

        await desk("swarmlet stack unfollow shop")
        for flag in "--mount-add source=files,target=/files", "--mount-rm /files":
            await desk(f"swarmlet service update --detach {flag} shop_web")
        await desk("swarmlet user add otto --role operator --no-password")
        token = (await desk("swarmlet user token create otto desk")).strip()
        version = (await ask(first, token, "GET", "/services/shop_web"))[1]["Version"]["Index"]
        path = f"/services/shop_web/update?version={version}&rollback=previous"
        status, answer = await ask(first, token, "POST", path, {"Name": "shop_web"})
        assert (status, "volume files" in answer["message"]) == (403, True)
