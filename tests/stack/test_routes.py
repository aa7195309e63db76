"""Routes as flags, in Compose files, and in exports."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from swarmlet.cli.service_options import apply_list_changes, apply_lists
from swarmlet.model.routes import LABEL, parse_route, read_routes
from swarmlet.stack.compose.export import write_compose
from swarmlet.stack.compose.translate import Stack, read_text
from swarmlet.stack.document import Findings
from swarmlet.stack.exportnote import SECTION, completed
from swarmlet.stack.kubernetes.export import write_services
from swarmlet.stack.plan import renamed

ALL = "a.test=/x 81 http h2c strip sticky allow=10.0.0.0/8 allow=::1 auth=staff"


def read(service: str, more: str = "") -> tuple[Stack, str]:
    findings = Findings()
    services = f"services: {{web: {{image: a, {service}}}, {more}}}"
    stack = read_text(
        "s", f"{services}\nsecrets: {{staff: {{external: true, name: all}}}}", findings
    )
    return stack, "\n".join(map(str, findings.refusals))


def test_both_forms_of_the_flag_say_the_same() -> None:
    long = "host=a.test,path=/x,exact,port=81,http,h2c=true,strip,sticky,allow=10.0.0.0/8,allow=::1"
    assert parse_route(f"{long},auth=staff") == parse_route(ALL) == [ALL]
    assert parse_route("port=81,strip=false") == parse_route(":81") == ["/ 81"]
    assert parse_route("a:81/x strip") == ["a/x 81 strip"]


@pytest.mark.parametrize(
    "text",
    ["", "81", "a, 81", "a:81x", "a 0", "a 81 strp", "host=a,prot=81", "host=a,host=b", "host=a 81",
     "host=a,allow=", "host=a,allow=lan", "host=a,auth=", "path=x", "host=a,strip=maybe"],
)  # fmt: skip
def test_a_slip_in_the_flag_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        parse_route(text)


def test_a_star_at_the_end_means_all_paths_below() -> None:
    assert read_routes("", "a/*, a/x/*") == read_routes("", "a, a/x")


def test_a_route_is_replaced_and_removed_by_its_host_and_path() -> None:
    spec: dict[str, Any] = {}
    apply_lists(spec, {"label": [[(LABEL, "a 80")]], "route": [["a/x 80"], ["b 80"]]})
    changes = {"route_add": [["A/ 81 sticky"]], "route_rm": ("a/x/", "c")}
    assert apply_list_changes(spec, changes) == [("--route-rm", "c")]
    assert spec == {"Labels": {LABEL: "A/ 81 sticky, b 80"}}
    apply_list_changes(spec, {"route_rm": ("a", "host=b")})
    assert spec == {"Labels": {}}


@pytest.mark.parametrize(
    "service",
    [
        f"x-swarmlet: {{routes: ['{ALL}']}}",
        f"x-swarmlet: {{routes: '{ALL}'}}",
        "x-swarmlet: {routes: [{host: a.test, path: /x, exact: true, port: 81, http: true, "
        "h2c: true, strip: true, sticky: true, allow: [10.0.0.0/8, '::1'], auth: staff}]}",
        f"labels: ['{LABEL}={ALL}']",
        f"deploy: {{labels: {{{LABEL}: '{ALL}'}}}}",
    ],
)
def test_every_place_in_a_compose_file_gives_the_route(service: str) -> None:
    stack, refusals = read(service)
    spec = stack.services["s_web"]
    assert (spec["Labels"][LABEL], refusals) == (ALL.replace("staff", "all"), "")
    assert LABEL not in spec["TaskTemplate"]["ContainerSpec"]["Labels"]


@pytest.mark.parametrize(
    ("service", "words"),
    [
        (f"labels: {{{LABEL}: 'a:80'}}", "is not a route"),
        ("x-swarmlet: {routes: [8080]}", "is not a host"),
        ("x-swarmlet: {routes: [a 80 auth=nobody]}", "no secret 'nobody'"),
        ("x-swarmlet: {routes: [{host: a, alow: x}]}", "is not known"),
        ("x-swarmlet: {routes: [{host: a, allow: []}]}", "allow cannot be"),
        ("x-swarmlet: {routes: [{host: a, auth: }]}", "auth cannot be"),
        ("x-swarmlet: {routes: [{path: '/a, b'}]}", "path cannot be"),
        ("x-swarmlet: {routes: [[a]]}", "routes"),
    ],
)
def test_a_slip_in_a_compose_file_is_refused(service: str, words: str) -> None:
    assert words in read(service)[1]


def test_the_route_of_a_sidecar_leads_to_its_partner() -> None:
    sidecar = "side: {image: a, network_mode: 'service:web', x-swarmlet: {routes: [b 81]}}"
    stack, refusals = read("x-swarmlet: {routes: ['a:80']}", sidecar)
    assert (stack.services["s_web"]["Labels"][LABEL], refusals) == ("a 80, b 81", "")


def test_a_route_follows_the_next_version_of_its_secret() -> None:
    stack, _ = read("x-swarmlet: {routes: [a 80 auth=staff]}")
    stack = replace(stack, secrets={"all": {"Name": "all", "Labels": {}}})
    spec = renamed(stack, "secret", {"all": "all.2"}).services["s_web"]
    assert spec["Labels"][LABEL] == "a 80 auth=all.2"


def test_an_export_gives_the_routes_back() -> None:
    spec = completed(read(f"x-swarmlet: {{routes: ['{ALL}', b 80]}}")[0].services["s_web"])
    present: dict[str, Any] = {"network": {}, "secret": {}, "config": {}}
    document = write_compose("s", [spec], present)
    routes = [ALL.replace("staff", "all"), "b 80"]
    assert document["services"]["web"]["x-swarmlet"] == {"routes": routes}
    assert SECTION not in document
    again = read_text("s", json.dumps(document), Findings())
    assert again.services["s_web"]["Labels"] == spec["Labels"]

    kinds = [one["kind"] for one in write_services("s", "web", spec, set())]
    assert "Ingress" not in kinds, "it could not guard the route"


def test_a_file_names_its_own_services_briefly_and_writes_fields_plainly() -> None:
    long = "{host: a, forward-auth: 'sso:81/v', header: {X-A: '1, 2%', Server: ''}, max-body: 1m}"
    stack, refusals = read(f"x-swarmlet: {{routes: [{long}, b forward-auth=c]}}", "sso: {image: a}")
    spec = completed(stack.services["s_web"])
    own, other = read_routes("", spec["Labels"][LABEL])
    assert (own.auth_service, other.auth_service) == (("s_sso", 81, "/v"), ("c", 0, "/"))
    assert (own.response_fields, refusals) == (((b"X-A", b"1, 2%"), (b"Server", b"")), "")
    document = write_compose("s", [spec], {"network": {}, "secret": {}, "config": {}})
    assert " forward-auth=sso:81/v " in document["services"]["web"]["x-swarmlet"]["routes"][0]
