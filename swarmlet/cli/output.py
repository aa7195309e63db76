"""Tables, formats and human figures, in Docker's shape. Pure but for show() and emit().

A list command makes rows: mappings from Docker's placeholder names (ID, Name, ...) to text. The
same rows serve the table, `--format json` (one object a line) and templates.
"""

from __future__ import annotations

import sys
import time
lazy import json
lazy import re
lazy from datetime import UTC, datetime
lazy from itertools import groupby

from swarmlet.cli.app import Failure, Misuse, emit
from swarmlet.cli.common import for_each
from swarmlet.docker.units import human_age
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.plainjson import dumps
from swarmlet.util.texts import printable, shortened
lazy from swarmlet.docker.template import Template, TemplateError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from typing import Any, TypeAlias

    #: Texts, and functions for templates.
    Row: TypeAlias = Mapping[str, Any]
    #: Header and the placeholder that stands below it.
    Columns: TypeAlias = Sequence[tuple[str, str]]


GAP = 3
#: Where a word begins inside the name of a placeholder: CreatedAt.
WORD_START = r"(?<=[a-z])(?=[A-Z])"
#: Where the values of facts begin, unless a name is longer.
FACT_CHARACTERS = 16
#: Docker cuts after 30: "no suitable node (insufficie…". Here the reason is what one looks for.
ERROR_CHARACTERS = 120


def show(
    rows: Sequence[Row],
    columns: Columns,
    format_: str,
    *,
    quiet: bool = False,
    key: str = "ID",
    raw: Columns = (),
) -> None:
    """Print *rows* as the flags ask; *raw*: what `--format raw` shows if not the same as the table.

    A template or json comes before *quiet*, as with Docker. Raises Failure for an invalid template.
    """
    if not (quiet and format_ in ("", "table")) and _is_merged(rows, columns, format_):
        return
    if quiet and format_ in ("", "table", "raw"):
        lines = [row[key] for row in rows]
    elif format_ in ("", "table"):
        lines = render_table(rows, columns)
    elif format_ == "json":
        lines = [
            dumps({k: v for k, v in row.items() if not callable(v)}, tight=True) for row in rows
        ]
    elif format_ == "raw":
        lines = _render_raw(rows, raw or columns)
    elif format_.startswith(("table ", "table{{")):
        lines = _render_custom_table(rows, columns, format_.removeprefix("table").lstrip(" "))
    else:
        template = compile_template(format_)
        lines = [render(template, row) for row in rows]
    for line in lines:
        emit(line)


def _is_merged(rows: Sequence[Any], columns: Columns | None, format_: str) -> bool:
    """With `--sites`, standard output takes the rows, and prints those of all sites together."""
    merge = getattr(sys.stdout, "merge", None)
    return merge is not None and bool(merge(rows, columns, format_))


def by_name(rows: Iterable[Row]) -> list[Row]:
    """Return *rows* in the order that people expect: web2 before web10."""

    def key(row: Row) -> list[tuple[str, int, str]]:
        runs = ("".join(run) for _, run in groupby(row["Name"], str.isdecimal))
        return [
            ("", len(run.lstrip("0")), run) if run.isdecimal() else (run, 0, "") for run in runs
        ]

    return sorted(rows, key=key)


def date_of(seconds: float) -> str:
    """A time in Go's words, as in `{{.CreatedAt}}`."""
    return time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime(seconds))


def facts(rows: Iterable[tuple[str, str]]) -> list[str]:
    """`Name:   value`, a line each, with the values below each other; without those not given."""
    given = [(f"{name}:", value) for name, value in rows if value]
    width = max([FACT_CHARACTERS, *(len(name) + 2 for name, _ in given)])
    return [f"{name:<{width}}{value}" for name, value in given]


def show_documents(documents: Sequence[Any], format_: str) -> None:
    """Print what `inspect` found: indented JSON, or each through a template."""
    if _is_merged(documents, None, format_):
        return
    if not format_:
        emit(json.dumps(documents, indent=4, ensure_ascii=False))
    elif format_ == "json":
        for document in documents:
            emit(json.dumps(document, ensure_ascii=False, separators=(",", ":")))
    else:
        template = compile_template(format_)
        for document in documents:
            emit(render(template, document))


def inspect_each(
    names: tuple[str, ...],
    find: Callable[[str], Any],
    format_: str,
    *,
    describe: Callable[[Any], Iterable[str]] | None = None,
) -> None:
    """Print what *find* returns for each of *names*, also when others fail.

    With *describe* its lines, for people, in place of JSON. Raises Failure if any has failed.
    """
    if describe and format_:
        raise Misuse("--pretty and --format exclude each other")
    found: list[Any] = []
    try:
        for_each(names, lambda name: found.append(find(name)))
    finally:
        if describe:
            for line in (line for document in found for line in describe(document)):
                emit(line)
        elif found or not format_:  # Docker says [] of nothing
            show_documents(found, format_)


def render_table(rows: Sequence[Row], columns: Columns) -> list[str]:
    table = [[header for header, _ in columns]]
    table += [[printable(row.get(name, "")) for _, name in columns] for row in rows]
    return _align(table)


