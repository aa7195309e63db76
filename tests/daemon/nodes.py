"""A real node that has founded its swarm, on a host that has no containers and no network."""

from __future__ import annotations

import random
from ipaddress import ip_network
from pathlib import Path
from unittest.mock import Mock

from swarmlet.api.backend import InitRequest
from swarmlet.daemon.config import GATEWAY_SUBNET, Settings
from swarmlet.daemon.founding import found_cluster
from swarmlet.daemon.node import Node
from swarmlet.engine.executor import Executor
from swarmlet.engine.volumes.store import Volumes
from swarmlet.identity import Vault
from tests.manager.leading import NO_FILES


async def founder(folder: Path, advertise: str = "127.0.0.1", listen: str = "") -> Node:
    """It does not run yet, and is to be closed."""
    settings, vault = Settings(state_dir=folder, run_dir=folder), Vault(folder / "identity")
    request = InitRequest(listen=listen, advertise=advertise)
    membership, credentials, founding = await found_cluster(request, settings, vault)
    network = Mock(gateway=ip_network(GATEWAY_SUBNET), underlay_mtu=1500, tunnel_keys=())
    network.nat_tunnel = Mock(own_address="", facts=("", ""))
    supervisor = Mock(state_dir=folder, run_dir=folder, table=Mock(boot_id="boot"))
    node = Node(
        settings=settings,
        membership=membership,
        vault=vault,
        credentials=credentials,
        supervisor=supervisor,
        images=Mock(),
        executor=Executor(supervisor, Volumes(settings.state_dir / "volumes")),
        overrides=Mock(),
        network=network,
        boundary=NO_FILES,
        local=Mock(),
        respond=Mock(),
        rng=random.Random(0),
    )
    assert node.manager is not None
    node.manager.founding = founding
    return node
