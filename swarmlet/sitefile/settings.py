"""Reads the document of a site file into settings, and writes it. Pure.

Settings have the document's shape, with parsed values: nanoseconds, bytes and rules. None in place
of a secret stands for the one that the swarm has.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any

from swarmlet.docker.times import duration
from swarmlet.fields.errors import SpecError
from swarmlet.model import backups
from swarmlet.model.alerts import ALERTS_MAX, check_url
from swarmlet.model.floatingips import parse_floating_ip
from swarmlet.model.issuers import LETS_ENCRYPT
from swarmlet.model.proxies import read_proxy, write_proxy
from swarmlet.model.replicatedvolumes import whole_mib
from swarmlet.model.stacks import parse_window, parse_zone
from swarmlet.model.validation import check_name
from swarmlet.sitefile import table
from swarmlet.sitefile.table import PARTIAL, SECTIONS, Setting, read_document, write_document

type Settings = dict[str, Any]
type Path = tuple[str | int, ...]
type Refuse = Callable[[Path, str], None]

ENTRIES_MAX = 1000
REQUIRED = {"alerts": ("to",), "backups": ("to", "password"), "maintenance": ("window",)}
_TRUTHS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


def read_settings(document: Any, refuse: Refuse) -> Settings:
    """*refuse* gets each mistake with its path. The result is of no use after one."""
    settings: Settings = {}
    for name, value in _known(document, SECTIONS, (), refuse).items():
        if value is None:
            empty = {"floating_ips": "[]", "alerts": "{}"}.get(name, "false")
            refuse((name,), f"is empty; leave it out, or write {empty} to turn it off")
        elif name == "floating_ips":
            settings[name] = _addresses(value, refuse)
        elif name == "alerts":
            settings[name] = _alerts(value, refuse)
        elif name not in PARTIAL and isinstance(value, bool | str) and _is_false(value):
            settings[name] = False
        else:
            settings[name] = _section(name, {} if value is True else value, (name,), refuse)
    return settings


def _is_false(value: bool | str) -> bool:
    return _TRUTHS.get(str(value).lower()) is False


def _known(value: Any, keys: Collection[str], path: Path, refuse: Refuse) -> dict[str, Any]:
    """Keys that begin with x- are the user's own, as in a Compose file."""
    if not isinstance(value, Mapping):
        refuse(path, "must be a map, with lines of `name: value`")
        return {}
    for key in value:
        if key not in keys and not key.startswith("x-"):
            close = difflib.get_close_matches(key, keys, 1)
            hint = f"do you mean {close[0]}?" if close else f"known are {', '.join(keys)}"
            refuse((*path, key), f"is not known; {hint}")
    return {key: value[key] for key in keys if key in value}


def _text(value: Any) -> str:
    """A number keeps how it was written. Raises ValueError."""
    if isinstance(value, Mapping | list):
        raise ValueError("must be a single value")
    text = str(getattr(value, "text", value))
    return "" if value is None else text.lower() if isinstance(value, bool) else text


def _texts(value: Any) -> list[str]:
    """An entry that a variable leaves empty is left out."""
    entries = value if isinstance(value, list) else [value]
    if len(entries) > ENTRIES_MAX:
        raise ValueError(f"has more than {ENTRIES_MAX} entries")
    return list(dict.fromkeys(filter(None, map(_text, entries))))


def _value(setting: Setting, value: Any) -> Any:
    """Raises ValueError, which quotes no secret."""
    form = setting.form
    if form == table.LIST:
        return _texts(value)
    if form == table.PAIRS:
        if not isinstance(value, Mapping) or len(value) > ENTRIES_MAX:
            raise ValueError("must be a map, with lines of `name: value`")
        keeps = setting.is_secret
        return {key: None if one is None and keeps else _text(one) for key, one in value.items()}
    if form == table.RULES and isinstance(value, Mapping):
        value = ",".join(f"{rule}={_text(count)}" for rule, count in value.items()) or "all"
    text = _text(value)
    if form in (table.SWITCH, table.BOOLEAN):
        if text.lower() not in _TRUTHS:
            raise ValueError(f"{text[:40]!r} is not true or false")
        return _TRUTHS[text.lower()]
    if form == table.NUMBER:
        low, high = setting.bounds
        if not re.fullmatch("-?[0-9]{1,15}", text) or not low <= int(text) <= (high or 10**15):
            limit = f"from {low} to {high}" if high else f"of {low} or more"
            raise ValueError(f"{text[:40]!r} is not a whole number {limit}")
        return int(text)
    if setting.choices and text not in setting.choices:
        raise ValueError(f"{text[:40]!r} is not one of {', '.join(setting.choices)}")
    # A block of YAML ends with a line break, and restic strips its password files, too.
    return table.PARSERS.get(form, str.strip)(text)


