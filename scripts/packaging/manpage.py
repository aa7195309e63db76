"""Prints the man page, which is made of the help texts of all commands."""

from __future__ import annotations

import os

from swarmlet import VERSION
from swarmlet.cli import help as helping
from swarmlet.cli.table import COMMANDS, GROUPS, find, load


def verbatim(text: str) -> str:
    escaped = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq")
    return "\n".join([".nf", *(rf"\&{line}" for line in escaped.splitlines()), ".fi"])


def main() -> None:
    os.environ["COLUMNS"] = "72"  # man indents the texts in a terminal of 80
    print(f'.TH SWARMLET 1 "" "swarmlet {VERSION}"')
    print(".SH NAME\nswarmlet \\- a container swarm for the edge")
    print(f".SH DESCRIPTION\n{verbatim(helping.root_help())}\n.SH COMMANDS")
    names = [*COMMANDS, *(f"{group} {name}" for group in GROUPS for name in GROUPS[group][1])]
    seen = set()
    for name in names:
        if (place := find(name.split())[1]) and place not in seen:
            seen.add(place)
            text = helping.command_help(f"swarmlet {name}", load(place)[0])
            print(f'.SS "swarmlet {name}"\n{verbatim(text)}')


if __name__ == "__main__":
    main()
