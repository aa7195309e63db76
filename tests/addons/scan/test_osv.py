"""Records of holes concern the packages that they are about, and no others."""

from __future__ import annotations

import json
import zipfile
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from swarmlet.addons.scan.osv import missing_list, read_ignored, scan, unchecked_packages
from swarmlet.addons.scan.osvdatabase import ExportError, read_for, read_records
from swarmlet.addons.scan.packages import Contents, Distribution, Package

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
        ("deb", Distribution("ubuntu", "22.04"), "Ubuntu:Pro:22.04:LTS", "1.9", "1.10", True),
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
        ({"summary": "Important: openssl security update"}, "high"),
        ({"references": [{"url": "https://a.test/security/updates/classification/#low"}]}, "low"),
        ({"severity": [{"type": "CVSS_V3", "score": "nonsense"}]}, "unknown"),
    ],
)
def test_severity(more: dict[str, Any], severity: str) -> None:
    records = [record("X-1", "Debian:12", "openssl", *since("0"), **more)]
    [finding] = scan(Contents(DEBIAN, (SSL,)), records).findings
    assert finding.severity == severity


@pytest.mark.parametrize(
    ("release", "ecosystem", "is_meant"),
    [
        ("opensuse-leap 15.6", "openSUSE:Leap 15.6", True),
        ("opensuse-leap 15.6", "openSUSE:Leap 15.5", False),
        ("opensuse-tumbleweed 20260101", "openSUSE:Tumbleweed", True),
        ("sles 15.7", "SUSE:Linux Enterprise Module for Basesystem 15 SP7", True),
        ("sles 15.7", "SUSE:Linux Enterprise Module for Python 3 15 SP7", True),
        ("sles 15.5", "SUSE:Linux Enterprise Server 15 SP5-LTSS", True),
        ("sles 15.5", "SUSE:Linux Enterprise Server 15", False),
        ("sles 15", "SUSE:Linux Enterprise Server 15", True),
        ("sles 16.0", "SUSE:Linux Enterprise Server 16.0", True),
        ("rhel 9.4", "Red Hat:enterprise_linux:9::appstream", True),
        ("rhel 9.4", "Red Hat:enterprise_linux:8::baseos", False),
        ("rhel 9.4", "Red Hat:rhel_eus:9.2::baseos", False),
        ("rhel 10.0", "Red Hat:enterprise_linux:10.1", True),
    ],
)
def test_records_name_a_release_in_several_ways(
    release: str, ecosystem: str, is_meant: bool
) -> None:
    contents = Contents(Distribution(*release.split()), (Package("rpm", "curl", "8.0.1-1"),))
    report = scan(contents, [record("X-1", ecosystem, "curl", *since("0", "0:8.6.0-1"))])
    assert bool(report.findings) == is_meant


def test_an_rpm_is_compared_with_its_own_entry_before_that_of_its_source() -> None:
    errno = Package("rpm", "perl-Errno", "1.30-481.el9", "perl", "5.32.1-481.el9")
    contents = Contents(Distribution("rhel", "9.4"), (errno,))
    for build, count in ((481, 0), (482, 1)):
        entries = (("perl", f"4:5.32.1-{build}.el9"), ("perl-Errno", f"0:1.30-{build}.el9"))
        source, own = (
            record("RHSA-1", "Red Hat:enterprise_linux:9::appstream", name, *since("0", fixed))
            for name, fixed in entries
        )
        source["affected"] += own["affected"]
        assert len(scan(contents, [source]).findings) == count


def test_a_listed_version_counts_although_its_range_cannot_be_read() -> None:
    listed, other = (Package("apk", "sudo", version) for version in ("1.9.0-r0", "1.9.1-r0"))
    odd = record("X-1", "Alpine:v3.12", "sudo", *since("0", "1.9.5p2-r0"))
    odd["affected"][0]["versions"] = [listed.version]
    report = scan(Contents(Distribution("alpine", "3.12.0"), (listed, other)), [odd])
    assert ([one.package for one in report.findings], report.incomparable) == ([listed], (other,))


def test_ignoring_one_cve_does_not_hide_an_advisory_about_two() -> None:
    advisory = record("DSA-1", "Debian:12", "openssl", *since("0"), upstream=["CVE-1", "CVE-2"])
    [finding] = scan(Contents(DEBIAN, (SSL,)), [advisory]).findings
    asked = ("CVE-1", "CVE-1 CVE-2", "DSA-1")
    assert [finding.is_among(frozenset(one.split())) for one in asked] == [False, True, True]


