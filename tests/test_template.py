"""The subset of Go's templates, checked against what Docker's client prints for the same."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.docker.template import Template, TemplateError

VALUE: dict[str, Any] = {
    "ID": "abcdef",
    "Name": "web",
    "Spec": {"Labels": {"b": "2", "a": "1"}, "Args": ["x", "y"], "Empty": [], "None": None},
    "Count": 3,
    "Flag": True,
    "Label": {"a": "1"}.__getitem__,
    "Row": {"A": "1", "Label": len},
    "Document": {
        "Id": "7",
        "Attributes": {"name": "web"},
        "Mounts": [{"Name": "data", "Destination": "/a"}, {"Destination": "/b"}],
    },
}


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("{{.ID}}", "abcdef"),
        ('a {{- /* {{.ID}} " */ -}} b{{/**/}}', "ab"),
        ('{{"{{.ID}}"}}{{`}}"`}}{{"\\"}}"}}', '{{.ID}}}}""}}'),
        ('{{1.50}} {{2.0}} {{1e3}} {{gt .5 -0.25}} {{printf "%.2f" 0.5}}', "1.5 2 1000 true 0.50"),
        ("{{ .Name }}: {{.Spec.Labels.a}}", "web: 1"),
        ("{{json .Spec.Labels}}", '{"b":"2","a":"1"}'),
        ("{{.Spec.Labels}}", "map[a:1 b:2]"),
        ("{{.Spec.Args}}", "[x y]"),
        ("{{.Document.Attributes.name}} {{.Document.Attributes.exitCode}}", "web <no value>"),
        ("{{.Flag}} {{.Count}} {{.Spec.None}}", "true 3 <no value>"),
        ('{{join .Spec.Args ", "}}', "x, y"),
        ('{{index .Spec.Labels "b"}}{{index .Spec.Args 0}}', "2x"),
        ("{{len .Spec.Args}}{{upper .Name}}{{title .Name}}", "2WEBWeb"),
        ("{{.Name | upper | json}}", '"WEB"'),
        ("{{range .Spec.Args}}<{{.}}>{{end}}", "<x><y>"),
        ("{{range .Spec.Empty}}x{{else}}none{{end}}", "none"),
        ("{{range .Spec.Labels}}{{.}}{{$.Name}} {{end}}", "1web 2web "),
        ("{{if .Spec.Empty}}yes{{else}}no{{end}}", "no"),
        ('{{if eq .Name "web"}}it is{{end}}', "it is"),
        ("{{with .Spec}}{{len .Args}}{{end}}", "2"),
        ("a {{- .Name -}} b", "awebb"),
        (r'{{join .Spec.Args "\t"}}\t', "x\ty\\t"),
        ('{{truncate .ID 3}}{{"q"}}', "abcq"),
        ("{{slice .ID 1 3}}{{slice .ID 4}}{{slice .Spec.Args 1}}", "bcef[y]"),
        ('{{pad .Name 1 2}}|{{pad "" 1 2}}|', " web  ||"),
        ('{{.Label "a"}}{{if eq (.Label "a") "1"}}one{{end}}{{"a" | .Label}}', "1one1"),
        ("{{println .ID .Count}}", "abcdef 3\n"),
        ("{{range $k, $v := .Spec.Labels}}{{$k}}={{$v}}{{.}} {{end}}", "a=11 b=22 "),
        ("{{range $i, $a := .Spec.Args}}{{$i}}{{$a}}{{$.Name}} {{end}}", "0xweb 1yweb "),
        ("{{with $s := .Spec}}{{len $s.Args}}{{end}}", "2"),
        ('{{(index .Spec.Args 1)}}{{(index . "Spec").Labels.b}}', "y2"),
        ('{{if and .Flag (eq .Name "web")}}both{{end}}', "both"),
        ('{{if eq .Name "x"}}a{{else if gt .Count 2}}b{{else}}c{{end}}', "b"),
        ('{{printf "%-5s|%d|%q|%v%%" .Name .Count .ID .Spec.Args}}', 'web  |3|"abcdef"|[x y]%'),
        ('{{printf "%.2s|%-5.1v|%03d" .Name .ID .Count}}', "we|a    |003"),
        ("{{json .Spec.Args}}{{json .Row}}", '["x","y"]{"A":"1"}'),
        ("{{if .Spec.Health}}well{{else}}unknown{{end}} {{.Document.ID}}", "unknown 7"),
        ("{{$n := .Name}}{{range .Spec.Args}}{{$n}}{{.}} {{end}}", "webx weby "),
        ('{{$n := ""}}{{range .Spec.Args}}{{$n = .}}{{end}}{{$n}}', "y"),
        ("{{$n := 1}}{{if .Flag}}{{$n := 2}}{{$n}}{{end}}{{$n}}", "21"),
        ('a {{- /* why */ -}} b{{printf "%t" .Flag}}', "abtrue"),
        ("{{if .Spec.Labels.c}}has{{else}}{{.Spec.Labels.c}}{{end}}", "<no value>"),
        ("{{range .Document.Mounts}}{{.Name}}:{{.Destination}} {{end}}", "data:/a :/b "),
        ('{{len .Spec.None}}{{join .Spec.None ","}}{{index .Spec.None "a"}}', "0"),
        ("{{and .Spec.Empty (index .Spec.Empty 0)}}{{or .Name .Nope}}", "[]web"),
        ("{{eq .Spec.None nil}} {{ne .Name nil}}", "true true"),
        ("{{if(eq 1 2)}}a{{else  if\n.Flag}}b{{end}}", "b"),
        ('{{range .Spec.Args}}{{if eq . "x"}}{{continue}}{{end}}{{.}}{{end}}.', "y."),
        ("{{range .Spec.Args}}{{.}}{{range $.Spec.Args}}{{.}}{{break}}!{{end}}{{end}}", "xxyx"),
        (r'{{"\033[1m\x41\u00e9"}}', "\x1b[1mAé"),
        ('{{print 1 2 "a" 3}} {{title "my_webApp 2nd-try"}}', "1 2a3 My_webApp 2nd-Try"),
        ('{{urlquery "a b/@é"}} {{html "<&>"}}', "a+b%2F%40%C3%A9 &lt;&amp;&gt;"),
        ("{{.COUNT}}", "3"),  # as APIVersion, which JSON calls ApiVersion
        ('{{or .Spec.None "none"}}{{not .Flag}}', "nonefalse"),
    ],
)
def test_rendered(template: str, text: str) -> None:
    assert Template(template).render(VALUE) == text


@pytest.mark.parametrize(
    ("template", "reason"),
    [
        (
            "{{.Nope}}",
            "there is no field 'Nope'; there are Count, Document, Flag, ID, Label, Name, Row, Spec",
        ),
        ("{{.Name.X}}", "'web' has no field 'X'"),
        ("{{nope .}}", "function 'nope' is not known"),
        ("{{.ID", "{{ without }}"),
        ("{{range .Spec.Args}}", "{{range}} has no {{end}}"),
        ("{{end}}", "{{end}} ends nothing"),
        ("{{(.Name}}", "a ( too many"),
        ("{{.Name)}}", "a ) too many"),
        ("{{$k}}", "there is no variable $k"),
        ("{{$k = 1}}", "there is no variable $k"),
        ("{{if .Flag}}{{$k := 1}}{{end}}{{$k}}", "there is no variable $k"),
        ("{{$k := 1}}" * 51, "more than 50 variables"),
        ('{{$k := "x"}}' + "{{$k = print $k $k}}" * 21, "$k is too long"),
        ("{{}}", "is empty"),
        ("{{range .Spec.Empty}}{{else}}{{break}}{{end}}", "{{break}} is in no range"),
        ("{{1e999}}", "too large a number"),
        ("{{.ID | }}", "is empty"),
        ("{{range .Name}}{{end}}", "which is not a list"),
        ("{{upper}}", "upper:"),
        ('{{printf "%x" .Count}}', "printf: '%x' is not known"),
        ("{{slice .ID 1 9}}", "slice: 1 to 9 is not within the 6 that there are"),
        ("{{.Label}}", ".Label:"),
        ("{{.ID .Name}}", "is not a function and takes no argument"),
        ("{{if x}}" * 30, "nested too deep"),
    ],
)
def test_refused(template: str, reason: str) -> None:
    with pytest.raises(TemplateError) as caught:
        Template(template).render(VALUE)
    assert reason in str(caught.value) or "not known" in str(caught.value)


PIECES = ["{{", "}}", ".", ".ID", "json ", "range ", "if ", "end", "else", "|", '"', "-", " ", "x"]


@given(st.lists(st.sampled_from(PIECES), max_size=12).map("".join))
def test_any_template_renders_or_is_a_template_error(text: str) -> None:
    try:
        Template(text).render(VALUE)
    except TemplateError:
        return
