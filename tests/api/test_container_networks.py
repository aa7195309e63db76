"""What is asked of a container's networks as a whole, and how it is shown."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from swarmlet.agent.standalone.errors import Conflict
from swarmlet.agent.standalone.lifecycle import Stage
from swarmlet.agent.standalone.records import ContainerConfig
from tests.api.fake import H1
from tests.api.serving import open_api
from tests.standalone.test_networks import record
from tests.standalone.test_ways_out import NETWORKS

MAC = "02:00:00:00:00:09"


async def test_the_mode_may_name_by_its_id_a_network_that_the_endpoints_name(
    tmp_path: Path,
) -> None:
    yard, own, *_ = NETWORKS
    body = {
        "Image": "busybox",
        "Cmd": ["true"],
        "MacAddress": MAC,
        "HostConfig": {"NetworkMode": own.id, "Links": ["pg:db"]},
        "NetworkingConfig": {"EndpointsConfig": {yard.name: {}, own.name: {}}},
    }
    async with open_api(tmp_path) as api:
        engine = api.fake.nodes[H1].standalone
        engine.networks.table = {one.id: one for one in NETWORKS}
        made = []

        async def create(config: ContainerConfig, **_: object) -> None:
            made.append(config)
            raise Conflict("far enough")

        engine.create = create
        await api.call("POST", "/containers/create", body)
        (config,) = made
        config = replace(config, attachments=engine.networks.resolve(config, {}))
        found = [(a.name, a.asked_mac, a.links) for a in config.attachments]
        assert found == [("own", MAC, ("pg:db",)), ("yard", "", ())]

        container = engine.new(record().changed(config=config), Stage.RESTING)
        engine.table[container.id] = container
        old, new = [
            (await api.call("GET", f"/{version}/containers/web/json")).json
            for version in ("v1.51", "v1.52")
        ]
        assert (old["Config"]["MacAddress"], "MacAddress" in new["Config"]) == (MAC, False)
        assert (new["HostConfig"]["NetworkMode"], new["HostConfig"]["Links"]) == (own.id, ["pg:db"])
