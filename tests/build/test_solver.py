"""Real builds: commands in containers, layers in the store, and nothing done twice."""

from __future__ import annotations

import hashlib
import json
import os
import socket
import tempfile
from datetime import datetime
from functools import partial
from pathlib import Path

import pytest
import trio

from swarmlet.build.bases import Bases
from swarmlet.build.errors import BuildError, DockerfileError, StepFailed
from swarmlet.build.progress import Noted
from swarmlet.build.usage import STEPS
from swarmlet.engine.cdifiles import read_registry
from swarmlet.engine.spec import DEFAULT_PATH
from swarmlet.images.errors import ImageNotFound, NoSpace
from swarmlet.images.manifest import Platform
from swarmlet.images.reference import parse_reference
from tests.build.yard import Yard, archive

pytestmark = pytest.mark.level4


async def test_commands_and_files_become_layers_of_an_image(yard: Yard) -> None:
    image = await yard.build(
        'FROM busybox\nWORKDIR /srv\nCOPY a b/\nRUN cat b/a && echo $X > c\nENV X=1\nCMD ["x"]\n',
        {"a": "hello\n"},
        names=(parse_reference("shop:1"),),
        labels={"l": "1"},
    )
    assert yard.said == "hello\n"
    assert await yard.files(image) == {"srv": "", "srv/b": "", "srv/b/a": "hello\n", "srv/c": "\n"}
    assert image.references == ("shop:1",)
    assert (image.config.cmd, image.config.working_dir) == (("x",), "/srv")
    assert image.config.labels == {"l": "1"}
    assert [entry.empty_layer for entry in image.config.history[1:]] == [
        *(False, False, False, True, True)
    ]
    assert not yard.engine.containers
    assert os.listdir(yard.folder / "build" / "run") == []


async def test_commands_have_the_same_host_name_each_time(yard: Yard) -> None:
    await yard.build("FROM busybox\nRUN hostname\n")
    assert yard.said == "buildkitsandbox\n"
    await yard.build("FROM busybox\nRUN hostname\n", arguments={"BUILDKIT_SANDBOX_HOSTNAME": "own"})
    assert yard.said == "own\n"
    assert not [event for event in yard.events if isinstance(event, Noted)]


async def test_a_step_on_the_network_of_the_host_is_told_unless_allowed(yard: Yard) -> None:
    for allowed, count in ((), 1), (("network.host",), 0):
        await yard.build("FROM busybox\nRUN --network=host true\n", allowed=allowed)
        notes = [event.text for event in yard.events if isinstance(event, Noted)]
        assert sum("line 2 reaches" in text for text in notes) == count


async def test_an_empty_source_is_told(yard: Yard) -> None:
    await yard.build("FROM busybox\nCOPY $UNSET /all\nCMD\n")
    (note,) = [event.text for event in yard.events if isinstance(event, Noted)]
    assert "in line 2 is empty" in note


CHAIN = "FROM busybox\nCOPY a /a\nRUN cp /a /b\nCOPY c /c\nRUN echo $RANDOM > /d\n"


async def test_only_what_follows_a_change_is_done_again(yard: Yard) -> None:
    first = await yard.build(CHAIN, {"a": "1", "c": "2"})
    assert len(yard.done) == 5
    # The files have other times by now.
    again = await yard.build(CHAIN, {"a": "1", "c": "2"})
    assert yard.done == ["FROM busybox"]
    assert again.digest == first.digest
    await yard.build(CHAIN, {"a": "1", "c": "3"})
    assert yard.done == ["FROM busybox", "COPY c /c", "RUN echo $RANDOM > /d"]
    # Another daemon finds it as well.
    yard.images.builds.load()
    await yard.build(CHAIN.replace("/d", "/e"), {"a": "1", "c": "3"})
    assert yard.done == ["FROM busybox", "RUN echo $RANDOM > /e"]
    await yard.build(CHAIN, {"a": "1", "c": "3"}, no_cache=True)
    assert len(yard.done) == 5


async def test_image_without_a_layer_is_the_same_the_next_time(yard: Yard) -> None:
    text = "FROM scratch\nEXPOSE 80\n"
    first = await yard.build(text)
    assert (await yard.build(text)).id == first.id
    assert (await yard.build(text, no_cache=True)).id != first.id


