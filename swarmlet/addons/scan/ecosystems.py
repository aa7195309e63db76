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

from swarmlet.addons.scan.packages import Distribution, Package

#: Ecosystems of packages that are the same on every distribution.
OF_LANGUAGES = {"pypi": "PyPI", "npm": "npm", "golang": "Go"}
#: By os-release's ID: its kind of packages, OSV's name, and the form of its release, if it has one.
OF_DISTRIBUTIONS = {
    "debian": ("deb", "Debian", "{major}"),
    "raspbian": ("deb", "Debian", "{major}"),
    "ubuntu": ("deb", "Ubuntu", "{major}.{minor}"),
    "echo": ("deb", "Echo", ""),
    "alpine": ("apk", "Alpine", "v{major}.{minor}"),
    "alpaquita": ("apk", "Alpaquita", "{major}"),
    "wolfi": ("apk", "Wolfi", ""),
    "chainguard": ("apk", "Chainguard", ""),
    "minimos": ("apk", "MinimOS", ""),
    "rhel": ("rpm", "Red Hat", "{major}"),
    "rocky": ("rpm", "Rocky Linux", "{major}"),
    "almalinux": ("rpm", "AlmaLinux", "{major}"),
    "azurelinux": ("rpm", "Azure Linux", "{major}"),
    "mariner": ("rpm", "Azure Linux", "{major}"),
    "mageia": ("rpm", "Mageia", "{major}"),
    "photon": ("rpm", "Photon OS", "{major}.{minor}"),
    "opensuse-leap": ("rpm", "openSUSE", "Leap {major}.{minor}"),
    "opensuse-tumbleweed": ("rpm", "openSUSE", "Tumbleweed"),
    "sles": ("rpm", "SUSE", "{major}.{minor}"),
}
_SLES = r"SUSE:Linux Enterprise (?:Server|Module for .+?)"
#: Records name one release in several ways: by repository, module and kind of support. Ubuntu's
#: FIPS packages and Red Hat's extended updates are other builds with versions of their own.
SPELLINGS = (
    (re.compile(r"Ubuntu:(?:Pro:)?(\d+\.\d+)(?::LTS)?"), r"Ubuntu:\1"),
    (re.compile(r"Red Hat:(?:enterprise_linux|rhel_els):(\d+)(?:\.\d+)?(?::.*)?"), r"Red Hat:\1"),
    (re.compile(rf"{_SLES} (\d+)(?: SP|\.)(\d+)(?:-.*)?"), r"SUSE:\1.\2"),
    (re.compile(rf"{_SLES} (\d+)(?:-.*)?"), r"SUSE:\1.0"),
    (re.compile(r"openSUSE:(?:openSUSE )?(Leap [\d.]+|Tumbleweed)(?: NonFree)?"), r"openSUSE:\1"),
)
ORDERS = {
    "deb": versions.DebianVersion,
    "rpm": versions.RpmVersion,
    "apk": versions.AlpineLinuxVersion,
    "pypi": versions.PypiVersion,
    "npm": versions.SemverVersion,
    "golang": versions.GolangVersion,
}


def ecosystem_of(package: Package, distribution: Distribution) -> str:
    """Return OSV's name with the release ("Debian:12"); "" if we know of none."""
    if package.kind in OF_LANGUAGES:
        return OF_LANGUAGES[package.kind]
    if distribution.id not in OF_DISTRIBUTIONS:
        return ""
    kind, name, release = OF_DISTRIBUTIONS[distribution.id]
    if kind != package.kind or ("{" in release and not distribution.version):
        return ""  # a package of another distribution, or a release that has no number yet
    major, minor, *_ = (*distribution.version.split("."), "0")
    return f"{name}:{release.format(major=major, minor=minor)}".removesuffix(":")


@cache
def canonical(stated: str) -> str:
    """Return a record's ecosystem as ecosystem_of() writes it."""
    for pattern, form in SPELLINGS:
        if found := pattern.fullmatch(stated):
            return found.expand(form)
    return stated


def is_same(stated: str, ours: str) -> bool:
    """Whether a record for the ecosystem *stated* concerns packages of *ours*.

    A record may leave out the release.
    """
    return canonical(stated) in (ours, ours.partition(":")[0])


def canonical_name(ecosystem: str, name: str) -> str:
    """PyPI's names are the same in any case and with any separators (PEP 503)."""
    return re.sub(r"[-_.]+", "-", name).lower() if ecosystem == "PyPI" else name


def names_of(package: Package) -> Iterator[str]:
    """The names that records may have for *package*."""
    if package.kind == "pypi":
        yield canonical_name("PyPI", package.name)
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
