"""How a blank machine enrolls at a hub: its file, its code, and what it says of itself. Pure.

The file holds a token of the same form as a site's, which pins the hub. It is not signed, so it
admits no site. The machine's key is a random secret of which the hub keeps only a hash, its ID.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import re
from typing import Any, Final
lazy import tomllib

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model.fleet import (
    MESSAGE_CHARACTERS_MAX,
    Token,
    check_labels,
    check_site_name,
    check_variables,
    parse_token,
)
from swarmlet.model.objects import Approval
from swarmlet.util.texts import printable, shortened

JOIN, NEW_SITE, RESTORE = "join", "new-site", "restore"
#: The field of a request that names the site, for each action.
_SITE_FIELDS: Final = frozendict({JOIN: "Into", NEW_SITE: "NewSite", RESTORE: "Restore"})
ROLES: Final = "worker", "manager", "witness"
#: Crockford's base 32, which has no letters that people take for digits.
_LETTERS: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
CODE_CHARACTERS, FACT_CHARACTERS_MAX, FACT_ITEMS_MAX = 4, 64, 8
_NODE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


def write_file(token: Token, *, is_for_one: bool) -> str:
    use = (
        "The first machine that shows it is approved, so keep it secret."
        if is_for_one
        else "It lets a machine wait for an admin's approval, and grants nothing else."
    )
    return (
        f"# Enrollment file {token.id[:8]} of the swarmlet hub at {', '.join(token.addresses)}.\n"
        f'# {use}\ntoken = "{token.text()}"\n'
    )


def as_cloud_config(text: str) -> str:
    """Return user data for cloud-init that installs the enrollment file *text*."""
    file = {"path": "/etc/swarmlet/enroll.toml", "permissions": "0600", "content": text}
    lines = (f"{key}: {json.dumps(value)}" for key, value in file.items())
    return f"#cloud-config\nwrite_files:\n  - {'\n    '.join(lines)}\n"


def read_file(text: str) -> Token:
    """Raises SpecError, which never quotes *text*."""
    try:
        token = tomllib.loads(text).get("token")
    except tomllib.TOMLDecodeError as exc:
        raise SpecError(f"line {exc.lineno}", "is not TOML; copy the file again") from None
    if not isinstance(token, str):
        raise SpecError("token", "is missing; `swarmlet fleet provision` writes the file")
    return parse_token(token)


def id_of(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()[:32]


def code_of(machine: str, hub_key: str) -> str:
    """It depends on the hub's key, so nobody can search offline for a key with a given code."""
    digest = hmac.digest(hub_key.encode(), f"machine code {machine}".encode(), "sha256")
    return "".join(_LETTERS[byte % 32] for byte in digest[:CODE_CHARACTERS])


def as_code(typed: str) -> str:
    """Correct what people get wrong when they read a code out."""
    return typed.upper().translate(str.maketrans("OIL", "011"))


def read_facts_untrusted(fields: Fields) -> dict[str, Any]:
    """Return what a machine says of itself, short and printable. Raises SpecError."""
    names = "Hostname", "Serial", "Architecture", "Version", "LAN", "Gateway"
    facts: dict[str, Any] = {name: plain(fields.text(name), FACT_CHARACTERS_MAX) for name in names}
    for name in "MACs", "Disks":
        facts[name] = [
            plain(text, FACT_CHARACTERS_MAX) for text in fields.texts(name)[:FACT_ITEMS_MAX]
        ]
    return facts | {"Packaged": fields.flag("Packaged")}


def read_progress_untrusted(fields: Fields) -> dict[str, str]:
    """Raises SpecError."""
    return {name: plain(fields.text(name)) for name in ("Step", "Error")}


def plain(text: str, most: int = MESSAGE_CHARACTERS_MAX) -> str:
    """A machine's or a site's words are shown in the terminals of the hub's users."""
    return printable(shortened(text, most))


def read_approval(fields: Fields, by: str) -> Approval:
    """Raises SpecError."""
    sites = {action: site for action, name in _SITE_FIELDS.items() if (site := fields.text(name))}
    if len(sites) != 1:
        raise SpecError("", "give one of --into, --new-site and --restore")
    [(action, site)] = sites.items()
    role, replaces, name = fields.text("Role"), fields.text("Replace"), fields.text("Name")
    labels, variables = fields.text_map("Labels"), check_variables(fields.text_map("Variables"))
    fields.done()
    for is_wrong, reason in (
        (role not in ("", *ROLES), f"the role is one of {', '.join(ROLES)}"),
        (action != JOIN and (role or replaces), "--manager, --witness and --replace need --into"),
        (action != NEW_SITE and variables, "variables need --new-site"),
        (replaces and (role or name or labels), "--replace takes the node's name, role and labels"),
        (action == RESTORE and (name or labels), "--restore takes no name and no labels"),
        (name and not is_node_name(name), "--name has up to 63 letters, digits and . _ -"),
        (len(replaces) > 255, "--replace is not the name of a node"),
    ):
        if is_wrong:
            raise SpecError("", reason)
    return Approval(
        action=action,
        site=check_site_name(site),
        role=role,
        replaces=replaces,
        name=name,
        labels=check_labels(labels, is_selector=action == JOIN),
        variables=variables,
        by=by,
    )


def is_node_name(text: str) -> bool:
    return bool(_NODE_NAME.fullmatch(text))


def describe(approval: Approval) -> str:
    """Say what the machine becomes, such as `witness of shop07`."""
    if approval.action != JOIN:
        return f"{'new' if approval.action == NEW_SITE else 'restored'} site {approval.site}"
    if approval.replaces:
        return f"replacement for {approval.replaces} of {approval.site}"
    return f"{approval.role or ROLES[0]} of {approval.site}"
