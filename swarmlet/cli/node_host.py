"""`swarmlet node logs`, `node shell` and `report`: looks at hosts through their daemons."""

from __future__ import annotations

import os
import sys
import time
from contextlib import ExitStack

from swarmlet.cli.app import App, Failure, Misuse, emit
from swarmlet.cli.archives import write_archive
from swarmlet.cli.attach import Duplex, check_terminal, raw_terminal, told_size
from swarmlet.cli.declare import Between, argument, command, option, pass_app


def _path(node: str, call: str) -> str:
    if not node:
        raise Misuse("the name of the node is empty")
    return f"/swarmlet/nodes/{node}/{call}"


@command()
@option("-f", "--follow", is_flag=True, help="Keep running, and show new lines.")
@option("-n", "--tail", type=Between(0), default=200, help="How many of the last lines to show.")
@option("--kernel", is_flag=True, help="Show the kernel's log in place of the daemon's.")
@argument("node")
@pass_app
def logs(app: App, node: str, follow: bool, tail: int, kernel: bool) -> None:
    """Show the log of a node's daemon, or of its kernel.

    swarmlet node logs -f h2
    swarmlet --site shop07 node logs --kernel till2
    """
    query = {"follow": follow, "tail": tail, "kernel": kernel}
    for piece in app.client.stream("GET", _path(node, "logs"), query=query):
        sys.stdout.buffer.write(piece)
        sys.stdout.buffer.flush()


@command(options_first=True)
@option("-t", "--tty", is_flag=True, help="Give COMMAND a terminal, as `top` needs it.")
@argument("node")
@argument("words", metavar="[COMMAND]...", nargs=-1)
@pass_app
def shell(app: App, node: str, words: tuple[str, ...], tty: bool) -> int:
    """Open a root shell on a node's host, or run a command there as ssh does.

    The swarm's history shows who has opened a shell. It ends when the node's daemon restarts.

    swarmlet node shell h2
    swarmlet --site shop07 node shell till2 df -h
    """
    check_terminal(tty, wants_stdin=True)
    words = words[words[:1] == ("--",) :]
    has_terminal, session = tty or (not words and sys.stdin.isatty()), os.urandom(16).hex()
    body, query = {"Command": " ".join(words)}, {"session": session}
    if has_terminal:
        body["Term"] = os.environ.get("TERM") or "xterm"
        query |= dict(zip("wh", map(str, os.get_terminal_size(sys.stdin.fileno())), strict=True))
    connection, leftover = app.client.upgrade(_path(node, "shell"), body, query=query)
    duplex = Duplex(connection, leftover, framed=True, stdin=True)

    def resize(rows: int, columns: int) -> None:
        app.client.post(_path(node, "resize"), session=session, h=rows, w=columns)

    with ExitStack() as stack:
        if has_terminal:
            stack.enter_context(raw_terminal())
            stack.enter_context(told_size(resize))
        duplex.run()
    if duplex.exit_code is None:
        raise Failure(f"the connection to node {node} has ended before the shell", 255)
    return duplex.exit_code


@command()
@option("-o", "--output", metavar="FILE", help="Write to this file; - is standard output.")
@pass_app
def report(app: App, output: str | None) -> None:
    """Write an archive for a bug report: the swarm's state, and each node's logs and findings.

    It has no secrets, and no values of variables or labels. It does have names and addresses.

    swarmlet report
    swarmlet --site shop07 report -o shop07.tar.gz
    """
    output = output or time.strftime(f"{app.site or 'swarmlet'}-report-%Y%m%d-%H%M%S.tar.gz")
    write_archive(output, lambda: app.client.stream("GET", "/swarmlet/report"))
    if output != "-":
        emit(output)
