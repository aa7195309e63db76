"""How often the command line asks a daemon that it watches, and for how long."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmlet.cli import service_logs, watch
from swarmlet.cli.app import Failure
from swarmlet.client.sync import Client, Refused
from swarmlet.cluster.state import Draft
from swarmlet.docker.multiplexing import PREFIX
from swarmlet.model import TaskState
from swarmlet.stack import waiting
from tests.api.fake import H2
from tests.api.fakecluster import NOW
from tests.cli.world import Shell, open_shell

NAMES = [f"s{number}" for number in range(6)]


class Clock:
    """Goes on by a second whenever the command line sleeps; *events* happen at their seconds."""

    def __init__(self) -> None:
        self.now = 0
        self.events: dict[int, Callable[[], object]] = {}

    def monotonic(self) -> float:
        return self.now

    def time(self) -> float:
        return NOW + self.now

    def sleep(self, _: float) -> None:
        self.now += 1
        self.events.get(self.now, lambda: None)()


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    with open_shell(tmp_path, monkeypatch) as opened:
        yield opened


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    monkeypatch.setattr(waiting, "time", clock := Clock())
    monkeypatch.setattr(watch, "time", clock)
    return clock


def deploy(shell: Shell, words: str = "", **others: str) -> tuple[int, str, str]:
    services = dict.fromkeys(NAMES, "image: a") | others
    text = ", ".join(f"{name}: {{{settings}}}" for name, settings in services.items())
    Path("compose.yaml").write_text(f"services: {{{text}}}")
    return shell.type(f"swarmlet stack deploy {words} k")


def observe(shell: Shell, name: str, **changes: Any) -> None:
    """Have its node tell something new of the task of a service."""
    cluster = shell.fake.cluster
    for id_, task in cluster.state.tasks.items():
        service = cluster.state.services.get(task.service)
        if service and (service.spec.name, service.spec_version) == (name, task.spec_version):
            cluster.observations[id_] = dataclasses.replace(cluster.observations[id_], **changes)


@pytest.mark.parametrize(("took", "pause"), [(0.001, 0.2), (0.25, 1.25), (10.0, 2.0)])
def test_a_slow_answer_makes_a_longer_pause(
    monkeypatch: pytest.MonkeyPatch, took: float, pause: float
) -> None:
    now, slept = [0.0], list[float]()
    clock = SimpleNamespace(monotonic=lambda: now[-1], sleep=slept.append)
    monkeypatch.setattr(waiting, "time", clock)
    time_limit = waiting.Retries(Client())
    now.append(100.0)  # what came before the question does not count
    time_limit.ask(lambda: now.append(100.0 + took))
    time_limit.pause(within=0)
    assert slept == [pause]


def test_the_services_of_a_stack_are_verified_together(
    shell: Shell, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, get = list[tuple[int, str]](), Client.get

    def note(client: Client, path: str, **query: Any) -> Any:
        asked.append((clock.now, path))
        return get(client, path, **query)

    monkeypatch.setattr(Client, "get", note)
    code, out, _ = deploy(shell)
    assert (code, clock.now) == (0, 5)
    assert [path for now, path in asked if now == 5][:-1] == ["/services", "/tasks", "/nodes"]
    assert [line for line in out.splitlines() if "Service" in line] == [
        line
        for name in NAMES
        for line in (f"Service k_{name}:", f"verify: Service k_{name} converged")
    ]


def test_names_cost_no_question_for_each_task(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each takes two round trips where the leader is far."""
    shell.type("swarmlet service create -d --no-resolve-image --name web --replicas 6 a")
    asked, get = list[str](), Client.get

    def note(client: Client, path: str, **query: Any) -> Any:
        asked.append(path.split("/")[1])
        return get(client, path, **query)

    def print_log(client: Client, path: str, query: Any, show: Any, **_: Any) -> None:
        for task in shell.fake.cluster.state.tasks.values():
            ids = {"node": task.node, "service": task.service, "task": task.id}
            details = ",".join(f"{PREFIX}{kind}.id={id_}" for kind, id_ in ids.items())
            print(show([f"{details} hello".encode()])[0].decode())

    monkeypatch.setattr(Client, "get", note)
    monkeypatch.setattr(service_logs, "print_log", print_log)
    assert shell.type("swarmlet service ps web")[1].count("web.") == 6
    assert asked == ["services", "tasks", "nodes"]
    asked.clear()
    assert shell.type("swarmlet service logs web")[1].count("web.") == 6
    assert asked == ["services", "nodes", "tasks", "services"]


def test_more_services_than_one_question_takes_are_verified_in_turns(
    shell: Shell, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting, "FILTER_IDS_MAX", 4)
    assert (deploy(shell)[1].count("converged"), clock.now) == (6, 10)


def test_a_failure_before_the_turn_of_its_service_is_noticed(shell: Shell, clock: Clock) -> None:
    clock.events[3] = lambda: observe(shell, "k_s4", attempt=1)  # and it runs again at once
    assert (deploy(shell)[0], clock.now) == (0, 9)


