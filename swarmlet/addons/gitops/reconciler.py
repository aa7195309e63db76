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
    Wait,
    decide,
    decide_locally,
    may_be_unset,
    returns_to,
)
from swarmlet.addons.gitops.source import Source, SourceError, Wanted
from swarmlet.client.sync import Client, ClientError
from swarmlet.model.fleet import SOURCE
from swarmlet.model.stacks import FROM_FILE, FROM_SERVICES, short_id
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.grants import look_at_swarm
from swarmlet.stack.plan import Change
from swarmlet.stack.prefetch import images_of, prefetch, with_digests
from swarmlet.stack.revisions import PATH
from swarmlet.stack.submission import Submission, logins_for
from swarmlet.stack.submitting import Submitted
from swarmlet.stack.survey import survey
from swarmlet.stack.unattended import unset_faults
from swarmlet.stack.waiting import is_temporary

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
            case Abort(number, state, message):
                self._finish(number, state, message)
            case CorrectDrift(target):
                self._client.post(f"{self._path}/rollback", to=target)
        return 0.0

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
                self._fetched = {wanted.id: self._fetch(wanted, status)}
                # That may have taken beyond the window, and the source may want another by now.
                return 0.0
            stack = self._fetched[wanted.id]
            if isinstance(action, Prefetch):
                self._report(wanted.id, action.reason, images=images_of(stack))
                return min(every, WAITING_SECONDS)
            self._fetched = {}
            self._deploy(wanted, stack, status)
        except ClientError as exc:
            if is_temporary(exc):
                raise
            self._report(wanted.id, error=f"{exc} ({short} cannot be deployed)")
            if isinstance(action, Deploy) and action.is_resumed:
                self._finish(status["Revisions"][-1]["Number"], "interrupted", str(exc))
            return every
        return 0.0

    def _fetch(self, wanted: Wanted, status: Any) -> Stack:
        stack = wanted.read()
        if stack.name != self._name:
            raise SourceError(f"it is of stack {stack.name}")
        if faults := unset_faults(stack, may_be_unset(status, wanted.id)):
            raise SourceError("\n".join(faults))
        self._check_grants(stack, status["Follow"])
        wanted.fetch_images(stack)
        stack = with_digests(self._client, stack, wanted.auth_headers)
        prefetch(self._client, stack, wanted.auth_headers)
        return stack

    def _deploy(self, wanted: Wanted, read: Stack, status: Any) -> None:
        """Raises ClientError if nothing was changed. A later failure is in its revision."""
        follow, (stack, _) = status["Follow"], self._survey(read)
        self._check_grants(stack, follow)  # with the names that it has here, and now
        is_earlier = follow["Source"] == SOURCE and follow["Settings"].get("Earlier")
        back = returns_to(status["Revisions"], wanted.id) if is_earlier else None
        submission = Submission(
            stack=stack,
            prune=True,
            resolve_image="never",
            logins=logins_for(stack, wanted.auth_headers),
            atomic=back is None,  # or a failure would bring the withdrawn revision again
            timeout=follow["Timeout"] / 1e9,
            backup_first=follow["BackupFirst"],
            source=wanted.id,
            generation=self._generation,
            returns_to=back,
        )
        error = follow["Error"] if follow["Wanted"] == wanted.id else ""
        self._report(wanted.id, f"{short_id(wanted.id)} is being deployed", error)
        outcome = Submitted(self._client, submission).run(lambda _: None)
        if outcome["State"] != "deployed" and not outcome["Revision"]:
            raise DeployError(outcome["Message"])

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
