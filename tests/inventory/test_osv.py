"""Records of holes concern the packages that they are about, and no others."""

from __future__ import annotations

import json
import zipfile
from pathlib import Path
from typing import Any

import pytest

from swarmlet.inventory.exports import ExportError, read_for, read_records
from swarmlet.inventory.osv import read_ignored, scan
from swarmlet.inventory.packages import Contents, Distribution, Package

DEBIAN = Distribution("debian", "12", "Debian GNU/Linux 12 (bookworm)")
SSL = Package("deb", "libssl3", "3.0.11-1~deb12u1", "openssl", "3.0.11-1~deb12u1")
BAD = "CVSS:3.1/AV:N/AC:L/PR:N/UI:N/S:U/C:H/I:H/A:H"


def record(
    id_: str, ecosystem: str, name: str, *events: dict[str, str], **more: Any
) -> dict[str, Any]:
    kind = "SEMVER" if ecosystem in ("npm", "Go") else "ECOSYSTEM"
    affected = {
        "package": {"ecosystem": ecosystem, "name": name},
        "ranges": [{"type": kind, "events": list(events)}],
    }
    return {"id": id_, "affected": [affected], **more}


def since(first: str, fixed: str = "") -> list[dict[str, str]]:
    return [{"introduced": first}, *([{"fixed": fixed}] if fixed else [])]


@pytest.mark.parametrize(
    ("kind", "distribution", "ecosystem", "installed", "fixed", "is_open"),
    [
        ("deb", DEBIAN, "Debian:12", "3.0.11-1~deb12u1", "3.0.11-1~deb12u2", True),
        ("deb", DEBIAN, "Debian:12", "3.0.11-1~deb12u2", "3.0.11-1~deb12u2", False),
        ("deb", DEBIAN, "Debian:12", "1:1.0", "2.0", False),  # an epoch is before all else
        ("deb", DEBIAN, "Debian:13", "1.0", "2.0", False),  # another release's
        ("deb", Distribution("ubuntu", "22.04"), "Ubuntu:22.04:LTS", "1.9", "1.10", True),
        ("deb", Distribution("ubuntu", "22.04"), "Ubuntu:Pro:22.04:LTS", "1.9", "1.10", False),
        ("apk", Distribution("alpine", "3.19.1"), "Alpine:v3.19", "1.2_rc1-r0", "1.2-r0", True),
        ("apk", Distribution("alpine", "3.19.1"), "Alpine:v3.19", "1.2_p1-r0", "1.2-r1", False),
        ("rpm", Distribution("rocky", "9.3"), "Rocky Linux:9", "1:3.0-2.el9", "1:3.0-10.el9", True),
        ("pypi", DEBIAN, "PyPI", "2.0.dev1", "2.0", True),
        ("pypi", DEBIAN, "PyPI", "2.0.post1", "2.0", False),
        ("npm", DEBIAN, "npm", "1.0.0-rc.1", "1.0.0", True),
        ("golang", DEBIAN, "Go", "v1.2.0+incompatible", "1.10.0", True),
    ],
)
def test_each_ecosystem_has_its_own_order(
    kind: str,
    distribution: Distribution,
    ecosystem: str,
    installed: str,
    fixed: str,
    is_open: bool,
) -> None:
    contents = Contents(distribution, (Package(kind, "thing", installed),))
    report = scan(contents, [record("X-1", ecosystem, "thing", *since("0", fixed))])
    assert [(one.id, one.fixed) for one in report.findings] == ([("X-1", fixed)] if is_open else [])


def test_ranges_may_have_several_beginnings_and_ends() -> None:
    events = [*since("1.0.0", "1.0.2"), *since("3.0.0", "3.2.5")]
    for version, fixed in {
        "1.0.1": "1.0.2",
        "2.0.0": None,
        "3.1.0": "3.2.5",
        "3.2.5": None,
    }.items():
        contents = Contents(DEBIAN, (Package("npm", "a", version),))
        report = scan(contents, [record("X-1", "npm", "a", *reversed(events))])
        assert [one.fixed for one in report.findings] == ([fixed] if fixed else []), version


def test_a_hole_is_told_once_with_the_worst_that_is_said_of_it() -> None:
    """The advisory about two holes adds nothing to the records of both."""
    upstream = {"upstream": ["CVE-2023-1", "DEBIAN-CVE-2023-1"]}
    records = [
        record("DEBIAN-CVE-2023-1", "Debian:12", "openssl", *since("0", "3.0.13-1"), **upstream),
        record(
            "DEBIAN-CVE-2023-2",
            "Debian:12",
            "openssl",
            *since("0"),
            upstream=["CVE-2023-2"],
            severity=[{"type": "CVSS_V3", "score": BAD}],
        ),
        record(
            "DSA-5-1",
            "Debian:12",
            "openssl",
            *since("0", "3.0.13-1"),
            upstream=["CVE-2023-1", "CVE-2023-2"],
        ),
        record("DEBIAN-CVE-2023-3", "Debian:12", "openssl", *since("0"), withdrawn="2024-01-01"),
    ]
    report = scan(Contents(DEBIAN, (SSL,)), records)
    assert [(one.id, one.severity, one.fixed) for one in report.findings] == [
        ("CVE-2023-2", "critical", ""),
        ("CVE-2023-1", "unknown", "3.0.13-1"),
    ]
    assert report.findings[1].names >= {"DEBIAN-CVE-2023-1", "CVE-2023-1"}


