"""What the instructions of a stage come to, once it is known what the stage begins with.

Pure. Nothing that a step does changes what the next one is: variables, directories and users come
from the Dockerfile, the build's arguments and the base's configuration. So all of it is read, and
every mistake found, before the first step runs.
"""

from __future__ import annotations

import posixpath
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from swarmlet.build.instructions import Copy, Run, read_copy, read_run
from swarmlet.build.parser import Instruction, read_instructions
from swarmlet.build.plan import PROXIES, Plan, Stage, read_arguments
from swarmlet.fields.values import ROOT_LAYERS_MAX
from swarmlet.images.changes import SHELL, apply_change, said_by, unset_by, variables_of
from swarmlet.images.config import ImageConfig
from swarmlet.images.errors import BadChange
from swarmlet.images.shellwords import Budget, Words
from swarmlet.util.records import dataclass

#: Words that a chain of ONBUILD could go on with for ever.
NO_TRIGGERS = ("FROM", "MAINTAINER", "ONBUILD")
#: What a step spends of the budget for each variable that it keeps: about the bytes of an entry.
VARIABLE_COST = 16


@dataclass(frozen=True, slots=True)
class Folder:
    """WORKDIR: the directory *path* is there from now on."""

    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """One instruction that makes a layer, or only history if *work* is None.

    *config* has what the work needs of the image's as it is then: user, directory, shell, and for a
    command the environment. *arguments* are the build's that its command is given.
    """

    work: Run | Copy | Folder | None
    config: ImageConfig
    created_by: str
    source: Instruction
    arguments: Mapping[str, str] = frozendict()

    @property
    def title(self) -> str:
        return self.source.text

    @property
    def argv(self) -> tuple[str, ...]:
        """The command of a RUN that is not a script."""
        assert isinstance(self.work, Run)
        if self.work.command is not None:
            return self.work.command
        return (*(self.config.shell or SHELL), self.work.line)


@dataclass(frozen=True, slots=True)
class Evaluated:
    """*config* has neither layers nor history of this stage: those come with its steps.

    *arguments* are the build's that a stage on this one has, too.
    """

    steps: tuple[Step, ...]
    config: ImageConfig
    arguments: Mapping[str, str]


def evaluate(
    plan: Plan,
    stage: Stage,
    base: ImageConfig,
    arguments: Mapping[str, str] | None = None,
    budget: Budget | None = None,
) -> Evaluated:
    """Return the steps of *stage* on *base*, a stage with these *arguments* or an image.

    The stages of a build share one *budget*. Raises DockerfileError.
    """
    reader = _Stage(plan, replace(base, on_build=()), dict(arguments or {}), budget or Budget())
    head = stage.source.source
    for trigger in base.on_build:
        for instruction in _read_trigger(trigger, plan.escape, head):
            plan.check_origins(stage, instruction)
            reader.take(instruction)
    for instruction in stage.instructions:
        reader.take(instruction)
    return Evaluated(tuple(reader.steps), reader.config, reader.arguments)


def _read_trigger(text: str, escape: str, head: Instruction) -> Iterator[Instruction]:
    for instruction in read_instructions(text.split("\n"), escape, head.line, file=head.file):
        if instruction.word in NO_TRIGGERS:
            raise head.fail(f"the base image has ONBUILD {instruction.word}, which is not allowed")
        yield replace(instruction, line=head.line, last=head.last, places=())