def test_each_service_that_fails_is_named(shell: Shell, clock: Clock) -> None:
    cluster = shell.fake.cluster

    def remove() -> None:
        draft = Draft(cluster.state)
        draft.delete(next(s for s in cluster.state.services.values() if s.spec.name == "k_s2"))
        cluster.commit(draft)

    clock.events[2] = lambda: observe(shell, "k_s4", attempt=3, state=TaskState.READY)
    clock.events[3] = remove
    clock.events[8] = lambda: observe(shell, "k_s4", attempt=6)
    code, out, said = deploy(shell)
    assert (code, out.count("converged")) == (1, 4)
    assert " not found\nk_s4.1 failed 6 times" in said


@pytest.mark.parametrize("is_update", [False, True])
@pytest.mark.parametrize("runs_at", [4, 8])  # its turn comes at 5
def test_a_service_may_fail_until_those_before_it_run(
    shell: Shell, clock: Clock, is_update: bool, runs_at: int
) -> None:
    if is_update:
        deploy(shell, "-d", s0="image: b", s1="image: b")
    clock.events[1] = lambda: observe(shell, "k_s1", attempt=3, state=TaskState.READY)
    clock.events[runs_at] = lambda: observe(shell, "k_s1", state=TaskState.RUNNING)
    assert (deploy(shell)[0], clock.now) == (0, runs_at + 5)


@pytest.mark.parametrize("policy", ["condition: none", "max_attempts: 2", "max_attempts: 9"])
def test_a_service_that_is_given_up_before_its_turn_has_failed(
    shell: Shell, clock: Clock, policy: str
) -> None:
    clock.events[1] = lambda: observe(shell, "k_s1", attempt=2, state=TaskState.FAILED)
    clock.events[9] = lambda: pytest.fail("it is still waited for")
    code, _, said = deploy(shell, s1=f"image: a, deploy: {{restart_policy: {{{policy}}}}}")
    assert (code, "k_s1.1 failed 3 times" in said) == (1, True)


@pytest.mark.parametrize("are_there", [False, True])
def test_services_that_others_depend_on_are_verified_together(
    shell: Shell, clock: Clock, are_there: bool
) -> None:
    if are_there:
        deploy(shell, "-d")
    waits = "image: a, depends_on: {%s: {condition: service_healthy}}"
    code, out, _ = deploy(shell, a=waits % "s0", b=waits % "s1")
    assert (code, clock.now) == (0, 10)
    assert are_there or out.index("k_s1 converged") < out.index("Created service k_b")


def test_scaled_services_are_verified_together(shell: Shell, clock: Clock) -> None:
    deploy(shell, "-d")
    code, out, _ = shell.type("swarmlet service scale k_s0=2 k_s1=3 k_s2=0 k_s0=2")
    assert (code, out.count("converged"), clock.now) == (0, 3, 5)


def test_rm_removes_all_services_before_it_waits(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    left = []

    def wait(_: Client, __: str, name: str, *, quiet: bool) -> None:
        left.append(len(shell.fake.cluster.state.services))
        raise Failure(f"{name} still runs")

    deploy(shell, "-d")
    monkeypatch.setattr(watch, "watch_removal", wait)
    code, out, said = shell.type("swarmlet service rm k_s0 none k_s1")
    assert (code, out, left) == (1, "k_s0\nk_s1\n", [4, 4])
    assert said == "swarmlet: service none not found\nk_s0 still runs\nk_s1 still runs\n"


@pytest.mark.parametrize("back_at", [9, 99])
def test_what_a_manager_knew_last_is_no_proof(shell: Shell, clock: Clock, back_at: int) -> None:
    def lose_majority(error: str) -> None:
        node = shell.fake.nodes[H2]
        node.status = dataclasses.replace(node.status, error=error)

    clock.events[1] = lambda: lose_majority("no manager leads")
    clock.events[back_at] = lambda: lose_majority("")
    code, out, said = shell.type("h2: swarmlet service create --name web a")
    if back_at < waiting.TIMEOUT_SECONDS:
        assert (code, "converged" in out, clock.now) == (0, True, back_at)
    else:
        assert (code, "converged" in out, "no manager leads" in said) == (1, False, True)


@pytest.mark.parametrize(("has_watch", "cursors"), [(True, ["", "1", "2"]), (False, [""])])
def test_it_waits_on_the_watch_of_a_leader_that_has_one(
    monkeypatch: pytest.MonkeyPatch, has_watch: bool, cursors: list[str]
) -> None:
    asked = []

    def get(_: Client, path: str, **query: Any) -> Any:
        asked.append(query["since"])
        if not has_watch:
            raise Refused(404, f"page not found: {path}")
        return {"Cursor": str(len(asked))}

    monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda: 0, sleep=lambda _: None))
    monkeypatch.setattr(Client, "get", get)
    time_limit = waiting.Retries(Client())
    for _ in range(3):
        time_limit.pause()
    assert asked == cursors
