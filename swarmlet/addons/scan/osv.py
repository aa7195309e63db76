"""Matches packages against OSV's vulnerability records (https://ossf.github.io/osv-schema).

Pure. One vulnerability often has several records: GitHub's, the language's own, the distribution's
for each CVE and for the advisory about some of them. For each package it is reported once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace
from datetime import date
from typing import Any, TypeAlias

from cvss import CVSS2, CVSS3, CVSS4, CVSSError

from swarmlet.addons.scan.ecosystems import (
    OF_LANGUAGES,
    canonical_name,
    ecosystem_of,
    is_same,
    names_of,
    order,
)
from swarmlet.addons.scan.packages import Contents, Package
from swarmlet.util.records import dataclass

Record: TypeAlias = Mapping[str, Any]

#: The least first. "unknown" is what no record has judged.
SEVERITIES = ("unknown", "negligible", "low", "medium", "high", "critical")
#: CVSS's scores of each (https://www.first.org/cvss/v3.1/specification-document, section 5).
SCORES = ((9.0, "critical"), (7.0, "high"), (4.0, "medium"), (0.1, "low"), (0.0, "negligible"))
CVSS = {"CVSS_V4": CVSS4, "CVSS_V3": CVSS3, "CVSS_V2": CVSS2}
#: AlmaLinux has its other updates among the records.
NOT_OF_SECURITY = ("ALBA-", "ALEA-")
#: How distributions and GitHub say it in words.
WORDS = {
    "moderate": "medium",
    "important": "high",
    "unimportant": "negligible",
    "untriaged": "unknown",
}


@dataclass(frozen=True, slots=True)
class Finding:
    """A vulnerability of a package. *names*: all that its records call it. *fixed* is "" if nothing
    is."""

    id: str
    package: Package
    severity: str
    fixed: str = ""
    summary: str = ""
    names: frozenset[str] = field(default=frozenset(), compare=False)

    @property
    def rank(self) -> int:
        return SEVERITIES.index(self.severity)

    def is_among(self, names: frozenset[str]) -> bool:
        """Whether *names* have it. An advisory about several CVEs needs its id, or all of them."""
        cves = {name for name in self.names if name.startswith("CVE-")}
        if len(cves) > 1:
            return self.id in names or cves <= names
        return not self.names.isdisjoint(names)


@dataclass(frozen=True, slots=True)
class Report:
    """The worst first. *incomparable*: packages whose version cannot be compared with a record."""

    findings: tuple[Finding, ...]
    incomparable: tuple[Package, ...]


def scan(contents: Contents, records: Iterable[Record]) -> Report:
    """Return which of *records* concern the packages of an image."""
    known: dict[str, list[tuple[Package, str]]] = {}
    for package in contents.packages:
        if ecosystem := ecosystem_of(package, contents.distribution):
            for name in names_of(package):
                known.setdefault(name, []).append((package, ecosystem))
    found: dict[Package, list[Finding]] = {}
    incomparable = set()
    for record in records:
        if record.get("withdrawn") or record["id"].startswith(NOT_OF_SECURITY):
            continue
        for package, version, affected in _mentions(record, known):
            try:
                fixed = _fix(package.kind, version, affected)
            except ValueError:
                incomparable.add(package)
                continue
            if fixed is not None:
                found.setdefault(package, []).append(_finding(package, record, affected, fixed))
    findings = [one for several in found.values() for one in _each_once(several)]
    findings.sort(key=lambda one: (-one.rank, one.package.name, one.id))
    return Report(tuple(findings), tuple(sorted(incomparable)))


def _mentions(
    record: Record, known: Mapping[str, Sequence[tuple[Package, str]]]
) -> Iterator[tuple[Package, str, Record]]:
    """Yield each package that *record* is about, its version to compare, and the record's entry."""
    found = []
    for affected in record.get("affected", ()):
        stated = affected.get("package", {})
        ecosystem = stated.get("ecosystem", "")
        name = canonical_name(ecosystem, stated.get("name", ""))
        for package, ours in known.get(name, ()):
            if is_same(ecosystem, ours):
                found.append((package, name, affected))
    # An RPM can have another epoch and version than its source, so its own entry goes first.
    by_own_name = {one for one, name, _ in found if one.kind == "rpm" and name == one.name}
    for package, name, affected in found:
        if package not in by_own_name:
            yield package, package.source_version or package.version, affected
        elif name == package.name:
            yield package, package.version, affected


