"""The hub of a fleet as a source. Its order is in the followed stack's settings, so only fetching
images needs the link (addons/fleet/stacks.py stores it there)."""

from __future__ import annotations

import json
from functools import cached_property

from swarmlet.addons.fleet.project import Project, Unusable
from swarmlet.addons.gitops.source import Access, SourceError, Wanted
from swarmlet.client.sync import ClientError
from swarmlet.model.fleet import IMAGES_MISSING
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.prefetch import images_of
from swarmlet.stack.sidecars import all_containers


class FleetSource:
    def __init__(self, access: Access) -> None:
        self._access = access

    def wanted(self) -> Wanted:
        return Wanted(
            id=self._access.settings["ID"],
            read=self._read,
            fetch_images=self._fetch,
            credentials=self._own_share,
        )

    @cached_property
    def _own_share(self) -> dict[str, str]:
        """Empty if the order has nothing else. A hub of 1.0.0 gave each site the files of all."""
        settings, credentials = self._access.settings, self._access.credentials
        stored = Project.unpack(credentials["Project"]), json.loads(credentials["Variables"])
        share, variables = stored[0].share_of(settings["Site"], stored[1])
        if (share, variables) == stored:
            return {}
        return {"Project": share.pack(), "Variables": json.dumps(variables)}

    def _read(self) -> Stack:
        settings, credentials = self._access.settings, self._access.credentials
        project, digests = Project.unpack(credentials["Project"]), json.loads(settings["Images"])
        try:
            stack = project.translate(settings["Site"], json.loads(credentials["Variables"]))
        except Unusable as exc:
            raise SourceError(str(exc)) from None
        for name, spec in stack.services.items():
            for container in all_containers(spec):
                if container["Image"] not in digests:
                    reason = "this site's variables give it an image that the revision lacks"
                    raise SourceError(f"service {name}: {reason}; run `fleet deploy` again")
                container["Image"] = digests[container["Image"]]
        return stack

    def _fetch(self, stack: Stack) -> None:
        for image in images_of(stack):
            try:  # as a stream, which has no time limit
                query = {"image": image}
                b"".join(self._access.client.stream("POST", "/swarmlet/fleet/fetch", query=query))
            except ClientError as exc:
                raise SourceError(f"{IMAGES_MISSING}: {exc}") from None
