"""What a revision keeps of its files: the source, the warnings, and the unset variables."""

import base64
import random
from dataclasses import replace

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.model.stacksource import unpack_source
from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.compose.translate import read_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.stack.unattended import unset_faults
from swarmlet.stack.yamlfile import read_documents

WEB = "services: {web: {image: 'a:${TAG:-1}', %s}}\n"
FROM_VARIABLE = "secrets: {pw: {environment: PW}}"


def translate(files, paths=(), variables=(), root="/home/shop", profiles=(), **options):
    def read(path):
        sources_path = sources.absolute(path).removeprefix(f"{root}/")
        if (data := files.get("-" if path == "-" else sources_path)) is None:
            raise FileNotFoundError(2, "No such file or directory")
        return data.encode() if isinstance(data, str) else data

    sources, findings = Sources(read, dict(variables), root, **options), Findings()
    stack = read_stack("shop", paths, sources, findings, profiles)
    assert findings.refusals == []
    return stack


def source_of(stack):
    found = unpack_source(base64.b64decode(load_stack(dump_stack(stack)).source))
    return found | {"Files": {k: base64.b64decode(v) for k, v in found["Files"].items()}}


def again(source, **variables):
    """As a colleague deploys it, in another directory."""
    options = {"env_files": source["EnvFiles"], "keeps_secrets": True}
    files, paths, profiles = (source[key] for key in ("Files", "Paths", "Profiles"))
    return translate(files, paths, variables, "/other", profiles, **options)


@pytest.mark.parametrize(
    ("files", "options"),
    [
        ({"compose.yaml": WEB % "" + "secrets: {pw: {file: pw}}", "pw": "HIDDEN"}, {}),
        ({"compose.yaml": WEB % "" + FROM_VARIABLE, ".env": "# HIDDEN\nPW=HIDDEN\nTAG=2"}, {}),
        ({"compose.yaml": WEB % "environment: [A]"}, {"variables": {"A": "$'", "B": "HIDDEN"}}),
        (
            {"-": WEB % "" + FROM_VARIABLE, "e": "PW=HIDDEN\nTAG=2"},
            {"paths": ["-"], "env_files": ["e"]},
        ),
        ({"compose.yaml": WEB % "env_file: .env", ".env": "A=1"}, {"variables": {"TAG": "2"}}),
        ({"compose.yaml": WEB % "env_file: .env", ".env": "TAG=2 # HIDDEN"}, {}),
        ({"compose.yaml": WEB % "build: {args: {A: $T}}", ".env": "T=HIDDEN"}, {}),
        (
            {"compose.yaml": WEB % "profiles: [p]", "compose.override.yaml": WEB % "user: u"},
            {"profiles": ["p"]},
        ),
        (
            {
                "site/c.yml": "include: [../base/c.yml]",
                "base/c.yml": WEB % "configs: [c]" + "configs: {c: {file: page}}",
                "base/.env": "TAG=3\nOLD=HIDDEN",
                "base/page": b"\0\xff\r\n",
            },
            {"paths": ["site/c.yml"]},
        ),
    ],
)
def test_the_source_gives_the_same_stack_and_has_no_secret(files, options):
    stack = translate(files, **options)
    source = source_of(stack)
    assert "HIDDEN" not in str(source)
    secrets = {name: one | {"Data": ""} for name, one in stack.secrets.items()}
    assert replace(again(source), builds={}) == replace(stack, secrets=secrets, builds={})


@pytest.mark.parametrize("settings", ["env_file: .env", "environment: {U: $URL, P: $PW}"])
def test_a_secret_that_a_service_also_gets_as_a_variable_must_be_given_again(settings):
    files = {"compose.yaml": WEB % settings + FROM_VARIABLE, ".env": "PW=HIDDEN\nURL=db://$PW@db"}
    source = source_of(stack := translate(files))
    assert "HIDDEN" not in str(source)
    with pytest.raises(Unreadable, match="the variable PW is missing: set it"):
        again(source)
    assert again(source, PW="HIDDEN", URL="db://HIDDEN@db").services == stack.services


