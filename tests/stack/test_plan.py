"""A plan speaks in Compose's words."""

import copy
import re

import pytest

from swarmlet.stack.exportnote import comparable
from swarmlet.stack.plantext import plan_lines, write_differences
from swarmlet.stack.settings import changed_settings, settings_of
from tests.stack.reading import read

REST = "volumes: {data: {driver_opts: {copies: 2, size: 1g}}}\nnetworks: {back: {}}\n"
SECRET = "secrets: {dbpass: {environment: PW}}\n"


def stack_with(settings, rest=REST, **variables):
    stack, _ = read(
        f"services: {{web: {{image: 'shop:1', {settings}}}}}\n{rest}", variables=variables
    )
    assert stack.services
    return stack


def plan(old, new):
    return list(plan_lines(write_differences(old, new)))


def test_a_new_service_shows_what_it_runs_and_where():
    settings = (
        "ports: ['8080:80', '53:53/udp'], volumes: ['data:/db'], secrets: [dbpass], "
        "deploy: {replicas: 2}, x-swarmlet: {routes: [shop.example.com 80]}"
    )
    assert plan(None, stack_with(settings, REST + SECRET, PW="1")) == [
        "+ network shop_default",
        "+ secret dbpass: new",
        "+ volume data: new, 2 copies, 1g",
        "+ service shop_web",
        "    image: shop:1",
        "    deploy.replicas: 2",
        "    ports: 8080:80, 53:53/udp",
        "    x-swarmlet.routes: shop.example.com 80",
        "    volumes: data:/db (copies=2, size=1g)",
    ]


def test_another_content_is_one_changed_secret():
    old, new = (stack_with("secrets: [dbpass]", SECRET, PW=word) for word in ("one", "two"))
    changed = "secret dbpass: changed"
    assert plan(old, new) == [f"~ {changed}", "~ service shop_web", f"    {changed}"]
    assert plan(new, new) == []


@pytest.mark.parametrize(
    ("old", "new", "line"),
    [
        ("environment: {A: 1}", "environment: {A: 2}", "environment.A: 1 → 2"),
        ("", "environment: {A: ''}", 'environment.A: (none) → ""'),
        ("", 'environment: {A: "a\\e"}', 'environment.A: (none) → "a\\u001b"'),
        ("command: a", "command: [a, b c]", "command: a → a 'b c'"),
        ("", "mem_limit: 64m", "deploy.resources.limits.memory: (none) → 64m"),
        ("cpus: 1", "cpus: 0.5", "deploy.resources.limits.cpus: 1 → 0.5"),
        ("", "stop_grace_period: 1m", "stop_grace_period: 10s → 1m"),
        ("", "restart: on-failure", "deploy.restart_policy.condition: any → on-failure"),
        ("", "ports: ['127.0.0.1:81:80']", "ports: + 127.0.0.1:81:80"),
        ("", "tmpfs: ['/t:size=64k,mode=555']", "volumes: + /t (a directory of the stack's files)"),
        ("volumes: ['/a:/b:ro']", "", "volumes: - /a:/b:ro"),
        ("", "networks: [default, back]", "networks: + back (aliases=web)"),
        ("", "healthcheck: {interval: 3s}", "healthcheck.interval: (none) → 3s"),
        ("", "labels: {a.B: c}", "labels.a.B: (none) → c"),
        ("", "x-swarmlet: {replace_after: 1h}", "x-swarmlet.replace_after: (none) → 1h"),
    ],
)
def test_a_change_is_named_as_in_the_file(old, new, line):
    lines = plan(stack_with(old), stack_with(new))
    assert [one.strip() for one in lines if one.startswith(" ")] == [line]


def test_digests_are_shown_only_if_the_tag_is_the_same():
    old, moved = ({"image": f"shop:1@sha256:{digit * 64}"} for digit in "ab")
    assert list(changed_settings(old, {"image": "shop:2"})) == ["image: shop:1 → shop:2"]
    assert list(changed_settings(old, moved)) == [
        f"image: shop:1@sha256:{'a' * 12} → shop:1@sha256:{'b' * 12}"
    ]


FULL = """
services:
  web:
    image: a
    command: a b
    environment: [A=1]
    ports: ["127.0.0.1:81:81", {target: 80, published: 80, mode: host, name: web}]
    volumes: ["data:/d", "/a:/b:ro,shared", {type: tmpfs, target: /t, tmpfs: {size: 1m}}]
    secrets: [{source: dbpass, target: t, uid: "1", mode: 0400}]
    healthcheck: {test: x, interval: 3s}
    ulimits: {nofile: 3}
    dns: [1.1.1.1]
    logging: {driver: local, options: {max-size: 1m}}
    post_start: [{command: a}]
    mem_limit: 64m
    deploy: {placement: {preferences: [{spread: node.labels.a}]}}
    x-swarmlet: {routes: [a.example.com], autoscale: {min: 1, max: 3, cpu: 1}}
  side: {image: b, network_mode: "service:web", mem_limit: 8m}
"""


def test_no_field_of_a_spec_is_left_out_or_keeps_the_name_that_the_api_has():
    spec = comparable(read(FULL + REST + SECRET, variables={"PW": "1"})[0].services["shop_web"])
    settings = settings_of(spec, "shop", {})
    assert [word for word in settings if re.search("[A-Z][a-z]", word)] == []

    def leaves(value, path=()):
        if isinstance(value, dict | list):
            for key in value if isinstance(value, dict) else range(len(value)):
                yield from leaves(value[key], (*path, key))
        elif path[-1] not in ("SecretID", "com.docker.stack.namespace"):
            yield path

    for *way, key in leaves(spec):
        parent = other = copy.deepcopy(spec)
        for step in way:
            parent = parent[step]
        value = parent[key]
        parent[key] = (not value) if isinstance(value, bool) else value + type(value)(1)
        assert settings_of(other, "shop", {}) != settings, (*way, key)
