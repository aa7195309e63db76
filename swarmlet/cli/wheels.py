"""The packages of this installation as wheels again, made without internet.

A package's files and its metadata are all there is in a wheel (PyPA, "Binary distribution format").
So another machine with the same Python and processor gets just the versions that work here.
"""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import json
import re
import zipfile
from importlib.metadata import Distribution, distributions
from pathlib import Path

from swarmlet.cli.app import Failure

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

#: What the installer has added to a package's metadata.
INSTALLERS = frozenset({"RECORD", "INSTALLER", "REQUESTED", "direct_url.json"})


def collect_wheels(folder: Path) -> list[Path]:
    """Write a wheel into *folder* for swarmlet and each package that it needs. Raises Failure."""
    found: dict[str, Distribution] = {}
    waiting = ["swarmlet"]
    while waiting:
        name = re.sub(r"[-_.]+", "-", waiting.pop()).lower()
        if name in found:
            continue
        # A folder that somebody works in may have an older kind of metadata beside.
        installed = [one for one in distributions(name=name) if one.read_text("WHEEL")]
        if not installed:
            continue  # it is for other systems
        found[name] = installed[0]
        needed = [text for text in found[name].requires or () if "extra ==" not in text]
        waiting += [re.split(r"[^A-Za-z0-9._-]", text, maxsplit=1)[0] for text in needed]
    if "swarmlet" not in found:
        raise Failure("swarmlet was not installed by pip, so its packages cannot be packed again")
    return [_make_wheel(package, folder) for package in found.values()]


def _make_wheel(package: Distribution, folder: Path) -> Path:
    written, files = package.read_text("WHEEL") or "", package.files or ()
    tags = [line.split()[1].split("-") for line in written.splitlines() if line.startswith("Tag:")]
    kinds = "-".join(".".join(dict.fromkeys(parts)) for parts in zip(*tags, strict=True))
    name = re.sub(r"[-_.]+", "_", package.name)
    path = folder / f"{name}-{package.version}-{kinds}.whl"
    record = io.StringIO()
    rows = csv.writer(record, lineterminator="\n")
    listed = next(file.as_posix() for file in files if file.match("*.dist-info/RECORD"))
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as wheel:
        for inner, place in _files_of(package):
            data = place.read_bytes()
            wheel.writestr(inner, data)
            total = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode()
            rows.writerow((inner, f"sha256={total.rstrip('=')}", len(data)))
        rows.writerow((listed, "", ""))
        wheel.writestr(listed, record.getvalue())
    return path


def _files_of(package: Distribution) -> Iterator[tuple[str, Path]]:
    """Yield what is in the wheel of *package*, but for its RECORD, and where that is now."""
    for file in package.files or ():
        in_metadata = file.parent.name.endswith(".dist-info")
        if (in_metadata and file.name not in INSTALLERS) or (
            not in_metadata and not {"..", "__pycache__"} & {*file.parts} and file.suffix != ".pth"
        ):
            yield file.as_posix(), Path(str(file.locate()))
    origin = json.loads(package.read_text("direct_url.json") or "{}")
    if not origin.get("dir_info", {}).get("editable"):
        return
    source = Path(origin["url"].removeprefix("file://"))  # a folder that somebody works in
    for top in (package.read_text("top_level.txt") or "").split():
        for place in sorted((source / top).rglob("*")):
            if place.is_file() and "__pycache__" not in place.parts:
                yield place.relative_to(source).as_posix(), place