def _render_raw(rows: Sequence[Row], columns: Columns) -> list[str]:
    """A line for each field, and a blank one behind each row."""
    lines = []
    for row in rows:
        for header, name in columns:
            title = header.lower().replace(" ", "_")
            lines.append(f"{title}: {printable(row.get(name, ''))}".rstrip())
        lines.append("")
    return lines


def _align(table: list[list[str]]) -> list[str]:
    widths = [max(len(row[i]) for row in table) for i in range(len(table[0]))]
    lines = []
    for row in table:
        cells = [cell.ljust(width + GAP) for cell, width in zip(row, widths, strict=True)]
        lines.append("".join(cells).rstrip())
    return lines


def clean_texts(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return *document* with texts that can be printed as they are."""
    return {k: printable(v) if isinstance(v, str) else v for k, v in document.items()}


def _render_custom_table(rows: Sequence[Row], columns: Columns, text: str) -> list[str]:
    text = text.replace("\\t", "\t").replace("\\n", "\n")
    template = compile_template(text)
    headers = {name: header for header, name in columns}
    # Without rows only the template says which fields there are.
    names = {name for row in rows for name in row} or set(re.findall(r"\.(\w+)", text))
    header_row: dict[str, Any] = {
        name: headers.get(name) or re.sub(WORD_START, " ", name).upper()
        for name in {*names, *headers}
    }
    header_row["Label"] = _label_header
    table = [render(template, row).split("\t") for row in (header_row, *rows)]
    width = max(len(line) for line in table)
    return _align([[*line, *[""] * (width - len(line))] for line in table])


def _label_header(label: str) -> str:
    """`my name` above the column of `com.example.my-name`."""
    return label.rpartition(".")[2].replace("-", " ").replace("_", " ")


def label_fields(labels: Mapping[str, str] | None) -> dict[str, Any]:
    """What a row says of labels: all in one text, and `{{.Label "a"}}` for one."""
    found = dict(sorted((labels or {}).items()))
    return {
        "Labels": ",".join(f"{key}={value}" for key, value in found.items()),
        "Label": lambda name: found.get(name, ""),
    }


def compile_template(text: str) -> Template:
    try:
        return Template(text.replace("\\t", "\t").replace("\\n", "\n"))
    except TemplateError as exc:
        raise Failure(f"--format: {exc}") from None


def render(template: Template, value: Any) -> str:
    try:
        return template.render(value)
    except TemplateError as exc:
        raise Failure(f"--format: {exc}") from None


def short_id(text: str, no_trunc: bool = False) -> str:
    bare = text.removeprefix("sha256:")
    return text if no_trunc else bare[:SHORT_ID]


def short_error(text: str, no_trunc: bool = False) -> str:
    return f'"{shortened(text, ERROR_CHARACTERS, no_trunc)}"' if text else ""


def short_image(text: str, no_trunc: bool = False) -> str:
    """Without the digest that a name was resolved to; an id stays."""
    name, _, _ = text.partition("@")
    return text if no_trunc else name


def parse_time(text: str) -> float:
    """RFC 3339 with up to nine digits of a second; 0 for Go's zero time."""
    if not text or text.startswith("0001-"):
        return 0.0

    whole, dot, rest = text.partition(".")
    digits = rest.rstrip("Z") if dot else ""
    moment = datetime.fromisoformat(whole.rstrip("Z")).replace(tzinfo=UTC)
    return moment.timestamp() + (float(f"0.{digits}") if digits.isdigit() else 0.0)


def ago(at: float, now: float) -> str:
    return f"{human_age(now - at)} ago" if at else ""


def human_memory(size: float) -> str:
    """`7.75GiB`: powers of 1024, as Docker shows memory."""
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if size < 1024 or unit == "TiB":
            break
        size /= 1024
    return f"{size:.4g}{unit}"


def port_texts(ports: Iterable[Mapping[str, Any]]) -> list[str]:
    """`0.0.0.0:8080->80/tcp` and `9000/udp`; neighbours in one range, as Docker shows them."""
    found: dict[tuple[str, str, int | None], list[tuple[int, int]]] = {}
    for port in ports:
        public, private = port.get("PublicPort", 0), port["PrivatePort"]
        key = (port.get("IP", ""), port["Type"], public - private if public else None)
        found.setdefault(key, []).append((private, public))
    texts = []
    for (address, kind, _), pairs in sorted(found.items(), key=lambda item: item[1][0]):
        for first, last in _runs(sorted(set(pairs))):
            private = _range(first[0], last[0])
            head = f"{place(address, _range(first[1], last[1]))}->" if first[1] else ""
            texts.append(f"{head}{private}/{kind}")
    return texts


def place(address: str, port: str) -> str:
    """`10.0.0.5:8080` or `[::1]:8080`."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _runs(pairs: list[tuple[int, int]]) -> Iterator[tuple[tuple[int, int], tuple[int, int]]]:
    first = last = pairs[0]
    for pair in pairs[1:]:
        if pair[0] != last[0] + 1:
            yield first, last
            first = pair
        last = pair
    yield first, last
