"""The flags of the settings that a site file can have too (sitefile/table.py)."""

from __future__ import annotations

from swarmlet.cli.declare import Between, Choice, File, Option, Parsed, add_options
from swarmlet.sitefile import table

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def option_for(setting: table.Setting, name: str = "", flag: str = "", **more: Any) -> Option:
    """The command gets its value as *name*, which is the setting's key unless one is given."""
    form, given = setting.form, {"help": setting.help, "hidden": not setting.help}
    options: dict[str, Any] = {"metavar": setting.metavar, **given}
    if setting.flag.endswith("-file") or form == table.FILE:
        options |= {"type": File("rb"), "metavar": "FILE"}
    elif form in (table.LIST, table.PAIRS):
        options |= {"multiple": True, "metavar": setting.metavar or "NAME=VALUE"}
    elif form == table.SWITCH:
        options["is_flag"] = True
    elif form == table.BOOLEAN:
        options |= {"bare": "true", "type": Choice("true", "false")}
    elif form == table.NUMBER:
        options["type"] = Between(*setting.bounds)
    elif form in table.PARSERS:
        options |= {"type": Parsed(table.PARSERS[form], form), "default": setting.default}
    elif setting.choices:
        options |= {"type": Choice(*setting.choices), "default": setting.default}
    else:
        options["default"] = setting.usual
    return Option(flag or setting.flag, name or setting.key, **options | more)


def setting_options[F: Callable[..., Any]](*settings: table.Setting) -> Callable[[F], F]:
    return add_options(*map(option_for, settings))
