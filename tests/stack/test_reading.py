"""Compose files: merging, variables, other files, and YAML as people save it."""

from __future__ import annotations

import base64
import json

import pytest

from swarmlet.agent.taskconfig import config_of, users_of
from swarmlet.agent.templates import fill_in
from swarmlet.api.convert.network import read_network_spec
from swarmlet.engine.spec import merge
from swarmlet.images.config import ImageConfig
from tests.agent.test_templates import PLACE, task
from tests.stack.reading import container, read

WEB = "services:\n  web:\n    image: nginx\n    environment:\n      A: yes\n"


@pytest.mark.parametrize(
    "data",
    [
        WEB.encode(),
        WEB.replace("\n", "\r\n").encode(),
        b"\xef\xbb\xbf" + WEB.encode(),
        WEB.encode("utf-16"),
        b'{"services": {"web": {"image": "nginx", "environment": ["A=yes"]}}}',
    ],
    ids=["as it is", "CRLF", "BOM", "UTF-16", "JSON"],
)
def test_a_file_is_read_however_it_was_saved(data: bytes) -> None:
    stack, said = read(data)
    assert said == []
    assert container(stack)["Env"] == ["A=yes"]


def test_plain_words_are_what_was_typed() -> None:
    """As YAML of old these would be 1.1, True, 1342 and 493."""
    stack, said = read(
        "services: {web: {image: a, environment: {VERSION: 1.10, ON: on, MODE: 0755, OCT: 0o10},"
        " ports: [22:22], read_only: yes, configs: [{source: c, target: /c, mode: 0440}]}}\n"
        "configs: {c: {content: hello}}"
    )
    assert said == []
    assert container(stack)["Env"] == ["MODE=0755", "OCT=0o10", "ON=on", "VERSION=1.10"]
    assert container(stack)["ReadOnly"] is True
    assert container(stack)["Configs"][0]["File"]["Mode"] == 0o440
    port = stack.services["shop_web"]["EndpointSpec"]["Ports"][0]
    assert (port["PublishedPort"], port["TargetPort"]) == (22, 22)


@pytest.mark.parametrize(
    ("text", "wanted"),
    {
        "$A-${A}": "1-1",
        "${NONE:-b}${NONE-c}": "bc",
        "${EMPTY:-b}${EMPTY-c}": "b",
        "${A:+x}${NONE:+y}${EMPTY+z}": "xz",
        "${NONE:-${A}-${NONE:-2}}": "1-2",
        "${A:?why}": "1",
        "${A:-${NOWHERE:?why}}": "1",
        "$$A$${A}": "$A${A}",
        "cost: 5$$": "cost: 5$",
        "^/(a|b)$ $1 $(date) $": "^/(a|b)$ $1 $(date) $",
        "${A:-n-{{.Task.Slot}}}": "1",
        "${NONE:-n-{{.Task.Slot}}-$A}.": "n-{{.Task.Slot}}-1.",
        "${NONE:-{}-${A}": "{-1",
    }.items(),
)
def test_variables_have_all_the_forms_of_the_specification(text: str, wanted: str) -> None:
    stack, said = read(
        f"services: {{web: {{image: a, environment: ['X={text}']}}}}",
        variables={"A": "1", "EMPTY": ""},
    )
    assert said == []
    assert container(stack)["Env"] == [f"X={wanted}"]


def test_a_command_is_split_as_by_a_shell() -> None:
    command = r"""sh -c "echo \$$HOME \`id\` \\$$A \" it's" '"\$$B"' \"\$$C"""
    stack, said = read(f"services:\n  web:\n    image: a\n    command: {command}")
    assert said == []
    assert container(stack)["Args"] == ["sh", "-c", "echo $HOME `id` \\$A \" it's", '"\\$B"', '"$C']


def test_files_of_variables() -> None:
    env = """
# comment
export NAME=shop # not this
QUOTED="a\\n$NAME"
SINGLE='$NAME'
LINES="one
two"
HERE
"""
    files = {
        ".env": "TAG=1.27\nHERE=no\n",
        "web.env": env,
        "raw.env": 'RAW="kept"\n',
        "compose.yaml": "services: {web: {image: 'nginx:$TAG', env_file: [web.env, {path: raw.env,"
        " format: raw}, {path: none.env, required: false}], environment: [NAME=mine]}}",
    }
    stack, said = read(files, variables={"HERE": "yes"})
    assert said == []
    assert container(stack)["Image"] == "nginx:1.27"
    assert container(stack)["Env"] == [
        "HERE=yes",
        "LINES=one\ntwo",
        "NAME=mine",
        "QUOTED=a\nmine",
        'RAW="kept"',
        "SINGLE=$NAME",
    ]


