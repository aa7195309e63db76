"""This host's settings for registries. Apart from registry.py, which loads TLS and HTTP."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import field
from ipaddress import ip_address, ip_network
from pathlib import Path

from swarmlet.images.reference import DEFAULT_REGISTRY
from swarmlet.util.records import dataclass

CERTIFICATES = Path("/etc/docker/certs.d")
#: Where this node serves the swarm's registry, and the mirror for other engines on the same port.
OWN_HOST, MIRROR_HOST = "127.0.0.1", "127.0.0.2"
#: The user of both, and the realm in which they ask for the password.
OWN_USER = OWN_REALM = "swarmlet"


def own_hosts(port: int) -> tuple[str, ...]:
    """Return how images name the swarm's registry at *port*; nothing if there is none."""
    return (f"localhost:{port}", f"{OWN_HOST}:{port}") if port else ()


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
        certificates: A directory per host with CAs (*.crt), as Docker's certs.d.
        own_passwords: By host, those of the registry and the mirror that this daemon serves. It
            fills them in once it has their ports.
    """

    insecure: frozenset[str] = frozenset()
    mirrors: Mapping[str, tuple[str, ...]] = frozendict()
    certificates: Path = CERTIFICATES
    own_passwords: dict[str, str] = field(default_factory=dict, repr=False, compare=False)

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
