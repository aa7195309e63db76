"""The root certificate of real daemons changes while they run, and nobody is cut off."""

from __future__ import annotations

import json
import signal

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5


async def root_of(host: Host) -> str:
    return (await host.run("swarmlet", "ca")).stdout


async def error_of(host: Host) -> str:
    return str(json.loads((await host.api("GET", "/info")).body)["Swarm"]["Error"])


async def test_a_new_root_takes_over_without_a_gap_also_for_who_was_away() -> None:
    async with swarm(1, 2, image=False) as s:
        h1, h2, h3 = s.hosts
        first, old_token = await root_of(h1), await s.token("worker")
        assert first.startswith("-----BEGIN CERTIFICATE-----")
        await h3.stop_daemon(signal.SIGKILL)
        await eventually(s.nodes, until=lambda nodes: nodes["h3"]["Status"]["State"] == "down")

        # As the docker client does it; ours has the same words.
        rotated = await h1.run("docker", "swarm", "ca", "--rotate", "--detach")
        assert rotated.code == 0
        seen = json.loads((await h1.api("GET", "/swarm")).body)
        await eventually(
            lambda: h1.api("GET", "/swarm"),
            until=lambda answer: not json.loads(answer.body)["RootRotationInProgress"],
        )
        # Its steps are in nobody's way who changes the settings meanwhile; another change is.
        target = f"/swarm/update?version={seen['Version']['Index']}"
        settings = json.dumps(seen["Spec"]).encode()
        statuses = [(await h1.api("POST", target, settings)).status for _ in range(2)]
        assert statuses == [200, 409]
        second = await root_of(h1)
        assert second != first
        nodes = await s.nodes()
        moved = {
            name: node["Description"]["TLSInfo"]["CertIssuerPublicKey"]
            for name, node in nodes.items()
        }
        assert moved["h1"] == moved["h2"] != moved["h3"]

        # It knows the old root only: the cross certificate leads it to the new one.
        await h3.start_daemon()
        await eventually(
            s.nodes,
            until=lambda nodes: (
                nodes["h3"]["Description"]["TLSInfo"] == nodes["h1"]["Description"]["TLSInfo"]
            ),
        )
        # A token from before the change names the old root, and still pins the cluster.
        await h2.run("swarmlet", "leave")
        await h1.run("swarmlet", "node", "rm", "--force", "h2")
        await h2.run("swarmlet", "join", "--token", old_token, f"{h1.address}:7947")
        # One from after it names the new root, which does not vouch for the old one.
        await h2.run("swarmlet", "leave")
        await h1.run("swarmlet", "node", "rm", "--force", "h2")
        await s.join(h2, "worker")


async def test_a_compromised_root_is_trusted_by_nobody_any_more() -> None:
    async with swarm(1, 2, image=False) as s:
        h1, h2, h3 = s.hosts
        old_token = await s.token("worker")
        await h3.stop_daemon(signal.SIGKILL)
        await eventually(s.nodes, until=lambda nodes: nodes["h3"]["Status"]["State"] == "down")
        # h3 has not moved to this one yet, and a stolen key does not wait for it.
        await h1.run("swarmlet", "ca", "--rotate")
        said = (await h1.run("swarmlet", "ca", "--rotate", "--compromised")).stdout.splitlines()
        assert "away, and not waited for: h3" in said
        assert "signed by it: 2 out of 3 nodes" in said
        again = await h1.run("swarmlet", "ca", "--compromised", check=False)
        assert (again.code, "goes with --rotate" in again.stderr) == (2, True)

        await h3.start_daemon()
        await eventually(lambda: error_of(h3), until=lambda error: "join" in error)
        await h2.run("swarmlet", "leave")
        refused = await h2.run(
            "swarmlet", "join", "--token", old_token, f"{h1.address}:7947", check=False
        )
        assert refused.code == 1
        assert "token" in refused.stderr
        await s.join(h2, "worker")


async def test_a_new_token_holds_up_neither_a_new_root_nor_a_new_gossip_key():
    async with swarm(1, 1, image=False) as s:
        h1, h2 = s.hosts
        await trio.sleep(2)  # any news of the join would help the rotation on
        h2.pause()  # the rotation waits for it
        await h1.run("swarmlet", "ca", "--rotate", "--detach")
        await h1.run("swarmlet", "token", "worker", "--rotate")
        h2.resume()
        await eventually(
            lambda: h1.api("GET", "/swarm"),
            until=lambda answer: not json.loads(answer.body)["RootRotationInProgress"],
        )

        await trio.sleep(2)
        h2.pause()
        await h1.run("swarmlet", "update", "--rotate-gossip-key")
        await h1.run("swarmlet", "token", "worker", "--rotate")
        assert "gossip key switched" not in h1.last_words(1000)
        h2.resume()
        await eventually(lambda: "gossip key switched" in h1.last_words(1000))