def test_a_password_in_a_file_of_variables_loses_nothing_in_silence() -> None:
    files = {
        "web.env": "HASH=$2y$10$salt\nWORD=pa$sword\nRULE=^$A$\n",
        "compose.yaml": "services: {web: {image: a, env_file: web.env}}",
    }
    stack, (said,) = read(files, variables={"A": "1"})
    assert container(stack)["Env"] == ["HASH=$2y$10$salt", "RULE=^1$", "WORD=pa"]
    assert "WORD names a variable that is not set" in said
    assert "sword" not in said


def test_later_files_add_to_the_earlier_ones_and_may_replace() -> None:
    files = {
        "a.yaml": "services: {web: {image: a, command: one, ports: ['80:80', '81:81'],"
        " environment: {A: 1, B: 1}, volumes: ['/old:/data'], dns: [1.1.1.1], init: true}}",
        "b.yaml": "services: {web: {command: two, ports: !override ['82:82'], init: !reset null,"
        " environment: [B=2], volumes: ['/new:/data', '/more:/more'], dns: [9.9.9.9]}}",
    }
    stack, said = read(files, "a.yaml", "b.yaml")
    assert said == []
    made = container(stack)
    assert made["Args"] == ["two"]
    assert made["Env"] == ["A=1", "B=2"]
    assert [mount["Source"] for mount in made["Mounts"]] == ["/new", "/more"]
    assert made["DNSConfig"]["Nameservers"] == ["1.1.1.1", "9.9.9.9"]
    assert "Init" not in made
    ports = stack.services["shop_web"]["EndpointSpec"]["Ports"]
    assert [port["PublishedPort"] for port in ports] == [82]


def test_other_files_are_extended_and_included_from_their_own_folders() -> None:
    files = {
        "compose.yaml": "include: [db/compose.yaml]\nservices: {web: {extends: {file:"
        " common/base.yaml, service: base}, environment: {B: 2}}}",
        "common/base.yaml": "services: {base: {extends: root, volumes: ['./x:/x']}, root: {image:"
        " nginx, environment: {A: 1}}}",
        "db/compose.yaml": "services: {db: {image: 'db:$TAG', volumes: ['./data:/data']}}",
        "db/.env": "TAG=5",
    }
    stack, said = read(files)
    assert said == []
    assert container(stack)["Image"] == "nginx:latest"
    assert container(stack)["Env"] == ["A=1", "B=2"]
    assert container(stack)["Mounts"][0]["Source"] == "/common/x"
    assert container(stack, "db")["Image"] == "db:5"
    assert container(stack, "db")["Mounts"][0]["Source"] == "/db/data"


def test_a_name_may_begin_as_an_extension_does() -> None:
    first = """{services: {x-usual: &usual {tty: true},
                           x-ray: {<<: *usual, image: a, networks: [x-net], configs: [x-c]}},
                networks: {x-net: {}}, configs: {x-c: {content: a}}}"""
    stack, said = read({"a": first, "b": "services: {x-ray: {user: b}}"}, "a", "b")
    assert said == []
    names = [*stack.services, *stack.networks, *stack.configs]
    assert names == ["shop_x-ray", "shop_x-net", "shop_x-c"]
    assert container(stack, "x-ray").items() >= {"TTY": True, "User": "b"}.items()


def test_profiles_choose_services() -> None:
    text = "services: {web: {image: a}, debug: {image: b, profiles: [dev]}}"
    stack, said = read(text)
    assert list(stack.services) == ["shop_web"]
    assert "--profile" in said[0]
    assert len(read(text, profiles=("dev",))[0].services) == 2


def test_secrets_and_configs_have_content_from_all_places() -> None:
    files: dict[str, str | bytes] = {
        "a": b"\x00file",
        "compose.yaml": "services: {web: {image: a, secrets: [one]}}\n"
        "secrets: {one: {file: a}, two: {environment: TOKEN}}\nconfigs: {three: {content: text}}",
    }
    stack, said = read(files, variables={"TOKEN": "t"})
    assert said == []
    data = {**stack.secrets, **stack.configs}
    assert {name: base64.b64decode(one["Data"]) for name, one in data.items()} == {
        "shop_one": b"\x00file",
        "shop_two": b"t",
        "shop_three": b"text",
    }