@pytest.mark.parametrize(
    ("distribution", "package", "modified", "reason"),
    [
        (DEBIAN, SSL, "2026-05-02", ""),
        (DEBIAN, SSL, "2026-05-01", "is of 2026-05-01, 31 days old"),
        (DEBIAN, SSL, "", "no records for Debian:12"),
        (Distribution("debian", "7"), SSL, "2026-06-01", "no records for Debian:7"),
        (Distribution("debian"), SSL, "2026-06-01", "deb packages of debian"),
        (Distribution("devuan", "5"), SSL, "2026-06-01", "deb packages of devuan"),
        (DEBIAN, Package("rpm", "zlib", "1-1"), "2026-06-01", "rpm packages of Debian"),
        (DEBIAN, Package("deb", "zlib", ""), "2026-06-01", "cannot be compared"),
    ],
)
def test_a_package_is_checked_only_by_recent_records_of_its_release(
    tmp_path: Path, distribution: Distribution, package: Package, modified: str, reason: str
) -> None:
    (tmp_path / "Debian").mkdir()
    with zipfile.ZipFile(tmp_path / "Debian" / "all.zip", "w") as archive:
        if modified:
            other = record("X-1", "Debian:12", "zlib", *since("0", "2"), modified=f"{modified}T0")
            archive.writestr("X-1.json", json.dumps(other))
    contents, newest = Contents(distribution, (package,)), dict[str, date]()
    report = scan(contents, read_for(str(tmp_path), contents, newest))
    found = unchecked_packages(contents, report, newest, date(2026, 6, 1), 30)
    assert reason in found[package] if reason else not found


def test_an_image_may_lack_the_list_of_its_packages() -> None:
    module = Package("golang", "stdlib", "1.24.0")
    assert missing_list(Contents(Distribution(), ()))
    assert "arch" in missing_list(Contents(Distribution("arch"), (module,)))
    assert not missing_list(Contents(Distribution(), (module,)))


def test_only_records_about_packages_of_the_image_are_read(tmp_path: Path) -> None:
    contents = Contents(DEBIAN, (SSL, Package("pypi", "Jinja2", "3.1.2")))
    ours = record("DEBIAN-CVE-2023-1", "Debian:12", "openssl", *since("0"))
    (tmp_path / "Debian").mkdir()
    with zipfile.ZipFile(tmp_path / "Debian" / "all.zip", "w") as archive:
        archive.writestr("DEBIAN-CVE-2023-1.json", json.dumps(ours))
        archive.writestr("DEBIAN-CVE-2023-2.json", '{"name": "other", not even JSON')
    with pytest.raises(ExportError, match=r"no records for PyPI: neither PyPI/all\.zip nor"):
        list(read_for(str(tmp_path), contents, {}))
    (tmp_path / "PyPI").mkdir()
    theirs = record("PYSEC-1", "PyPI", "Jinja2", *since("0"))
    (tmp_path / "PyPI" / "PYSEC-1.json").write_text(json.dumps(theirs))
    assert list(read_for(str(tmp_path), contents, {})) == [ours, theirs]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", ["@babel/core", r"@babel\/core", r"\u0040babel/core"])
def test_records_are_found_however_they_are_written(
    tmp_path: Path, encoding: str, name: str
) -> None:
    (tmp_path / "npm").mkdir()
    text = json.dumps(record("GHSA-1", "npm", "NAME", *since("0"))).replace("NAME", name)
    (tmp_path / "npm" / "GHSA-1.json").write_text(text, encoding)
    found = list(read_records(str(tmp_path), {"npm"}, {"@babel/core"}, {}))
    assert [one["affected"][0]["package"]["name"] for one in found] == ["@babel/core"]


def test_a_place_that_is_not_there_is_no_clean_bill(tmp_path: Path) -> None:
    """Even if the image has no packages: the next one may have some."""
    with pytest.raises(ExportError, match="nowhere is not a directory"):
        list(read_for(str(tmp_path / "nowhere"), Contents(DEBIAN, ()), {}))
    assert list(read_for(str(tmp_path), Contents(DEBIAN, ()), {})) == []


def test_a_damaged_archive_is_named(tmp_path: Path) -> None:
    path = tmp_path / "npm" / "all.zip"
    path.parent.mkdir()
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a.json", "{}")
    data = bytearray(path.read_bytes())
    data[data.index(b"a.json") + len("a.json")] = 0xFF  # no kind of block
    path.write_bytes(data)
    with pytest.raises(ExportError, match=r"all\.zip cannot be read"):
        list(read_records(str(tmp_path), {"npm"}, {"a"}, {}))


def test_an_ignore_file() -> None:
    assert read_ignored("# ours\nCVE-2023-1 not reachable\n\n  GHSA-x # until May\n") == {
        "CVE-2023-1",
        "GHSA-x",
    }


def test_a_record_that_is_nested_without_end_is_named(tmp_path: Path) -> None:
    (tmp_path / "npm").mkdir()
    (tmp_path / "npm" / "a.json").write_text('{"name": "a", "more": ' + "[" * 200_000)
    with pytest.raises(ExportError, match=r"a\.json is not a record of OSV's: it is nested"):
        list(read_records(str(tmp_path), {"npm"}, {"a"}, {}))