class _Stage:
    """Mutable: takes the instructions in order."""

    def __init__(
        self, plan: Plan, config: ImageConfig, arguments: dict[str, str], budget: Budget
    ) -> None:
        self._budget = budget
        self._plan = plan
        self.config = config
        self.steps: list[Step] = []
        self.arguments = arguments
        self._has_command = False

    def take(self, instruction: Instruction) -> None:
        match instruction.word:
            case "ARG":
                self._declare(instruction)
            case "RUN":
                run = self._placed(read_run(instruction, self._words()))
                step = Step(
                    work=run,
                    config=replace(self._for_step(), env=self.config.env),
                    created_by="",
                    source=instruction,
                    arguments=dict(self.arguments),
                )
                self._keep(replace(step, created_by=_run_text(step)))
            case "COPY" | "ADD":
                copy = read_copy(instruction, self._words())
                if copy.target.startswith("/"):
                    target = copy.target
                else:  # a slash at its end says that it is a directory
                    target = posixpath.join(self.config.working_dir or "/", copy.target)
                self._add(replace(copy, target=target), instruction, _copy_text(copy))
            case "MAINTAINER":
                self.config = replace(self.config, author=instruction.rest)
                self._add(None, instruction, instruction.text)
            case "ONBUILD":
                self._check_trigger(instruction)
                self._configure(instruction)
            case _:
                self._configure(instruction)

    def _placed(self, run: Run) -> Run:
        """Return *run* with targets of mounts that begin in the working directory, as `go.mod`."""
        here = self.config.working_dir or "/"
        for mount in run.mounts:
            if mount.target and posixpath.normpath(posixpath.join("/", here, mount.target)) == "/":
                why = f"--mount: target={mount.target} is the whole root; set a WORKDIR before"
                raise run.source.fail(why)
        mounts = (
            replace(mount, target=posixpath.join("/", here, mount.target))
            if mount.target
            else mount
            for mount in run.mounts
        )
        return replace(run, mounts=tuple(mounts))

    def _words(self) -> Words:
        # No copy of the arguments: in `ARG A=1 B=$A` the second one sees the first.
        variables = ChainMap(self.arguments, variables_of(self.config))
        return Words(variables, self._plan.escape, budget=self._budget)

    def _add(self, work: Copy | Folder | None, source: Instruction, text: str) -> None:
        self._keep(Step(work=work, config=self._for_step(), created_by=text, source=source))

    def _for_step(self) -> ImageConfig:
        """Without the lists that grow: kept for each step, they would cost their square."""
        return replace(self.config, env=(), labels={}, exposed_ports=(), volumes=(), on_build=())

    def _keep(self, step: Step) -> None:
        variables = len(step.config.env) + len(step.arguments)
        texts = len(step.created_by) + len(step.config.working_dir)
        try:
            self._budget.spend(texts + variables * VARIABLE_COST)
        except BadChange as error:
            raise step.source.fail(str(error)) from None
        self.steps.append(step)

    def _declare(self, instruction: Instruction) -> None:
        plan = self._plan
        for name, default in read_arguments(instruction, self._words(), plan.arguments):
            if name in plan.arguments:
                self.arguments[name] = plan.arguments[name]
            elif default is not None:
                self.arguments[name] = default
            elif name in plan.outer:
                self.arguments[name] = plan.outer[name]
            if plan.is_classic:
                self._hide_arguments(self.config)
        self._add(None, instruction, instruction.text)

    def _hide_arguments(self, config: ImageConfig) -> None:
        for name, value in variables_of(config).items():
            if name in self.arguments:
                self.arguments[name] = value

    def _configure(self, instruction: Instruction) -> None:
        word, rest = instruction.word, instruction.rest
        if word == "ONBUILD" and instruction.heredocs:
            ends = "".join(f"\n{doc.content}{doc.name}" for doc in instruction.heredocs)
            rest += ends
        rest = rest or "[]"  # a bare CMD or ENTRYPOINT takes that of the base image away
        before, words = self.config.cmd, self._words()
        try:
            unset = unset_by(word, rest, words)
            self.config = apply_change(self.config, word, rest, words)
            if words.used:  # the history says what was set, not how it was written
                rest = " ".join(said_by(word, rest, words))
            if word == "ENV" and self.arguments:  # of ARG and ENV the later one counts
                bare = replace(self.config, env=())
                self._hide_arguments(apply_change(bare, word, instruction.rest, words))
                for name in unset:
                    self.arguments.pop(name, None)
        except BadChange as error:
            raise instruction.fail(f"{word}: {error}") from None
        if word == "CMD":
            self._has_command = True
        elif word == "ENTRYPOINT" and not self._has_command and before is not None:
            self.config = replace(self.config, cmd=None)  # it was for the base's entry point
        work = Folder(self.config.working_dir) if word == "WORKDIR" else None
        self._add(work, instruction, f"{word} {rest}")

    def _check_trigger(self, instruction: Instruction) -> None:
        word = instruction.rest.split(None, 1)[0].upper()
        if word in NO_TRIGGERS:
            raise instruction.fail(f"{word} isn't allowed as an ONBUILD trigger")
        lines = instruction.rest.split("\n")
        if not instruction.heredocs:
            escape, line, file = self._plan.escape, instruction.line, instruction.file
            for inner in read_instructions(lines, escape, line, file=file):
                assert inner.word == word


def count_layers(steps: Iterable[Step], below: int) -> int:
    """Return how many layers *steps* may come to on *below* others.

    Every RUN, COPY and ADD counts, since it is not known yet which of them change nothing. Raises
    DockerfileError at the first one that is too many.
    """
    for step in steps:
        if isinstance(step.work, Run | Copy) and (below := below + 1) > ROOT_LAYERS_MAX:
            raise step.source.fail(
                f"the image would have more than {ROOT_LAYERS_MAX} layers, counting those of its"
                " base; combine RUN commands with && or a heredoc"
            )
    return below


def _copy_text(copy: Copy) -> str:
    """How the history of images shows COPY and ADD, in BuildKit's words."""
    flags = {"chown": copy.owner, "chmod": copy.mode}
    words = [copy.source.word, *(f"--{name}={value}" for name, value in flags.items() if value)]
    inline = (f"<<{heredoc.name}" for heredoc in copy.heredocs)
    return " ".join([*words, *copy.sources, *inline, copy.target])


def _run_text(step: Step) -> str:
    """How the history of images shows a command, with the arguments that it was given."""
    given = [f"{key}={value}" for key, value in step.arguments.items() if key not in PROXIES]
    run = step.work
    assert isinstance(run, Run)
    words = (*(step.config.shell or SHELL), run.line) if run.command is None else run.command
    return " ".join(["RUN", *([f"|{len(given)}", *given] if given else []), *words])


def environment(step: Step, given: Mapping[str, str]) -> tuple[str, ...]:
    """Return the variables of a command: ENV, ARG, and the proxies among those *given*."""
    proxies = {name: value for name, value in given.items() if name in PROXIES}
    # Programs disagree on the case of these names, so they get both, as with BuildKit.
    proxies = {name.swapcase(): value for name, value in proxies.items()} | proxies
    found = proxies | variables_of(step.config) | dict(step.arguments)
    return tuple(f"{name}={value}" for name, value in found.items())