def test_files_that_are_not_kept_are_named():
    text = WEB % "volumes: ['./data:/d']" + "secrets: {s: {file: pw}}\n"
    text += "configs: {a: {file: small}, b: {file: large}, c: {file: copy}}"
    files = {"pw": "HIDDEN\n", "copy": "pw=HIDDEN;", "small": "1"}
    large = random.Random(1).randbytes(200_000)
    source = source_of(translate({"compose.yaml": text, "large": large, **files}))
    assert list(source["Files"]) == ["compose.yaml", "small"]
    assert (source["Withheld"], source["OnNode"]) == (["copy", "pw", "large"], ["data"])


def test_the_source_of_manifests_has_the_objects_of_its_namespace_but_no_secret():
    def read(data):
        return read_manifests(read_documents(data, "a.yaml"), Findings())

    pod = "{kind: Pod, spec: {containers: [{name: c, image: a}]}, "
    pod += "metadata: {name: %s, namespace: %s}}"
    secret = "{kind: Secret, metadata: {name: s, namespace: a}, stringData: {pw: HIDDEN}}"
    items = ", ".join([pod % ("web", "a"), pod % ("db", "b"), secret])
    stack, _ = read(f"kind: List\nitems: [{items}]".encode())
    (text,) = source_of(stack)["Files"].values()
    assert b"HIDDEN" not in text
    assert [one.services for one in read(text)] == [stack.services]


def test_a_damaged_source_is_an_error():
    with pytest.raises(SpecError):
        unpack_source(b"x")


@pytest.mark.parametrize(
    ("files", "unset"),
    [
        ({"compose.yaml": WEB % "environment: {A: '${PW}', B: $PW}"}, ["PW"]),
        ({"compose.yaml": WEB % "command: '${A:-$B}'"}, ["B"]),
        ({"compose.yaml": WEB % "environment: [A, 'B=${B:-}', 'C=${C-}', D=$$D]"}, []),
        ({"compose.yaml": WEB % "user: $A", ".env": "A="}, []),
        ({"compose.yaml": WEB % "user: $A", ".env": "A=x$B\nUNUSED=$B"}, ["A in .env"]),
        ({"compose.yaml": WEB % "env_file: e", "e": "A=x${B}"}, ["A in e"]),
        ({"compose.yaml": WEB % "" + FROM_VARIABLE, ".env": "PW=x$B"}, ["PW in .env"]),
        ({"compose.yaml": WEB % "build: {args: {A: $A}}" + "x-unused: $B"}, []),
        ({"compose.yaml": "services: {a: {image: a}, b: {image: b$B, profiles: [p]}}"}, []),
    ],
)
def test_variables_that_are_taken_as_empty(files, unset):
    stack = translate(files)
    assert list(stack.unset) == unset
    assert [":-}" in fault for fault in unset_faults(stack, ())] == [True] * len(unset)
    assert unset_faults(stack, unset) == unset_faults(stack, None) == []


@pytest.mark.parametrize(
    ("condition", "meant"), [("unless-stopped", "any"), ("always", "any"), ("no", "none")]
)
def test_a_restart_policy_takes_the_words_of_restart(condition, meant):
    text = WEB % f"deploy: {{restart_policy: {{condition: {condition}}}}}"
    task = translate({"compose.yaml": text}).services["shop_web"]["TaskTemplate"]
    assert task["RestartPolicy"] == {"Condition": meant}
    with pytest.raises(AssertionError, match=r"restart_policy\.condition"):
        translate({"compose.yaml": text.replace(condition, "often")})


def test_labels_for_another_proxy_get_a_warning_unless_the_stack_runs_it():
    web = "web: {image: a, labels: ['traefik.http.routers.a.rule=Host(`a`)']}"
    (warning,) = translate({"compose.yaml": f"services: {{{web}}}"}).warnings
    assert warning.startswith("compose.yaml:1: services.web.labels.traefik")
    assert "makes no route" in warning
    assert not translate({"compose.yaml": f"services: {{{web}, p: {{image: traefik}}}}"}).warnings
