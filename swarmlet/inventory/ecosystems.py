"""How OSV calls where a package comes from, and which of two versions is newer there.

The orders are univers' (https://github.com/aboutcode-org/univers): each ecosystem has its own, and
each of them surprises: `~rc1` comes before nothing in Debian, `_p1` behind it in Alpine.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from univers import versions

from swarmlet.inventory.packages import Distribution, Package

#: Ecosystems of packages that are the same on every distribution.
OF_LANGUAGES = {"pypi": "PyPI", "npm": "npm", "golang": "Go"}
#: os-release's ID: OSV's name, and how the release stands behind it, if it does.
OF_DISTRIBUTIONS = {
    "debian": ("Debian", "{major}"),
    "raspbian": ("Debian", "{major}"),
    "ubuntu": ("Ubuntu", "{version}"),
    "alpine": ("Alpine", "v{minor}"),
    "rocky": ("Rocky Linux", "{major}"),
    "almalinux": ("AlmaLinux", "{major}"),
    "mageia": ("Mageia", "{major}"),
    "photon": ("Photon OS", "{minor}"),
    "opensuse-leap": ("openSUSE", "{name}"),
    "opensuse-tumbleweed": ("openSUSE", "{name}"),
    "sles": ("SUSE", "{name}"),
    "wolfi": ("Wolfi", ""),
    "chainguard": ("Chainguard", ""),
}
ORDERS = {
    "deb": versions.DebianVersion,
    "rpm": versions.RpmVersion,
    "apk": versions.AlpineLinuxVersion,
    "pypi": versions.PypiVersion,
    "npm": versions.SemverVersion,
    "golang": versions.GolangVersion,
}


def ecosystem_of(package: Package, distribution: Distribution) -> str:
    """Return OSV's name with the release ("Debian:12"); "" if OSV knows no such packages."""
    if package.kind in OF_LANGUAGES:
        return OF_LANGUAGES[package.kind]
    if distribution.id not in OF_DISTRIBUTIONS:
        return ""
    name, release = OF_DISTRIBUTIONS[distribution.id]
    if release and not distribution.version:
        return ""  # one that is not released yet
    numbers = distribution.version.split(".")
    text = release.format(
        major=numbers[0],
        minor=".".join(numbers[:2]),
        version=distribution.version,
        name=distribution.name,
    )
    return f"{name}:{text}".removesuffix(":")


def is_same(stated: str, ours: str) -> bool:
    """Whether a record for the ecosystem *stated* concerns packages of *ours*.

    A record may leave out the release, and Ubuntu's have ":LTS" behind it.
    """
    return stated in (ours, f"{ours}:LTS", ours.partition(":")[0])


def names_of(package: Package) -> Iterator[str]:
    """The names that records may have for *package*."""
    if package.kind == "pypi":
        yield re.sub(r"[-_.]+", "-", package.name).lower()
        return
    yield package.source or package.name
    if package.source and package.source != package.name:
        yield package.name


@cache
def order(kind: str, version: str) -> Any:
    """Return *version* as what can be compared. Raises ValueError."""
    if kind == "golang":
        version = version.partition("+")[0]  # "+incompatible" has no part in the order
    return ORDERS[kind](version)
