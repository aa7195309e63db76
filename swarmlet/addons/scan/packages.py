"""From the files of an image to the packages in it: dpkg, apk, rpm, Python, npm and Go's modules.

Pure but for rpm's SQLite database, which has to be a file.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from email.parser import BytesHeaderParser

from swarmlet.addons.scan import rpm
from swarmlet.addons.scan.filesystem import Tree
from swarmlet.addons.scan.gobuildinfo import ELF, read_modules
from swarmlet.images.errors import BadLayer
from swarmlet.images.tarstream import Parts, show
from swarmlet.util.records import dataclass

#: States of dpkg's in which no program of a package is there.
ABSENT = (["not-installed"], ["config-files"])
#: Bytes of rpm's database, and of any other file that lists packages. A whole desktop has about
#: 150 MB and 5 MB.
RPM_BYTES_MAX = 384 << 20
TEXT_BYTES_MAX = 32 << 20
_SOURCE = re.compile(r"(\S+)(?: \((.+)\))?")


@dataclass(frozen=True, slots=True, order=True)
class Package:
    """*kind* is as in package URLs: deb, apk, rpm, pypi, npm, golang. *place* is where it says so.

    A distribution's package has a source package, whose vulnerabilities it shares.
    """

    kind: str
    name: str
    version: str
    source: str = ""
    source_version: str = ""
    architecture: str = ""
    license: str = ""
    place: str = ""


@dataclass(frozen=True, slots=True)
class Distribution:
    """What os-release(5) says; "" for images without a distribution."""

    id: str = ""
    version: str = ""
    name: str = ""


@dataclass(frozen=True, slots=True)
class Contents:
    distribution: Distribution
    packages: tuple[Package, ...]


def size_limit(path: Parts) -> int:
    """Return how many bytes the file *path* may have if it is read here; 0 if it is not."""
    if (reader := _reader(path)) is _of_rpm:
        return RPM_BYTES_MAX
    return TEXT_BYTES_MAX if reader is not None or path in OS_RELEASE else 0


def read_contents(tree: Tree) -> Contents:
    """Return the packages in *tree*, each once. Raises BadLayer if one cannot be read."""
    found = set()
    for path, node in tree.items():
        if node.content is None:
            continue
        reader = _reader(path) or (_of_go if path not in OS_RELEASE else None)
        if reader is None:
            continue
        try:
            found |= {replace(package, place=show(path)) for package in reader(node.content)}
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
            raise BadLayer(f"{show(path)} of the image cannot be read: {error}") from error
    contents = (tree[path].content for path in OS_RELEASE if path in tree)
    release = next((content for content in contents if content), b"")
    return Contents(read_os_release(release), tuple(sorted(found)))


#: The first is a link to the second in most images.
OS_RELEASE = ((b"etc", b"os-release"), (b"usr", b"lib", b"os-release"))


def read_os_release(data: bytes) -> Distribution:
    pairs = (line.partition("=") for line in data.decode(errors="replace").splitlines())
    fields = {key.strip(): value.strip().strip("\"'") for key, _, value in pairs}
    name = fields.get("PRETTY_NAME", "")
    return Distribution(fields.get("ID", ""), fields.get("VERSION_ID", ""), name)


def _reader(path: Parts) -> Callable[[bytes], Iterator[Package]] | None:
    match path:
        case (b"var", b"lib", b"dpkg", b"status"):
            return _of_dpkg
        case (b"var", b"lib", b"dpkg", b"status.d", name) if not name.endswith(b".md5sums"):
            return _of_dpkg  # images without dpkg itself
        case (b"lib", b"apk", b"db", b"installed") | (b"usr", b"lib", b"apk", b"db", b"installed"):
            return _of_apk
        case (*_, b"lib" | b"sysimage", b"rpm", name) if name in rpm.DATABASES:
            return _of_rpm
        case (*_, folder, b"METADATA") if folder.endswith(b".dist-info"):
            return _of_python
        case (*_, folder, b"PKG-INFO") if folder.endswith(b".egg-info"):
            return _of_python
        case (*_, b"node_modules", _, b"package.json"):
            return _of_npm
        case (*_, b"node_modules", scope, _, b"package.json") if scope.startswith(b"@"):
            return _of_npm
    return None


def _of_dpkg(data: bytes) -> Iterator[Package]:
    for fields in _paragraphs(data, ": "):
        # "deinstall ok config-files"; images without dpkg have no status
        if "Package" not in fields or fields.get("Status", "").split()[-1:] in ABSENT:
            continue
        name, version = fields["Package"], fields["Version"]
        source = _SOURCE.fullmatch(fields.get("Source", name))
        yield Package(
            "deb",
            name,
            version,
            source[1] if source else name,
            source[2] or version if source else version,
            fields.get("Architecture", ""),
        )


def _of_apk(data: bytes) -> Iterator[Package]:
    for fields in _paragraphs(data, ":"):
        if "P" in fields:
            name, version = fields["P"], fields["V"]
            origin, license_ = fields.get("o", name), fields.get("L", "")
            yield Package("apk", name, version, origin, version, fields.get("A", ""), license_)


def _paragraphs(data: bytes, colon: str) -> Iterator[Mapping[str, str]]:
    """Yield the fields of each paragraph, without the lines that go on with one."""
    for paragraph in data.decode(errors="replace").split("\n\n"):
        lines = (line for line in paragraph.splitlines() if line[:1].strip())
        yield {key: value.strip() for key, _, value in (line.partition(colon) for line in lines)}


def _of_rpm(data: bytes) -> Iterator[Package]:
    for header in rpm.read_database(data):
        if header.name == "gpg-pubkey":  # rpm keeps keys among its packages
            continue
        yield Package(
            "rpm",
            header.name,
            header.version,
            header.source,
            header.source_version,
            header.architecture,
            header.license,
        )


def _of_python(data: bytes) -> Iterator[Package]:
    fields = BytesHeaderParser().parsebytes(data)
    if fields["Name"]:
        license_ = str(fields["License-Expression"] or fields["License"] or "")
        name, version = str(fields["Name"]), str(fields["Version"] or "")
        # Some have the whole text there.
        yield Package("pypi", name, version, license=license_ if "\n" not in license_ else "")


def _of_npm(data: bytes) -> Iterator[Package]:
    document = json.loads(data.decode("utf-8-sig"))
    if not isinstance(document, dict) or not document.get("name") or not document.get("version"):
        return  # directories inside of packages have such files, too
    license_ = document.get("license")
    if isinstance(license_, dict):  # as it was written before 2015
        license_ = license_.get("type")
    text = license_ if isinstance(license_, str) else ""
    yield Package("npm", str(document["name"]), str(document["version"]), license=text)


def _of_go(data: bytes) -> Iterator[Package]:
    assert not data.startswith(ELF), "the program itself is not kept"
    return (Package("golang", name, version) for name, version in read_modules(data))
