"""Holds the page's types (web/src/api/types.ts) to what the API really answers."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path

from tests.addons.dashboard.browser import WEB

TYPES = WEB / "src/api/types.ts"


def check_types(answers: Mapping[str, object]) -> None:
    """TypeScript finds each answer to be of the type that is its key."""
    lines = [
        f"import type * as api from {json.dumps(str(TYPES))};",
        "type Frozen<T> = T extends (infer E)[] ? readonly Frozen<E>[] : T extends object",
        "  ? { readonly [K in keyof T]: Frozen<T[K]> } & { readonly [more: string]: unknown } : T;",
    ]
    for number, (name, answer) in enumerate(answers.items()):
        assert answer, f"an empty answer says nothing of {name}"
        lines.append(f"const answer{number} = {json.dumps(answer)} as const;")
        lines.append(f"answer{number} satisfies Frozen<api.{name}>;")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "answers.ts").write_text("\n".join(lines))
        options = "--strict", "--noEmit", "--allowImportingTsExtensions", "--module", "preserve"
        command = [WEB / "node_modules/.bin/tsc", *options, "--types", "", "answers.ts"]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def optional_fields() -> set[str]:
    """An answer without these passes check_types(), so it would not notice a new name."""
    return set(re.findall(r"(\w+)\?:", TYPES.read_text()))
