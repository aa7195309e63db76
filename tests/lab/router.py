"""A router as in homes and shops: its hosts dial out under its address, and nobody dials in."""

from __future__ import annotations

from pathlib import Path

from tests.lab.network import Network, address, execute

#: Above those of hosts: the number of a router on the lab's network.
FIRST = 101
#: Of every such site the same, as in life.
SUBNET = "192.168.1"
RULES = """
table ip router {
  chain out {
    type nat hook postrouting priority srcnat;
    oifname "eth0" masquerade
  }
  chain in {
    type filter hook forward priority filter;
    iifname "eth0" ct state new drop
  }
}
"""
FORWARDS = """
flush chain ip router in
add chain ip router forwards {{ type nat hook prerouting priority dstnat; }}
add rule ip router forwards iifname "eth0" dnat to {host}
"""


class Site(Network):
    """The network behind router *number*, which has a cable to the network *outer*."""

    def __init__(self, outer: Network, number: int, folder: Path) -> None:
        super().__init__(outer.lab, folder)
        self.gateway = f"{SUBNET}.254"
        self._outer = outer
        self._number = FIRST + number

    def address_of(self, place: int) -> str:
        """The address of its host *place*, from 1 on."""
        return f"{SUBNET}.{place}"

    async def up(self, *, kept: bool) -> None:
        await super().up(kept=kept)
        await self._outer.plug(self._number, self.pid)
        await self.dial_in(address(self.lab, self._number))

    async def delay(self, number: int, seconds: float, bits: float, loss: float) -> None:
        """It is the router's line that is long: a bridge in here would pass its rules twice."""
        await self._outer.delay(self._number, seconds, bits, loss)

    async def forward_all(self) -> str:
        """Let everybody in to its first host, as a machine's router does; return its address."""
        rules = FORWARDS.format(host=self.address_of(1))
        await execute(*self.enter(), "nft", "-f", "-", stdin=rules)
        return address(self.lab, self._number)

    async def add_address(self, number: int) -> str:
        """Have a second address outside, from which networks' packets leave; return it."""
        outside = address(self.lab, number)
        await self._ip(f"address add {outside}/24 dev eth0")
        rule = f'insert rule ip router out oifname "eth0" udp dport 4789 snat to {outside}'
        await execute(*self.enter(), "nft", "-f", "-", stdin=f"{rule}\n")
        return outside

    async def dial_in(self, outside: str) -> None:
        """Have the address *outside* from the provider, in place of the one before."""
        await self._ip(
            "address flush dev eth0", f"address add {outside}/24 dev eth0", "link set eth0 up"
        )
        forward = "echo 1 > /proc/sys/net/ipv4/ip_forward"
        await execute(*self.enter(), "sh", "-c", forward)
        await execute(*self.enter(), "nft", "-f", "-", stdin=f"flush ruleset\n{RULES}")
