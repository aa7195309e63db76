"""What `net check` sends, on real links."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from overlay.topology import Attachment, NetworkId
from swarmlet.network.check import probes
from tests.overlay.lab import laboratory, run_in

pytestmark = pytest.mark.level4


async def test_arp_is_asked_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        host, other = lab.hosts
        assert await probes.ping(host.namespace, other.address)
        (known,) = json.loads(
            run_in(host.namespace, "ip", "-j", "neigh", "show", str(other.address))
        )
        mac, link = known["lladdr"], known["dev"]
        own = Attachment(network=NetworkId("lan"), address=host.address, mac=mac, interface=link)
        assert await probes.answers_arp(host.namespace, own, other.address, mac)
        run_in(other.namespace, "ip", "link", "set", link, "down")
        monkeypatch.setattr(probes, "TIMEOUT", 0.02)
        assert not await probes.answers_arp(host.namespace, own, other.address, mac)
