"""Deployments without the command line, as a program of the daemon would make them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from swarmlet.client.sync import Client
from swarmlet.cluster.state import Draft
from swarmlet.model import UpdatePhase, UpdateStatus
from swarmlet.stack.apply import Deployment, Hooks
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import read_text
from swarmlet.stack.document import Findings
from swarmlet.stack.plan import Change
from swarmlet.stack.survey import survey
from tests.cli.world import Shell, open_shell

WEB = "services: {web: {image: a}}"


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    with open_shell(tmp_path, monkeypatch) as opened:
        yield opened


@pytest.fixture
def client(shell: Shell) -> Iterator[Client]:
    with closing(Client(str(next(iter(shell.paths.values()))))) as opened:
        yield opened


def deployment(client: Client, text: str, hooks: Hooks) -> Deployment:
    stack = read_text("shop", text, Findings())
    wanted, changes = survey(client, stack, prune=True, note=hooks.note)
    return Deployment(client, wanted, changes, hooks, resolve_image="never")


def test_a_stack_is_planned_and_applied_without_printing(
    client: Client, capfd: pytest.CaptureFixture[str]
) -> None:
    made: list[Change] = []
    first = deployment(client, WEB, Hooks(changed=made.append))
    plan = first.plan()
    assert [change.name for change in plan.changes] == ["shop_default", "shop_web"]
    assert (plan.faults, client.get("/services")) == ([], [])
    first.prepare()
    first.apply()
    assert made == plan.changes
    assert not deployment(client, WEB, Hooks()).will_change
    with pytest.raises(DeployError):
        deployment(client, WEB + "\nnetworks: {default: {external: true, name: gone}}", Hooks())
    assert tuple(capfd.readouterr()) == ("", "")


def test_what_another_deployment_has_pruned_counts_as_removed(client: Client) -> None:
    deployment(client, "services: {web: {image: a}, old: {image: a}}", Hooks()).apply()
    notes: list[str] = []
    slower = deployment(client, WEB, Hooks(note=notes.append))
    deployment(client, WEB, Hooks()).apply()
    slower.apply()
    assert (notes, [row["Spec"]["Name"] for row in client.get("/services")]) == ([], ["shop_web"])


def test_an_update_that_stays_paused_is_named(shell: Shell, client: Client) -> None:
    deployment(client, WEB, Hooks()).apply()
    draft = Draft(shell.fake.cluster.state)
    (service,) = shell.fake.cluster.state.services.values()
    draft.put(dataclasses.replace(service, update=UpdateStatus(phase=UpdatePhase.PAUSED)))
    shell.fake.cluster.commit(draft)
    notes: list[str] = []
    deployment(client, WEB, Hooks(note=notes.append)).apply()
    assert ["swarmlet service update shop_web" in note for note in notes] == [True]