def _fix(kind: str, version: str, affected: Record) -> str | None:
    """Return the version that fixes it, "" if none does; None if *version* is not concerned.

    Raises ValueError if that is not known, because a version is not one in its ecosystem.
    """
    failure = None if version else ValueError("the package has no version")
    for range_ in affected.get("ranges", ()):
        try:
            if range_.get("type") != "GIT" and (fix := _fix_in(kind, version, range_)) is not None:
                return fix
        except ValueError as error:
            failure = error
    if version in affected.get("versions", ()):
        return ""
    if failure is not None:
        raise failure
    return None


def _fix_in(kind: str, version: str, range_: Record) -> str | None:
    """The same for one range."""
    events = [event for event in range_.get("events", ()) if "limit" not in event]
    is_affected, fixes = False, []
    for event, text in sorted(
        (pair for one in events for pair in one.items()),
        key=lambda pair: _Place(kind, pair[1]),
    ):
        if event == "introduced":
            is_affected |= text == "0" or order(kind, version) >= order(kind, text)
        elif event == "last_affected":
            is_affected &= order(kind, version) <= order(kind, text)
        elif event == "fixed" and order(kind, version) < order(kind, text):
            fixes.append(text)
        elif event == "fixed":
            is_affected = False
    return next(iter(fixes), "") if is_affected else None


class _Place:
    """Where an event stands among the others; "0" is before all versions."""

    def __init__(self, kind: str, text: str) -> None:
        self._is_first = text == "0"
        self._version: Any = None if self._is_first else order(kind, text)

    def __lt__(self, other: _Place) -> bool:
        if self._is_first or other._is_first:
            return self._is_first and not other._is_first
        return bool(self._version < other._version)


def _finding(package: Package, record: Record, affected: Record, fixed: str) -> Finding:
    names = frozenset({record["id"], *record.get("aliases", ()), *record.get("upstream", ())})
    cves = [name for name in names if name.startswith("CVE-")]
    return Finding(
        cves[0] if len(cves) == 1 else record["id"],
        package,
        _severity(record, affected),
        fixed,
        record.get("summary") or record.get("details", "").partition("\n")[0],
        names,
    )


def _severity(record: Record, affected: Record) -> str:
    """What the distribution says counts: it knows how the package is built. Else CVSS's score."""
    scores = [*affected.get("severity", ()), *record.get("severity", ())]
    for entry in scores:
        if entry.get("score") in SEVERITIES:  # Ubuntu's priority
            return str(entry["score"])
    for entry in scores:
        if entry.get("type") in CVSS:
            with suppress(CVSSError):
                base = CVSS[entry["type"]](entry.get("score", "")).scores()[0]
                return next(word for least, word in SCORES if base >= least)
    for part in (affected, record):
        for group in ("ecosystem_specific", "database_specific"):
            said = part.get(group) or {}
            word = str(said.get("severity") or said.get("urgency") or "").lower()
            word = WORDS.get(word, word)
            if word in SEVERITIES:
                return word
    # Red Hat's is in a link to its classification, AlmaLinux's and Rocky's begins the summary.
    links = (reference.get("url", "") for reference in record.get("references", ()))
    words = [link.partition("/updates/classification/#")[2] for link in links]
    for word in map(str.lower, (*words, record.get("summary", "").partition(":")[0])):
        if (word := WORDS.get(word, word)) in SEVERITIES:
            return word
    return "unknown"


def _each_once(findings: Sequence[Finding]) -> Iterator[Finding]:
    """Join the records of one vulnerability; leave out advisories about several that are there."""
    joined: dict[str, Finding] = {}
    for one in findings:
        if (other := joined.get(one.id)) is not None:
            worse = max(one, other, key=lambda finding: finding.rank)
            one = replace(
                worse,
                fixed=other.fixed or one.fixed,
                summary=other.summary or one.summary,
                names=other.names | one.names,
            )
        joined[one.id] = one
    for one in joined.values():
        cves = {name for name in one.names if name.startswith("CVE-")}
        if one.id in cves or not cves or not cves <= joined.keys():
            yield one


def read_ignored(text: str) -> frozenset[str]:
    """Return the names in a file of vulnerabilities to leave out: one a line, `#` for comments."""
    lines = (line.partition("#")[0].split() for line in text.splitlines())
    return frozenset(words[0] for words in lines if words)


# What a scan has not checked.
#
# That no record matches a package means something only if there are recent records for its release.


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