def test_what_docker_knows_on_one_host_only_is_kept_where_a_swarm_can() -> None:
    stack, said = read(
        "services: {web: {image: a, mem_limit: 64m, memswap_limit: 96m, cpus: 0.5, pids_limit: 9,"
        " group_add: [audio], network_mode: host, pull_policy: always, userns_mode: host,"
        " tmpfs: '/run:size=1m,mode=755', shm_size: 2m, scale: 3, runtime: crun,"
        " security_opt: ['no-new-privileges:1', 'apparmor=mine'], platform: linux/arm64,"
        " restart: on-failure, hostname: mail, domainname: a.example}}"
    )
    assert said == []
    spec = stack.services["shop_web"]
    task, made = spec["TaskTemplate"], container(stack)
    assert task["Resources"] == {
        "Limits": {"MemoryBytes": 64 << 20, "NanoCPUs": 500_000_000, "Pids": 9},
        "SwapBytes": 32 << 20,
    }
    assert task["Networks"] == [{"Target": "host"}]
    assert task["Placement"]["Platforms"] == [{"OS": "linux", "Architecture": "arm64"}]
    assert task["RestartPolicy"] == {"Condition": "on-failure"}
    assert spec["Mode"] == {"Replicated": {"Replicas": 3}}
    assert spec["Swarmlet"] == {
        "PullPolicy": "always",
        "Userns": "host",
        "Runtime": "crun",
        "ShmSize": 2 << 20,
        "AppArmor": "mine",
    }
    assert made["Groups"] == ["audio"]
    assert made["Hostname"] == "mail.a.example"
    assert made["Privileges"] == {"NoNewPrivileges": True}
    assert [(m["Target"], m["TmpfsOptions"]) for m in made["Mounts"]] == [
        ("/run", {"SizeBytes": 1 << 20, "Mode": 0o755}),
    ]


def test_a_service_may_ask_for_what_is_the_nodes() -> None:
    stack, said = read(
        "services: {web: {image: a, privileged: true, pid: host, gpus: all, profiles: ['', b]},"
        " ai: {image: a, deploy: {resources: {reservations: {devices: [{driver: nvidia, count: 2,"
        " capabilities: [gpu]}]}}}}}"
    )
    assert said == []
    own = {"Privileged": True, "Pid": "host", "Devices": ["gpu=all"]}
    assert stack.services["shop_web"]["Swarmlet"] == own
    ai = stack.services["shop_ai"]["Swarmlet"]
    assert ai == {"Devices": ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]}
    stack, said = read("services: {web: {image: a, runtime: nvidia, gpus: all}}")
    assert said == []
    assert container(stack)["Env"] == ["NVIDIA_VISIBLE_DEVICES=all"], "what that runtime reads"


def test_services_with_folders_beside_the_file_are_named() -> None:
    text = (
        "services: {a: {image: a, volumes: ['./x:/x']}, b: {image: a, volumes: ['/y:/y']},"
        " c: {image: a, volumes: ['./x:/x'], deploy: {placement: {constraints: [node.id==x]}}"
        "}, d: {image: a, volumes: [v:/x]}, e: {image: a, volumes: ['../x:/x']}}\nvolumes: {v: {}}"
    )
    stack, said = read({"home/compose.yaml": text}, "home/compose.yaml")
    assert said == []
    assert list(stack.bound) == ["shop_a", "shop_e"]


def test_devices_and_hooks_are_kept() -> None:
    stack, said = read(
        "services: {web: {image: a, devices: ['/dev/a', {source: /dev/b, target: /dev/c,"
        " permissions: r}], pre_stop: [{command: leave now, user: '5', environment: {A: 1}}]}}"
    )
    assert said == []
    assert stack.services["shop_web"]["Swarmlet"] == {
        "Devices": ["/dev/a:/dev/a:rwm", "/dev/b:/dev/c:r"],
        "PreStop": [{"Command": ["leave", "now"], "User": "5", "Env": ["A=1"]}],
    }


def test_a_service_in_the_network_of_another_lives_in_its_tasks() -> None:
    stack, said = read(
        "services: {vpn: {image: a, ports: ['80:80']}, web: {image: b, network_mode: 'service:vpn',"
        " ipc: 'service:vpn', depends_on: [vpn, db], mem_limit: 64m}, db: {image: c}}"
    )
    assert said == []
    assert sorted(stack.services) == ["shop_db", "shop_vpn"]
    assert stack.waits == {"shop_vpn": {"shop_db": "service_started"}, "shop_db": {}}
    own = stack.services["shop_vpn"]["Swarmlet"]
    (web,) = own["Containers"]
    assert (web["Name"], web["ContainerSpec"]["Image"]) == ("web", "b:latest")
    assert web["Limits"] == {"MemoryBytes": 64 << 20}
    assert own["Shares"] == ["ipc"]