async def test_classic_build_that_only_configures_is_newer_than_its_base(yard: Yard) -> None:
    base = await yard.build("FROM scratch\nCOPY a /\n", {"a": "1"}, names=(parse_reference("b"),))
    text = "FROM b\nARG A\nENV A=$A\n"
    first = await yard.build(text, is_classic=True)
    other = await yard.build(text, is_classic=True, arguments={"A": "2"})
    labelled = await yard.build("FROM b\n", is_classic=True, labels={"l": "1"})
    times = [datetime.fromisoformat(one.config.created) for one in (base, first, other, labelled)]
    assert times == sorted(set(times))
    assert [entry.created for entry in first.config.history] == [
        *(base.config.created, first.config.created, first.config.created)
    ]
    assert (await yard.build(text, is_classic=True)).id == first.id
    assert (await yard.build("FROM b\n", is_classic=True)).id == base.id
    assert (await yard.build(text)).config.created == base.config.created
    fixed = partial(yard.build, text, arguments={"SOURCE_DATE_EPOCH": "1700000000"})
    assert (await fixed(is_classic=True)).id == (await fixed()).id


STAGES = """FROM busybox AS one
RUN mkdir /out && echo 1 > /out/x
FROM busybox AS never
RUN false
FROM busybox AS two
RUN echo 2 > /y
FROM scratch
COPY --from=one /out/ /
COPY --from=two /y /
COPY --from=busybox /etc/group /
"""


