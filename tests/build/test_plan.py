"""Stages, variables and what each step comes to, without running one."""

from __future__ import annotations

import posixpath

import pytest

from swarmlet.build.errors import BuildError, DockerfileError
from swarmlet.build.evaluation import Evaluated, Folder, environment, evaluate
from swarmlet.build.instructions import Copy, Device, Mount, MountKind, Run
from swarmlet.build.parser import read_dockerfile
from swarmlet.build.plan import Plan, make_plan
from swarmlet.images.config import ImageConfig
from swarmlet.images.manifest import Platform

HERE = Platform("linux", "amd64")
BASE = ImageConfig("amd64", env=("PATH=/bin",), cmd=("sh",), working_dir="/srv")


def plan(text: str, target: str = "", **arguments: str) -> Plan:
    dockerfile = read_dockerfile(text.encode())
    return make_plan(dockerfile, target=target, arguments=arguments, platform=HERE)


def last(text: str, base: ImageConfig = BASE, **arguments: str) -> Evaluated:
    made = plan(text, **arguments)
    return evaluate(made, made.target, base)


THREE = """FROM a AS one
FROM b AS two
COPY --from=one /x /y
FROM scratch AS three
RUN --mount=from=0,target=/m true
FROM two
COPY --from=elsewhere /x /
"""


@pytest.mark.parametrize(
    ("target", "needed"),
    [("", [0, 1, 3]), ("two", [0, 1]), ("THREE", [0, 2]), ("0", [0])],
)
def test_only_what_the_target_needs_is_built(target: str, needed: list[int]) -> None:
    assert [stage.number for stage in plan(THREE, target).needed] == needed


def test_a_mount_without_a_target_is_at_the_working_folder() -> None:
    run = last("FROM a\nRUN --mount=from=tools ls\n").steps[-1].work
    assert isinstance(run, Run)
    assert [(posixpath.normpath(one.target), one.origin) for one in run.mounts] == [
        ("/srv", "tools")
    ]


@pytest.mark.parametrize(
    ("written", "meant"),
    {
        'CMD ["serve", "[#1]"]  # see ["docs"]': 'CMD ["serve", "[#1]"]',
        'ENTRYPOINT ["serve"]#': 'ENTRYPOINT ["serve"]',
        "HEALTHCHECK --interval='.5s' --retries=\"3\" --start-period=0 CMD x": (
            "HEALTHCHECK --interval=500ms --retries=3 CMD x"
        ),
        "WORKDIR $NOT_SET": "WORKDIR /srv",
        "CMD": "CMD []",
        "ENTRYPOINT serve\nENTRYPOINT": "ENTRYPOINT []",
        "USER app\nUSER $NOT_SET": "",
    }.items(),
)
def test_what_docker_passes_over_is_passed_over(written: str, meant: str) -> None:
    assert last(f"FROM a\n{written}").config == last(f"FROM a\n{meant}").config


def test_an_empty_source_is_the_whole_context() -> None:
    copy = last("FROM a\nARG FOLDER\nCOPY a $FOLDER /x/").steps[-1].work
    assert isinstance(copy, Copy)
    assert (copy.sources, copy.has_empty_source) == (("a", "."), True)


def test_the_words_of_a_mount_may_have_capitals() -> None:
    run = last("FROM a\nRUN --mount=type=Cache,sharing=LOCKED,target=/c ls").steps[-1].work
    assert isinstance(run, Run)
    assert run.mounts == (Mount(kind=MountKind.CACHE, sharing="locked", target="/c"),)


def test_mounts_begin_in_the_working_folder() -> None:
    found = last("FROM a\nRUN --mount=source=go.mod,target=go.mod --mount=type=ssh go build\n")
    run = found.steps[-1].work
    assert isinstance(run, Run)
    assert [mount.target for mount in run.mounts] == ["/srv/go.mod", ""]


def test_arguments_before_from_name_the_base() -> None:
    text = "ARG V=1\nARG IMAGE=app:${V}\nFROM ${IMAGE}-${TARGETARCH} AS x\n"
    assert plan(text).target.image == "app:1-amd64"
    assert plan(text, V="2").target.image == "app:2-amd64"


