"""Shell completion: `swarmlet completion SHELL` prints a script, which asks `swarmlet __complete`.

Names come from the daemon, commands and options from what is declared. Whatever goes wrong leaves
the shell without proposals, and says nothing.
"""

from __future__ import annotations

import os
lazy import signal

from swarmlet.cli.app import App, emit
from swarmlet.cli.declare import Choice, Command, Option, argument, command
from swarmlet.cli.table import COMMANDS, GROUPS, find, load
lazy from swarmlet.client.sync import ClientError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from typing import Any

#: What the scripts take for "propose files".
FILES = ":files"
#: What is in the names of arguments and flags whose value is a file.
FILE_WORDS = ("FILE", "PATH", "DIR", "SOURCE", "TARGET", "INPUT", "OUTPUT")
#: For the daemon to answer: nobody waits longer for a proposal.
TIMEOUT_SECONDS = 2

BASH = """\
_swarmlet() {
  local words line rows row current head
  line=${COMP_LINE:0:COMP_POINT}
  read -ra words <<< "$line"
  [[ $line == *[[:space:]] ]] && words+=("")
  rows=$("${words[0]}" __complete "${words[@]:1}" 2>/dev/null)
  COMPREPLY=()
  if [[ $rows == ":files" ]]; then compopt -o default; return; fi
  current=${words[${#words[@]}-1]}
  head=${current%"${current##*[:=]}"}  # bash has taken what is before : and = already
  while IFS= read -r row; do
    row=${row%%$'\\t'*}
    [[ -n $row ]] && COMPREPLY+=("${row#"$head"}")
  done <<< "$rows"
  [[ ${#COMPREPLY[@]} == 1 && ${COMPREPLY[0]} == *= ]] && compopt -o nospace
}
complete -F _swarmlet swarmlet
"""
ZSH = """\
#compdef swarmlet
_swarmlet() {
  local -a rows described
  local row
  rows=("${(@f)$("${words[1]}" __complete "${(@)words[2,CURRENT]}" 2>/dev/null)}")
  if [[ ${rows[1]} == ":files" ]]; then _files; return; fi
  for row in $rows; do
    described+=("${${row%%$'\\t'*}//:/\\\\:}:${row#*$'\\t'}")
  done
  _describe -t swarmlet swarmlet described
}
if [[ ${funcstack[1]} == _swarmlet ]]; then _swarmlet; else compdef _swarmlet swarmlet; fi
"""
FISH = """\
function __swarmlet_complete
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    test -n "$current"; or set current ""
    set -l rows ($words[1] __complete $words[2..-1] $current 2>/dev/null)
    if test "$rows" = ":files"
        __fish_complete_path $current
    else
        printf '%s\\n' $rows
    end
end
complete --command swarmlet --no-files --arguments '(__swarmlet_complete)'
"""
#: What can be done with running containers alone.
OF_RUNNING = {"exec_", "attach", "top", "stop", "kill", "pause", "stats"}
SCRIPTS = {"bash": BASH, "zsh": ZSH, "fish": FISH}


@command()
@argument("shell", type=Choice(*SCRIPTS), metavar="bash|zsh|fish")
def completion(shell: str) -> None:
    """Print the completion script of a shell. It knows your services, containers, nodes and images.

    Load it in every shell with a line in ~/.bashrc, ~/.zshrc or ~/.config/fish/config.fish.

    source <(swarmlet completion bash)
    source <(swarmlet completion zsh)
    swarmlet completion fish | source
    """
    emit(SCRIPTS[shell].rstrip("\n"))


def propose(app: App, words: Sequence[str]) -> int:
    """Print what the last of *words* can become, a line each: the text, a tab, what it is."""
    try:
        rows = list(proposals(app, words))
    except Exception:  # whatever it is: a shell that completes has no room for it
        return 1
    finally:
        app.close()
    for text, what in rows:
        if text.startswith(words[-1]) or text == FILES:
            emit(f"{text}\t{what}" if what else text)
    return 0


def proposals(app: App, words: Sequence[str]) -> Iterable[tuple[str, str]]:
    *before, current = words
    if not before:
        return [(name, line) for name, (_, line) in COMMANDS.items()]
    if before[0] in GROUPS and len(before) == 1:
        return [(name, line) for name, (_, line) in GROUPS[before[0]][1].items()]
    _, place, taken = find(before)
    if not place:
        return []
    declared = load(place)[0]
    return _of_command(app, declared, before[taken:], current)


