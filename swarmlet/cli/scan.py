"""`swarmlet image sbom | scan | diff`: the packages, vulnerabilities and files of images."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager
from datetime import UTC, date, datetime

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.common import format_option, quiet_option
from swarmlet.cli.declare import Choice, argument, command, option, pass_app
from swarmlet.cli.output import show
from swarmlet.cli.terminal import Meter
from swarmlet.util.extras import how_to_add
lazy from swarmlet.addons.scan import diff as differences
lazy from swarmlet.addons.scan import osv, osvdatabase
lazy from swarmlet.addons.scan.ecosystems import ecosystem_of
lazy from swarmlet.addons.scan.filesystem import read_images
lazy from swarmlet.addons.scan.packages import read_contents, size_limit
lazy from swarmlet.addons.scan.sbom import FORMS, Subject
lazy from swarmlet.files.bounded import read_file
lazy from swarmlet.files.textfiles import decode
lazy from swarmlet.images.errors import ImageError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from swarmlet.addons.scan.filesystem import Image
    from swarmlet.addons.scan.osv import Finding

LEVELS = ("negligible", "low", "medium", "high", "critical")
#: The exit code of a scan that found nothing to fail on, but could not check everything.
NOT_CHECKED = 3
COLUMNS = (
    ("VULNERABILITY", "ID"),
    ("SEVERITY", "Severity"),
    ("PACKAGE", "Package"),
    ("INSTALLED", "Installed"),
    ("FIXED IN", "Fixed"),
)


@contextmanager
def _explained() -> Iterator[None]:
    """What an image, a record or this installation lacks becomes one line."""
    try:
        yield
    except ModuleNotFoundError as exc:
        raise Failure(
            f"the package {exc.name} is missing: {how_to_add('scan')}"
            " installs it, and others that this command needs"
        ) from None


def _read(app: App, names: Sequence[str], *, digests: bool = False) -> list[Image]:
    """Return the images *names*, in that order. Raises Failure."""
    found = [app.client.get(f"/images/{name}/json") for name in names]
    pieces = app.client.stream("GET", "/images/get", query={"names": tuple(names)})
    size = sum(document["Size"] for document in found)
    try:
        with Meter("reading") as meter:
            images = read_images(meter.count(pieces, size), size_limit, digests=digests)
    except ImageError as exc:
        raise Failure(f"{' and '.join(names)}: {exc}") from None
    by_id = {f"sha256:{image.id}": image for image in images}
    return [by_id[document["Id"]] for document in found]


@command()
@option(
    "--format",
    "form",
    type=Choice("spdx", "cyclonedx"),
    default="spdx",
    help="SPDX 2.3 (default) or CycloneDX 1.6, both in JSON.",
)
@argument("name", metavar="IMAGE")
@pass_app
def sbom(app: App, name: str, form: str) -> None:
    """List the packages of an image, as a software bill of materials.

    It finds the packages of Debian, Ubuntu, Alpine and distributions with RPM, those of Python and
    npm, and the modules in Go programs.

    swarmlet image sbom --format cyclonedx shop:1 > shop.json
    """
    with _explained():
        [image] = _read(app, [name])
        try:
            subject = Subject(name, image.id, read_contents(image.tree))
        except ImageError as exc:
            raise Failure(f"{name}: {exc}") from None
        emit(FORMS[form](subject, datetime.now(UTC)))


@command()
@option(
    "--db",
    "place",
    required=True,
    metavar="DIRECTORY|URL",
    help="Where the export of osv.dev is: ECOSYSTEM/all.zip.",
)
@option(
    "--fail-on",
    type=Choice(*LEVELS),
    help="Exit with code 1 if a vulnerability is at least this severe, or has no severity.",
)
@option("--allow-unrated", is_flag=True, help="Let vulnerabilities without a severity pass.")
@option("--allow-unchecked", is_flag=True, help="Let packages pass that could not be checked.")
@option(
    "--max-age",
    type=int,
    default=30,
    metavar="DAYS",
    help="Records that are older check nothing (default 30).",
)
@option(
    "--ignore-file",
    metavar="FILE",
    help="Vulnerabilities to leave out, one a line; # begins a comment.",
)
@format_option
@quiet_option
@argument("name", metavar="IMAGE")
@pass_app
def scan(
    app: App,
    name: str,
    place: str,
    fail_on: str | None,
    allow_unrated: bool,
    allow_unchecked: bool,
    max_age: int,
    ignore_file: str | None,
    format_: str,
    quiet: bool,
) -> None:
    """Look up which packages of an image have known vulnerabilities. It needs no internet.

    It reads the records of https://osv.dev from a directory. Put an archive there for each kind
    of package that the image has: Debian/all.zip, PyPI/all.zip and so on. It exits with code 3 if
    packages could not be checked, because there are no recent records for their release.

    swarmlet image scan --db /srv/osv --fail-on high shop:1
    """
    ignored: frozenset[str] = frozenset()
    newest: dict[str, date] = {}
    with _explained():
        if ignore_file is not None:
            try:
                ignored = osv.read_ignored(decode(read_file(ignore_file)))
            except OSError as exc:
                raise Failure(f"--ignore-file {ignore_file}: {exc.strerror}") from None
            except ValueError as exc:
                raise Failure(f"--ignore-file {ignore_file}: {exc}") from None
        [image] = _read(app, [name])
        try:
            contents = read_contents(image.tree)
            report = osv.scan(contents, osvdatabase.read_for(place, contents, newest))
        except (ImageError, osvdatabase.ExportError) as exc:
            raise Failure(f"{name}: {exc}") from None
    findings = [one for one in report.findings if not one.is_among(ignored)]
    show([_row(one) for one in findings], COLUMNS, format_, quiet=quiet)
    today = datetime.now(UTC).date()
    unchecked = osv.unchecked_packages(contents, report, newest, today, max_age)
    for reason, count in Counter(unchecked.values()).items():
        progress(f"warning: {_counted(count, 'package', 'packages')} not checked: {reason}")
    if missing := osv.missing_list(contents):
        progress(f"warning: {missing}")
    used = {ecosystem_of(package, contents.distribution) for package in contents.packages}
    dates = [newest[ecosystem] for ecosystem in used & newest.keys()]
    left_out = len(report.findings) - len(findings)
    progress(
        _counted(len(contents.packages), "package", "packages")
        + (f" ({len(unchecked)} not checked)" if unchecked else "")
        + f", {_counted(len(findings), 'vulnerability', 'vulnerabilities')}"
        + (f", {left_out} ignored" if left_out else "")
        + (f"; records of {min(dates)}" if dates else "")
    )
    if fail_on:
        if severe := sum(one.rank >= osv.SEVERITIES.index(fail_on) for one in findings):
            raise Failure(f"{_counted(severe, 'is', 'are')} {fail_on} or worse")
        unrated = sum(one.severity == "unknown" for one in findings)
        if unrated and not allow_unrated:
            raise Failure(
                f"{_counted(unrated, 'has', 'have')} no severity and may be {fail_on} or worse;"
                " judge each for --ignore-file, or give --allow-unrated"
            )
    if (unchecked or missing) and not allow_unchecked:
        raise Failure(f"not all of {name} was checked; --allow-unchecked accepts that", NOT_CHECKED)


def _counted(count: int, one: str, several: str) -> str:
    return f"{count} {one if count == 1 else several}"


def _row(finding: Finding) -> dict[str, str]:
    package = finding.package
    return {
        "ID": finding.id,
        "Severity": finding.severity,
        "Package": package.name,
        "Installed": package.version,
        "Fixed": finding.fixed,
        "Source": package.source,
        "Place": package.place,
        "Summary": finding.summary,
    }


@command()
@option("--packages", is_flag=True, help="Compare packages and their versions, not files.")
@argument("old", metavar="IMAGE")
@argument("new", metavar="IMAGE")
@pass_app
def diff(app: App, old: str, new: str, packages: bool) -> None:
    """Show what is added (A), changed (C) or deleted (D) in the second of two images.

    swarmlet image diff --packages shop:1 shop:2
    """
    before, after = _read(app, [old, new], digests=not packages)
    if packages:
        try:
            lists = [read_contents(image.tree).packages for image in (before, after)]
        except ImageError as exc:
            raise Failure(str(exc)) from None
        changes = differences.of_packages(*lists)
    else:
        changes = differences.of_files(before.tree, after.tree)
    for letter, text in changes:
        emit(f"{letter} {text}")
