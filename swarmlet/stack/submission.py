"""What a caller submits to the leader to have a stack deployed, and its JSON. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import field, fields
from typing import Any

from swarmlet.fields.reader import Fields
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.stack.sidecars import all_containers
from swarmlet.util.records import dataclass

type Document = dict[str, Any]


@dataclass(frozen=True, kw_only=True)
class Submission:
    #: As survey() returns it: with the names that its objects have in this swarm.
    stack: Stack
    prune: bool = False
    #: When registries are asked for newer images: always, changed or never.
    resolve_image: str = "always"
    #: The volumes without whose files its services may start.
    start_empty: Sequence[str] = ()
    #: The digest of each image with a `build:` section; "" if the caller has not built it.
    built: Mapping[str, str] = frozendict()
    #: The value of X-Registry-Auth for each image that needs one.
    logins: Mapping[str, str] = field(default=frozendict(), repr=False)
    #: If it fails or is cancelled, the stack is rolled back.
    atomic: bool = False
    #: Nothing waits for `depends_on`, and the caller does not wait for the verdict.
    detach: bool = False
    #: Seconds for the services to converge; 0 sets no limit.
    timeout: float = 0.0
    backup_first: bool = False
    #: The stack's version that a confirmed plan was made for.
    version: str = ""
    #: The ID of the commit, or of whatever else is deployed.
    source: str = ""
    #: Of a followed stack: the generation of the settings that *source* was read with.
    generation: int | None = None
    #: If it goes back: the revision that it returns to, or 0 if that is no longer kept.
    returns_to: int | None = None


def logins_for(stack: Stack, auth_headers: Callable[[str], Mapping[str, str]]) -> dict[str, str]:
    images = {one["Image"] for spec in stack.services.values() for one in all_containers(spec)}
    return {image: text for image in sorted(images) for text in auth_headers(image).values()}


def dump_submission(submission: Submission) -> Document:
    values = {one.name: getattr(submission, one.name) for one in fields(submission)}
    values |= {"stack": dump_stack(submission.stack)}
    values |= {"built": dict(submission.built), "logins": dict(submission.logins)}
    return {name.title().replace("_", ""): value for name, value in values.items()}


def load_submission(document: Any) -> Submission:
    """Raises SpecError."""
    given = Fields(document)

    return Submission(
        stack=load_stack(given.take("Stack")),
        prune=given.flag("Prune"),
        resolve_image=given.text("ResolveImage") or "always",
        start_empty=given.texts("StartEmpty"),
        built=given.text_map("Built"),
        logins=given.text_map("Logins"),
        atomic=given.flag("Atomic"),
        detach=given.flag("Detach"),
        timeout=given.number("Timeout"),
        backup_first=given.flag("BackupFirst"),
        version=given.text("Version"),
        source=given.text("Source"),
        generation=given.field("Generation").integer_or_none(least=0),
        returns_to=given.field("ReturnsTo").integer_or_none(least=0),
    )
