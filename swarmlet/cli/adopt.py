"""`swarmlet adopt`: shows the plans, asks, and has each project taken over or given back."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from pathlib import Path

from swarmlet.adopt.containers import plan_containers
from swarmlet.adopt.inventory import Docker, DockerClient, read_docker, read_swarmlet
from swarmlet.adopt.journal import Journal, Undo, locked_journal
from swarmlet.adopt.plan import SPARE_BYTES, Plan
from swarmlet.adopt.projects import Project, find_projects, names_of
from swarmlet.adopt.services import plan_services
from swarmlet.adopt.takeover import Takeover
from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.common import confirm
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.client.sync import ClientError
from swarmlet.docker.units import human_size
from swarmlet.util.texts import printable

DOCKER_HOST = "unix:///var/run/docker.sock"


@command()
@option("--plan", "only_plan", is_flag=True, help="Only show what would happen.")
@option("--undo", is_flag=True, help="Give adopted projects back to Docker.")
@option(
    "--skip",
    multiple=True,
    metavar="NAME",
    help="Leave out this project, container or service.",
)
@option("--docker", "docker_host", default=DOCKER_HOST, metavar="SOCKET", help="Docker's socket.")
@option(
    "--timeout",
    type=int,
    default=120,
    metavar="SECONDS",
    help="How long a project may take to become healthy.",
)
@option("-y", "--yes", is_flag=True, help="Do not ask.")
@argument("names", metavar="[PROJECT...]", nargs=-1)
@pass_app
def adopt(
    app: App,
    names: tuple[str, ...],
    only_plan: bool,
    undo: bool,
    skip: tuple[str, ...],
    docker_host: str,
    timeout: int,
    yes: bool,
) -> None:
    """Take over the containers, Compose projects and services of a Docker on this host.

    Each project is stopped in Docker, copied with its volumes, and started here. If it does not
    become healthy, Docker runs it again. Nothing of Docker's is deleted.

    swarmlet adopt --plan
    swarmlet adopt shop
    """
    if undo and (only_plan or skip):
        raise Misuse("--undo takes neither --plan nor --skip")
    if os.geteuid():
        raise Failure("adopt reads the files of Docker's volumes: run it as root")
    state_dir = Path(app.client.get("/info")["DockerRootDir"])
    with closing(DockerClient(docker_host)) as docker, locked_journal(state_dir) as journal:
        adoption = Adoption(app, docker, journal, skip=skip, timeout=timeout)
        if undo:
            adoption.undo(names, ask=not yes)
            return
        plans = adoption.show_plans(names)
        if refused := [plan.project.name for plan in plans if plan.faults]:
            advice = "correct what is marked with !, name the other projects, or use --skip"
            raise Failure(f"{', '.join(refused)} cannot be adopted: {advice}")
        if plans and not only_plan:
            if not yes:
                confirm("Each project stops while its volumes are copied. Continue?")
            for plan in plans:
                adoption.take_over(plan.project.name)


class Adoption:
    def __init__(
        self, app: App, docker: DockerClient, journal: Journal, *, skip: Sequence[str], timeout: int
    ) -> None:
        self._swarmlet, self._docker, self._journal = app.client, docker, journal
        self._skip, self._timeout = skip, timeout

    def show_plans(self, names: Sequence[str]) -> list[Plan]:
        for name, entry in self._journal.projects.items():
            if not entry["IsDone"]:
                advice = f"run `swarmlet adopt --undo {name}` first"
                raise Failure(f"the adoption of {name} was interrupted: {advice}")
        docker = read_docker(self._docker)
        known = {name for one in docker.containers.values() for name in names_of(one)}
        _refuse_unknown(self._skip, known | docker.services.keys(), "Docker has no")
        projects = find_projects(docker, self._skip)
        _refuse_unknown(
            names, {n for one in projects for n in (one.name, *one.names)}, "Docker has no project"
        )
        chosen = []
        for project in projects:
            if names and {project.name, *project.names}.isdisjoint(names):
                continue
            if self._is_adopted(project):
                emit(f"{project.name}: already adopted")
            elif project.is_running or names:
                chosen.append(project)
            else:
                emit(f"{project.name}: stopped, so it is adopted only if you name it")
        plans = self._plan(docker, chosen)
        for plan in plans:
            _show(plan)
        if not plans:
            emit("Docker runs nothing to adopt.")
        return plans

    def _is_adopted(self, project: Project) -> bool:
        adopted = {name for entry in self._journal.projects.values() for name in entry["Names"]}
        return not project.is_running and adopted.issuperset(project.names)

    def _plan(self, docker: Docker, projects: Iterable[Project]) -> list[Plan]:
        swarmlet = read_swarmlet(self._swarmlet)
        plans, needed = [], SPARE_BYTES
        for project in projects:
            plans.append(plan := Plan(project, docker, swarmlet))
            plan_containers(plan)
            plan_services(plan, self._skip)
            if project.name in self._journal.projects:
                plan.refuse("it was adopted before and runs in Docker again: stop it there")
            needed += plan.needed_bytes()
            if needed > swarmlet.free_bytes:
                free, where = human_size(swarmlet.free_bytes), swarmlet.info["DockerRootDir"]
                plan.refuse(f"{where} has {free} free, and the copies need {human_size(needed)}")
        return plans

    def take_over(self, name: str) -> None:
        # Planned again, since the question and the projects before may have taken long.
        docker = read_docker(self._docker)
        projects = [one for one in find_projects(docker, self._skip) if one.name == name]
        if not (plans := self._plan(docker, projects)) or plans[0].faults:
            raise Failure(f"{name} has changed meanwhile: see `swarmlet adopt --plan`")
        # A dropped SSH connection must not leave the project stopped.
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        say = _saying(name)
        takeover = Takeover(
            plans[0], self._journal, self._docker, self._swarmlet, say=say, timeout=self._timeout
        )
        try:
            seconds = takeover.run()
        except BaseException as exc:
            say(f"{str(exc) or 'interrupted'}; going back to Docker")
            self._give_back(name)
            if isinstance(exc, ClientError | OSError):
                raise Failure(f"{name} was not adopted, and runs in Docker as before") from None
            raise
        say(f"adopted, after a stop of {seconds:.0f} s")

    def undo(self, names: Sequence[str], *, ask: bool) -> None:
        entries = self._journal.projects
        called = {name: {name, *entry["Names"]} for name, entry in entries.items()}
        _refuse_unknown(names, set().union(*called.values()), "this host has not adopted")
        chosen = [name for name in reversed(entries) if not names or called[name] & set(names)]
        if not chosen:
            raise Failure("this host has adopted nothing")
        if ask:
            confirm(f"{', '.join(chosen)} will run in Docker with the volumes of before. Continue?")
        for name in chosen:
            self._give_back(name)
            _saying(name)("back in Docker")

    def _give_back(self, name: str) -> None:
        try:
            Undo(self._journal, name, self._docker, self._swarmlet, _saying(name)).run()
        except (ClientError, OSError) as exc:
            advice = f"correct that, and run `swarmlet adopt --undo {name}`"
            raise Failure(f"{name} is not back in Docker yet: {exc}; {advice}") from None


def _refuse_unknown(names: Iterable[str], known: set[str], lacks: str) -> None:
    for name in names:
        if name not in known:
            raise Failure(f"{lacks} {name}: see `swarmlet adopt --plan`")


def _saying(name: str) -> Callable[[str], None]:
    def say(text: str) -> None:
        with suppress(OSError):  # the terminal is gone
            progress(printable(f"{name}: {text}"))

    return say


def _show(plan: Plan) -> None:
    lines = []
    for kind, name in plan.objects():
        is_changed = kind == "service" and name in plan.swarmlet.services
        remark = ""
        if kind == "volume":
            volume = plan.volumes[name]
            remark = f" ({human_size(volume.size) if volume.source else 'mounted, not copied'})"
        elif kind == "service" and (mode := plan.services[name]["Mode"].get("Replicated")):
            remark = f" (replicas: {mode['Replicas']})"
        lines.append(f"{'~' if is_changed else '+'} {kind} {name}{remark}")
    if plan.services:
        lines.append("~ Docker's node is drained")
    lines += [*(f"- {text}" for text in plan.losses), *(f"! {text}" for text in plan.faults)]
    emit(f"{plan.project.name}:")
    for line in lines:
        emit(f"  {printable(line)}")
