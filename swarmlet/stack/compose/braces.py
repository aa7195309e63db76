"""Keeps other programs' `{{ }}` in the value of a variable from being read as a template. Pure.

The swarm fills in templates such as `{{.Task.Slot}}` in every variable, and Compose on one host
fills in none. So an action that names none of the swarm's words is quoted, and arrives as written.
"""

from __future__ import annotations

import re

from swarmlet.model.secretenv import PLACEHOLDER

QUOTED = '{{"{{"}}'
#: An action, or only its opening braces if it does not end soon.
ACTION = re.compile(
    r"""\{\{(?:(?:"(?:[^"\\]|\\.){0,1000}+"|`[^`]{0,1000}+`|[^{}"`]){0,300}+\}\})?"""
)
#: The words of agent/templates.py, and braces that the author has quoted already.
OURS = re.compile(
    r"""(?<![\w)])\.(?:
        Service\.(?:ID|Name|Labels)
        | Node\.(?:ID|Hostname|Address|Platform)
        | Task\.(?:ID|Name|Slot|Ordinal|Address)
    )\b
    | (?:with|index|=)\s+\.(?:Service|Node|Task)(?![\w.])
    | ^\{\{[-\s]*["`].*(?:\{\{|\}\}).*["`][-\s]*\}\}$""",
    re.VERBOSE,
)
#: In a template with blocks or variables, an action without our words belongs to the others.
STRUCTURE = re.compile(r"\{\{[-\s]*(?:end\b|\$\w*\s*:=)")
ALMOST_OURS = re.compile(r"\{\{[-\s]*\.(?:service|node|task)\.", re.IGNORECASE)


def _is_ours(action: str) -> bool:
    return bool(OURS.search(action) or PLACEHOLDER.fullmatch(action))


def quote_foreign(value: str) -> str:
    """*value* as the template that yields it, with only the swarm's own actions filled in."""
    if "{{" not in value:
        return value
    if STRUCTURE.search(value) and any(map(_is_ours, ACTION.findall(value))):
        return value
    return ACTION.sub(
        lambda one: one[0] if _is_ours(one[0]) else one[0].replace("{{", QUOTED), value
    )


def misspelt(value: str) -> str:
    """The first action in *value* that looks like one of the swarm's and is not; "" if none."""
    actions = ACTION.findall(value) if "{{" in value else ()
    return next((one for one in actions if ALMOST_OURS.match(one) and not _is_ours(one)), "")