def test_arguments_have_the_scope_of_their_stage() -> None:
    text = "ARG V=1\nFROM a\nENV A=$V\nARG V\nARG W=$V$A\nENV B=$V W=own\nRUN x\n"
    made = plan(text, V="2", HTTP_PROXY="p")
    found = evaluate(made, made.target, BASE)
    run = found.steps[-1]
    assert found.config.env == ("PATH=/bin", "A=", "B=2", "W=own")
    assert set(environment(run, made.arguments)) == {
        *("PATH=/bin", "A=", "B=2", "W=own", "V=2", "HTTP_PROXY=p", "http_proxy=p")
    }
    assert run.created_by == "RUN |2 V=2 W=own /bin/sh -c x"


def test_history_has_the_values_of_variables() -> None:
    lines = ('ENV A="$V x" B=$V', "LABEL v $V", "WORKDIR /$V", 'VOLUME ["/$V"]', "CMD echo $V")
    found = last("\n".join(("FROM a", "ARG V", *lines)), V="2")
    assert [step.created_by for step in found.steps[1:]] == [
        *("ENV A=2 x B=2", "LABEL v=2", "WORKDIR /2", "VOLUME /2", "CMD echo $V")
    ]


def test_argument_knows_those_before_it_in_its_line() -> None:
    text = "FROM a\nARG A=1 B=$A\nRUN x\n"
    assert last(text).arguments == {"A": "1", "B": "1"}
    assert last(text, A="2").arguments == {"A": "2", "B": "2"}


def test_stage_has_the_arguments_of_the_one_below() -> None:
    made = plan("ARG V=1\nFROM a AS one\nARG V\nARG W=2\nFROM one\nARG W=3\nRUN x\nFROM a\nRUN x\n")
    one, two, three = made.stages
    below = evaluate(made, one, BASE)
    assert evaluate(made, two, below.config, below.arguments).steps[-1].arguments == {
        "V": "1",
        "W": "3",
    }
    assert evaluate(made, three, BASE).steps[-1].arguments == {}


def test_shell_folder_and_user_hold_from_then_on() -> None:
    text = 'FROM a\nRUN one\nSHELL ["bash", "-ec"]\nUSER me\nWORKDIR x\nWORKDIR /y\nRUN two\n'
    steps = last(text).steps
    assert steps[0].argv == ("/bin/sh", "-c", "one")
    assert steps[-1].argv == ("bash", "-ec", "two")
    assert (steps[-1].config.user, steps[-1].config.working_dir) == ("me", "/y")
    assert [step.work for step in steps[3:5]] == [Folder("/srv/x"), Folder("/y")]


def test_entry_point_takes_the_bases_command_away_and_not_its_own() -> None:
    assert last('FROM a\nENTRYPOINT ["x"]').config.cmd is None
    assert last('FROM a\nCMD ["y"]\nENTRYPOINT ["x"]').config.cmd == ("y",)


def test_triggers_of_the_base_run_first_and_once() -> None:
    base = ImageConfig("amd64", on_build=("COPY . /app", "RUN make"))
    found = last("FROM a\nCMD x", base)
    assert [step.source.word for step in found.steps] == ["COPY", "RUN", "CMD"]
    assert found.config.on_build == ()


def test_copy_with_all_its_flags() -> None:
    text = (
        "FROM a\nARG D=dist\n"
        "COPY --from=b --chown=1:2 --chmod=u+x --link --parents --exclude=*.o --exclude=$D "
        '["a b", "$D", "to/"]'
    )
    copy = last(text).steps[-1].work
    assert isinstance(copy, Copy)
    assert (copy.sources, copy.target) == (("a b", "dist"), "/srv/to/")
    assert (copy.origin, copy.owner, copy.mode) == ("b", "1:2", "u+x")
    assert (copy.link, copy.parents, copy.exclude) == (False, True, ("*.o", "dist"))
    linked = last(text.replace("--chmod=u+x", "")).steps[-1].work
    assert isinstance(linked, Copy)
    assert linked.link


def test_empty_target_is_the_working_folder() -> None:
    copy = last("FROM a\nCOPY b $NONE").steps[-1].work
    assert isinstance(copy, Copy)
    assert copy.target == "/srv/."


def test_files_in_the_dockerfile_know_its_variables() -> None:
    copy = last("FROM a\nARG X=1\nCOPY <<E <<'F' /d/\n'$X' \"\\$X\"\nE\n$X\nF\n").steps[-1].work
    assert isinstance(copy, Copy)
    assert [doc.content for doc in copy.heredocs] == ["'1' \"$X\"\n", "$X\n"]
    assert copy.sources == ()


