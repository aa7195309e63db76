"""What every caller does to deploy a stack: it submits the stack to the leader, and follows that.

The calls block. api/cluster/deployments.py has the routes, and deployer.py does the work.
"""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Callable
from dataclasses import replace

from swarmlet.client.sync import Client, Refused
from swarmlet.stack.apply import Plan
from swarmlet.stack.checks import is_unknown_call
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.revisions import PATH
from swarmlet.stack.serialization import dump_stack
from swarmlet.stack.submission import Document, Submission, dump_submission
from swarmlet.stack.waiting import Retries
lazy from swarmlet.stack.deployer import Deployer

type Show = Callable[[Document], None]

#: How often a deployment is submitted if leaders are lost before its first change.
SUBMISSIONS_MAX = 3


def stack_version(client: Client, name: str) -> str:
    """A text that differs once the stack has changed. Ask for it before the plan is made."""
    try:
        return str(client.get(f"{PATH}/{name}/version")["Version"])
    except Refused as exc:
        if not is_unknown_call(exc):
            raise
        return ""


def plan_id(version: str, read: Stack, plan: Plan) -> str:
    """The identity of the plan for the stack *read* from the files, before its survey.

    A new version of a secret or config gets another name in each survey, so their names are left
    out. So is the content of secrets, which the ID must not help to guess.
    """
    named = ("service", "network")
    changes = [(one.verb, one.kind, one.name * (one.kind in named)) for one in plan.changes]
    wanted = dump_stack(replace(read, secrets={name: {} for name in read.secrets}))
    text = json.dumps([version, wanted, changes, plan.images], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


class Submitted:
    """One deployment, as its caller sees it. The methods raise ClientError."""

    def __init__(self, client: Client, submission: Submission) -> None:
        self._client, self._submission = client, submission
        self.id = secrets.token_hex(16)
        self._path = f"{PATH}/{submission.stack.name}/deployments/{self.id}"
        self._retries = Retries(client)
        self._submissions = 0
        #: The leader's latest answer.
        self.progress: Document = {"Cursor": "", "Applied": False, "Revision": 0}

    def submit(self) -> bool:
        """Return False if the leader runs 1.0.0, which leaves deployments to its clients."""
        self._submissions += 1
        document = dump_submission(self._submission)
        try:
            while not self._retries.ask(lambda: self._client.call("PUT", self._path, document)):
                self._retries.pause()
        except Refused as exc:
            if is_unknown_call(exc):
                return False
            raise
        return True

    def run(self, show: Show) -> Document:
        """Submit it, and do as follow() does."""
        return self.follow(show) if self.submit() else self.run_here(show)

    def run_here(self, show: Show) -> Document:
        """Do the leader's work in this process, for a leader that runs 1.0.0."""

        def report(progress: Document) -> str:
            for event in progress["Events"]:
                show(event)
            return ""

        deployer = Deployer(self._client, self._submission.stack.name, report)
        self.progress |= deployer.run_for_1_0(self._submission)
        return self.progress

    def follow(self, show: Show, *, cancels: bool = False) -> Document:
        """Pass each event to *show*, and return the progress when there is no more to wait for."""
        while True:
            if (found := self._retries.ask(lambda: self._ask(cancels=cancels))) is None:
                self._retries.pause()
                continue
            self.progress = found
            for event in found["Events"]:
                show(event)
            if found["Ended"] or (self._submission.detach and found["Applied"] and not cancels):
                return found

    def _ask(self, *, cancels: bool) -> Document | None:
        try:
            if cancels:  # each time, since the next leader does not know of it
                self._client.post(f"{self._path}/cancel")
            found: Document = self._client.get(self._path, since=self.progress["Cursor"])
        except Refused as exc:
            is_lost = exc.status == 404 and not self.progress["Revision"] and not cancels
            if not is_lost or self._submissions >= SUBMISSIONS_MAX or not self.submit():
                raise
            return None
        return found
