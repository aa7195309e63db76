"""Secrets as variables: `PASSWORD={{secret "db"}}` names a secret of the container by its target.

Pure. The spec, the container's configuration and its stored state all keep the placeholder. Only
the container's processes get the value (runtime/secrettexts.py).
"""

from __future__ import annotations

import re

from swarmlet.model.specs import TEMPLATED, ContainerTemplate, FileReference

PLACEHOLDER = re.compile(r'\{\{\s*secret\s+"([^"\\]+)"\s*\}\}')
#: A secret whose target begins with this is only for variables: the container has no file of it.
#: As a part of the target it survives a round trip through Docker's clients and Compose files.
NO_FILE = "env:"


def placeholder(target: str) -> str:
    return f'{{{{secret "{target}"}}}}'


def is_file(reference: FileReference) -> bool:
    return not reference.target.startswith(NO_FILE)


def placeholders(container: ContainerTemplate) -> dict[str, FileReference | None]:
    """Return each placeholder in *container* with its secret, or None if it has no such secret."""
    command = (*container.command, *container.args) if TEMPLATED in container.labels else ()
    secrets = {reference.target: reference for reference in container.secrets}
    found = (match for text in (*container.env, *command) for match in PLACEHOLDER.finditer(text))
    return {match[0]: secrets.get(match[1]) for match in found}
