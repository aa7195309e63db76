"""Users and the history on real daemons: at users.sock of each manager, and without a quorum."""

from __future__ import annotations

import json
import re
import subprocess

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

PASSWORD = "correct horse"


def curl(host, token, method, path, document=None):
    words = ["curl", "-sN", "--unix-socket", f"{host.run_dir}/users.sock", f"-X{method}"]
    words += [f"-HAuthorization: Bearer {token}"] if token else []
    words += ["--json", json.dumps(document)] if document else []
    return [*words, f"http://site{path}"]


async def ask(host, *call):
    """As the dashboard does: without any privilege."""
    nobody = "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"
    said = await host.run(*nobody, *curl(host, *call), "-w", "\n%{http_code}", check=False)
    body, _, status = said.stdout.rpartition("\n")
    return int(status), json.loads(body or "null")


async def test_users_and_the_history_on_three_managers() -> None:
    async with swarm(managers=3, workers=0) as s:
        h1, h2, h3 = s.hosts
        assert (await ask(h2, "", "GET", "/_ping"))[0] == 401
        made = await h2.api("POST", "/swarmlet/invitations", b'{"Role": "admin"}')
        anna = {"Name": "anna", "Password": PASSWORD}
        accepted = anna | {"Token": json.loads(made.body)["Token"]}
        session = (await ask(h3, "", "POST", "/swarmlet/invitations/accept", accepted))[1]["Token"]
        for host in s.hosts:
            assert (await ask(host, session, "GET", "/swarmlet/users"))[1][0]["Name"] == "anna"

        async def cli(host, line, **options):
            said = await host.run("swarmlet", *line.split(), **options)
            print(f"[{host.name}]$ swarmlet {line}\n{said.stdout}{said.stderr}")
            return said.stdout

        await cli(h2, "user add otto --role operator --password-stdin", stdin=f"{PASSWORD}\r\n")
        token = (await cli(h3, "user token create otto pager")).strip()
        assert re.search(r"otto +operator +yes +1", await cli(h1, "user ls"))
        assert re.search(r"otto +pager .* never", await cli(h1, "user token ls"))

        # Root and an operator change a service, on managers that do not lead.
        talk = "sh", "-c", "while sleep 0.2; do echo hello; done"
        await s.create("web", "-e", "DB=hunter2", "--update-monitor", "1ms", command=talk, on=h2)
        await cli(h3, "service update -q --env-add DB=hunter3 web")
        service = (await ask(h2, token, "GET", "/services/web"))[1]
        assert "hunter" not in json.dumps(service)
        service["Spec"]["Mode"]["Replicated"]["Replicas"] = 2
        path = f"/services/web/update?version={service['Version']['Index']}"
        assert (await ask(h2, token, "POST", path, service["Spec"]))[0] == 200
        await s.wait_running("web", 2)
        variables = "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} web"
        assert await cli(h1, variables) == "[DB=hunter3]\n"
        await cli(h2, "service rollback -q --to 1 web")
        assert await cli(h1, variables) == "[DB=hunter2]\n"
        revisions = await cli(h3, "service history web")
        for line in (
            r"1 .* root \(on h2\) +create +Image: busybox",
            r"2 .* root \(on h3\) +update +Env.DB changed",
            r"3 .* otto \(token pager\) +update +Replicas: 1 -> 2",
            r"4 .* rollback ",
        ):
            assert re.search(f"^{line}", revisions, re.MULTILINE)
        history = await cli(h1, "system history")
        assert "hunter" not in history
        assert len(re.findall(r"^\d", history, re.MULTILINE)) == 8  # nothing of the orchestrator

        # A stream at one manager ends when another revokes its token.
        following = curl(h2, token, "GET", "/services/web/logs?stdout=1&follow=1")
        logs = await h2.popen(*following, stdout=subprocess.PIPE)
        assert logs.outer.stdout
        assert b"hello" in await logs.outer.stdout.receive_some()
        await cli(h3, "user token revoke otto pager")
        await eventually(lambda: ask(h2, token, "GET", "/nodes"), until=lambda got: got[0] == 401)
        assert await logs.wait() == 18  # curl's code for an answer that broke off

        assert (await ask(h2, session, "DELETE", "/swarmlet/sessions/current"))[0] == 204
        await eventually(lambda: ask(h3, session, "GET", "/nodes"), until=lambda got: got[0] == 401)

        # The last manager, restarted alone, still lets users in and has the same history.
        history = await cli(h1, "system history")
        await h1.kill()
        await h2.kill()
        await h3.stop_daemon()
        await h3.start_daemon()
        signed_in = await eventually(
            lambda: ask(h3, "", "POST", "/swarmlet/sessions", anna), until=lambda got: got[0] == 201
        )
        session = signed_in[1]["Token"]
        assert (await ask(h3, session, "GET", "/swarmlet/status"))[1]["Verdict"] == "critical"
        assert await cli(h3, "system history") == history
