"""New backends of virtual IPs are gathered while a crowd of tasks waits for its networks. Pure.

A backend more changes the rules of every sandbox on its network. If each of hundreds that start
were added at once, those in line would wait for nothing else.
"""

from __future__ import annotations

from dataclasses import replace

from overlay.topology import Topology, VirtualIp

#: Seconds for which a backend may be left out, for each sandbox of the host, and at most. The rules
#: of a sandbox take 3 ms to change.
SECONDS_EACH = 0.03
SECONDS_MAX = 15.0


class Gathering:
    def __init__(self) -> None:
        self._since: float | None = None

    @property
    def holds_back(self) -> bool:
        """Whether the last topology lacked a backend."""
        return self._since is not None

    def step(self, old: Topology | None, new: Topology, now: float, *, crowded: bool) -> Topology:
        """Return what is to follow *old*: *new*, or that without backends that can wait."""
        since = now if self._since is None else self._since
        self._since = None
        patience = min(SECONDS_EACH * len(new.sandboxes), SECONDS_MAX)
        if old is None or not crowded or now - since >= patience:
            return new
        before = {(vip.network, vip.address): vip for vip in old.virtual_ips}
        vips = tuple(
            was if (was := before.get((vip.network, vip.address))) and _grew(was, vip, new) else vip
            for vip in new.virtual_ips
        )
        if vips == new.virtual_ips:
            return new
        self._since = since
        return replace(new, virtual_ips=vips)


def _grew(old: VirtualIp, new: VirtualIp, topology: Topology) -> bool:
    """Whether *old* still serves well. A first backend, and one in place of another, never wait."""
    if old == new or not old.backends or old.translated != new.translated:
        return False
    return set(old.backends) < set(topology.live(new.network, new.backends))