def test_what_another_service_waits_for_is_a_job() -> None:
    stack, said = read(
        "services: {web: {image: a, depends_on: {init: {condition: service_completed_successfully}"
        "}}, init: {image: b}}"
    )
    assert stack.services["shop_init"]["Mode"] == {"ReplicatedJob": {}}
    assert stack.waits["shop_web"] == {"shop_init": "service_completed_successfully"}
    assert "as a job" in said[0]


VAULT = "{services: {web: {image: a, networks: [vault]}}, networks: {vault: {driver_opts: {%s}}}}"


@pytest.mark.parametrize(
    ("value", "is_encrypted"), [('""', True), ('"true"', True), ("1", True), ('"false"', False)]
)
def test_a_network_is_encrypted_by_its_driver_options(value: str, is_encrypted: bool) -> None:
    stack, said = read(VAULT % f"encrypted: {value}")
    assert said == []
    assert read_network_spec(stack.networks["shop_vault"]).encrypted is is_encrypted


@pytest.mark.parametrize("value", ["", "null", "true"])
def test_encryption_that_docker_would_refuse_is_refused_and_not_left_out(value: str) -> None:
    _, (said,) = read(VAULT % f"encrypted: {value}")
    assert "driver_opts.encrypted: must be text or a number" in said


def test_services_that_extend_the_same_one_do_not_become_jobs_with_it() -> None:
    stack, _ = read(
        "services: {app: {image: a, deploy: {labels: [a=b]}}, init: {extends: app}, web: {extends:"
        " app, depends_on: {init: {condition: service_completed_successfully}}}}"
    )
    jobs = [name for name, spec in stack.services.items() if "ReplicatedJob" in spec["Mode"]]
    assert jobs == ["shop_init"]


def test_a_file_may_change_and_extend_what_it_includes() -> None:
    files = {
        "p/a": "{include: [sub/b], services: {web: {user: me, ports: !reset [], dns: 10.0.0.2},"
        " job: {extends: web}}}",
        "p/sub/b": "services: {web: {build: {dockerfile: D}, ports: [80], dns: !override 10.0.0.1,"
        " environment: [OWN]}}",
        "p/sub/.env": "OWN=sub",
    }
    stack, said = read(files, "p/a")
    assert said == []
    for name in ("web", "job"):
        made = container(stack, name)
        assert (made["User"], made["Env"]) == ("me", ["OWN=sub"])
        assert made["DNSConfig"]["Nameservers"] == ["10.0.0.1", "10.0.0.2"]
        assert stack.services[f"shop_{name}"]["EndpointSpec"]["Ports"] == []
        assert stack.builds[f"shop_{name}"]["context"] == "/p/sub"


def test_a_build_keeps_its_context_unless_another_is_named() -> None:
    files = {
        "p/a": "services: {web: {build: ./web}, db: {build: {target: a}}}",
        "p/b": "{include: [sub/c], services: {web: {build: {target: b}},"
        " job: {extends: {file: a, service: web}, build: {target: c}}}}",
        "p/sub/c": "services: {sub: {build: {target: d}}}",
    }
    stack, said = read(files, "p/a", "p/b")
    assert said == []
    assert {name: build["context"] for name, build in stack.builds.items()} == {
        "shop_web": "/p/web",
        "shop_job": "/p/web",
        "shop_db": "/p",
        "shop_sub": "/p/sub",
    }


def test_a_file_of_variables_knows_the_earlier_ones_and_where_a_comment_begins() -> None:
    files = {
        "compose.yaml": "services: {web: {image: a, env_file: [a, b], label_file: [a, b]}}",
        "a": "PW=#s3cret # not this\nNONE= # nor this\nHOST=db\nPORT=1\n",
        "b": "PORT=2\nURL=${HOST}:$PORT\n",
    }
    stack, said = read(files)
    assert said == []
    assert container(stack)["Env"] == ["HOST=db", "NONE=", "PORT=2", "PW=#s3cret", "URL=db:2"]
    assert container(stack)["Labels"]["URL"] == "db:2"


