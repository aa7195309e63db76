"""Go's templates, checked against what Docker's client prints for the same."""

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
        ('{{template "a" .Name}}{{define "a"}}<{{.}}{{$}}>{{end}}', "<webweb>"),
        ('{{block "a" .Count}}{{.}}{{end}}{{template "a" "x" | upper}}', "3X"),
        ('{{block "a" .}} {{end}}{{define "a"}}b{{end}}{{template "a"}}', "bb"),
        (
            '{{define "a"}}{{with .}}{{.}} {{template "a" slice . 1}}{{end}}{{end}}'
            '{{template "a" .Name}}',
            "web eb b ",
        ),
        ("{{range $i := .Count}}{{$i}}{{.}}{{end}}{{range 0}}a{{else}}b{{end}}", "001122b"),
        ("{{with .Spec.None}}a{{else with .Name}}{{.}}{{end}}", "web"),
        (r"""{{'a'}} {{'"'}} {{'\n'}} {{0x1f}} {{0o17}} {{+3}}""", "97 34 10 31 15 3"),
        (r'{{js "<a\"=\n"}}', r"\u003Ca\"\u003D\u000A"),
        ('{{printf "%x %#X %o %#o %08b" 255 255 8 8 5}}', "ff 0XFF 10 010 00000101"),
        ('{{printf "%c %U %+d %5.3d|% d" 233 233 1 -2 3}}', "é U+00E9 +1  -002| 3"),
        ('{{printf "%x|% X|%.1x" .Name .Name .Name}}', "776562|77 65 62|77"),
        ('{{printf "%e %.2E %+08.2f" 1234.5 0.5 2.5}}', "1.234500e+03 5.00E-01 +0002.50"),
        ('{{printf "%g %g %G %.3g" 0.5 1e2 1234567.0 1234.5}}', "0.5 100 1.234567E+06 1.23e+03"),
        (
            '{{printf "%q %2s %+v" .Spec.Args .Spec.Args .Spec.Labels}}',
            '["x" "y"] [ x  y] map[a:1 b:2]',
        ),
        (r'{{printf "%q %+q %#q %#v" "é\x01\n" "é" "a" "a"}}', r'"é\x01\n" "\u00e9" `a` "a"'),
        ('{{printf "%[2]s %[1]s %s" "a" "b"}} {{printf "%*d|%-*d|" 3 1 2 1}}', "b a b   1|1 |"),
        ('{{printf "%T %T %T" .Name .Count .Flag}}', "string int bool"),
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
        ('{{printf "%y" .Count}}', "printf: '%y' is not known"),
        ('{{printf "%d" .Name}}', "printf: %d is not for 'web'"),
        ('{{printf "%*d" 1000 1}}', "a number up to 999"),
        ('{{printf "' + "%[1]s" * 999 + '" (printf "' + "%999s" * 9 + '")}}', "too long"),
        ('{{template "a"}}', "no template is defined as 'a'"),
        ("{{template .Name}}", "needs a name in quotes"),
        ('{{define "a"}}a{{end}}{{define "a"}}b{{end}}', "defined twice"),
        ('{{if 1}}{{define "a"}}{{end}}{{end}}', "stands within nothing else"),
        ('{{define "a"}}', "{{define}} has no {{end}}"),
        ('{{$k := 1}}{{block "a" .}}{{$k}}{{end}}', "there is no variable $k"),
        ('{{range 1}}{{block "a" .}}{{break}}{{end}}{{end}}', "{{break}} is in no range"),
        ('{{block "a" .}}{{range 1}}{{template "a"}}{{end}}{{end}}', "too deep"),
        ("{{'ab'}}", "is not one character"),
        ("{{slice .ID 1 9}}", "slice: 1 to 9 is not within the 6 that there are"),
        ("{{.Label}}", ".Label:"),
        ("{{.ID .Name}}", "is not a function and takes no argument"),
        ("{{if 1}}" * 30, "nested too deep"),
    ],
)
def test_refused(template: str, reason: str) -> None:
    with pytest.raises(TemplateError) as caught:
        Template(template).render(VALUE)
    assert reason in str(caught.value)


PIECES = ["{{", "}}", ".", ".ID", "json ", "range ", "if ", "end", "else", "|", '"', "-", " ", "x"]
PIECES += ['define "a"', 'template "a" ', 'block "a" ', "'", "3", 'printf "%', "*", "[1]"]


@given(st.lists(st.sampled_from(PIECES), max_size=12).map("".join))
def test_any_template_renders_or_is_a_template_error(text: str) -> None:
    try:
        Template(text).render(VALUE)
    except TemplateError:
        return
