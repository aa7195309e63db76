"""Networks that are a part of a LAN, by macvlan or ipvlan: Docker's words for them. Pure."""

from __future__ import annotations

from collections.abc import Mapping

MACVLAN, IPVLAN, PARENT_OPTION = "macvlan", "ipvlan", "parent"
#: By driver the option that says how its containers are on the LAN, and its values: the first is
#: what it is without.
LAN_MODES = {
    MACVLAN: ("macvlan_mode", ("bridge", "private", "vepa", "passthru")),
    IPVLAN: ("ipvlan_mode", ("l2", "l3", "l3s")),
}
#: The option that says whether those on an ipvlan reach each other: directly, not at all, or by the
#: LAN's switch.
FLAG_OPTION, FLAGS = "ipvlan_flag", ("bridge", "private", "vepa")
#: 802.1Q has 12 bits for it, and keeps the last number for itself.
VLAN_END = 4095


def mode_of(driver: str, options: Mapping[str, str]) -> str:
    """Return how containers are on the LAN; "" for a *driver* of other networks."""
    option, modes = LAN_MODES.get(driver, ("", ("",)))
    return options.get(option) or modes[0]


def flag_of(driver: str, options: Mapping[str, str]) -> str:
    """Return the flag of an ipvlan; "" for `bridge`, which is none to the kernel."""
    flag = options.get(FLAG_OPTION, "")
    return flag if driver == IPVLAN and flag in FLAGS[1:] else ""


def wire_of(driver: str, options: Mapping[str, str]) -> str:
    """Return the way in which a network takes its parent: the kernel allows one at a time."""
    return wire_with(driver, mode_of(driver, options), flag_of(driver, options))


def wire_with(driver: str, mode: str, flag: str) -> str:
    """As wire_of(), where the options have been read."""
    return f"{IPVLAN} {mode} {flag}".rstrip() if driver == IPVLAN else driver


def card_of(parent: str) -> tuple[str, int]:
    """Read eth0.50 as a VLAN of eth0; 0 if *parent* is not called so."""
    card, _, number = parent.rpartition(".")
    vlan = int(number) if card and number.isdecimal() and len(number) < 5 else 0
    return (card, vlan) if 0 < vlan < VLAN_END else (parent, 0)
