"""What is written is a valid document to the forms' own libraries, and holds each package."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path

from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
from spdx_tools.spdx.parser.json.json_parser import parse_from_file
from spdx_tools.spdx.validation.document_validator import validate_full_spdx_document

from swarmlet.addons.scan.packages import Contents, Distribution, Package
from swarmlet.addons.scan.sbom import Subject, cyclonedx, spdx

PACKAGES = (
    Package("apk", "libcrypto3", "3.1.4-r5", "openssl", "3.1.4-r5", "x86_64", "Apache-2.0", "/x"),
    Package("deb", "base-files", "12.4+deb12u15", architecture="amd64", place="/x"),
    Package("golang", "example.com/app", "", place="/bin/app"),
    Package("npm", "@babel/core", "7.22.1", license="MIT", place="/x"),
    Package("pypi", "Jinja2", "3.1.2", license="some words of its own", place="/x"),
)
URLS = [
    "pkg:apk/debian/libcrypto3@3.1.4-r5?arch=x86_64&distro=debian-12",
    "pkg:deb/debian/base-files@12.4%2Bdeb12u15?arch=amd64&distro=debian-12",
    "pkg:golang/example.com/app",
    "pkg:npm/%40babel/core@7.22.1",
    "pkg:pypi/jinja2@3.1.2",
]
IMAGE = Subject("shop:1", "ab" * 32, Contents(Distribution("debian", "12", "Debian 12"), PACKAGES))
NOW = datetime(2026, 12, 22, 12, tzinfo=UTC)


def test_cyclonedx() -> None:
    text = cyclonedx(IMAGE, NOW)
    assert JsonStrictValidator(SchemaVersion.V1_6).validate_str(text) is None
    document = json.loads(text)
    assert document["specVersion"] == "1.6"
    assert sorted(part["purl"] for part in document["components"] if "purl" in part) == URLS
    assert text == cyclonedx(IMAGE, NOW)


def test_spdx(tmp_path: Path) -> None:
    text = spdx(IMAGE, NOW)
    (tmp_path / "shop.json").write_text(text)
    document = json.loads(text)
    assert document["spdxVersion"] == "SPDX-2.3"
    assert validate_full_spdx_document(parse_from_file(str(tmp_path / "shop.json"))) == []
    parts = [part for part in document["packages"] if "externalRefs" in part]
    assert [part["externalRefs"][0]["referenceLocator"] for part in parts] == URLS
    assert text == spdx(IMAGE, NOW)
