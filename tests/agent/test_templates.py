"""Templates in services: what they are filled in with, and what is refused."""

from __future__ import annotations

import threading
from unittest.mock import MagicMock

import pytest

from swarmlet.agent import templates
from swarmlet.agent.factory import ContainerFactory
from swarmlet.agent.templates import Place, check_content, contents, fill_in
from swarmlet.cluster.session import PayloadView, TaskAssignment
from swarmlet.engine.templates import expand
from swarmlet.model import (
    TEMPLATED,
    ContainerTemplate,
    Desired,
    FileReference,
    Mount,
    MountType,
    NodeId,
    ServiceId,
    TaskId,
    TaskTemplate,
)
from swarmlet.util.unusable import UnusableTemplate

PLACE = Place("n7", "pump", "x86_64")


def task(*env: str, slot: int = 2, **fields: object) -> TaskAssignment:
    container = ContainerTemplate(image="app", env=env, **fields)
    return TaskAssignment(
        id=TaskId("t1"),
        service=ServiceId("s1"),
        service_name="web",
        slot=slot,
        spec_version=1,
        desired=Desired.RUNNING,
        template=TaskTemplate(container=container),
        node=NodeId("n7"),
        service_labels={"a": "1", "b": "2"},
    )


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("{{.Service.ID}} {{ .Service.Name }}", "s1 web"),
        ("{{.Service.Labels}}", "map[a:1 b:2]"),
        ('{{index .Service.Labels "a"}}{{index .Service.Labels "none"}}', "1"),
        ("{{.Node.ID}} {{.Node.Hostname}}", "n7 pump"),
        ("{{.Node.Platform.Architecture}}/{{.Node.Platform.OS}}", "x86_64/linux"),
        ("{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}", "t1 web.2.t1 2"),
        ('{{if eq .Task.Slot "1"}}first{{else}}later{{end}}', "later"),
        ('{{.Service.Name | printf "%s-%s" .Node.Hostname}}', "pump-web"),
        ('{{join "-" .Service.Name .Task.Slot}}', "web-2"),
        (r"no template, {json}, \n", r"no template, {json}, \n"),
    ],
)
def test_words(template: str, text: str) -> None:
    container = fill_in(task(f"X={template}"), PLACE).template.container
    assert container.env == (f"X={text}",)


def test_places() -> None:
    mount = Mount(
        type=MountType.VOLUME,
        source="v{{.Task.Slot}}",
        target="/{{.Service.Name}}",
        labels={"on": "{{.Node.ID}}"},
        driver_options={"o": "{{.Node.Hostname}}"},
    )
    asked = task(hostname="{{.Service.Name}}-{{.Task.Slot}}", mounts=(mount,))
    container = fill_in(asked, PLACE).template.container
    assert container.hostname == "web-2"
    (made,) = container.mounts
    assert (made.source, made.target) == ("v2", "/web")
    assert (made.labels, made.driver_options) == ({"on": "n7"}, {"o": "pump"})
    everywhere = fill_in(task("X={{.Task.Slot}}", slot=0), PLACE)
    assert everywhere.template.container.env == ("X=n7",), "a global service has its node's id"


@pytest.mark.parametrize(
    "template",
    [
        "{{",
        "{{.Nosuch}}",
        "{{.Node.Nosuch}}",
        "{{upper .Node.ID}}",  # Docker's client has it, its services do not
        "{{pad .Node.ID 1 99999999999}}",
        "{{if .Node}}",
        "{{range .Service.Labels}}" * 18 + "x" + "{{end}}" * 18,
        '{{with $a := "0123456789"}}'
        + "{{with $a := print $a $a $a $a $a $a $a $a}}" * 15
        + "{{$a}}"
        + "{{end}}" * 16,
    ],
)
def test_refused(template: str) -> None:
    with pytest.raises(UnusableTemplate, match=r"^env X: its template"):
        fill_in(task(f"X={template}"), PLACE)


def test_what_only_looks_like_a_template_stays_in_services_of_before() -> None:
    for for_another_program in ('X={{ key "a/b" }}', 'X={{ template "title" . }}'):
        filled = fill_in(task(for_another_program), PLACE, lenient=True)
        assert filled.template.container.env == (for_another_program,)


def test_content_of_secrets_and_configs() -> None:
    def file(name: str) -> FileReference:
        return FileReference(id=f"id-{name}", name=name, target=name)

    payloads = {
        "id-password": PayloadView(id="id-password", data=b"{{.Task.Slot}}"),
        "id-url": PayloadView(
            id="id-url",
            data=b'{{env "USER"}}:{{secret "password"}}@{{.Node.Hostname}}{{config "/tail"}} \xff',
            is_template=True,
        ),
        "id-tail": PayloadView(id="id-tail", data=b"/db"),
    }
    asked = task("USER=me", secrets=(file("password"), file("url")), configs=(file("tail"),))
    made = contents(asked, PLACE, payloads)
    assert made["id-password"] == b"{{.Task.Slot}}", "it was not made as a template"
    assert made["id-url"] == b"me:{{.Task.Slot}}@pump/db \xff"
    payloads["id-url"] = PayloadView(id="id-url", data=b'{{secret "x"}}', is_template=True)
    with pytest.raises(UnusableTemplate, match=r"secret url.*has no secret as 'x'"):
        contents(asked, PLACE, payloads)