@pytest.mark.parametrize(
    ("more", "severity"),
    [
        ({"severity": [{"type": "CVSS_V3", "score": BAD}]}, "critical"),
        ({"severity": [{"type": "CVSS_V2", "score": "AV:L/AC:M/Au:N/C:N/I:P/A:C"}]}, "medium"),
        (
            {"severity": [{"type": "CVSS_V3", "score": BAD}, {"type": "Ubuntu", "score": "low"}]},
            "low",
        ),
        ({"database_specific": {"severity": "MODERATE"}}, "medium"),
        ({"severity": [{"type": "CVSS_V3", "score": "nonsense"}]}, "unknown"),
    ],
)
def test_severity(more: dict[str, Any], severity: str) -> None:
    records = [record("X-1", "Debian:12", "openssl", *since("0"), **more)]
    [finding] = scan(Contents(DEBIAN, (SSL,)), records).findings
    assert finding.severity == severity


def test_what_cannot_be_judged_is_told() -> None:
    odd = Package("pypi", "odd", "2004d")
    report = scan(Contents(DEBIAN, (odd,)), [record("X-1", "PyPI", "odd", *since("0", "3"))])
    assert (report.findings, report.incomparable) == ((), (odd,))
    arch = scan(Contents(Distribution("arch"), (SSL,)), [])
    assert arch.unknown == (SSL,)


def test_only_records_about_packages_of_the_image_are_read(tmp_path: Path) -> None:
    contents = Contents(DEBIAN, (SSL, Package("pypi", "Jinja2", "3.1.2")))
    ours = record("DEBIAN-CVE-2023-1", "Debian:12", "openssl", *since("0"))
    (tmp_path / "Debian").mkdir()
    with zipfile.ZipFile(tmp_path / "Debian" / "all.zip", "w") as archive:
        archive.writestr("DEBIAN-CVE-2023-1.json", json.dumps(ours))
        archive.writestr("DEBIAN-CVE-2023-2.json", '{"name": "other", not even JSON')
    with pytest.raises(ExportError, match=r"no records for PyPI: neither PyPI/all\.zip nor"):
        list(read_for(str(tmp_path), contents))
    (tmp_path / "PyPI").mkdir()
    theirs = record("PYSEC-1", "PyPI", "jinja2", *since("0"))
    (tmp_path / "PyPI" / "PYSEC-1.json").write_text(json.dumps(theirs))
    assert list(read_for(str(tmp_path), contents)) == [ours, theirs]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", ["@babel/core", r"@babel\/core", r"\u0040babel/core"])
def test_records_are_found_however_they_are_written(
    tmp_path: Path, encoding: str, name: str
) -> None:
    (tmp_path / "npm").mkdir()
    text = json.dumps(record("GHSA-1", "npm", "NAME", *since("0"))).replace("NAME", name)
    (tmp_path / "npm" / "GHSA-1.json").write_text(text, encoding)
    found = list(read_records(str(tmp_path), {"npm"}, {"@babel/core"}))
    assert [one["affected"][0]["package"]["name"] for one in found] == ["@babel/core"]


def test_a_place_that_is_not_there_is_no_clean_bill(tmp_path: Path) -> None:
    """Even if the image has no packages: the next one may have some."""
    with pytest.raises(ExportError, match="nowhere is not a folder"):
        list(read_for(str(tmp_path / "nowhere"), Contents(DEBIAN, ())))
    assert list(read_for(str(tmp_path), Contents(DEBIAN, ()))) == []


def test_a_damaged_archive_is_named(tmp_path: Path) -> None:
    path = tmp_path / "npm" / "all.zip"
    path.parent.mkdir()
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a.json", "{}")
    data = bytearray(path.read_bytes())
    data[data.index(b"a.json") + len("a.json")] = 0xFF  # no kind of block
    path.write_bytes(data)
    with pytest.raises(ExportError, match=r"all\.zip cannot be read"):
        list(read_records(str(tmp_path), {"npm"}, {"a"}))


def test_an_ignore_file() -> None:
    assert read_ignored("# ours\nCVE-2023-1 not reachable\n\n  GHSA-x # until May\n") == {
        "CVE-2023-1",
        "GHSA-x",
    }


def test_a_record_that_is_nested_without_end_is_named(tmp_path: Path) -> None:
    (tmp_path / "npm").mkdir()
    (tmp_path / "npm" / "a.json").write_text('{"name": "a", "more": ' + "[" * 200_000)
    with pytest.raises(ExportError, match=r"a\.json is not a record of OSV's: it is nested"):
        list(read_records(str(tmp_path), {"npm"}, {"a"}))
