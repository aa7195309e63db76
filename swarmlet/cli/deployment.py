"""Runs a deployment (stack/apply.py) for `stack deploy` and `apply`, and prints its progress."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterable, Mapping
from typing import Any

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.common import for_each
from swarmlet.cli.declare import Choice, Option, Parsed, add_options
from swarmlet.cli.watch import ShownWatcher
from swarmlet.client.sync import ClientError
from swarmlet.model.stacks import TIMEOUT_SECONDS
from swarmlet.stack.apply import IN_PART, Deployment, Hooks
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.plan import CREATE, REMOVE, UPDATE, Change
from swarmlet.stack.revisions import Intent, Recording
from swarmlet.util.numerals import parse_duration
lazy from swarmlet.cli.build import build, trial_build
lazy from swarmlet.cli.login import auth_header
lazy from swarmlet.cli.stack_history import await_rollback

DONE = {CREATE: "Created", UPDATE: "Updated", REMOVE: "Removed"}

IMAGE_OPTIONS = (
    Option(
        "--resolve-image",
        type=Choice("always", "changed", "never"),
        default="always",
        help="When to ask the registry for newer images: always, for changed services, or never.",
    ),
    Option(
        "--with-registry-auth",
        is_flag=True,
        help="Let the nodes use your `swarmlet login` to pull the images.",
    ),
)
deploy_options = add_options(
    *IMAGE_OPTIONS,
    Option(
        "--start-empty",
        metavar="VOLUME",
        multiple=True,
        help="Let services start with an empty volume in place of this one, which is kept.",
    ),
    Option("--atomic", is_flag=True, help="Roll the whole stack back if the deployment fails."),
    Option(
        "--timeout",
        type=Parsed(parse_duration, "duration"),
        help="Fail if the services have not converged by then (default: 10m with --atomic).",
    ),
    Option("-d", "--detach", is_flag=True, help="Do not wait until all tasks run."),
    Option("-q", "--quiet", is_flag=True, help="Show no progress."),
)


class ShownDeployment:
    """*options* are the values of the command's flags."""

    def __init__(
        self, app: App, stack: Stack, changes: Iterable[Change], options: Mapping[str, Any]
    ) -> None:
        self._app = app
        self._name = stack.name
        self._quiet: bool = options["quiet"]
        self._detach: bool = options["detach"]
        self._atomic: bool = options.get("atomic", False)
        if self._detach and (self._atomic or options.get("timeout")):
            raise Misuse("--atomic and --timeout wait for the services, so leave out --detach")
        timeout = (options.get("timeout") or 0) / 1e9 or TIMEOUT_SECONDS * self._atomic
        intent = Intent(atomic=self._atomic, source=options.get("source", ""))
        self._recording = Recording(app.client, stack.name, intent)
        hooks = Hooks(
            note=progress,
            changed=self._show_change,
            build=None if options["no_build"] else self._build,
            auth_headers=lambda image: auth_header(image) if options["with_registry_auth"] else {},
            waiter=None
            if self._detach
            else StackWatcher(app.client, quiet=self._quiet, wants_all=True, timeout=timeout),
        )
        self._deployment = Deployment(
            app.client,
            stack,
            changes,
            hooks,
            resolve_image=options["resolve_image"],
            start_empty=options.get("start_empty", ()),
        )

    def show_plan(self) -> bool:
        """Show what would change, and return whether there is anything. Raises Failure."""
        plan = self._deployment.plan()
        for change in plan.changes:
            emit(str(change))
            for line in change.lines:
                emit(f"    {line}")
        if not plan.changes:
            emit("Nothing would change.")
        for note in plan.notes:
            progress(note)
        if plan.faults:
            raise Failure("\n".join(plan.faults))
        return bool(plan.changes)

    def prepare(self) -> None:
        self._deployment.prepare()

    def run(self, *, is_last: bool = True) -> None:
        recording = self._recording
        try:
            # Ctrl-c must not make an atomic deployment succeed unverified.
            has_changed = self._deployment.run(
                is_last=is_last and not self._atomic, recording=recording
            )
        except (ClientError, Failure, KeyboardInterrupt) as exc:
            if not recording.rollback:
                raise
            progress(f"swarmlet: {str(exc) or 'the deployment was interrupted'}")
            raise Failure(await_rollback(self._app, self._name, recording.rollback)) from None
        if self._quiet:
            return
        if self._detach:  # the progress of a watched service names its nodes already
            for note in self._deployment.bindings():
                progress(note)
        if not has_changed:
            emit(f"Nothing has changed: stack {self._name} is what the file says.")

    def _show_change(self, change: Change) -> None:
        if not self._quiet:
            emit(f"{DONE[change.verb]} {change.kind} {change.name}")
            sys.stdout.flush()

    def _build(self, document: dict[str, Any], is_trial: bool) -> str:
        """A trial tags nothing, and returns the digest that the image would have."""
        quiet = self._quiet
        given = {one.name: one.default for one in build.options} | document
        given |= {"quiet": quiet, "look": "quiet" if quiet else "auto"}
        with tempfile.NamedTemporaryFile("w", prefix="Dockerfile.", encoding="utf-8") as file:
            if text := given.pop("inline"):
                file.write(text)
                file.flush()
                given["dockerfile"] = file.name
            if is_trial:
                return trial_build(self._app, **given)
            build.act(self._app, **given)
        return ""


class StackWatcher(ShownWatcher):
    """The Waiter of a deployment: it shows each service under its name."""

    def wait_for_dependency(self, name: str) -> None:
        try:
            self._show(name)
        except KeyboardInterrupt:
            progress(IN_PART)
            raise

    def wait_for_all(self, *, is_last: bool) -> None:
        """If nothing is left to do, ctrl-c only ends the watching; failures until then count."""
        is_ended = False

        def watch(name: str) -> None:
            nonlocal is_ended
            try:
                if not is_ended:
                    self._show(name)
            except KeyboardInterrupt:
                if not is_last:
                    progress(IN_PART)
                    raise
                is_ended = True

        for_each(self.names, watch)

    def _show(self, name: str) -> None:
        if self.forget_if_settled(name):
            return
        if not self._quiet:
            print(f"Service {name}:", flush=True)
        self.wait(name)