@pytest.mark.parametrize("path", ["shop/a", "./shop/a", "shop/../shop/a"])
def test_a_folder_is_beside_the_file_however_that_is_named(path: str) -> None:
    stack, _ = read({path: "services: {db: {image: a, volumes: ['/shop/data:/d']}}"}, path)
    assert list(stack.bound) == ["shop_db"]


def test_what_a_side_car_cannot_have_of_its_own_is_named() -> None:
    _, said = read(
        "services: {vpn: {image: a, platform: linux/arm64}, web: {image: b, platform: linux/arm64,"
        " network_mode: 'service:vpn', logging: {driver: none}, deploy: {replicas: 3,"
        " labels: [a=b], placement: {constraints: [a==b]}, resources: {limits: {memory: 64m}}}}}"
    )
    paths = sorted(line.split(": ")[1].removeprefix("services.web.") for line in said)
    assert paths == ["deploy.labels", "deploy.placement", "deploy.replicas", "logging"]


def test_a_side_car_that_is_to_end_is_not_started_again_and_again() -> None:
    stack, (said,) = read(
        "services: {vpn: {image: a}, init: {image: b, network_mode: 'service:vpn'},"
        " web: {image: c, depends_on: {init: {condition: service_completed_successfully}}}}"
    )
    (init,) = stack.services["shop_vpn"]["Swarmlet"]["Containers"]
    assert init["Restart"] == "on-failure"
    assert "web does not wait" in said


def test_what_a_volume_without_a_name_loses_is_named() -> None:
    mount = "{type: volume, target: /a, volume: {nocopy: true, subpath: b}}"
    _, said = read(f"services: {{web: {{image: a, volumes: [{mount}]}}}}")
    assert [line.split(": ")[1].rpartition(".")[2] for line in said] == ["nocopy", "subpath"]


@pytest.mark.parametrize(
    ("web", "side", "other", "paths"),
    [
        ("", "pid: 'service:web', ipc: 'service:web'", "ipc: 'service:web'", ["other.pid"]),
        ("", "pid: 'service:web'", "x-swarmlet: {init: true}", []),
        ("", "dns: 10.0.0.1", "", ["side.dns"]),
        ("dns: 10.0.0.1", "dns: [10.0.0.1]", "", []),
        ("network_mode: host", "dns: 10.0.0.1", "", []),
        ("runtime: vm", "", "runtime: vm", ["side.runtime"]),
    ],
)
def test_what_a_side_car_has_otherwise_than_its_file_says_is_named(
    web: str, side: str, other: str, paths: list[str]
) -> None:
    beside = "image: a, network_mode: 'service:web'"
    _, said = read(
        f"services: {{web: {{image: a, {web}}}, side: {{{beside}, {side}}},"
        f" other: {{{beside}, {other}}}}}"
    )
    assert [line.split(": ")[1].removeprefix("services.") for line in said] == paths


def test_a_misspelt_mode_does_not_make_a_mount_writable() -> None:
    _, (said,) = read("{services: {web: {image: a, volumes: ['/a:/b:readonly']}}}")
    assert said.endswith("'readonly' in '/a:/b:readonly' is not known; write ro or rw")


def test_a_domain_leaves_the_host_name_that_peers_ask_for() -> None:
    stack, said = read("services: {web: {image: a, hostname: mq, domainname: a.example}}")
    made = container(stack)
    assert (made["Hostname"], made["Labels"]["swarmlet.domain"], said) == ("mq", "a.example", [])


@pytest.mark.parametrize(
    ("value", "wanted"),
    {
        "night.{{ .Suffix }}": None,
        "{{json .}} {{ range .Items }}{{ .Node.Name }}{{ end }} {{": None,
        '{{ with secret "db" }}{{ .Data.Task.ID }}{{ end }}': None,
        '{"a": {{"b": 1}}} {{{x}}} {{ "a" | upper }}': None,
        "{{.Task.Slot}}-{{ .Suffix }}": "2-{{ .Suffix }}",
        '{{if eq .Task.Slot "2"}}{{.Node.Hostname}}{{else}}b{{end}}': "pump",
        '{{index .Service.Labels "a"}}{{with .Task}}{{.ID}}{{end}}': "1t1",
        '{{"{{"}}.Task.Slot}} {{`{{.Name}}`}}': "{{.Task.Slot}} {{.Name}}",
    }.items(),
)
def test_only_the_swarms_own_templates_are_filled_in(value: str, wanted: str | None) -> None:
    stack, said = read(
        json.dumps({"services": {"web": {"image": "a", "environment": {"A": value}}}})
    )
    assert [line for line in said if "is not a template of the swarm" not in line] == []
    filled = fill_in(task(*container(stack)["Env"]), PLACE)
    assert filled.template.container.env == (f"A={wanted or value}",)


