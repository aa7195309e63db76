"""What is wrong with a file is said with its line, its path and what to write in its place."""

from __future__ import annotations

import pytest

from swarmlet.stack.compose.order import in_order
from tests.stack.reading import read

#: what stands in the file -> what is said of it
SAID = {
    "services: {web: {image: x, prots: []}}": "compose.yaml:1: services.web.prots: "
    "is not known; do you mean ports?",
    "srvices: {}": "compose.yaml:1: srvices: is not known; do you mean services?",
    "services:\n\tweb: {}": "compose.yaml:2: is indented with a tab; YAML takes blanks only",
    "services:\u00a0{}\n": "compose.yaml:1: must be a map that begins with `services:`",
    "name: a\nservices:\u00a0\n  web: {}": "compose.yaml:2: has a no-break "
    "space, which looks like a blank; write a blank instead",
    "```yaml\nname: a": "compose.yaml:1: is a line of Markdown; take it out",
    "a: b: c": "compose.yaml:1: has a colon too many; check the indentation, and put a text "
    "with ': ' in quotes",
    "name: a\nservices: {}\nname: b": "compose.yaml:3: 'name' stands here and on line 1",
    "x-a: &a [*a]": "compose.yaml:1: contains itself by an alias",
    "- web": "compose.yaml:1: must be a map that begins with `services:`",
    "services: {web: {image: a, ports: 80}}": "compose.yaml:1: services.web.ports: "
    "must be a list, not '80'",
    "services: {web: {image: a, ports: ['80:x']}}": "compose.yaml:1: services.web.ports[0]: "
    "'x' is not a port; a port is a number up to 65535",
    "services:\n  web:\n    image: a\n    cpuset: '1'": "compose.yaml:4: "
    "services.web.cpuset: tasks are not pinned to CPUs; write cpus",
    "services: {web: {image: a, volumes: ['data:/d']}}": "compose.yaml:1: "
    "services.web.volumes[0]: there is no volume 'data' at the end of the file, where "
    "`volumes:` lists them; there are none",
    "services: {web: {image: a, networks: [x]}}": "compose.yaml:1: services.web.networks.x: "
    "there is no network 'x' in the file; there are none",
    "services: {web: {image: a, depends_on: {b: {condition: service_healthy}}}}": "compose.yaml:1: "
    "services.web.depends_on.b: there is no service 'b'; there are web",
    "services: {a: {image: a, depends_on: [b]}, b: {image: b, depends_on: {a: {condition: "
    "service_healthy}}}}": "compose.yaml:1:"
    " services.a: waits for itself by depends_on; take one of them out",
    "services: {web: {image: 'a:${TAG:?say which}'}}": "compose.yaml:1: services.web.image: "
    "the variable TAG is missing: say which",
    "services: {web: {image: a, command: 'echo ${5}'}}": "compose.yaml:1: services.web.command: "
    "${ is not followed by a variable; write $${ for the two signs",
    "services: {web: {extends: web, image: a}}": "compose.yaml:1: services.web.extends: "
    "extends itself",
    "services: {web: {image: a, deploy: {resources: {limits: {memory: much}}}}}": "compose.yaml:1: "
    "services.web.deploy.resources.limits.memory: 'much' is not a size; write for example 64m or "
    "1.5g",
    "services: {a: {image: a}, web: {image: a, network_mode: 'service:b'}}": "compose.yaml:1: "
    "services.web.network_mode: there is no other service 'b' in the file; there are a, web",
    "services: {a: {image: a}, web: {image: a, network_mode: 'service:a', ports: [80]}}": (
        "compose.yaml:1: services.web.ports: belongs to service:a, whose network this is; write it "
        "there"
    ),
    "services: {web: {image: a, develop: {watch: [{path: ., action: sync, target: /a}]}}}": (
        "compose.yaml:1: services.web.develop: a stack watches no files; use `swarmlet compose "
        "watch` on one host"
    ),
    "services: {web: {image: a, networks: {default: {gw_priority: 1}}}}": (
        "compose.yaml:1: services.web.networks.default.gw_priority: has no effect on a service; "
        "`swarmlet compose` has it on one host"
    ),
}


@pytest.mark.parametrize("text", SAID)
def test_it_is_said_where_and_what_to_write(text: str) -> None:
    assert read(text)[1] == [SAID[text]]


@pytest.mark.parametrize(
    "line",
    [
        "depends_on: [of-another-stack]",
        "links: [of-another-stack]",
        "external_links: [db]",
        "networks: {default: {ipv4_address: 10.9.0.5}}",
        "networks: {default: {ipv6_address: 'fd00::5'}}",
        "mac_address: '02:42:0a:09:00:05'",
        "cgroup_parent: shop",
        "domainname: shop.test",
        "security_opt: ['label:type:shop_t']",
        "security_opt: [systempaths=unconfined]",
    ],
)
def test_what_dockers_swarm_leaves_out_is_left_out_with_a_word(line: str) -> None:
    text = "services:\n  web:\n    image: a\n    "
    stack, (said,) = read(text + line)
    assert said.startswith("compose.yaml:4: ")
    assert ": is left out: " in said
    assert stack == read(text)[0]


def test_a_circle_that_is_only_an_order_is_deployed() -> None:
    stack, (said,) = read(
        "services: {a: {image: a, depends_on: [b]}, b: {image: b, depends_on: [a]}}"
    )
    assert "in the order of the file" in said
    assert in_order(stack.waits) == ["shop_a", "shop_b"]


def test_the_one_whose_ipc_a_side_car_shares_may_say_so() -> None:
    stack, said = read(
        "services: {a: {image: a, ipc: shareable}, "
        "b: {image: b, network_mode: 'service:a', ipc: 'service:a'}}"
    )
    assert said == []
    assert stack.services["shop_a"]["Swarmlet"]["Shares"] == ["ipc"]


def test_all_that_is_wrong_is_said_at_once() -> None:
    _, said = read("services:\n  web:\n    image: a\n    prots: []\n    cpuset: '1'\n    uts: host")
    assert [line.partition(": ")[0] for line in said] == [f"compose.yaml:{n}" for n in (4, 5, 6)]
    _, said = read("services:\n  web:\n    imag: a\n    ports: 1\n    deploy: {replicas: [1]}\n")
    assert [line.partition(": ")[0] for line in said] == [f"compose.yaml:{n}" for n in (3, 4, 5)]