@pytest.mark.parametrize(
    ("action", "reason"),
    [
        ('secret "pin"}}{{secret "nosuch"', "has no secret as 'nosuch'"),
        (".Node.Nosuch", "no field 'Nosuch'"),
        ('secret (secret "pin")', "not shown"),
        ('config (secret "pin")', "not shown"),
        ('range secret "pin"}}{{end', "not shown"),
    ],
)
def test_a_failure_quotes_no_secret(action: str, reason: str) -> None:
    payloads = {
        "pin": PayloadView(id="pin", data=b"HUSH1"),
        "conf": PayloadView(
            id="conf", data=b"key=HUSH2 {{%s}}" % action.encode(), is_template=True
        ),
    }
    files = tuple(FileReference(id=name, name=name, target=name) for name in payloads)
    with pytest.raises(UnusableTemplate, match=f"secret conf cannot be filled in: .*{reason}") as e:
        contents(task(secrets=files), PLACE, payloads)
    assert "HUSH" not in str(e.value)


def test_content_is_read_when_it_is_given() -> None:
    check_content(b'{{env "A"}}{{secret "b"}}')
    with pytest.raises(UnusableTemplate, match="'nosuch' is not known"):
        check_content(b"{{nosuch}}")


@pytest.mark.parametrize(
    "text",
    [
        "{{range .A}}{{range $.A}}{{if false}}{{end}}{{end}}{{end}}",
        "{{range 99999999999999999999}}{{end}}",
        '{{block "a" .S}}{{with .}}' + '{{template "a" slice . 1}}' * 2 + "{{end}}{{end}}",
        '{{$a := printf "' + "%999s" * 99 + '"}}{{range 99}}{{if html $a}}{{end}}{{end}}',
        "{{len (print" + " ." * 9999 + ")}}",
    ],
    ids=["ranges", "a number", "recursion", "few steps with long texts", "many large arguments"],
)
def test_work_is_bounded(text: str) -> None:
    with pytest.raises(UnusableTemplate, match="it takes too many steps"):
        expand(text, {"A": [0] * 999, "S": "x" * 60}, "x")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("{{range 9000}}{{1}}{{end}}", "too many steps"),
        ("{{range 99}}%s{{end}}" % ("x" * 999), "too long"),
    ],
)
def test_the_templates_of_a_task_share_their_limits(text: str, reason: str) -> None:
    assert fill_in(task(f"A={text}"), PLACE).template.container.env[0].count("{") == 0
    with pytest.raises(UnusableTemplate, match=reason):
        fill_in(task(*(f"A{number}={text}" for number in range(30))), PLACE)


def test_a_separator_does_not_fill_the_memory() -> None:
    with pytest.raises(UnusableTemplate, match="join: the result is too long"):
        expand("{{len (join .S" + ' ""' * 99 + ")}}", {"S": "x" * 99_000}, "x")


def test_arguments_are_no_templates_unless_a_label_says_so() -> None:
    text = "--name={{.Task.Slot}}"
    for labels, wanted in (({}, text), ({TEMPLATED: ""}, "--name=2")):
        asked = task("X=1", args=(text,), command=(text,), labels=labels)
        container = fill_in(asked, PLACE).template.container
        assert (container.args, container.command) == ((wanted,), (wanted,))


async def test_a_node_fills_in_templates_outside_of_its_loop(monkeypatch) -> None:
    threads = set()

    def noting(text, *arguments, **named):
        if "{{" in text:
            threads.add(threading.current_thread())
        return expand(text, *arguments, **named)

    monkeypatch.setattr(templates, "expand", noting)
    assignment = MagicMock()
    payload = PayloadView(id="c1", data=b'{{env "SLOT"}}', is_template=True)
    assignment.find = lambda _kind, id_, _class: payload if id_ == payload.id else None
    others = {name: MagicMock() for name in ("executor", "images", "network")}
    making = ContainerFactory(place=PLACE, assignment=lambda: assignment, **others)
    config = FileReference(id="c1", name="conf", target="/conf")
    filled = await making.fill_in(task("SLOT={{.Task.Slot}}", configs=(config,)))
    assert (await making.host_of(filled, "private")).payloads == {"c1": b"2"}
    assert threads
    assert threading.current_thread() not in threads
