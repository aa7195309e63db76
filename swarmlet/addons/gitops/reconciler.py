"""Brings one stack to the revision that its source wants, a round at a time."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from swarmlet.addons.gitops.decisions import (
    Abort,
    CorrectDrift,
    Deploy,
    Prefetch,
    Restore,
    Wait,
    decide,
    decide_locally,
)
from swarmlet.addons.gitops.source import Source, SourceError, Wanted
from swarmlet.client.sync import Client, ClientError
from swarmlet.model.fleet import SOURCE
from swarmlet.model.stacks import FROM_FILE, FROM_SERVICES, TIMEOUT_SECONDS, short_id
from swarmlet.stack.apply import Deployment, Hooks
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.grants import look_at_swarm
from swarmlet.stack.plan import KEEP, Change
from swarmlet.stack.prefetch import images_of, prefetch, with_digests
from swarmlet.stack.revisions import PATH, Intent, Recording
from swarmlet.stack.serialization import load_stack
from swarmlet.stack.survey import look_around, plan_changes, survey
from swarmlet.stack.waiting import Watcher, is_temporary

#: The longest pause while the stack waits for its window or for another deployment.
WAITING_SECONDS = 30.0


class Reconciler:
    """*source* was constructed from the settings of that *generation*; None if there are none."""

    def __init__(
        self,
        client: Client,
        name: str,
        source: Source | None = None,
        generation: int = 0,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._client = client
        self._name = name
        self._path = f"{PATH}/{name}"
        self._source = source
        self._generation = generation
        self._clock = clock
        #: By the wanted ID alone: its stack with digests, once the nodes have those images.
        self._fetched: dict[str, Stack] = {}

    def reconcile(self) -> float:
        """Do one round, and return the seconds until the next. Raises ClientError."""
        status = self._client.get(self._path)
        wanted, error = None, ""
        if self._source is not None and status["Follow"] and decide_locally(status) is None:
            try:
                wanted = self._source.wanted()
            except ClientError as exc:
                error = str(exc)
            self._complete_settings(status["Follow"], wanted)
            status = self._client.get(self._path)
        follow, id_ = status["Follow"] or {}, wanted.id if wanted else ""
        every = follow.get("Every", 0) / 1e9 or WAITING_SECONDS
        match action := decide(status, id_, self._clock()):
            case Wait(reason):
                self._report(id_, reason, error)
                return min(every, WAITING_SECONDS) if reason else every
            case Prefetch() | Deploy():
                assert wanted is not None
                return self._follow(wanted, action, status, every)
            case Restore():  # restore() does that
                return WAITING_SECONDS
            case Abort(number, state, message):
                self._finish(number, state, message)
            case CorrectDrift(target):
                self._client.post(f"{self._path}/rollback", to=target)
        return 0.0

    def restore(self) -> float:
        """Carry out the stack's rollback, if it has one. Returns and raises as reconcile().

        It has a thread of its own, so that a rollback does not wait for a slow download.
        """
        status = self._client.get(self._path)
        if isinstance(action := decide_locally(status), Restore):
            self._restore(action.number, action.target, _timeout_of(status))
        return WAITING_SECONDS

    def _complete_settings(self, follow: Any, wanted: Wanted | None) -> None:
        """Store the first grants, or the credentials that the source has reduced.

        Only the first round after `stack follow` grants what the file names. If that cannot read
        it, a later commit would choose its own grants.
        """
        body: dict[str, Any] = {}
        if follow["GrantsFrom"] == FROM_SERVICES:
            body["Grants"] = sorted(look_at_swarm(self._client, self._name).in_use())
        elif follow["GrantsFrom"] == FROM_FILE:
            body["Grants"] = sorted(self._first_grants(follow, wanted))
        if wanted and wanted.credentials:
            body["Credentials"] = dict(wanted.credentials)
        if body:
            self._client.post(f"{self._path}/follow/amend", body | {"Generation": self._generation})

    def _first_grants(self, follow: Any, wanted: Wanted | None) -> set[str]:
        """Without a file that can be used, the stack keeps the objects that it uses now."""
        try:
            if wanted is not None:
                swarm = look_at_swarm(self._client, self._name, stack := wanted.read())
                grants = swarm.needed(stack)
                grants |= {
                    f"{kind}={one}" for kind, names in stack.external.items() for one in names
                }
                grants |= {
                    f"volume={one}" for names in stack.external_volumes.values() for one in names
                }
                if not swarm.faults(stack, grants, allows_host=_allows_host(follow)):
                    with suppress(DeployError):  # it may take over the volumes of Compose
                        grants |= swarm.needed(self._survey(stack)[0])
                    return grants
        except SourceError, DeployError:
            pass
        swarm = look_at_swarm(self._client, self._name)
        return swarm.needed(swarm.running())

    def _check_grants(self, stack: Stack, follow: Any) -> None:
        """Raises SourceError. An order of the hub needs none: the hub's admins are root here."""
        if follow["Source"] != SOURCE:
            swarm = look_at_swarm(self._client, self._name, stack)
            if faults := swarm.faults(stack, follow["Grants"], allows_host=_allows_host(follow)):
                raise SourceError("\n".join(faults))

    def _survey(self, stack: Stack) -> tuple[Stack, list[Change]]:
        return survey(self._client, stack, prune=True, note=lambda _: None, asks_nodes=True)

    def _follow(
        self, wanted: Wanted, action: Prefetch | Deploy, status: Any, every: float
    ) -> float:
        """Return the seconds until the next round."""
        short = short_id(wanted.id)
        try:
            if wanted.id not in self._fetched:
                # An error stays while the next attempt is made, or its alert would come and go.
                error = status["Follow"]["Error"] if status["Follow"]["Wanted"] == wanted.id else ""
                self._report(wanted.id, f"the images of {short} are being fetched", error)
                self._fetched = {wanted.id: self._fetch(wanted, status["Follow"])}
                # That may have taken beyond the window, and the source may want another by now.
                return 0.0
            stack = self._fetched[wanted.id]
            if isinstance(action, Prefetch):
                self._report(wanted.id, action.reason, images=images_of(stack))
                return min(every, WAITING_SECONDS)
            self._fetched = {}
            self._deploy(wanted, stack, status, is_resumed=action.is_resumed)
        except ClientError as exc:
            if is_temporary(exc):
                raise
            self._report(wanted.id, error=f"{short} cannot be deployed: {exc}")
            if isinstance(action, Deploy) and action.is_resumed:
                self._finish(status["Revisions"][-1]["Number"], "interrupted", str(exc))
            return every
        return 0.0

    def _fetch(self, wanted: Wanted, follow: Any) -> Stack:
        stack = wanted.read()
        if stack.name != self._name:
            raise SourceError(f"it is of stack {stack.name}")
        self._check_grants(stack, follow)
        wanted.fetch_images(stack)
        stack = with_digests(self._client, stack, wanted.auth_headers)
        prefetch(self._client, stack, wanted.auth_headers)
        return stack

    def _deploy(self, wanted: Wanted, read: Stack, status: Any, *, is_resumed: bool) -> None:
        """Raises ClientError if nothing was changed. A later failure is in its revision."""
        client = self._client
        stack, changes = self._survey(read)
        self._check_grants(stack, status["Follow"])  # with the names that it has here, and now
        intent = Intent(atomic=True, source=wanted.id, generation=self._generation)
        recording = Recording(client, self._name, intent)
        # A commit that changes nothing is not to blame for a service that is down.
        is_watched = is_resumed or any(change.verb != KEEP for change in changes)
        waiter = Watcher(client, timeout=_timeout_of(status)) if is_watched else None
        hooks = Hooks(auth_headers=wanted.auth_headers, waiter=waiter)
        deployment = Deployment(client, stack, changes, hooks, resolve_image="never")
        deployment.prepare()
        self._report(wanted.id, f"{short_id(wanted.id)} is being deployed")
        recording.begin()
        with suppress(ClientError):
            deployment.run(recording=recording)

    def _restore(self, number: int, target: int, timeout: float) -> None:
        client, recording = self._client, Recording(self._client, self._name, number=number)
        try:
            stack = Stack(self._name)
            if target:
                revision = client.get(f"{self._path}/revisions/{target}")
                stack = load_stack(revision["Stack"])
                if not revision["ImagesKept"]:
                    prefetch(client, stack, lambda _: {})
            # Not survey(): the secrets and configs are there under their ids, though maybe hidden.
            changes = plan_changes(stack, look_around(client, brief=True), prune=True)
            hooks = Hooks(waiter=Watcher(client, timeout=timeout))
            Deployment(client, stack, changes, hooks, resolve_image="never").run(
                recording=recording
            )
        except ClientError as exc:
            if is_temporary(exc):
                raise
            recording.fail(exc)
        finally:
            recording.close()

    def _finish(self, number: int, state: str, message: str) -> None:
        body = {"State": state, "Message": message}
        self._client.post(f"{self._path}/revisions/{number}/finish", body)

    def _report(
        self, wanted: str, waiting: str = "", error: str = "", images: list[str] | None = None
    ) -> None:
        if self._source is not None:
            body = {"Wanted": wanted, "Waiting": waiting, "Error": error, "Images": images}
            self._client.post(
                f"{self._path}/follow/report", body | {"Generation": self._generation}
            )

    def report_error(self, error: str) -> None:
        with suppress(ClientError):
            self._report("", error=error)


def _allows_host(follow: Any) -> bool:
    return bool(follow["Settings"].get("AllowHostAccess"))


def _timeout_of(status: Any) -> float:
    return float(status["Follow"]["Timeout"] / 1e9) if status["Follow"] else TIMEOUT_SECONDS