def test_mounts_of_a_command() -> None:
    text = (
        "FROM a\nARG C=/c\nRUN --mount=type=cache,target=$C,id=k,sharing=locked,mode=0700,uid=5 "
        "--mount=type=secret,id=t,required --mount=type=tmpfs,target=/t,size=64m "
        "--mount=target=/w,rw --network=none make\n"
    )
    run = last(text).steps[-1].work
    assert isinstance(run, Run)
    cache, secret, tmpfs, bind = run.mounts
    assert cache == Mount(
        kind=MountKind.CACHE, target="/c", id="k", sharing="locked", mode=0o700, uid=5
    )
    assert (secret.kind, secret.id, secret.required) == (MountKind.SECRET, "t", True)
    assert tmpfs.size == 64 << 20
    assert (bind.kind, bind.read_only) == (MountKind.BIND, False)
    assert run.network == "none"


def test_devices_of_a_command() -> None:
    run = (
        last(
            "FROM a\nRUN --device=nvidia.com/gpu --device=a.com/b=*,required "
            "--device=name=a.com/b=c,required=false make\n"
        )
        .steps[-1]
        .work
    )
    assert isinstance(run, Run)
    assert run.devices == (
        *(Device("nvidia.com/gpu=0"), Device("a.com/b=all", required=True), Device("a.com/b=c")),
    )


def test_name_of_a_heredoc_may_follow_a_blank() -> None:
    text = "FROM a\nRUN cat << E > /f\nhi\nE\nRUN <<- E\n\tx\n\tE\nCOPY << 'E' /f\n$X\nE\n"
    first, second, third, fourth = last(f"{text}RUN echo '<< E' $((1 << 2 ))\n").steps
    assert (first.argv[-1], second.argv[-1]) == ("cat <<E > /f\nhi\nE", "x\n")
    assert isinstance(third.work, Copy)
    assert (third.work.sources, third.work.heredocs[0].content) == ((), "$X\n")
    assert fourth.argv[-1] == "echo '<< E' $((1 << 2 ))"


def test_heredoc_alone_is_the_script() -> None:
    first, second, third = last(
        "FROM a\nRUN <<E\nset -e\nx\nE\nRUN cat <<E > /f\nhi\nE\nRUN <<E\n#!/bin/awk\nE\n"
    ).steps
    assert first.argv == ("/bin/sh", "-c", "set -e\nx\n")
    assert second.argv == ("/bin/sh", "-c", "cat <<E > /f\nhi\nE")
    assert isinstance(third.work, Run)
    assert third.work.is_script


@pytest.mark.parametrize(
    ("text", "place", "complaint"),
    [
        ("RUN x", (1, 1), "no build stage yet"),
        ("FROM a AS 1x", (1, 11), "invalid name for build stage"),
        ("FROM $X", (1, 6), "base name ($X) should not be blank"),
        ("FROM --platform=amiga/amd64 a", (1, 6), "is not a platform such as"),
        ("FROM a\nCOPY --form=b c /", (2, 6), "unknown flag: --form; COPY has --chmod"),
        ("FROM a\nCOPY --from=3 c /", (2, 8), "there are 0 stages before"),
        ("FROM a AS b\nCOPY --from=b c /", (2, 8), "cannot copy from itself"),
        ("FROM a\nCOPY c", (2, 1), "at least two arguments"),
        ("FROM a\nRUN --mount=type=disk,target=/x y", (2, 5), "'disk' is not bind, cache"),
        ("FROM a\nRUN --mount=type=cache,target=/a,env=A y", (2, 5), "env= is for secrets"),
        ("FROM a\nWORKDIR /\nRUN --mount=type=cache y", (3, 1), "is the whole root"),
        ("FROM a\nRUN --device=/dev/kvm y", (2, 5), "it needs the name of a device"),
        ("FROM a\nRUN --device=a.com/b=c,must y", (2, 5), "'must' is not an option of a device"),
        ("FROM a\nRUN --network=lan y", (2, 1), "default, none and host"),
        ("FROM a\nEXPOSE http", (2, 1), "'http' is not a port"),
        ("FROM a\nENV A=${B:?say B}", (2, 1), "B: say B"),
        ("FROM a\nONBUILD FROM b", (2, 1), "isn't allowed as an ONBUILD trigger"),
        ("FROM a\nONBUILD RNU b", (2, 1), "did you mean RUN?"),
    ],
)
def test_mistakes_are_found_before_a_step_runs(
    text: str, place: tuple[int, int], complaint: str
) -> None:
    with pytest.raises(DockerfileError) as caught:
        last(text)
    assert complaint in caught.value.text
    assert (caught.value.line, caught.value.column) == place


