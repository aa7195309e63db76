"""The state machine of every deployment and rollback. The leader's process runs it (addons/gitops).

It checks, fetches the images, makes a backup, applies, waits, judges and records. The leader begins
the rollback of a failed atomic deployment when that is recorded. All steps follow from what the
swarm has now, so one that another leader has begun is simply run again.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from swarmlet.client.sync import Client, ClientError
from swarmlet.docker.multiplexing import read_frames, read_unframed
from swarmlet.docker.tasks import host_names, place_of
from swarmlet.model import LOG_TAIL_LINES
from swarmlet.model.stacks import FAILED_TASKS_MAX, REPLACED, TIMEOUT_SECONDS
from swarmlet.stack.apply import Deployment, Hooks
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.convergence import Line
from swarmlet.stack.plan import Change
from swarmlet.stack.prefetch import prefetch
from swarmlet.stack.revisions import PATH, Recording
from swarmlet.stack.serialization import load_stack
from swarmlet.stack.sidecars import all_containers
from swarmlet.stack.submission import Document, Submission
from swarmlet.stack.survey import look_around, plan_changes
from swarmlet.stack.waiting import NotConverged, Watcher, is_temporary
from swarmlet.util.numerals import SHORT_ID
lazy from swarmlet.stack.backupnow import back_up_now

#: Gets the progress, and returns why the deployment is to stop; "" if it is not.
type Report = Callable[[Document], str]

#: A deployment that was begun so often has failed: it may be what ends the process.
ATTEMPTS_MAX = 3
#: Seconds for the nodes to send the logs of the failed tasks. The rollback waits for that.
LOGS_SECONDS = 5.0


class Stopped(Exception):
    """Its text is the reason."""


class Deployer:
    """With a *number* it continues that revision."""

    def __init__(
        self, client: Client, name: str, report: Report, number: int = 0, attempt: int = 1
    ) -> None:
        self._client, self._name, self._report = client, name, report
        self._recording = Recording(client, name, number)
        self._is_resumed, self._attempt = bool(number), attempt
        self._submission = Submission(stack=Stack(name))
        self._watcher: _Watcher | None = None
        self._warnings: dict[str, None] = {}
        self._backup = ""
        self._has_changed = self._is_resumed
        self.is_applied = False

    def run(self, read: Callable[[], Submission] | None) -> Document:
        """Return the outcome. *read* raises ClientError; without it the revision is a rollback.

        If the leader cannot be reached, the revision is left unfinished for another attempt.
        """
        try:
            if self._attempt > ATTEMPTS_MAX:
                raise DeployError(f"the deployment was interrupted {ATTEMPTS_MAX} times")
            self._submission = read() if read else self._read_rollback()
            self._deploy(self._submission)
            return self._succeed(is_verified=True)
        except Stopped as exc:
            return self._stop(str(exc))
        except ClientError as exc:
            if not is_temporary(exc):
                return self.fail("failed", str(exc))
            if self._recording.number and self._attempt < ATTEMPTS_MAX:
                return self._outcome("interrupted", str(exc))
            return self.fail("interrupted", str(exc))
        finally:
            self._recording.close()

    def run_for_1_0(self, submission: Submission) -> Document:
        """As run(), in the caller's process, where Ctrl-C is what cancels it."""
        self._attempt, self._recording.sends_heartbeats = ATTEMPTS_MAX, True
        try:
            outcome = self.run(lambda: submission)
        except KeyboardInterrupt:
            outcome = self.fail("interrupted", "the deployment was cancelled")
        return outcome | {"Rollback": self._recording.rollback, "FailedTasks": []}

    def _read_rollback(self) -> Submission:
        status = self._client.get(f"{PATH}/{self._name}")
        rows = {row["Number"]: row for row in status["Revisions"]}
        target = rows.get(self._recording.number, {}).get("Restores")
        if target is None:
            raise DeployError(f"stack {self._name} was removed")
        stack = Stack(self._name)
        if target:
            revision = self._client.get(f"{PATH}/{self._name}/revisions/{target}")
            stack = load_stack(revision["Stack"])
            if not revision["ImagesKept"]:
                prefetch(self._client, stack, lambda _: {})
        timeout = status["Follow"]["Timeout"] / 1e9 if status["Follow"] else TIMEOUT_SECONDS
        return Submission(
            stack=stack, prune=True, resolve_image="never", timeout=timeout, returns_to=target
        )

    def _deploy(self, submission: Submission) -> None:
        client, stack = self._client, submission.stack
        if stack.name != self._name:
            raise DeployError(f"the submission is of stack {stack.name}")
        self._warnings = dict.fromkeys(stack.warnings)
        goes_back = submission.returns_to is not None
        changes = plan_changes(stack, look_around(client, brief=True), prune=submission.prune)
        self._watcher = _Watcher(client, submission, self._send, self._set_applied)
        hooks = Hooks(
            note=self._note,
            changed=self._changed,
            before_change=self._send,
            auth_headers=self._auth_headers,
            waiter=self._watcher,
        )
        deployment = Deployment(
            client,
            stack,
            changes,
            hooks,
            resolve_image=submission.resolve_image,
            start_empty=submission.start_empty,
            built=submission.built,
            waits=not submission.detach,
            completed=self._completed_jobs(submission.returns_to) if goes_back else None,
        )
        if not goes_back:
            deployment.prepare(is_resumed=self._is_resumed)
        will_change = deployment.will_change
        if will_change and not self._is_resumed:
            if submission.atomic and submission.generation is None:  # a source has done it
                self._fetch(deployment.with_digests())
            if submission.backup_first and not goes_back:
                self._back_up()
            self._send()
        # A commit that changes nothing is not to blame for a service that is down.
        is_idle = submission.generation is not None and not will_change and self._is_settled()
        self._begin(IfUnfinished=not will_change and submission.generation is None)
        if is_idle:
            return
        deployment.apply()
        if submission.detach:  # its caller sees no progress, which would name the nodes
            self._send(*({"Note": text, "Minor": True} for text in deployment.bindings()))
            if self._recording.number:
                self._watcher.wait_for_all(is_last=True)

    def _is_settled(self) -> bool:
        rows = self._client.get(f"{PATH}/{self._name}")["Revisions"]
        return all(row["State"] == "deployed" for row in rows[-1:])

    def _completed_jobs(self, number: int | None) -> list[str]:
        """A hub that was restored from a backup may have given the number to other files."""
        if not number:
            return []
        revision = self._client.get(f"{PATH}/{self._name}/revisions/{number}")
        then, now = load_stack(revision["Stack"]).services, self._submission.stack.services

        def digests(spec: Document) -> list[str]:
            return [one["Image"].rpartition("@")[2] for one in all_containers(spec)]

        jobs = (name for name in revision.get("CompletedJobs", ()) if name in now)
        return [name for name in jobs if digests(then[name]) == digests(now[name])]

    def _auth_headers(self, image: str) -> dict[str, str]:
        logins = self._submission.logins
        login = logins.get(image) or logins.get(image.partition("@")[0])
        return {"X-Registry-Auth": login} if login else {}

    def _fetch(self, stack: Stack) -> None:
        """A node that cannot fetch an image may get no task of it, so that is only a warning."""
        try:
            prefetch(self._client, stack, self._auth_headers)
        except DeployError as exc:
            self._note(str(exc))

    def _back_up(self) -> None:
        self._send({"Note": "Making a backup first..."})
        try:
            self._backup = back_up_now(self._client, self._send)["ID"]
        except ClientError as exc:
            raise DeployError(
                f"{exc}\nNothing was deployed, since the backup has failed."
            ) from None
        self._send({"Note": f"Backup {self._backup} is complete."})

    def _begin(self, **more: Any) -> None:
        one = self._submission
        body = {"Atomic": one.atomic, "Source": one.source, "ReturnsTo": one.returns_to}
        body |= {"Followed": one.generation is not None, "Generation": one.generation}
        body |= {"Version": "" if self._has_changed else one.version, "Backup": self._backup}
        body |= {"Unset": list(one.stack.unset), "Files": one.stack.source}
        self._recording.begin(body | more | {"Warnings": list(self._warnings)})

    def _note(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings[text] = None
            self._send({"Note": text})

    def _changed(self, change: Change) -> None:
        self._has_changed = True
        self._begin()  # a tag may have moved since the check
        self._send({"Change": {"Verb": change.verb, "Kind": change.kind, "Name": change.name}})

    def _set_applied(self) -> None:
        self.is_applied = True
        self._send()

    def _send(self, *events: Document) -> None:
        """Raises Stopped, and DeployError if the leader has given the revision up."""
        progress = {"Applied": self.is_applied, "Detached": self._submission.detach}
        if reason := self._report(progress | {"Events": list(events)}):
            raise Stopped(reason)
        self._recording.check()

    def _stop(self, reason: str) -> Document:
        """A deployment that the next one replaces gets the verdict of what was seen so far."""
        if reason != REPLACED or not self.is_applied or self._watcher is None:
            return self.fail("interrupted", f"the deployment was {reason}")
        if troubles := self._watcher.troubles():
            return self.fail("failed", "\n".join(troubles))
        return self._succeed(is_verified=False)

    def _succeed(self, *, is_verified: bool) -> Document:
        waits = {name: dict(one) for name, one in self._submission.stack.waits.items()}
        body = {"State": "deployed", "Waits": waits, "Changed": self._has_changed}
        self._recording.finish(body | {"Verified": is_verified, "Warnings": list(self._warnings)})
        return self._outcome("deployed")

    def fail(self, state: str, message: str) -> Document:
        """Record that end, and return the outcome."""
        failed: list[Document] = []
        with suppress(ClientError):
            failed = failed_tasks(self._client, self._watcher.failed if self._watcher else ())
        body = {"State": state, "Message": message, "FailedTasks": failed}
        with suppress(ClientError):  # the leader then finds by itself that this has ended
            self._recording.finish(body | {"Warnings": list(self._warnings)})
        return self._outcome(state, message)

    def _outcome(self, state: str, message: str = "") -> Document:
        return {"State": state, "Message": message, "Changed": self._has_changed}


class _Watcher(Watcher):
    """The Waiter of a deployment. Its lines become events."""

    def __init__(
        self,
        client: Client,
        submission: Submission,
        send: Callable[..., None],
        set_applied: Callable[[], None],
    ) -> None:
        # Advice to look at a service is of no use if a rollback is about to change or remove it.
        advises = not submission.atomic and submission.generation is None
        is_attended = submission.generation is None and submission.returns_to is None
        super().__init__(client, wants_all=is_attended, timeout=submission.timeout, advises=advises)
        self._send, self._set_applied = send, set_applied
        self._stops_at_first = submission.atomic
        self._errors: list[str] = []

    def wait_for_all(self, *, is_last: bool) -> None:
        if is_last:
            self._set_applied()
        for name in self.names:
            try:
                self.wait_for_dependency(name)
            except NotConverged as exc:
                self._errors.append(str(exc))
                self._send({"Failed": name})
                if self._stops_at_first:
                    break
        if self._errors:
            raise NotConverged("\n".join(self._errors))

    def troubles(self) -> list[str]:
        return [*self._errors, *super().troubles()]

    @contextmanager
    def _progress(self, name: str) -> Iterator[Callable[[Iterable[Line]], None]]:
        shown: list[Line] = []

        def show(lines: Iterable[Line]) -> None:
            is_same, shown[:] = shown == (lines := list(lines)), lines
            rows = [
                {"Key": one.key, "Text": one.text, "Error": one.is_error, "News": one.is_news}
                for one in lines
            ]
            self._send(*[{"Service": name, "Lines": rows}] * (not is_same))

        yield show


def failed_tasks(client: Client, services: Iterable[str]) -> list[Document]:
    """The last failure of each replica of the services with those IDs. Raises ClientError."""
    if not (ids := list(services)[:FAILED_TASKS_MAX]):
        return []
    names = {row["ID"]: row["Spec"]["Name"] for row in client.get("/services", filters={"id": ids})}
    tasks = client.get("/tasks", filters={"service": list(names)}) if names else []
    latest = {
        (place_of(task).zfill(9), task["ServiceID"]): task
        for task in sorted(tasks, key=lambda task: str(task["Status"]["Timestamp"]))
        if task["Status"]["State"] in ("failed", "rejected")
    }
    chosen = [latest[key] for key in sorted(latest)[:FAILED_TASKS_MAX]]
    hosts, logs = host_names(client.get("/nodes")), dict[str, list[str]]()
    reader = threading.Thread(target=_read_logs, args=(client, chosen, logs), daemon=True)
    reader.start()
    reader.join(LOGS_SECONDS)
    return [
        {
            "Name": f"{names[task['ServiceID']]}.{place_of(task)[:SHORT_ID]}",
            "Node": hosts.get(task.get("NodeID", ""), ""),
            "ExitCode": task["Status"].get("ContainerStatus", {}).get("ExitCode"),
            "Error": task["Status"].get("Err", ""),
            "Log": logs.get(task["ID"]) or task["Status"].get("LogTail", []),
        }
        for task in chosen
    ]


def _read_logs(client: Client, tasks: Iterable[Document], logs: dict[str, list[str]]) -> None:
    query = {"stdout": True, "stderr": True, "tail": LOG_TAIL_LINES}
    for task in tasks:
        read = read_unframed if task["Spec"]["ContainerSpec"].get("TTY") else read_frames
        with suppress(ClientError):
            pieces = client.stream("GET", f"/tasks/{task['ID']}/logs", query=query)
            text = b"".join(data for frames in read(pieces) for _, data in frames)
            logs[task["ID"]] = text.decode(errors="replace").splitlines()[-LOG_TAIL_LINES:]
