"""Clients of Docker recognise some refusals by their words, so they get Docker's."""

import pytest

from tests.specs.leader import leader


@pytest.fixture
async def node(tmp_path):
    async with leader(tmp_path) as made:
        yield made


async def refusals(node, method, target, body=None):
    """Return what a client of Docker is told, and what our command line is told."""
    answers = [await node.ask(method, target, body, client=name) for name in ("Go", "swarmlet")]
    assert answers[0][0] == answers[1][0] >= 400
    return [answer["message"] for _, answer in answers]


@pytest.mark.parametrize("kind", ["secret", "config"])
async def test_a_name_that_is_taken_or_changed(node, kind):
    body = {"Name": "s", "Data": "YQ=="}
    assert (await node.ask("POST", f"/{kind}s/create", body))[0] == 201
    dockers, ours = await refusals(node, "POST", f"/{kind}s/create", body)
    assert dockers == f"rpc error: code = AlreadyExists desc = {kind} s already exists"
    assert "choose another name" in ours

    version = (await node.ask("GET", f"/{kind}s/s"))[1]["Version"]["Index"]
    target = f"/{kind}s/s/update?version={version}"
    dockers, ours = await refusals(node, "POST", target, {"Name": "t"})
    assert dockers == "rpc error: code = InvalidArgument desc = only updates to Labels are allowed"
    assert "create another one" in ours


async def test_removing_a_manager(node):
    first = (await node.ask("GET", "/nodes/n1"))[1]
    target = f"/nodes/n1/update?version={first['Version']['Index']}"
    assert (await node.ask("POST", target, first["Spec"] | {"Role": "manager"}))[0] == 200
    dockers, ours = await refusals(node, "DELETE", "/nodes/n1")
    assert dockers.endswith("It must be demoted to worker before removal")
    assert "`node demote" in ours
