"""Which packages have known vulnerabilities, by OSV's records (https://ossf.github.io/osv-schema).

Pure. One vulnerability often has several records: GitHub's, the language's own, the distribution's
for each CVE and for the advisory about some of them. For each package it is reported once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace
from typing import Any, TypeAlias

from cvss import CVSS2, CVSS3, CVSS4, CVSSError

from swarmlet.inventory.ecosystems import ecosystem_of, is_same, names_of, order
from swarmlet.inventory.packages import Contents, Package
from swarmlet.quickclass import dataclass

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


@dataclass(frozen=True, slots=True)
class Report:
    """The worst first. *incomparable*: packages whose version is not one in their ecosystem.

    *unknown*: those of a distribution that OSV has no records of, or whose release is not told.
    """

    findings: tuple[Finding, ...]
    incomparable: tuple[Package, ...]
    unknown: tuple[Package, ...]


def scan(contents: Contents, records: Iterable[Record]) -> Report:
    """Return which of *records* concern the packages of an image."""
    known: dict[str, list[tuple[Package, str]]] = {}
    unknown = []
    for package in contents.packages:
        ecosystem = ecosystem_of(package, contents.distribution)
        if not ecosystem:
            unknown.append(package)
        elif package.version:
            for name in names_of(package):
                known.setdefault(name, []).append((package, ecosystem))
    found: dict[Package, list[Finding]] = {}
    incomparable = set()
    for record in records:
        if record.get("withdrawn") or record["id"].startswith(NOT_OF_SECURITY):
            continue
        for affected in record.get("affected", ()):
            stated = affected.get("package", {})
            for package, ecosystem in known.get(stated.get("name", ""), ()):
                if not is_same(stated.get("ecosystem", ""), ecosystem):
                    continue
                try:
                    fixed = _fix(package, affected)
                except ValueError:
                    incomparable.add(package)
                    continue
                if fixed is not None:
                    finding = _finding(package, record, affected, fixed)
                    found.setdefault(package, []).append(finding)
    findings = [one for several in found.values() for one in _each_once(several)]
    findings.sort(key=lambda one: (-one.rank, one.package.name, one.id))
    return Report(tuple(findings), tuple(sorted(incomparable)), tuple(unknown))


def _fix(package: Package, affected: Record) -> str | None:
    """Return the version that fixes it, "" if none does; None if *package* is not concerned."""
    version = package.source_version or package.version
    ours = order(package.kind, version)
    for range_ in affected.get("ranges", ()):
        if range_.get("type") == "GIT":
            continue
        events = [event for event in range_.get("events", ()) if "limit" not in event]
        is_affected, fixes = False, []
        for kind, text in sorted(
            (pair for event in events for pair in event.items()),
            key=lambda pair: _Place(package.kind, pair[1]),
        ):
            if kind == "introduced":
                is_affected |= text == "0" or ours >= order(package.kind, text)
            elif kind == "fixed":
                is_affected &= ours < order(package.kind, text)
                fixes += [text] if ours < order(package.kind, text) else []
            elif kind == "last_affected":
                is_affected &= ours <= order(package.kind, text)
        if is_affected:
            return fixes[0] if fixes else ""
    return "" if version in affected.get("versions", ()) else None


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
