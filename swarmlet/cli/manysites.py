"""`swarmlet --sites SELECTOR COMMAND`: runs the command once for each site, in a few threads.

The commands know nothing of this. Each gets an App for its site, and streams of its own
(siteoutput.py). Only the main thread uses the terminal, and the others post work to it.

Two rules go by what a command sends, so that they hold for every command:
    - Each request but GET and HEAD counts as a change, and waits until the user has agreed.
    - The first site runs alone until its first request. A command that ends before that, as with
      a usage error, does not depend on the site, and is not repeated.
"""

from __future__ import annotations

import queue
import shutil
import sys
import tempfile
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cache, partial
from pathlib import Path
from typing import IO, Any

from swarmlet.cli.app import App, Failure, complain
from swarmlet.cli.common import read_line
from swarmlet.cli.output import by_name
from swarmlet.cli.siteoutput import OWN_STREAMS, Merger, PerThread, SiteStream
from swarmlet.cli.table import find
from swarmlet.client.site import SiteTransport
from swarmlet.client.sync import Client
from swarmlet.fields.errors import SpecError
from swarmlet.model.selector import parse_selector

#: Sites that are worked on at a time. An SSH server allows ten sessions on one connection.
AT_ONCE, AT_ONCE_BY_SSH = 32, 8
#: A command that never ends runs at all of its sites at a time, and so at no more than these.
FOLLOWED_MAX = 100
#: Lines are held so long, to be printed by site. Those of a command that never ends hardly wait.
HOLD_SECONDS, FOLLOWED_HOLD_SECONDS = 1.0, 0.1
POSTED_MAX = 256
ENDLESS = frozenset({"container_info:events", "members:monitor"})
#: They write a file or an archive here, or start another program, which would not know the site.
FOR_ONE_SITE = frozenset(
    """
    backup:backup bundle:bundle compose:compose cp:cp cp:export image:save login:login node_add:add
    node_host:report node_host:shell stack_source:source system:dial_stdio volume:backup
    """.split()  # noqa: SIM905 (a list would take a line for each)
)
FILE_OPTIONS = "output", "outputs", "iidfile", "metadata_file", "cidfile"


class _Declined(BaseException):
    """The user has not agreed. No command catches this."""


def select_sites(hub: App, text: str) -> tuple[list[str], list[str]]:
    """Return the names of the connected sites, and of the silent ones. Raises Failure."""
    try:
        selector = parse_selector(text)
    except SpecError as exc:
        raise Failure(f"--sites: {exc.reason}", 2) from None
    listed = by_name(hub.client.get("/swarmlet/fleet/sites"))
    if unknown := set(selector.wanted.get("name", ())) - {one["Name"] for one in listed}:
        raise Failure(f"there is no site {', '.join(sorted(unknown))}; see `swarmlet fleet ls`")
    if not (sites := [one for one in listed if selector.selects(one["Name"], one["Labels"])]):
        raise Failure(f"no site matches {text}; see `swarmlet fleet ls`")
    silent = [one["Name"] for one in sites if one["Verdict"] == "silent"]
    return [one["Name"] for one in sites if one["Verdict"] != "silent"], silent


def at_once(hub: App) -> int:
    return AT_ONCE_BY_SSH if hub.host.startswith("ssh://") else AT_ONCE


def transport_to(hub: App, site: str) -> SiteTransport:
    """All sites share the hub's own transport, such as one connection of SSH."""
    return SiteTransport(lambda: hub.for_thread().client, site)


def name_sites(what: str, sites: Sequence[str], total: int) -> None:
    if sites:
        complain(f"swarmlet: {what} ({len(sites)} of {total}): {', '.join(sites)}")


class _SiteClient(Client):
    def __init__(self, app: _SiteApp, before: Callable[[str], None], **settings: Any) -> None:
        super().__init__(app.host, **settings)
        self._before = before

    def _ask(self, method: str, *arguments: Any) -> Any:
        self._before(method)
        return super()._ask(method, *arguments)


class _SiteApp(App):
    def __init__(self, run: Run, site: str) -> None:
        super().__init__(site=site)
        self._run, self._streams = run, OWN_STREAMS.get()
        self._transport = transport = transport_to(run.hub, site)
        self._client = _SiteClient(self, run.before_request, warn=self._warn, transport=transport)

    def for_thread(self) -> App:
        """It is called in the new thread, which is to print as this site too."""
        OWN_STREAMS.set(self._streams)
        return _SiteApp(self._run, self.site)

    def check_values(self, values: Mapping[str, Any]) -> None:
        self._run.check_values(values)


