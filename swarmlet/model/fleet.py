"""The names, addresses and join tokens of a fleet, and what a site reports. Pure."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import re
import zlib
from collections.abc import Mapping
from dataclasses import field
from datetime import datetime
from ipaddress import IPv6Address
from typing import Any, Final

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.streams.addresses import format_address
from swarmlet.util.records import dataclass
from swarmlet.util.texts import printable, shortened

PORT: Final = 7951
ADDRESSES_MAX, LABELS_MAX = 8, 32
#: Below the run directory: the folder of two sockets. The fleet's process serves the first. The
#: daemon of a site serves the second, for the hub's users.
FOLDER, PROCESS_SOCKET, TUNNEL_SOCKET = "fleet", "process.sock", "tunnel.sock"
#: Of a report: its conditions, and the characters of each text.
CONDITIONS_MAX, TEXT_CHARACTERS_MAX = 10, 200
#: Of the reason why a site has refused a stack, which ends with what to do about it.
MESSAGE_CHARACTERS_MAX = 800
#: Of one stack in a report: the characters about its failed tasks, and its revision's warnings.
EVIDENCE_MAX, WARNINGS_MAX = 1500, 5
SEVERITIES: Final = "note", "warning", "critical"
#: The kind of source of a stack that a site has from its hub, and the words of its one error that
#: does not count as a failure.
SOURCE, IMAGES_MISSING = "fleet", "its images have not arrived yet"
#: The hub's answer to a site that was replaced.
TAKEN_OVER: Final = "a restored copy has taken this site over, and the hub accepts only that one"
#: For so long after that answer it counts as running. It tries again within five minutes.
ORIGINAL_SECONDS: Final = 600.0
STACKS_MAX: Final = 16
#: The name of the rollout that upgrades swarmlet itself. No stack of a fleet may have it.
UPGRADE: Final = "swarmlet"
#: That of a rolling reboot of sites, and the condition of a site whose hosts ask for one.
REBOOT, REBOOT_REQUIRED = "swarmlet-reboot", "reboot-required"
#: That of the rollout of the sites' settings, and the condition that somebody has changed those.
SETTINGS, SETTINGS_DRIFT = "swarmlet-settings", "settings-drift"
#: The ID of the incident that a site is silent.
SILENT: Final = "site-silent"
#: The variable that has the name of the site.
SITE_NAME: Final = "SWARMLET_SITE"
#: Together they fit into the settings of a followed stack.
PROJECT_CHARACTERS_MAX, VARIABLES_CHARACTERS_MAX = 96 << 10, 16 << 10
STACK_STATES: Final = "deploying", "deployed", "unhealthy", "failed"
ORDER_ID: Final = re.compile(r"([0-9]{1,19}\.){2}[0-9]{1,19}")
_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?")
_LABEL: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/-]{0,62}")
_TOKEN_PREFIX: Final = "SWLFLEET-1-"


def check_site_name(name: str) -> str:
    """Raises SpecError."""
    if not _NAME.fullmatch(name):
        raise SpecError(
            "Name",
            f"{name[:70]!r} is not a valid name of a site: use 1 to 63 lower-case letters, digits "
            "and the characters . _ -, with a letter or a digit first and last",
        )
    return name


def check_labels(labels: Mapping[str, str], *, is_selector: bool = False) -> frozendict[str, str]:
    """Raises SpecError."""
    if "name" in labels and not is_selector:
        raise SpecError("Labels", "the key `name` stands for the name of the site")
    if len(labels) > LABELS_MAX:
        raise SpecError("Labels", f"a site has at most {LABELS_MAX}")
    for key, value in labels.items():
        if not (_LABEL.fullmatch(key) and _LABEL.fullmatch(value or key)):
            reason = "a key and a value have up to 63 letters, digits and the characters . _ / -"
            raise SpecError("Labels", f"{f'{key}={value}'[:130]!r}: {reason}")
    return frozendict(labels)


def check_variables(variables: Mapping[str, str]) -> frozendict[str, str]:
    """Raises SpecError, which quotes neither a name nor a value: either may be a secret."""
    if not all(re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]{0,127}", name) for name in variables):
        raise SpecError("Variables", "a name has letters, digits and _, and no digit first")
    if len(json.dumps(dict(variables))) > VARIABLES_CHARACTERS_MAX:
        raise SpecError("Variables", f"a site has at most {VARIABLES_CHARACTERS_MAX >> 10} KB")
    return frozendict(variables)


def order_id(revision: int, serial: int, variables_serial: int) -> str:
    """What a site calls the stack that it is to run. The same ID always means the same stack."""
    return f"{revision}.{serial}.{variables_serial}"


def parse_order_id(text: str) -> tuple[int, ...]:
    """Return the arguments of order_id(). Raises SpecError."""
    if not ORDER_ID.fullmatch(text):
        raise SpecError("ID", "is not that of an order")
    return tuple(map(int, text.split(".")))


def check_order(settings: Mapping[str, str], credentials: Mapping[str, str]) -> None:
    """Check a followed stack whose source is the hub. Raises SpecError."""
    parse_order_id(settings.get("ID", ""))


def parse_address(text: str, port: int = PORT) -> tuple[str, int]:
    """Read HOST[:PORT]; an IPv6 address has brackets. Raises SpecError."""
    found = re.fullmatch(r"(?:\[([0-9a-fA-F:.]+)\]|([\w.-]{1,253}))(?::(\d{1,5}))?", text, re.ASCII)
    try:
        if not found or not 0 < int(found[3] or port) < 65_536:
            raise ValueError
        host = str(IPv6Address(found[1])) if found[1] else found[2].encode("idna").decode()
    except ValueError:
        reason = f"{text[:80]!r} is not HOST or HOST:PORT, such as hq.example.com:{PORT}"
        raise SpecError("Addresses", reason) from None
    return host, int(found[3] or port)


def with_port(text: str, port: int) -> str:
    """Raises SpecError."""
    return format_address(parse_address(text, port))


def fingerprint(certificate: str | bytes) -> str:
    """Return the SHA-256 of a certificate in PEM or DER."""
    if isinstance(certificate, str):
        certificate = base64.b64decode(certificate.split("-----")[2])
    return hashlib.sha256(certificate).hexdigest()


@dataclass(frozen=True, slots=True)
class Token:
    """A join token. api/fleet/tokens.py says how the hub checks it."""

    addresses: tuple[str, ...]
    fingerprint: str  # of the hub's certificate
    expires_at: int
    signature: bytes = field(repr=False)

    @property
    def id(self) -> str:
        """That of its record, if it has one."""
        return hashlib.sha256(self.signature + self.expires_at.to_bytes(5)).hexdigest()[:32]

    def text(self) -> str:
        data = bytes.fromhex(self.fingerprint) + self.signature + self.expires_at.to_bytes(5)
        data += ",".join(self.addresses).encode()
        data += zlib.crc32(data).to_bytes(4)
        return _TOKEN_PREFIX + base64.b32encode(data).decode().rstrip("=").lower()


def sign_expiry(key: bytes, expires_at: int) -> bytes:
    return hmac.digest(key, b"fleet join token %d" % expires_at, "sha256")[:16]


def parse_token(text: str) -> Token:
    """Raises SpecError, which never quotes *text*."""
    text = text.strip().removeprefix("\ufeff")
    if not text.startswith(_TOKEN_PREFIX):
        raise SpecError("Token", "is not a token of a fleet; run `swarmlet fleet token` on the hub")
    body = text.removeprefix(_TOKEN_PREFIX)
    try:
        data = base64.b32decode(body + "=" * (-len(body) % 8), casefold=True)
        if len(data) < 58 or zlib.crc32(data[:-4]).to_bytes(4) != data[-4:]:
            raise ValueError
        addresses = tuple(data[53:-4].decode().split(",")[:ADDRESSES_MAX])
    except ValueError:
        raise SpecError("Token", "is incomplete or mistyped; copy it again") from None
    for address in addresses:
        parse_address(address)
    return Token(addresses, data[:32].hex(), int.from_bytes(data[48:53]), data[32:48])


def read_report_untrusted(document: Any) -> dict[str, Any]:
    """Return the known fields of a site's report, short and printable. Raises SpecError.

    Other fields are passed over, since a site may run a newer release.
    """
    fields = Fields(document)
    conditions = [
        {name: _plain(one.text(name)) for name in ("ID", "Severity", "Summary", "Cause")}
        for one in fields.children("Conditions")[:CONDITIONS_MAX]
    ]
    verdict, upgrade = fields.text("Verdict"), fields.child("Upgrade")
    stacks = list(fields.field("Stacks").members().items())[:STACKS_MAX]
    if verdict not in ("well", *SEVERITIES[1:]):
        raise SpecError("Verdict", "is not known")
    return {
        "Verdict": verdict,
        "Conditions": [one for one in conditions if one["Severity"] in SEVERITIES],
        "Version": _plain(fields.text("Version"), 40),
        "Nodes": fields.integer("Nodes", least=0),
        "ReadyNodes": fields.integer("ReadyNodes", least=0),
        "ViewOnly": fields.flag("ViewOnly"),
        "Stacks": {_plain(name, 63): _read_stack(Fields(one.value)) for name, one in stacks},
        "Upgrade": None if upgrade is None else _read_stack(upgrade),
        "Settings": None
        if (settings := fields.child("Settings")) is None
        else _read_stack(settings),
        "Reboot": None if (reboot := fields.child("Reboot")) is None else _read_stack(reboot),
        "TakesSettings": fields.flag("TakesSettings"),  # a site that runs 1.0.0 does not
        "Drift": _plain(fields.text("Drift"), MESSAGE_CHARACTERS_MAX),
        "Gateway": _plain(fields.text("Gateway"), 64),
        "LastBackup": _time(fields.text("LastBackup")),
        "Missing": sorted(
            {"backups", "alerts"}.intersection(fields.texts("Missing")), reverse=True
        ),
    }


def rollouts_in(report: Mapping[str, Any]) -> dict[str, Any]:
    """How far a site is with each rollout, by its name. *report* may be empty."""
    own = {UPGRADE: report.get("Upgrade"), SETTINGS: report.get("Settings")}
    own[REBOOT] = report.get("Reboot")
    return {**report.get("Stacks", {}), **{name: one for name, one in own.items() if one}}


def awaiting_window(due_at: float) -> dict[str, Any]:
    """What a site reports of an order for which it has fetched everything."""
    return {"State": "deploying", "Message": "it awaits its maintenance window", "DueAt": due_at}


def _read_stack(fields: Fields) -> dict[str, Any]:
    id_, state = fields.text("ID"), fields.text("State")
    number, serial, _ = parse_order_id(id_)
    return {
        "ID": id_,
        "Revision": number,
        "Serial": serial,
        "State": state if state in STACK_STATES else "deploying",
        "Message": _plain(fields.text("Message"), MESSAGE_CHARACTERS_MAX),
        "DueAt": min(max(fields.number("DueAt"), 0.0), 2.0**35),
        "Evidence": "\n".join(map(_plain, fields.text("Evidence")[:EVIDENCE_MAX].splitlines())),
        "Warnings": [_plain(text, 300) for text in fields.texts("Warnings")[:WARNINGS_MAX]],
    }


def _time(text: str) -> str | None:
    """A time in UTC to the second, or None if *text* is not one."""
    try:
        return f"{datetime.fromisoformat(text[:19]).replace(tzinfo=None).isoformat()}Z"
    except ValueError:
        return None


def _plain(text: str, most: int = TEXT_CHARACTERS_MAX) -> str:
    """It is shown in the terminals of the hub's users."""
    return printable(shortened(text, most))