async def test_devices_are_the_host_s_and_must_be_allowed(
    yard: Yard, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    device = {"name": "x", "containerEdits": {"env": ["DEVICE=yes"]}}
    free = {"annotations": {"org.mobyproject.buildkit.device.autoallow": "true"}}
    for kind, more in (("plant.com/laser", {}), ("plant.com/lamp", free)):
        document = {"kind": kind, "devices": [device], **more}
        (tmp_path / f"{kind[10:]}.json").write_text(json.dumps(document))
    monkeypatch.setattr(read_registry, "__defaults__", ([tmp_path],))
    text = "FROM busybox\nRUN --device=plant.com/{} echo =$DEVICE\n"

    with pytest.raises(BuildError, match=r"needs --allow device=plant\.com/laser=x"):
        await yard.build(text.format("laser=x,required"))
    for allowed in ("device", "device=plant.com/laser", "device=plant.com/laser=x"):
        await yard.build(text.format("laser"), allowed=(allowed,), no_cache=True)
        assert yard.said == "=yes\n"
    await yard.build(text.format("lamp=x"))
    assert yard.said == "=yes\n"

    with pytest.raises(BuildError, match=r"saw=all: this host has no such kind of device"):
        await yard.build(text.format("saw=*,required"))
    await yard.build(text.format("saw=*"))
    assert yard.said == "=\n"
    (note,) = (event.text for event in yard.events if isinstance(event, Noted))
    assert note.startswith("Dockerfile:2: the command runs without the device plant.com/saw=all")


async def test_misspelt_stage_is_named_where_it_is_asked_for(
    yard: Yard, monkeypatch: pytest.MonkeyPatch
) -> None:
    find = Bases.find

    async def ask(bases: Bases, name: str, platform: Platform, *, is_base: bool = False) -> None:
        if name == "biulder":  # no registry is asked
            raise ImageNotFound("biulder: there is no such image")
        await find(bases, name, platform, is_base=is_base)

    monkeypatch.setattr(Bases, "find", ask)
    text = "FROM busybox AS builder\nFROM busybox\nCOPY --from=biulder /x /x\n"
    with pytest.raises(DockerfileError, match=r"did you mean the stage builder\?") as caught:
        await yard.build(text)
    assert (caught.value.line, caught.value.column) == (3, 13)


async def test_stages_give_files_to_the_target_and_no_layers(yard: Yard) -> None:
    image = await yard.build(STAGES)
    assert len(image.manifest.layers) == 3
    assert sorted(await yard.files(image)) == ["group", "y"]
    assert "RUN false" not in yard.done


async def test_stages_that_do_not_need_each_other_run_at_the_same_time(yard: Yard) -> None:
    # Each waits for the other one, by way of a folder that both have.
    meet = "RUN --mount=type=cache,id=m,target=/m touch /m/{} && while [ ! -e /m/{} ]; do :; done"
    text = (
        f"FROM busybox AS a\n{meet.format('a', 'b')}\nFROM busybox AS b\n{meet.format('b', 'a')}\n"
    )
    await yard.build(
        f"{text}FROM scratch\nCOPY --from=a /etc/group /\nCOPY --from=b /etc/hosts /\n"
    )


async def test_only_so_many_stages_work_at_a_time(yard: Yard, monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.build.solver.STAGES_AT_ONCE", 1)
    alone = "RUN --mount=type=cache,id=m,target=/m mkdir /m/mine && sleep 0.5 && rmdir /m/mine"
    text = "".join(f"FROM busybox AS {name}\n{alone} && touch /{name}\n" for name in "ab")
    with trio.fail_after(60):
        await yard.build(f"{text}FROM scratch\nCOPY --from=a /a /\nCOPY --from=b /b /\n")


async def test_locked_caches_are_taken_in_any_order(yard: Yard) -> None:
    mount = "--mount=type=cache,sharing=locked,id={},target=/{}"
    alone = "mkdir /x/mine && sleep 0.2 && rmdir /x/mine"
    text = ""
    for stage, ids in (("a", "xy"), ("b", "yx")):
        mounts = " ".join(mount.format(id_, id_) for id_ in ids)
        text += f"FROM busybox AS {stage}\nRUN {mounts} {mount.format('x', 'again')} {alone}\n"
    with trio.fail_after(60):
        await yard.build(
            f"{text}FROM scratch\nCOPY --from=a /etc/group /\nCOPY --from=b /etc/hosts /\n"
        )


async def test_add_unpacks_archives_and_nothing_else(yard: Yard) -> None:
    files = {"a.tar": archive({"src/f": "one"}).decode(), "b.tar": "not an archive"}
    text = "FROM busybox\nADD a.tar b.tar /in/\nADD --unpack=false a.tar /whole\n"
    found = await yard.files(await yard.build(text, files))
    assert (found["in/src/f"], found["in/b.tar"]) == ("one", "not an archive")
    assert found["whole"] == files["a.tar"]


async def test_checksum_holds_for_a_file_of_the_context_too(yard: Yard) -> None:
    add = f"FROM scratch\nADD --checksum=sha256:{hashlib.sha256(b'1').hexdigest()}"
    await yard.build(f"{add} a /", {"a": "1"})
    await yard.build("FROM scratch\nADD a /", {"a": "2"})  # now the step is known
    with pytest.raises(DockerfileError, match="a: digest mismatch"):
        await yard.build(f"{add} a /", {"a": "2"})
    with pytest.raises(DockerfileError, match="d: --checksum is for a file"):
        await yard.build(f"{add} d /", {"d/a": "1"})


async def test_what_is_mounted_for_a_command_is_in_no_layer(yard: Yard) -> None:
    text = (
        "FROM busybox AS tools\nRUN echo t > /tool\n"
        "FROM busybox\nRUN --mount=type=secret,id=token --mount=type=tmpfs,target=/tmp/t "
        "--mount=target=/ctx --mount=from=tools,source=/tool,target=/opt/tool,rw "
        "--mount=type=cache,target=/cache "
        "cat /run/secrets/token /ctx/a /opt/tool && echo x >> /opt/tool && touch /cache/n /tmp/t/n "
        "&& if touch /ctx/b 2>&1; then exit 1; fi; mkdir /made\n"
    )
    image = await yard.build(text, {"a": "file\n"}, secrets={"token": b"hush\n"})
    assert "hush\nfile\nt\n" in yard.said
    assert await yard.files(image) == {"made": ""}
    assert image.config.env == (DEFAULT_PATH,)
    await yard.build(
        "FROM busybox\nRUN --mount=type=secret,id=token,env=T echo $T; ls /run/secrets || true\n",
        secrets={"token": b"hush"},
    )
    assert "hush\n" in yard.said
    assert "/run/secrets: No such file" in yard.said
    text = "FROM busybox\nRUN --mount=type=cache,target=/cache ls /cache"
    await yard.build(text)
    assert yard.said == "n\n"
    needs = text.replace("type=cache,target=/cache", "type=secret,id=t,required")
    with pytest.raises(BuildError, match="Dockerfile:2:1: secret t: not found; give it with"):
        await yard.build(needs)


async def test_agent_is_lent_to_the_commands_that_ask_for_it(yard: Yard) -> None:
    with tempfile.TemporaryDirectory() as short:
        with socket.socket(socket.AF_UNIX) as agent:
            agent.bind(f"{short}/agent")
        asks = 'FROM busybox\nRUN --mount=type=ssh {} -S "$SSH_AUTH_SOCK"\n'
        image = await yard.build(asks.format("test"), agents={"default": f"{short}/agent"})
        before = os.stat(f"{short}/agent")
        mount = "--mount=type=ssh,uid=7,gid=8,mode=640"
        text = f"FROM busybox\nRUN {mount} stat -c %u:%g:%a $SSH_AUTH_SOCK"
        await yard.build(text, agents={"default": f"{short}/agent"})
        assert yard.said == "7:8:640\n"
        assert os.stat(f"{short}/agent") == before
    assert len(image.manifest.layers) == 1
    await yard.build(asks.format("test !"))


async def test_triggers_of_a_base_take_files_from_other_images(yard: Yard) -> None:
    text = "FROM busybox\nONBUILD COPY --from=busybox /etc/group /g\nONBUILD RUN test -s /g\n"
    await yard.build(text, names=(parse_reference("base"),))
    image = await yard.build("FROM base\n")
    assert "g" in await yard.files(image)
    assert image.config.on_build == ()


async def test_triggers_of_a_base_take_files_from_stages_that_nothing_else_needs(
    yard: Yard, monkeypatch
) -> None:
    monkeypatch.setattr("swarmlet.build.solver.STAGES_AT_ONCE", 1)  # none may wait in that place
    await yard.build(
        "FROM busybox\nONBUILD COPY --from=made /a /b\n", names=(parse_reference("base"),)
    )
    text = "FROM scratch AS first\nCOPY a /a\nFROM first AS made\nFROM base\n"
    for content in ("1", "1", "2"):
        with trio.fail_after(60):
            assert await yard.files(await yard.build(text, {"a": content})) == {"b": content}


async def test_command_that_fails_is_shown_with_its_place_and_last_words(yard: Yard) -> None:
    with pytest.raises(StepFailed) as caught:
        await yard.build("FROM busybox\n\nRUN echo one; \\\n  echo two >&2; exit 7\n")
    failure = caught.value
    assert (failure.line, failure.last, failure.code) == (3, 4, 7)
    assert sorted(failure.output) == ["one", "two"]
    assert "The command '/bin/sh -c echo one;   echo two >&2; exit 7' returned" in str(failure)
    assert not yard.engine.containers


async def test_files_in_the_dockerfile_and_scripts_with_their_own_interpreter(yard: Yard) -> None:
    text = (
        "FROM busybox\nARG A=1\nCOPY <<one <<two /d/\n$A\none\n2\ntwo\n"
        "RUN <<E\n#!/bin/cat\nscript\nE\nRUN <<E\necho a\necho b\nE\n"
    )
    image = await yard.build(text)
    assert yard.said == "#!/bin/cat\nscript\na\nb\n"
    assert await yard.files(image) == {"d": "", "d/one": "1\n", "d/two": "2\n"}


async def test_same_source_gives_the_same_image_with_an_epoch(yard: Yard) -> None:
    text, files = CHAIN.replace("$RANDOM", "1"), {"a": "1", "c": "2"}
    arguments = {"SOURCE_DATE_EPOCH": "1700000000"}
    first = await yard.build(text, files, arguments=arguments)
    second = await yard.build(text, files, arguments=arguments, no_cache=True)
    assert first.digest == second.digest
    assert first.config.created == "2023-11-14T22:13:20Z"


async def test_build_that_is_given_up_leaves_nothing(yard: Yard) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(yard.build, "FROM busybox\nRUN echo up; sleep 1000\n")
        await yard.heard.wait()
        nursery.cancel_scope.cancel()
    assert not yard.engine.containers
    assert os.listdir(yard.folder / "build" / "run") == []


async def test_full_disk_makes_room_for_a_retry(
    yard: Yard, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept = yard.folder / "build/contexts"

    def refuse() -> Path:
        raise NoSpace("the disk is full")

    text = "FROM busybox\nRUN echo 1 > /one\nCOPY a /a\n"
    await yard.build("FROM busybox\nRUN echo 1 > /one\n")
    (kept / "of-another").mkdir(parents=True)
    with monkeypatch.context() as patched:
        patched.setattr(yard.images, "new_layer", refuse)
        with pytest.raises(BuildError, match="Dockerfile:3:1: the disk is full"):
            await yard.build(text, {"a": "1"})
    assert not list(kept.iterdir())
    await yard.build(text, {"a": "1"})
    assert yard.done == ["FROM busybox", "COPY a /a"]


async def test_what_builds_did_is_forgotten_on_demand(yard: Yard) -> None:
    await yard.build(STAGES)
    kept = yard.images.steps_size
    assert kept > 0
    assert (await yard.builder.prune())[STEPS] >= kept
    assert yard.images.steps_size == 0
    await yard.build(STAGES)
    assert len(yard.done) > 3


async def test_images_that_cannot_be_are_named_by_their_line(yard: Yard) -> None:
    with pytest.raises(BuildError, match="Dockerfile:2:6: 'Shop': a repository has no capitals"):
        await yard.build("ARG X\nFROM Shop\n")
    with pytest.raises(BuildError, match="if you mean the stage Shop, move it above this one"):
        await yard.build("FROM Shop\nFROM scratch AS Shop\n", target="0")


async def test_what_a_step_wrote_is_not_unpacked_again(
    yard: Yard, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "swarmlet.images.layers")
    text = (
        "FROM busybox\nCOPY a /d/a\nRUN mkdir /e && echo 1 > /e/f && chmod 700 / /e && cat /d/a\n"
        "RUN ls -ld / /e /e/f && rm /e/f\nRUN ls -a /e\n"
    )
    await yard.build(text, {"a": "hello\n"})
    unpacked = [line for line in caplog.messages if "unpacked" in line]
    # busybox, and the one that hides a file.
    assert len(unpacked) == 2, unpacked
    assert "hello\ndrwxr-xr-x" in yard.said
    assert yard.said.endswith(".\n..\n")


@pytest.mark.parametrize(("is_classic", "said"), [(False, "2 1 23 2"), (True, "1 1 13 1")])
async def test_the_later_of_env_and_arg_counts(yard: Yard, is_classic: bool, said: str) -> None:
    text = "FROM busybox AS a\nENV A=1 B=1 C=1\nARG A=2 B C=2\nENV C=${C}3 D=$A\n"
    image = await yard.build(f"{text}FROM a\nRUN echo $A $B $C $D\n", is_classic=is_classic)
    assert yard.said.strip() == said
    assert "A=1" in image.config.env


async def test_given_arguments_need_no_default_and_the_last_stage_is_the_target(yard: Yard) -> None:
    text = "ARG A=${A:?}\nFROM busybox AS end\nARG A B=${C:?} TARGETSTAGE\nLABEL a=$A$B$TARGETSTAGE"
    image = await yard.build(text, arguments={"A": "1", "B": "2"})
    assert image.config.labels["a"] == "12end"
    with pytest.raises(DockerfileError, match="C: is not set"):
        await yard.build(text, arguments={"A": "1"})


async def test_a_mount_brings_the_program_into_an_empty_image(yard: Yard) -> None:
    run = 'RUN --mount=from=busybox,source=/bin,target=/bin ["/bin/sh", "-c", "{}"]\n'.format
    text = f"FROM scratch AS bare\n{run('true')}{run('echo 1 > /made')}"
    image = await yard.build(f"{text}FROM busybox\nCOPY --from=bare / /all\n")
    assert await yard.files(image) == {"all": "", "all/made": "1\n"}
    with pytest.raises(BuildError, match="no file to run in an empty image"):
        await yard.build("FROM scratch\nRUN true\n")
