"""This host's settings for registries. Apart from registry.py, which loads TLS and HTTP."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import field
from ipaddress import ip_address, ip_network
from pathlib import Path

from swarmlet.images.reference import DEFAULT_REGISTRY
from swarmlet.quickclass import dataclass

CERTIFICATES = Path("/etc/docker/certs.d")


def plain_host(host: str) -> str:
    """Return *host* in the one form that equals are compared in: names of hosts have no case."""
    return host.lower().removesuffix(":443")


@dataclass(frozen=True, slots=True)
class RegistryPolicy:
    """What this node's configuration says about registries.

    Attributes:
        insecure: Hosts (with their port) whose certificate is not checked, and that may do without
            TLS; or subnets of such hosts. Hosts on the loopback device are so anyway.
        mirrors: For a registry, others that are asked first, such as a cache in the building.
        certificates: A folder per host with CAs (*.crt), as Docker's certs.d.
    """

    insecure: frozenset[str] = frozenset()
    mirrors: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    certificates: Path = CERTIFICATES

    def is_insecure(self, host: str) -> bool:
        """Whether *host* ("name:port") is named, or lies by its address in a subnet that is."""
        if plain_host(host) in map(plain_host, self.insecure):
            return True
        try:
            address = ip_address(re.sub(r":[0-9]+\Z", "", host).strip("[]"))
        except ValueError:
            return False
        return any(address in ip_network(text) for text in self.insecure if "/" in text)

    @classmethod
    def of(cls, insecure: Sequence[str], mirrors: Sequence[str]) -> RegistryPolicy:
        """Read the daemon's options: hosts, and "[REGISTRY=]HOST", by default for Docker Hub."""
        found: dict[str, tuple[str, ...]] = {}
        for text in mirrors:
            registry, equals, host = text.rpartition("=")
            registry = registry if equals else DEFAULT_REGISTRY
            found[registry] = (*found.get(registry, ()), host)
        return cls(insecure=frozenset(insecure), mirrors=found)
