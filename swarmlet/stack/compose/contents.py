"""What a Compose file takes from the machine: variables, labels, secrets and configs.

Pure but for the files that *sources* reads.
"""

from __future__ import annotations

from collections import ChainMap
from typing import Any

from swarmlet.docker.parsing import parse_env_file
from swarmlet.files.textfiles import decode
from swarmlet.stack.compose.container import encode
from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.document import Spot, text_of


def environment_of(spot: Spot, sources: Sources) -> dict[str, str | None]:
    """env_file, and `environment` over it. The files may name the variables of `environment`."""
    own = with_values(spot.at("environment"), sources)
    layers: list[Any] = [sources.variables, {k: v for k, v in own.items() if v is not None}]
    found: dict[str, str] = {}
    for one in spot.at("env_file").each():
        path = one.at("path").text()
        try:
            if one.at("format").text() == "raw":
                text = decode(sources.content(path))
                sources.budget.spend(one.place, text.count("\n"))
                pairs = parse_env_file(text.split("\n"), sources.variables)
                sources.budget.spend(one.place, 0, sum(map(len, pairs)))
                found |= dict(pair.split("=", 1) for pair in pairs)
            else:
                found |= sources.variables_in(path, ChainMap(*layers), found, one.remark)
        except OSError as exc:
            if one.at("required").flag(True) or not isinstance(exc, FileNotFoundError):
                one.refuse(f"{path}: {exc.strerror}")
        except ValueError as exc:
            one.refuse(f"{path}: {exc}")
    return {**found, **own}


def with_values(spot: Spot, sources: Sources) -> dict[str, str | None]:
    """The variables at *spot*; a name alone has the value that it has here."""
    given = spot.value or {}
    taken = {key: sources.variables.get(key) for key, value in given.items() if value is None}
    for name in taken:
        sources.inputs.note_lookup(spot, name)
    sources.budget.spend(spot.place, 0, sum(len(value or "") for value in taken.values()))
    return {key: text_of(value) for key, value in given.items()} | taken


def labels_of(spot: Spot, sources: Sources) -> dict[str, str]:
    """label_file, and `labels` over it."""
    found: dict[str, str] = {}
    for one in spot.at("label_file").each():
        try:
            found |= sources.variables_in(one.text(), {}, found, one.remark)
        except OSError as exc:
            one.refuse(f"{one.text()}: {exc.strerror}")
        except ValueError as exc:
            one.refuse(f"{one.text()}: {exc}")
    return {**found, **spot.at("labels").pairs()}


def content_of(spot: Spot, sources: Sources) -> str:
    """Of a secret or config, in base 64."""
    given = [key for key in ("file", "environment", "content") if spot.at(key).is_given]
    if len(given) != 1:
        spot.refuse("needs one of file, environment and content, or external: true")
        return ""
    one = spot.at(given[0])
    data = one.text().encode()
    is_secret = spot.path[:1] == ("secrets",)
    may_lack = is_secret and sources.keeps_secrets
    if given == ["environment"]:
        if not is_secret:
            sources.inputs.note_lookup(one, one.text())
        if one.text() not in sources.variables and not may_lack:
            one.refuse(f"the variable {one.text()} is not set")
        data = sources.variables.get(one.text(), "").encode(errors="surrogateescape")
    elif given == ["file"]:
        try:
            data = sources.content(one.text())
        except OSError as exc:
            data = b""
            if not (may_lack and isinstance(exc, FileNotFoundError | PermissionError)):
                one.refuse(f"{one.text()}: {exc.strerror}")
    if given != ["file"]:  # many builds may name one secret
        sources.budget.spend(one.place, 0, len(data))
    return encode(data)
