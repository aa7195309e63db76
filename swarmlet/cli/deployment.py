"""Submits the deployment of `stack deploy` or `apply`, and prints its progress."""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Any

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.declare import Choice, Option, Parsed, add_options
from swarmlet.cli.watch import Screen
from swarmlet.model.stacks import CHANGED_SINCE_PLAN, TIMEOUT_SECONDS, failed_task_lines
from swarmlet.stack.apply import IN_PART, Deployment, Hooks, Plan, built_images
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.convergence import Line
from swarmlet.stack.plan import CREATE, REMOVE, UPDATE, Change
from swarmlet.stack.plantext import plan_lines, write_changes
from swarmlet.stack.submission import Document, Submission, logins_for
from swarmlet.stack.submitting import Submitted, plan_id
from swarmlet.stack.volumes import new_volumes
from swarmlet.util.numerals import parse_duration
from swarmlet.util.texts import printable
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
PLAN_FORMAT = Option("--format", type=Choice("text", "json"), help="How to print the plan.")
BACKUP_FIRST = Option(
    "--backup-first", is_flag=True, help="Make a scheduled backup before the first change."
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
    BACKUP_FIRST,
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
        self._app, self._stack, self._changes = app, stack, list(changes)
        self._quiet: bool = options["quiet"]
        self._builds = {} if options["no_build"] else stack.builds
        atomic = options.get("atomic", False)
        if options["detach"] and (atomic or options.get("timeout")):
            raise Misuse("--atomic and --timeout wait for the services, so leave out --detach")
        self._auth_headers = auth_header if options["with_registry_auth"] else lambda _: {}
        self._submission = Submission(
            stack=stack,
            prune=options["prune"],
            resolve_image=options["resolve_image"],
            start_empty=options.get("start_empty", ()),
            built=dict.fromkeys(built_images(stack), ""),
            atomic=atomic,
            detach=options["detach"],
            timeout=(options.get("timeout") or 0) / 1e9 or TIMEOUT_SECONDS * atomic,
            backup_first=options.get("backup_first", False),
            source=options.get("source", ""),
        )

    def _checker(self) -> Deployment:
        trial = (lambda document: self._build(document, True)) if self._builds else None
        return Deployment(
            self._app.client,
            self._stack,
            self._changes,
            Hooks(note=progress, trial_build=trial, auth_headers=self._auth_headers),
            resolve_image=self._submission.resolve_image,
            start_empty=self._submission.start_empty,
        )

    def show_plan(self, format_: str = "", id_of: Callable[[Plan], str] | None = None) -> Plan:
        """Show what would change, and the ID that confirms it. Raises Failure."""
        plan, stack = self._checker().plan(), self._stack
        rows = write_changes(stack, plan.changes, new_volumes(self._app.client, stack))
        id_ = id_of(plan) if id_of and rows and not plan.faults else ""
        if format_ == "json":
            said = {"Warnings": [*stack.warnings, *plan.notes], "Faults": plan.faults}
            emit(json.dumps({"Name": stack.name, "ID": id_, "Changes": rows, **said}))
        else:
            emit("\n".join(plan_lines(rows)) or "Nothing would change.")
        sys.stdout.flush()  # in a log, the plan comes before the remarks on it
        for note in plan.notes:
            progress(note)
        if plan.faults:
            raise Failure("\n".join(plan.faults))
        if id_:
            progress(f"To deploy exactly this, add --confirm {id_}")
        return plan

    def confirm(self, id_: str, version: str, read: Stack) -> None:
        """Raise Failure unless the plan is still that one. The leader checks *version* again."""
        if plan_id(version, read, self._checker().plan()) != id_:
            text = f"stack {read.name}, a file or an image {CHANGED_SINCE_PLAN}"
            raise Failure(f"{text}; see the new one with --plan")
        self._submission = replace(self._submission, version=version)

    def prepare(self) -> None:
        """Check it now, for a command that changes something else first. Raises DeployError."""
        self._checker().prepare()

    def run(self, *, is_last: bool = True) -> None:
        """*is_last*: the command deploys no other stack after this one."""
        for document in self._builds.values():
            self._build(document, False)
        built = {image: self._digest_of(image) for image in self._submission.built}
        logins = logins_for(self._stack, self._auth_headers)
        submission = replace(self._submission, built=built, logins=logins)
        submitted, name = Submitted(self._app.client, submission), self._stack.name
        try:
            with closing(_Progress(quiet=self._quiet, detach=submission.detach)) as shown:
                found = submitted.run(shown.show)
        except KeyboardInterrupt:
            if submitted.progress["Applied"] and is_last and not submission.atomic:
                print("Operation continuing in background.")
                print(f"Use `swarmlet stack history {name}` to see its outcome.")
                if shown.has_failure:
                    raise
                return
            found = submitted.follow(lambda _: None, cancels=True)
            if not found["Rollback"] and found["State"] != "deployed":
                progress(IN_PART if found["Changed"] else "Nothing was deployed.")
                raise
            if not is_last and not found["Rollback"]:
                raise
        if found["State"] in ("failed", "interrupted"):
            self._fail(found)
        if not found["Changed"] and not self._quiet:
            emit(f"Nothing has changed: stack {name} is what the file says.")

    def _fail(self, found: Document) -> None:
        message = found["Message"] or f"the deployment was interrupted. {IN_PART}"
        if not found["Rollback"]:
            raise Failure(message)
        progress(f"swarmlet: {message}")
        for line in failed_task_lines(found["FailedTasks"]):
            progress(printable(line))
        raise Failure(await_rollback(self._app, self._stack.name, found["Rollback"]))

    def _digest_of(self, image: str) -> str:
        """Of an image that was just built; "" if the service cannot name it by that."""
        if not self._builds:  # another node may have built a newer one
            return ""
        found = self._app.client.get(f"/images/{image}/json")
        # With a digest the daemon shortens docker.io/me/app, which then differs from the file.
        return str(found["Descriptor"]["digest"]) if image in found["RepoTags"] else ""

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


class _Progress:
    """Shows the events of a deployment: each service under its name."""

    def __init__(self, *, quiet: bool, detach: bool) -> None:
        self._screens = ExitStack()
        self._quiet, self._detach = quiet, detach
        self._service = ""
        self._screen = Screen(quiet=True)
        self.has_failure = False

    def close(self) -> None:
        self._screens.close()

    def show(self, event: Document) -> None:
        if event.get("Service") != self._service:
            self.close()
            self._service = ""
        if "Note" in event and not (self._quiet and event.get("Minor")):
            progress(event["Note"])
        self.has_failure |= "Failed" in event
        if self._quiet:
            return
        if change := event.get("Change"):
            emit(f"{DONE[change['Verb']]} {change['Kind']} {change['Name']}")
            sys.stdout.flush()
        # The leader judges a detached deployment too, and its last answer can show that already.
        if "Lines" in event and not self._detach:
            if not self._service:
                self._service = event["Service"]
                print(f"Service {self._service}:", flush=True)
                self._screen = self._screens.enter_context(Screen())
            keys = "Key", "Text", "Error", "News"
            self._screen.show(Line(*(line[key] for key in keys)) for line in event["Lines"])
