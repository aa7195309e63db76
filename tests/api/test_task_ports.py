"""The ports of a task, from the API to the row of `service ps`."""

from __future__ import annotations

import pytest

from swarmlet.cli.service_show import _task_row
from tests.api.fake import NOW
from tests.api.serving import Api
from tests.api.test_services import create


@pytest.mark.parametrize(("kind", "place"), [("IP", "127.0.0.1"), ("Interface", "wg0")])
async def test_a_port_is_shown_where_it_is_bound(api: Api, kind: str, place: str) -> None:
    port = {"PublishedPort": 8080, "TargetPort": 80, "PublishMode": "host"}
    binding = {"Published": 8080, "Target": 80, "Protocol": "tcp", kind: place}
    await create(api, EndpointSpec={"Ports": [port]}, Swarmlet={"Ports": [binding]})
    api.fake.run_containers()
    task, *_ = (await api.call("GET", "/tasks")).json
    assert _task_row(task, "web.1", {}, False, NOW)["Ports"] == f"{place}:8080->80/tcp (host)"