def _section(name: str, given: Any, path: Path, refuse: Refuse) -> dict[str, Any]:
    settings = {one.key: one for one in SECTIONS[name]}
    known, faults = _known(given, settings, path, refuse), 0
    values = {} if name in PARTIAL else {key: one.usual for key, one in settings.items()}
    for key, value in known.items():
        try:
            if value is None and (settings[key].is_secret or (name, key) == ("backups", "to")):
                values[key] = None
            elif value is not None:
                values[key] = _value(settings[key], value)
        except ValueError as exc:
            refuse((*path, key), str(exc))
            faults += 1
    if missing := [key for key in REQUIRED.get(name, ()) if values[key] == ""]:
        if isinstance(given, Mapping):
            refuse(path, f"needs {' and '.join(missing)}")
    elif not faults:
        try:
            return _checked(name, values)
        except SpecError as exc:
            flags = {one.flag: key for key, one in settings.items()}
            key = flags.get(exc.path, exc.path.lower())
            reason = re.sub("--[a-z-]+", lambda flag: flags.get(flag[0], flag[0]), exc.reason)
            refuse((*path, key) if key in known else path, reason)
    return values


def _checked(name: str, values: dict[str, Any]) -> dict[str, Any]:
    """As the swarm would store them. Raises SpecError."""
    if name in ("ingress", "dashboard"):
        return proxy_values(
            name, write_proxy(read_proxy(name, write_document(SECTIONS[name], values)))
        )
    if name == "volumes" and "size" in values:
        return values | {"size": whole_mib(values["size"])}
    if name == "alerts" and values["to"] is not None:
        check_url(values["to"])
    if name == "maintenance":
        parse_window(values["window"])
        parse_zone(values["time_zone"])
    if name == "backups":
        backups.check_timing(values["every"] / 1e9, values["keep"])
        some = {key: "-" if one is None else one for key, one in values.items()}
        some["env"] = {key: one or "" for key, one in (values["env"] or {}).items()}
        variables = backups.variables_of(some)
        backups.check_access(values["to"] or "sftp:-", some["password"], variables)
    return values


def proxy_values(name: str, document: Mapping[str, Any]) -> dict[str, Any]:
    values = read_document(SECTIONS[name], document)
    if values.get("acme_directory") == LETS_ENCRYPT:
        values["acme_directory"] = ""
    return values | ({"acme_ca": values["acme_ca"].strip()} if "acme_ca" in values else {})


def _addresses(value: Any, refuse: Refuse) -> list[str]:
    try:
        return sorted({str(parse_floating_ip(text)) for text in _texts(value)})
    except SpecError as exc:
        refuse(("floating_ips",), exc.reason)
    except ValueError:
        refuse(("floating_ips",), "must be a list of addresses")
    return []


def _alerts(value: Any, refuse: Refuse) -> dict[str, Any]:
    if not isinstance(value, Mapping) or len(value) > ALERTS_MAX:
        refuse(("alerts",), f"must be a map of up to {ALERTS_MAX} names, each with its `to:`")
        return {}
    for name in value:
        try:
            check_name(
                name.partition("://")[0] + ":" * ("://" in name), "Name", "receiver of alerts"
            )
        except SpecError as exc:
            refuse(("alerts",), exc.reason)
            return {}
    return {name: _section("alerts", one, ("alerts", name), refuse) for name, one in value.items()}


def write_value(setting: Setting, value: Any) -> Any:
    """As a user would write it."""
    if value is not None and setting.form == table.DURATION:
        return re.sub(r"(?<=h)0m0s$|(?<=m)0s$", "", duration(value / 1e9))
    if value and setting.form == table.SIZE:
        power = max(power for power in range(5) if value % (1 << 10 * power) == 0)
        return f"{value >> 10 * power}{'bkmgt'[power]}"
    return value or "all" if setting.form == table.RULES else value


def write_settings(settings: Settings) -> dict[str, Any]:
    """The document that read_settings() takes. It leaves out what is as usual."""

    def section(name: str, values: Mapping[str, Any]) -> dict[str, Any]:
        return {
            one.key: write_value(one, values[one.key])
            for one in SECTIONS[name]
            if one.key in values and (name in PARTIAL or values[one.key] != one.usual)
        }

    document = {name: settings[name] for name in SECTIONS if name in settings}
    for name, values in document.items():
        if name == "alerts":
            document[name] = {key: section(name, one) for key, one in values.items()}
        elif isinstance(values, Mapping):
            document[name] = section(name, values)
    return document


def with_secrets(settings: Settings, choose: Callable[[Path, Any], Any]) -> Settings:
    """*settings* with what *choose* returns for the path and the value of each secret."""

    def section(name: str, path: Path, values: dict[str, Any]) -> dict[str, Any]:
        values = dict(values)
        for key in (one.key for one in SECTIONS[name] if is_secret(one, values[one.key])):
            if isinstance(value := values[key], Mapping):
                values[key] = {it: choose((*path, key, it), one) for it, one in value.items()}
            elif value != "":
                values[key] = choose((*path, key), value)
        return values

    changed = dict(settings)
    if "alerts" in settings:
        named = settings["alerts"].items()
        changed["alerts"] = {key: section("alerts", ("alerts", key), one) for key, one in named}
    if settings.get("backups"):
        changed["backups"] = section("backups", ("backups",), settings["backups"])
    return changed


def is_secret(setting: Setting, value: Any) -> bool:
    """The address of a repository may have a password in it."""
    if setting.field == "Repository":
        return value is None or backups.without_passwords(value) != value
    return setting.is_secret