def test_a_misspelt_template_gets_a_warning() -> None:
    _, (said,) = read("services: {web: {image: a, environment: {A: '{{.Task.slot}}'}}}")
    assert "A has {{.Task.slot}}, which is not a template of the swarm" in said


@pytest.mark.parametrize(
    ("words", "wanted"),
    [
        ("entrypoint: [], command: [mine]", ("mine",)),
        ("entrypoint: ''", ("usual",)),
        ("entrypoint: null", ("wrapper", "usual")),
    ],
)
def test_an_empty_entrypoint_takes_the_images_away(words: str, wanted: tuple[str, ...]) -> None:
    stack, said = read(f"services: {{web: {{image: a, {words}}}}}")
    assert said == []
    made = container(stack)
    asked = task(command=tuple(made.get("Command", ())), args=tuple(made.get("Args", ())))
    image = ImageConfig(architecture="", entrypoint=("wrapper",), cmd=("usual",))
    config = merge(config_of(asked, users_of(asked.template, "")), image)
    assert (*(config.entrypoint or ()), *(config.command or ())) == wanted


@pytest.mark.parametrize(("mode", "kept"), [("host", [53]), ("none", [])])
def test_ports_that_the_network_cannot_have_are_left_out(mode: str, kept: list[int]) -> None:
    ports = "['8123:8123', '127.0.0.1:1:2', {target: 53, published: 53, mode: host}]"
    stack, (said,) = read(f"services: {{web: {{image: a, network_mode: {mode}, ports: {ports}}}}}")
    assert "services.web.ports: is left out" in said
    spec = stack.services["shop_web"]
    assert [port["TargetPort"] for port in spec["EndpointSpec"]["Ports"]] == kept
    assert "Swarmlet" not in spec


def test_what_compose_takes_is_taken() -> None:
    stack, said = read(
        {
            "compose.yaml": "services: {web: {image: a, environment: [A=1, H=db, A=1], env_file: e,"
            " healthcheck: {test: a, interval: 1w1.5d2h}, post_start: [{command: a, environment:"
            " [B=2]}]}}",
            "e": "URL=pg://${H}/shop",
        }
    )
    assert said == []
    assert container(stack)["Env"] == ["A=1", "H=db", "URL=pg://db/shop"]
    assert container(stack)["Healthcheck"]["Interval"] == (168 + 36 + 2) * 3600 * 10**9
    assert stack.services["shop_web"]["Swarmlet"]["PostStart"][0]["Env"] == ["B=2"]


def test_merging_where_compose_releases_differ_or_have_no_rule() -> None:
    first = """
services:
  web:
    image: a
    ports: [80]
    environment: [A=1, B=1]
    extra_hosts: ["a:10.0.0.1", "b:10.0.0.2", "c:10.0.0.3"]
    tmpfs: /t
    depends_on: {db: {condition: service_healthy}}
    x-swarmlet: {offline: move, ready_check: {test: [CMD, a], retries: 2}}
  db: {image: a}
networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}
"""
    second = """
x-closed: &closed {ports: !reset []}
services:
  web:
    <<: *closed
    environment: {A: !reset null}
    extra_hosts: {a: !reset null, b: !override 10.0.0.9}
    tmpfs: "/t/:size=1m"
    depends_on: {db: {restart: true}}
    x-swarmlet: {ready_check: {test: [CMD, b]}}
  db:
networks: {default: {ipam: {config: [{subnet: 10.2.0.0/24}]}}}
"""
    stack, said = read({"a": first, "b": second}, "a", "b")
    assert said == []
    spec, made = stack.services["shop_web"], container(stack)
    assert spec["EndpointSpec"]["Ports"] == []
    assert (made["Env"], made["Hosts"]) == (["B=1"], ["10.0.0.3 c", "10.0.0.9 b"])
    assert [mount["TmpfsOptions"] for mount in made["Mounts"]] == [{"SizeBytes": 1 << 20}]
    assert stack.waits["shop_web"] == {"shop_db": "service_healthy"}
    check = {"Test": ["CMD", "b"], "Retries": 2}
    assert spec["Swarmlet"] == {"Offline": "move", "ReadyCheck": check}
    assert stack.networks["shop_default"]["IPAM"]["Config"] == [{"Subnet": "10.2.0.0/24"}]
