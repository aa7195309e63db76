"""Calls that only the first release's programs make. test_exports.py compares their shapes."""

from __future__ import annotations

import dataclasses
from pkgutil import resolve_name

import click
from click.testing import CliRunner

from swarmlet import quickclass, wire
from swarmlet.api import client
from swarmlet.cli import declare, main
from swarmlet.cli.app import Failure
from swarmlet.fields.errors import SpecError


def old(place):
    return resolve_name(f"swarmlet.{place}")


@declare.command()
@declare.option("--code", type=int, default=0)
def say_so(code):
    if code:
        raise Failure("it failed", code)
    return "done"


def test_a_declared_command_passes_for_one_of_click(monkeypatch):
    command = resolve_name(f"{__name__}:say_so")
    assert command([], standalone_mode=False) == "done"
    assert click.Context(click.Group()).invoke(command) == "done"
    group = old("cli.volume:volume")
    monkeypatch.setattr(group, "commands", {})
    group.add_command(command)
    done = CliRunner().invoke(main.cli, ["volume", "say-so", "--code", "3"])
    assert (done.exit_code, done.output) == (3, "Error: it failed\n")


def test_a_frozen_dataclass_inherits_from_quick_ones() -> None:
    @quickclass.dataclass(frozen=True, slots=True)
    class First:
        a: int

    @quickclass.dataclass(frozen=True, slots=True)
    class Second(First):
        b: int

    @dataclasses.dataclass(frozen=True)
    class Third(Second):
        c: int

    assert Second(1, 2).b == 2
    assert dataclasses.astuple(Third(1, 2, 3)) == (1, 2, 3)


def test_the_wait_for_an_answer_follows_its_constant(monkeypatch):
    made = client.Client("unix:///nowhere")
    monkeypatch.setattr(client, "ANSWER_SECONDS", 7)
    assert made._seconds == 7


def test_wrappers_give_the_old_results():
    assert str(SpecError("a: b")) == str(SpecError("a", "b"))
    assert old("wire:KINDS")[wire.all_types()[1]] == 1
    assert old("manager.placement:parse")("node.role != worker").text == "node.role!=worker"
    assert [old("cli.parsing:complete_env")(key, {"A": "1"}) for key in "AB"] == [["A=1"], []]
    assert list(old("images.changes:split_words")("$A 'b c'", {"A": "1"})) == ["1", "b c"]
    image = old("images.manifest:Descriptor")(media_type="a/b", digest="sha256:" + "0" * 64, size=1)
    entry = image, (old("images.reference:parse_reference")("web:1"),)
    table = old("images.table:encode_table")(entries=[entry])
    assert old("images.table:decode_table")(table) == {image.digest: entry}