def test_unknown_target_names_those_that_are_there() -> None:
    with pytest.raises(BuildError, match="'four' could not be found; these are there: one, two"):
        plan(THREE, "four")


def test_arguments_that_nothing_asks_for_are_told() -> None:
    assert plan("FROM a\nARG X", X="1", HTTP_PROXY="p").warnings == ()
    (warning,) = plan("FROM a\nARG X", Y="1", Z="2").warnings
    assert "[Y Z] were not consumed" in warning


@pytest.mark.parametrize("line", ["COPY --from=Tools /x /", "RUN --mount=from=tools,target=/m ls"])
def test_a_later_stage_is_never_taken_for_an_image(line: str) -> None:
    text = f"FROM a AS app\n{line}\nFROM b AS tools\n"
    with pytest.raises(DockerfileError, match=r":2:.*defined before current stage 'app'"):
        plan(text, "app")
    assert plan(text, "tools").target.name == "tools"  # a stage that is not built does not count
    given = {"target": "app", "arguments": {}, "platform": HERE, "contexts": ["tools"]}
    assert make_plan(read_dockerfile(text.encode()), **given)
    made = plan("FROM a AS app\nFROM b AS tools\n", "app")
    with pytest.raises(DockerfileError, match="defined before"):
        evaluate(made, made.target, ImageConfig("amd64", on_build=(line,)))


def test_unset_removes_variables_labels_and_volumes() -> None:
    made = last(
        "FROM a\nARG BOTH=arg NAME=b\nENV BOTH=env TOKEN=1\nLABEL a=1 b=2\nVOLUME /data/ /k\n"
        "ENV --unset TOKEN BOTH\nLABEL --unset $NAME\nVOLUME --unset /data /never\n"
        "ENV --unset=false NEW=${BOTH:-none}\nRUN true\n"
    )
    assert made.config.env == ("PATH=/bin", "NEW=none")
    assert (made.config.labels, made.config.volumes) == ({"a": "1"}, ("/k",))
    assert environment(made.steps[-1], {}) == ("PATH=/bin", "NEW=none", "NAME=b")
    assert "LABEL --unset b" in [step.created_by for step in made.steps]


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ("ENV --unset A=1", "without values"),
        ("LABEL --unset", "needs a name"),
        ("ENV --unset $EMPTY", "needs a name"),
        ("ENV --unset=yes A", "true or false"),
        *((f"{word} --unset a", "unknown flag") for word in ("ARG", "CMD", "USER", "WORKDIR")),
        ("ENV --new=1", "unknown flag: --new"),
    ],
)
def test_a_flag_never_becomes_a_name(line: str, complaint: str) -> None:
    with pytest.raises(DockerfileError, match=complaint):
        last(f"FROM a\n{line}\n")


def test_an_empty_group_of_chown_is_no_group() -> None:
    work = last("FROM a\nCOPY --chown=3000: a /\n").steps[-1].work
    assert isinstance(work, Copy)
    assert work.owner == "3000"


def test_source_date_epoch_has_a_default_and_may_be_the_contexts() -> None:
    text = "ARG SOURCE_DATE_EPOCH=86400\nFROM a\nARG SOURCE_DATE_EPOCH\n"
    assert plan(text).epoch == 86400
    assert plan(text, SOURCE_DATE_EPOCH="0").epoch == 0
    assert plan(text, SOURCE_DATE_EPOCH="").epoch is None
    local = plan(text, SOURCE_DATE_EPOCH="context")
    assert local.epoch is None
    assert "no effect" in local.warnings[0]
    dockerfile = read_dockerfile(text.replace("86400", "context").encode())
    remote = make_plan(dockerfile, target="", arguments={}, platform=HERE, context_time=7)
    assert remote.epoch == 7
    assert evaluate(remote, remote.target, BASE).arguments == {"SOURCE_DATE_EPOCH": "7"}
    for wrong in ("soon", "1.5", "9" * 15):
        with pytest.raises(BuildError, match="invalid SOURCE_DATE_EPOCH"):
            plan(text, SOURCE_DATE_EPOCH=wrong)