class Run:
    """*command* runs the command line *words* with an App, and returns its exit code."""

    def __init__(
        self, hub: App, words: Sequence[str], command: Callable[[App], int], *, agreed: bool
    ) -> None:
        self.hub, self._command = hub, command
        self._name, self._place, _ = find(words)
        if self._place in FOR_ONE_SITE:
            raise Failure(f"`{self._name}` works on one site at a time; use --site", 2)
        for word in words:  # as the shell gives for <(...): only the first site would get its data
            with suppress(OSError, ValueError):
                if Path(word.rpartition("=")[2]).is_fifo():
                    raise Failure(f"{word} can be read only once; give a file, or - for stdin", 2)
        self._posted = queue.Queue[Callable[[], None]](POSTED_MAX)
        self._workers, self._codes = 0, dict[str, int]()
        self._has_reached = self._is_endless = self._is_declined = False
        self._agreed, self._decided = agreed, threading.Event()
        self._reading, self._input = threading.Lock(), ""
        self._cleanup = ExitStack()

    def at(self, selector: str) -> int:
        """Return the highest exit code of any site. That of a silent one is 1."""
        self._sites, self._silent = select_sites(self.hub, selector)
        self._waiting, self._merger = deque(self._sites), Merger(self._sites)
        streams = {name: PerThread(name) for name in ("stdin", "stdout", "stderr")}
        self._stdin, total = streams["stdin"].shared, len(self._sites) + len(self._silent)
        for name, stream in streams.items():
            setattr(sys, name, stream)
        try:
            with self._cleanup:
                self._start_workers(1)
                self._serve()
        except KeyboardInterrupt:
            if self._decided.is_set():
                name_sites("not started", waiting := list(self._waiting), total)
                left = [one for one in self._sites if one not in {*self._codes, *waiting}]
                name_sites("interrupted", left, total)
            raise
        finally:
            self._waiting.clear()
            for name, stream in streams.items() if not self._workers else ():
                setattr(sys, name, stream.shared)
        if self._is_declined:
            raise Failure("nothing was changed; say yes, or put --yes before the command")
        self._merger.has_prefix = self._has_reached
        self._merger.print_lines()
        self._merger.print_tables()
        if self._has_reached or not self._sites:
            for code in sorted(set(self._codes.values()) - {0}):
                failed = [site for site in self._sites if self._codes[site] == code]
                name_sites(f"exit code {code}", failed, total)
            name_sites("silent, and left out", self._silent, total)
            return max([1 if self._silent else 0, *self._codes.values()])
        return max(self._codes.values())

    # In the main thread.

    def _serve(self) -> None:
        printed_at = time.monotonic()
        while self._workers:
            hold = FOLLOWED_HOLD_SECONDS if self._is_endless else HOLD_SECONDS
            with suppress(queue.Empty):
                self._posted.get(timeout=hold)()
            if time.monotonic() - printed_at >= hold and self._has_reached:
                printed_at = time.monotonic()
                self._merger.print_lines()
                if self._is_endless:
                    self._merger.print_tables()

    def _start_workers(self, count: int) -> None:
        self._workers += count
        for _ in range(count):
            threading.Thread(target=self._work, daemon=True).start()

    def _end_worker(self) -> None:
        self._workers -= 1

    def _decide(self) -> None:
        if not self._agreed and not self._decided.is_set():
            self._merger.print_lines()
            complain(f"`{self._name}` may change these sites: {', '.join(self._sites)}")
            if self._silent:
                complain(f"It leaves out those that are silent: {', '.join(self._silent)}")
            if sys.stdin.isatty():  # a pipe may have the command's input
                sys.stderr.write("Are you sure you want to continue? [y/N] ")
                sys.stderr.flush()
                self._agreed = read_line().lower() in ("y", "yes")
            self._is_declined = not self._agreed
        self._decided.set()

    # In the threads of the sites.

    def _post(self, act: Callable[..., None], *arguments: Any) -> None:
        self._posted.put(partial(act, *arguments))

    def _work(self) -> None:
        try:
            with suppress(IndexError, _Declined):
                while not self._is_declined:
                    site = self._waiting.popleft()
                    self._codes[site] = self._run_at(site)
                    if not self._has_reached:
                        break
        finally:
            self._post(self._end_worker)

    def _run_at(self, site: str) -> int:
        with ExitStack() as own:
            out, err = (
                own.enter_context(SiteStream(self._merger, site, name, self._post))
                for name in ("stdout", "stderr")
            )
            stdin = cache(lambda: own.enter_context(self._open_input()))
            OWN_STREAMS.set({"stdin": stdin, "stdout": lambda: out, "stderr": lambda: err})
            try:
                return self._command(_SiteApp(self, site))
            except Exception:  # such as an odd answer of one site: the others go on
                traceback.print_exc()
                return 1

    def _open_input(self) -> IO[str]:
        """Each site gets all of standard input."""
        if self._stdin.isatty():
            advice = "pipe the input in, or give the flag that skips the question"
            raise Failure(f"with --sites a command cannot read the terminal; {advice}")
        with self._reading:
            if not self._input:
                copy = self._cleanup.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
                shutil.copyfileobj(self._stdin.buffer, copy)
                copy.flush()
                self._input = f"/proc/self/fd/{copy.fileno()}"  # it may be a secret: it has no name
        return open(self._input, encoding="utf-8")

    def check_values(self, values: Mapping[str, Any]) -> None:
        """Raises Failure."""
        if any(values.get(name) not in (None, "", "-", ()) for name in FILE_OPTIONS):
            raise Failure("all sites would write the same file; use --site", 2)
        self._merger.is_json = values.get("format_") == "json"
        follows = values.get("follow") or values.get("watch") or values.get("no_stream") is False
        self._is_endless = bool(follows or (self._place in ENDLESS and not values.get("until")))
        if self._is_endless and len(self._sites) > FOLLOWED_MAX:
            raise Failure(f"at most {FOLLOWED_MAX} sites can be followed at once; select fewer", 2)

    def before_request(self, method: str) -> None:
        if not self._has_reached:
            self._has_reached = True
            most = FOLLOWED_MAX if self._is_endless else at_once(self.hub)
            self._post(self._start_workers, min(most - 1, len(self._waiting)))
            if self._is_endless:  # it has no end at which to say so
                total = len(self._sites) + len(self._silent)
                self._post(name_sites, "silent, and left out", self._silent, total)
        if method not in ("GET", "HEAD"):
            if not self._decided.is_set():
                sys.stdout.flush()  # such as a plan, which is to stand above the question
                self._post(self._decide)
                self._decided.wait()
            if not self._agreed:
                raise _Declined
