"""Which stages a Dockerfile has, and which of them the target needs.

Pure. A stage is named by its name or its number; what is neither is an image.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from swarmlet.build.errors import BuildError, DockerfileError
from swarmlet.build.instructions import From, origins_of, read_from
from swarmlet.build.parser import Dockerfile, Instruction
from swarmlet.images.changes import take_flags
from swarmlet.images.errors import BadChange
from swarmlet.images.manifest import Platform, plain_platform, read_platform
from swarmlet.images.shellwords import Words
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

SCRATCH = "scratch"
STAGES_MAX = 500
#: Build arguments that every RUN is given when they are given, without an ARG; they change no key
#: of the cache and stand in no history.
PROXIES = frozenset(
    name
    for upper in ("HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY")
    for name in (upper, upper.lower())
)
EPOCH = "SOURCE_DATE_EPOCH"
#: The last second of the year 9999: an image cannot state a later time.
EPOCH_MAX = 253_402_300_799
#: Leaves the directory .git in a context that is a repository.
KEEP_GIT = "BUILDKIT_CONTEXT_KEEP_GIT_DIR"
HOSTNAME = "BUILDKIT_SANDBOX_HOSTNAME"


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage:
    """*image* is what it begins with: "" if that is the stage *base*."""

    number: int
    name: str
    platform: Platform
    image: str
    base: int | None
    instructions: tuple[Instruction, ...]
    needs: frozenset[int]
    source: From

    @property
    def title(self) -> str:
        return self.name or f"stage-{self.number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    stages: tuple[Stage, ...]
    target: Stage
    needed: tuple[Stage, ...]  # the target last, each behind those that it needs
    platform: Platform  # that the image is for
    arguments: Mapping[str, str]  # given by the user
    outer: Mapping[str, str]  # ARGs before the first FROM, and those of the platform
    escape: str
    warnings: tuple[str, ...] = ()
    is_classic: bool = False  # an ARG does not hide an ENV before it
    epoch: int | None = None  # SOURCE_DATE_EPOCH, in seconds

    def find(self, name: str, before: int) -> Stage | None:
        """Return the stage that *name* means in the stage *before*; None if it is an image."""
        return _find(self.stages[:before], name)

    def check_origins(self, stage: Stage, instruction: Instruction) -> None:
        """Raise DockerfileError if *instruction* takes files from a stage that follows *stage*."""
        for origin in origins_of(instruction):
            found = self.find(origin, stage.number) or _find(self.stages, origin)
            if found is None or found.number < stage.number:
                continue
            # A stage that --build-context replaces is just the image of its name.
            if found.image != found.name or found.instructions:
                raise instruction.fail(
                    f"cannot copy from stage {origin!r}, it needs to be defined before current"
                    f" stage {stage.title!r}",
                    instruction.place_of("from="),
                )

    def needing(self, stage: Stage) -> Plan:
        """Return the plan in which *stage* is needed as well."""
        numbers = {one.number for one in self.needed} | _needed(self.stages, stage)
        return replace(self, needed=tuple(self.stages[number] for number in sorted(numbers)))


def platform_arguments(target: Platform, host: Platform) -> dict[str, str]:
    """The ARGs that say for what is built, and on what."""
    values: dict[str, str] = {}
    for of, one in (("TARGET", target), ("BUILD", host)):
        platform = plain_platform(one)
        values |= {
            f"{of}PLATFORM": str(platform),
            f"{of}OS": platform.os,
            f"{of}ARCH": platform.architecture,
            f"{of}VARIANT": platform.variant,
        }
    return values


def make_plan(
    dockerfile: Dockerfile,
    *,
    target: str,
    arguments: Mapping[str, str],
    platform: Platform,
    host: Platform | None = None,
    contexts: Collection[str] = (),
    is_classic: bool = False,
    context_time: int | None = None,
) -> Plan:
    """Return the plan of an image for *platform*, built on *host*, which is the same if not given.

    A stage whose name is among *contexts* is what the user has given for it. *context_time* is
    when a remote context was last changed. Raises DockerfileError, BuildError.
    """
    host, file = host or platform, dockerfile.file
    heads = [one for one in dockerfile.instructions if one.word == "FROM"]
    last = read_from(heads[-1]).name if heads else ""
    outer = platform_arguments(platform, host) | {"TARGETSTAGE": target or last or "default"}
    asked: set[str] = set()
    stages: list[Stage] = []
    words = Words(outer, dockerfile.escape)
    for head, *body in _stages(dockerfile, outer, arguments, asked):
        if len(stages) >= STAGES_MAX:
            raise head.fail(f"it has more than {STAGES_MAX} stages")
        stage = _read_stage(stages, head, body, words, platform, host)
        if stage.name in contexts:
            stage = replace(stage, image=stage.name, base=None, instructions=(), needs=frozenset())
        stages.append(stage)
    if not stages:
        raise DockerfileError("no build stage in current context: it needs a FROM", 1, file=file)
    found = _find(stages, target) if target else stages[-1]
    if found is None:
        names = ", ".join(stage.title for stage in stages)
        raise BuildError(f"target stage {target!r} could not be found; these are there: {names}")
    used = asked | {name for stage in stages for name in _declared(stage)}
    used |= PROXIES | {EPOCH, KEEP_GIT, HOSTNAME}
    unused = " ".join(sorted(set(arguments) - used))
    warnings = list(dockerfile.warnings)
    if unused:
        warnings.append(f"[Warning] One or more build-args [{unused}] were not consumed")
    text = arguments.get(EPOCH, outer.get(EPOCH, ""))
    epoch = context_time if text == "context" else _read_epoch(text)
    if text == "context":
        # Commands that declare the argument expect a number.
        seconds = {EPOCH: "" if epoch is None else str(epoch)}
        arguments, outer = {**arguments, **seconds}, outer | seconds
        if epoch is None:
            warnings.append(f"[Warning] {EPOCH}=context has no effect with a local context")
    plan = Plan(
        stages=tuple(stages),
        target=found,
        needed=tuple(stages[number] for number in sorted(_needed(stages, found))),
        platform=platform,
        arguments=arguments,
        outer=outer,
        escape=dockerfile.escape,
        warnings=tuple(warnings),
        is_classic=is_classic,
        epoch=epoch,
    )
    for stage in plan.needed:
        for instruction in stage.instructions:
            plan.check_origins(stage, instruction)
    return plan


def _read_epoch(text: str) -> int | None:
    if not (text := text.strip()):
        return None
    if not is_number(text) or int(text) > EPOCH_MAX:
        raise BuildError(f"invalid {EPOCH}: {text[:40]!r}; give seconds since 1970, or `context`")
    return int(text)


def _stages(
    dockerfile: Dockerfile, outer: dict[str, str], arguments: Mapping[str, str], asked: set[str]
) -> Iterator[list[Instruction]]:
    """Yield the instructions of each stage, and fill *outer* with the ARGs before them."""
    stage: list[Instruction] = []
    words = Words(outer, dockerfile.escape)
    for instruction in dockerfile.instructions:
        if instruction.word == "FROM":
            if stage:
                yield stage
            stage = [instruction]
        elif stage:
            stage.append(instruction)
        elif instruction.word == "ARG":
            for name, default in read_arguments(instruction, words, arguments):
                asked.add(name)
                if name in arguments:
                    outer[name] = arguments[name]
                elif default is not None:
                    outer[name] = default
        else:
            raise instruction.fail(f"{instruction.word}: no build stage yet; begin with FROM IMAGE")
    if stage:
        yield stage


def _read_stage(
    before: list[Stage],
    head: Instruction,
    body: list[Instruction],
    words: Words,
    target: Platform,
    host: Platform,
) -> Stage:
    read = read_from(head)
    try:
        image, asked = words.whole(read.image), words.whole(read.platform)
    except BadChange as error:
        raise head.fail(str(error)) from None
    if not image:
        raise head.fail(
            f"base name ({read.image}) should not be blank: an ARG before FROM gives it a value",
            head.place_of(read.image),
        )
    try:
        platform = read_platform(asked, host, any_system=True) if asked else target
    except ValueError as error:
        raise head.fail(f"--platform={asked}: {error}", head.flags[0].place) from None
    base = _find(before, image)
    needs = {base.number} if base else set()
    for instruction in body:
        for origin in origins_of(instruction):
            if is_number(origin) and int(origin) >= len(before):
                raise instruction.fail(
                    f"--from={origin}: there are {len(before)} stages before this one",
                    instruction.place_of("from="),
                )
            if origin.lower() == read.name:
                raise instruction.fail(
                    f"--from={origin}: a stage cannot copy from itself",
                    instruction.place_of("from="),
                )
            if found := _find(before, origin):
                needs.add(found.number)
    return Stage(
        number=len(before),
        name=read.name,
        platform=base.platform if base else platform,
        image="" if base else image,
        base=base.number if base else None,
        instructions=tuple(body),
        needs=frozenset(needs),
        source=read,
    )


def _find(stages: list[Stage] | tuple[Stage, ...], name: str) -> Stage | None:
    if is_number(name):
        return stages[int(name)] if int(name) < len(stages) else None
    # If two stages have the same name, the later one counts.
    return next((stage for stage in reversed(stages) if stage.name == name.lower() != ""), None)


def _needed(stages: Sequence[Stage], target: Stage) -> set[int]:
    found: set[int] = set()
    waiting = [target.number]
    while waiting:
        number = waiting.pop()
        if number not in found:
            found.add(number)
            waiting += stages[number].needs
    return found


def _declared(stage: Stage) -> Iterator[str]:
    for instruction in stage.instructions:
        if instruction.word == "ARG":
            yield from (word.partition("=")[0] for word in instruction.rest.split())


def read_arguments(
    instruction: Instruction, words: Words, given: Collection[str] = ()
) -> Iterator[tuple[str, str | None]]:
    """Yield what ARG declares, each with its default. Raises DockerfileError."""
    try:
        _, rest = take_flags("ARG", instruction.rest)
        for word in words.split(rest, given):
            name, equals, default = word.partition("=")
            if not name:
                raise instruction.fail("ARG names can not be blank")
            yield name, default if equals else None
    except BadChange as error:
        raise instruction.fail(str(error)) from None
