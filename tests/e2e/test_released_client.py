"""The command line of the first release at today's daemon."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.engine.box import box
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: Kind, name, template, and what it printed in that release.
ASKED = (
    ("container", "library", '{{join .HostConfig.Dns ","}}{{len .HostConfig.MaskedPaths}}', "0"),
    ("container", "web.1", "{{len .HostConfig.Sysctls}} {{.Config.StopSignal}}", "0 SIGTERM"),
    ("container", "checked", "{{.Config.Healthcheck.Retries}}", "0"),
    ("image", "busybox", "{{len .Config.Env}}", "0"),
    ("network", "host", "{{len .IPAM.Config}}", "0"),
    ("service", "web", "{{.Spec.TaskTemplate.RestartPolicy.Window}}", "0"),
    ("service", "web", "{{.PreviousSpec.TaskTemplate.RestartPolicy.Window}}", "0"),
)


async def test_its_templates_work_where_docker_has_null_or_nothing(first_release: Path) -> None:
    async with box() as b:
        await b.swarmlet("init", "--advertise-addr", b.host.address)
        web = "--no-resolve-image", "--name", "web", "busybox", "sleep", "1000"
        await b.docker("service", "create", "--detach", *web)
        body = b'{"Image": "busybox", "Cmd": ["true"], "HostConfig": {"Privileged": true}}'
        await b.host.api("POST", "/containers/create?name=library", body)
        await b.docker("create", "--name", "checked", "--health-cmd", "true", "busybox", "true")
        await b.docker("service", "update", "--detach", "--label-add", "a=b", "web")
        await eventually(b.names, until=bool)
        for kind, name, template, wanted in ASKED:
            words = kind, "inspect", "--format", template, name
            done = await b.swarmlet(*words, env={"PYTHONPATH": str(first_release)})
            assert done.stdout.strip() == wanted
        done = await b.swarmlet("inspect", "library", env={"PYTHONPATH": str(first_release)})
        assert "StartPeriod" not in done.stdout
