"""Writes the packages of an image as an SBOM: SPDX 2.3 or CycloneDX 1.6, both in JSON.

The forms are their own projects' libraries'. What is made at *moment* of the same image is the
same, byte by byte.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from uuid import NAMESPACE_URL, uuid5

from packageurl import PackageURL
lazy from cyclonedx.contrib.license.factories import LicenseFactory
lazy from cyclonedx.model.bom import Bom
lazy from cyclonedx.model.component import Component, ComponentType
lazy from cyclonedx.output import make_outputter
lazy from cyclonedx.schema import OutputFormat, SchemaVersion
lazy from license_expression import ExpressionError, get_spdx_licensing
lazy from spdx_tools.spdx.model.actor import Actor, ActorType
lazy from spdx_tools.spdx.model.document import CreationInfo, Document
lazy from spdx_tools.spdx.model.package import (
    ExternalPackageRef,
    ExternalPackageRefCategory,
    PackagePurpose,
)
lazy from spdx_tools.spdx.model.package import Package as SpdxPackage
lazy from spdx_tools.spdx.model.relationship import Relationship, RelationshipType
lazy from spdx_tools.spdx.model.spdx_no_assertion import SpdxNoAssertion
lazy from spdx_tools.spdx.writer.json.json_writer import write_document_to_stream

from swarmlet import VERSION
from swarmlet.addons.scan.packages import Contents, Distribution, Package
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Subject:
    """The image that a document is about; *id* is hexadecimal."""

    name: str
    id: str
    contents: Contents


def package_url(package: Package, distribution: Distribution) -> PackageURL:
    """Return the name by which all tools know *package* (https://github.com/package-url)."""
    namespace, _, name = package.name.rpartition("/")
    qualifiers = {}
    if package.kind in ("deb", "rpm", "apk"):
        namespace = distribution.id
        qualifiers = {"arch": package.architecture}
        if distribution.id:
            qualifiers["distro"] = f"{distribution.id}-{distribution.version}".removesuffix("-")
    return PackageURL(package.kind, namespace, name, package.version or None, qualifiers)


def cyclonedx(subject: Subject, moment: datetime) -> str:
    licenses, distribution = LicenseFactory(), subject.contents.distribution
    image = Component(
        name=subject.name,
        type=ComponentType.CONTAINER,
        version=f"sha256:{subject.id}",
        bom_ref="image",
    )
    bom = Bom(serial_number=uuid5(NAMESPACE_URL, subject.id))
    bom.metadata.component = image
    bom.metadata.timestamp = moment
    bom.metadata.tools.components.add(
        Component(
            name="swarmlet", type=ComponentType.APPLICATION, version=VERSION, bom_ref="swarmlet"
        )
    )
    if distribution.id:
        bom.components.add(
            Component(
                name=distribution.id,
                type=ComponentType.OPERATING_SYSTEM,
                version=distribution.version or None,
                description=distribution.name or None,
                bom_ref="distribution",
            )
        )
    for number, package in enumerate(subject.contents.packages, 1):
        part = Component(
            name=package.name,
            version=package.version or None,
            purl=package_url(package, distribution),
            licenses=[licenses.make_from_string(package.license)] if package.license else None,
            bom_ref=f"package-{number}",
        )
        bom.components.add(part)
    bom.register_dependency(image, bom.components)
    return make_outputter(bom, OutputFormat.JSON, SchemaVersion.V1_6).output_as_string(indent=2)


def spdx(subject: Subject, moment: datetime) -> str:
    licensing = get_spdx_licensing()
    info = CreationInfo(
        spdx_version="SPDX-2.3",
        spdx_id="SPDXRef-DOCUMENT",
        name=subject.name,
        document_namespace=f"https://spdx.org/spdxdocs/{uuid5(NAMESPACE_URL, subject.id)}",
        creators=[Actor(ActorType.TOOL, f"swarmlet-{VERSION}")],
        created=moment.replace(microsecond=0),
    )
    image = SpdxPackage(
        spdx_id="SPDXRef-image",
        name=subject.name,
        version=f"sha256:{subject.id}",
        download_location=SpdxNoAssertion(),
        files_analyzed=False,
        primary_package_purpose=PackagePurpose.CONTAINER,
    )
    document = Document(info, [image])
    document.relationships.append(
        Relationship("SPDXRef-DOCUMENT", RelationshipType.DESCRIBES, image.spdx_id)
    )
    for number, package in enumerate(subject.contents.packages, 1):
        license_ = SpdxNoAssertion()
        if package.license:
            with suppress(ExpressionError):  # the package's own words are in the comment
                license_ = licensing.parse(package.license, validate=True)
        url = package_url(package, subject.contents.distribution).to_string()
        part = SpdxPackage(
            spdx_id=f"SPDXRef-package-{number}",
            name=package.name,
            version=package.version or None,
            download_location=SpdxNoAssertion(),
            files_analyzed=False,
            license_declared=license_,
            license_comment=package.license or None,
            source_info=f"found in {package.place}",
            external_references=[
                ExternalPackageRef(ExternalPackageRefCategory.PACKAGE_MANAGER, "purl", url)
            ],
        )
        document.packages.append(part)
        document.relationships.append(
            Relationship(image.spdx_id, RelationshipType.CONTAINS, part.spdx_id)
        )
    stream = io.StringIO()
    write_document_to_stream(document, stream, validate=False)
    return stream.getvalue()


FORMS: dict[str, Callable[[Subject, datetime], str]] = {"spdx": spdx, "cyclonedx": cyclonedx}