def _of_command(
    app: App, declared: Command, before: list[str], current: str
) -> Iterable[tuple[str, str]]:
    known = {text: option for option in declared.options for text in (*option.flags, *option.off)}
    count = 0  # of arguments
    asked: Option | None = None  # whose value comes next
    for word in before:
        if asked is not None:
            asked = None
        elif word.startswith("-"):
            option = known.get(word)
            asked = option if option and not option.is_switch and not option.bare else None
        else:
            count += 1
    if asked is not None:
        return _values(app, asked, current)
    if count and declared.options_first:
        return [(FILES, "")]  # they are another program's
    if current.startswith("-"):
        return [(text, option.help) for text, option in known.items() if not option.hidden]
    for number, one in enumerate(declared.arguments):
        if number == count or one.many:
            if isinstance(one.type, Choice):
                return [(word, "") for word in one.type.words]
            metavar = one.metavar
            if declared.act.__name__ in OF_RUNNING:
                metavar = metavar.replace("CONTAINER", "RUNNING")
            return _names(app, metavar, current)
    return []


def _values(app: App, option: Option, current: str) -> Iterable[tuple[str, str]]:
    if isinstance(option.type, Choice):
        return [(word, "") for word in option.type.words]
    return _names(app, f"{option.metavar}|{option.name.upper()}", current)


def _names(app: App, metavar: str, current: str) -> Iterable[tuple[str, str]]:
    """Names of what `[CONTAINER...]`, `self|NODE...` and so on stand for, or files."""
    kinds = [kind for kind in metavar.strip("[].").split("|") if kind in NAMES]
    if current.startswith(("/", ".", "~")) or (
        not kinds and any(word in metavar for word in FILE_WORDS)
    ):
        return [(FILES, "")]

    signal.signal(signal.SIGALRM, lambda *_: os._exit(1))
    signal.alarm(TIMEOUT_SECONDS)
    try:
        return [row for kind in kinds for row in NAMES[kind](app.client)]
    finally:
        signal.alarm(0)


def _of_containers(client: Any, *, also_stopped: bool = True) -> Iterable[tuple[str, str]]:
    for row in client.get("/containers/json", all=also_stopped):
        yield row["Names"][0].removeprefix("/"), f"{row['Image']}, {row['Status']}"


def _of_images(client: Any) -> Iterable[tuple[str, str]]:
    for row in client.get("/images/json"):
        yield from ((name, "image") for name in row["RepoTags"] or ())


def _of_nodes(client: Any) -> Iterable[tuple[str, str]]:
    for row in client.get("/nodes"):
        yield row["Description"]["Hostname"], f"{row['Spec']['Role']}, {row['Status']['State']}"


def _listed(path: str, what: str) -> Callable[[Any], Iterable[tuple[str, str]]]:
    def rows(client: Any) -> Iterable[tuple[str, str]]:
        found = client.get(path)
        for row in found["Volumes"] or () if path == "/volumes" else found:
            yield row.get("Name") or row["Spec"]["Name"], what

    return rows


def _services(client: Any) -> Iterable[tuple[str, str]]:
    """None on a node that is in no swarm, beside whose containers they are asked for."""
    try:
        return list(_listed("/services", "service")(client))
    except ClientError:
        return []


def _stacks(client: Any) -> Iterable[tuple[str, str]]:
    label = "com.docker.stack.namespace"
    rows = client.get("/services", filters={"label": [label]})
    return sorted({(row["Spec"]["Labels"][label], "stack") for row in rows})


NAMES: dict[str, Callable[[Any], Iterable[tuple[str, str]]]] = {
    "CONTAINER": _of_containers,
    "RUNNING": lambda client: _of_containers(client, also_stopped=False),
    "SERVICE": _services,
    "STACK": _stacks,
    "SERVICE=REPLICAS": lambda client: ((f"{name}=", what) for name, what in _services(client)),
    "IMAGE": _of_images,
    "NODE": _of_nodes,
    "NETWORK": _listed("/networks", "network"),
    "VOLUME": _listed("/volumes", "volume"),
    "SECRET": _listed("/secrets", "secret"),
    "CONFIG": _listed("/configs", "config"),
}
