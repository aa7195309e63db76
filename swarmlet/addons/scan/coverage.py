"""What a scan has not checked. Pure.

That no record matches a package means something only if there are recent records for its release.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date

from swarmlet.addons.scan.ecosystems import OF_LANGUAGES, ecosystem_of
from swarmlet.addons.scan.osv import Report
from swarmlet.addons.scan.packages import Contents, Package


def unchecked_packages(
    contents: Contents, report: Report, newest: Mapping[str, date], today: date, days_max: int
) -> dict[Package, str]:
    """Return why packages were not checked. *newest* is the last record's date by ecosystem."""
    reasons = {}
    for package in contents.packages:
        ecosystem = ecosystem_of(package, contents.distribution)
        if not ecosystem:
            where = contents.distribution.name or contents.distribution.id
            reasons[package] = (
                f"no records are known for {package.kind} packages of"
                f" {where or 'an image that names no distribution'}"
            )
        elif ecosystem not in newest:
            reasons[package] = f"the export has no records for {ecosystem}"
        elif (days := (today - newest[ecosystem]).days) > days_max:
            reasons[package] = (
                f"the newest record for {ecosystem} is of {newest[ecosystem]}, {days} days old;"
                " copy a new export, or raise --max-age"
            )
        elif package in report.incomparable:
            reasons[package] = (
                f"version {package.version!r} of {package.name} cannot be compared with those"
                " in a record about it"
            )
    return reasons


def missing_list(contents: Contents) -> str:
    """Return which list of packages the image lacks; "" if none."""
    if not contents.packages:
        return "the image has no list of packages"
    if contents.distribution.id and all(one.kind in OF_LANGUAGES for one in contents.packages):
        where = contents.distribution.name or contents.distribution.id
        return f"the image has no list of the packages of {where} that can be read"
    return ""
