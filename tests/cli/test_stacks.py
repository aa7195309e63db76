"""`stack deploy`, `stack rm` and `apply` beside what others have, and when they are cut short."""

from __future__ import annotations

import copy
import dataclasses
import json
import random
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from swarmlet.cli.deployment import ShownDeployment, _Progress
from swarmlet.client.sync import Client
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.errors import NotFound
from swarmlet.model import Config, Service, ServiceId, ServiceSpec, UpdatePhase, UpdateStatus
from swarmlet.stack.convergence import Convergence, Line, Look
from swarmlet.stack.labels import OWN_ROUTES
from swarmlet.stack.origins import ORIGINS
from tests.addons.ingress.pairs import pair
from tests.cli.world import Shell, open_shell
from tests.stack.test_claims import HOST, claim, user, volume


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    with open_shell(tmp_path, monkeypatch) as opened:
        cluster = opened.fake.cluster
        draft = Draft(cluster.state)
        assert cluster.state.cluster is not None
        draft.put(dataclasses.replace(cluster.state.cluster, level=SCHEMA))
        cluster.commit(draft)
        yield opened


def deploy(shell: Shell, text: str, words: str = "-d shop") -> tuple[int, str, str]:
    Path("compose.yaml").write_text(text)
    return shell.type(f"swarmlet stack deploy {words}")


def names(shell: Shell, kind: str) -> list[str]:
    return sorted(shell.type(f"swarmlet {kind} ls --format '{{{{.Name}}}}'")[1].split())


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_a_file_of_somebody_else_is_not_taken_over(shell: Shell, kind: str) -> None:
    text = "{services: {web: {image: a, KINDs: [p]}}, KINDs: {p: {name: pw, file: pw}}}"
    text = text.replace("KIND", kind)
    Path("pw").write_text("one")
    shell.type(f"swarmlet {kind} create pw pw")
    code, _, said = deploy(shell, text)
    assert (code, f"{kind} pw is not of stack shop" in said) == (0, True)
    shell.type("swarmlet stack rm shop")
    assert names(shell, kind) == ["pw"]

    shell.type(f"swarmlet {kind} create pw.2 pw")
    for _ in range(2):  # two stacks with other contents do not outbid each other
        for stack in ("a", "b"):
            Path("pw").write_text(stack)
            assert deploy(shell, text, f"-d --prune {stack}")[0] == 0
    assert names(shell, kind) == ["pw", "pw.2", "pw.3", "pw.4"]


WITH_CONFIG = "{services: {web: {image: a, configs: [p]}}, configs: {p: {content: %s}}}"


@pytest.mark.parametrize("is_there", [False, True])
def test_a_service_with_a_removed_config_gets_the_one_of_that_name(
    shell: Shell, is_there: bool
) -> None:
    deploy(shell, WITH_CONFIG % "old")
    cluster = shell.fake.cluster
    draft = Draft(cluster.state)
    (old,) = cluster.state.rows(Config.table).values()
    draft.put(dataclasses.replace(old, removed=True))  # as after a rollback
    if is_there:
        draft.put(dataclasses.replace(old, id="other", data=b"new"))
    cluster.commit(draft)
    assert (
        "Updated service" in deploy(shell, WITH_CONFIG % "new", "-d --resolve-image never shop")[1]
    )
    (web,) = cluster.state.services.values()
    assert cluster.state.rows(Config.table)[web.spec.task.container.configs[0].id].data == b"new"
    assert shell.type("swarmlet stack diff shop")[1] == "Nothing would change.\n"


def test_prune_leaves_a_config_that_an_update_under_way_replaces(shell: Shell) -> None:
    deploy(shell, WITH_CONFIG % "old")
    deploy(shell, WITH_CONFIG % "new")
    cluster = shell.fake.cluster
    draft = Draft(cluster.state)
    (web,) = cluster.state.services.values()
    draft.put(dataclasses.replace(web, update=UpdateStatus(phase=UpdatePhase.UPDATING)))
    cluster.commit(draft)
    code, _, said = deploy(shell, WITH_CONFIG % "new", "-d --prune --resolve-image never shop")
    assert (code, "config shop_p stays for now" in said) == (0, True)
    assert names(shell, "config") == ["shop_p", "shop_p.2"]
    assert shell.type("swarmlet config rm shop_p")[0] == 0


def test_changed_secrets_do_not_each_copy_all_services(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    def copies(count: int) -> int:
        services = {f"w{n}": {"image": "a", "secrets": [f"s{n}"]} for n in range(count)}
        files = {f"s{n}": {"file": "pw"} for n in range(count)}
        text = json.dumps({"services": services, "secrets": files})
        Path("pw").write_text("one")
        deploy(shell, text, f"-d k{count}")
        Path("pw").write_text("two")
        spy = Mock(wraps=copy)
        monkeypatch.setattr("swarmlet.stack.plan.copy", spy)
        out = deploy(shell, text, f"--plan k{count}")[1]
        assert all(f"secret s{n}: changed" in out for n in range(count))
        return str(spy.deepcopy.call_args_list).count("ContainerSpec")

    assert copies(6) <= 3 * copies(2)


def test_rm_goes_on_after_a_refusal(shell: Shell) -> None:
    deploy(shell, "{services: {web: {image: a}}, configs: {page: {content: a}}}")
    shell.type("swarmlet service create -d --name other --config shop_page a")
    code, out, said = shell.type("swarmlet stack rm shop")
    assert (code, "in use by service other" in said) == (1, True)
    assert out == "Removed service shop_web\nRemoved network shop_default\n"


def test_rm_succeeds_if_another_client_removes_the_same(shell, monkeypatch):
    deploy(shell, "{services: {web: {image: a}}, configs: {page: {content: a}}}")
    remove = shell.fake.cluster.remove_service

    async def too_late(id_):
        await remove(id_)
        raise NotFound("service", id_)

    monkeypatch.setattr(shell.fake.cluster, "remove_service", too_late)
    assert shell.type("swarmlet stack rm shop")[::2] == (0, "")
    assert names(shell, "service") == names(shell, "config") == []


def test_rm_removes_stacks_that_use_each_other_in_any_order(shell: Shell) -> None:
    deploy(shell, "{services: {web: {image: a}}, configs: {page: {content: a}}}")
    text = "{services: {web: {image: a, configs: [shop_page], networks: [shop_default]}}, %s}"
    theirs = "configs: {shop_page: {external: true}}, networks: {shop_default: {external: true}}"
    assert deploy(shell, text % theirs, "-d other")[0] == 0
    code, _, said = shell.type("swarmlet stack rm shop none other")
    assert (code, said.count("\n"), "there is no stack none" in said) == (0, 1, True)
    assert names(shell, "service") == names(shell, "config") == []
    assert "shop_default" not in names(shell, "network")


WAITING = """services:
  db: {image: db, deploy: {restart_policy: {condition: none}, update_config: {monitor: 1ms}}}
  web: {image: a, depends_on: {db: {condition: service_healthy}},
        deploy: {update_config: {monitor: 1ms}}}
"""


def test_a_new_service_waits_for_one_that_has_not_changed(shell: Shell) -> None:
    shell.fake.cluster.bad_images.add("db:latest")
    for _ in range(2):
        code, _, said = deploy(shell, WAITING, "shop")
        assert (code, "shop_db.1 failed" in said) == (1, True)
    assert names(shell, "service") == ["shop_db"]

    well = WAITING.replace("image: db", "image: a")
    deploy(shell, well.partition("  web")[0], "-d other")
    code, out, _ = deploy(shell, well, "other")
    assert code == 0
    assert "Created service other_web" in out


def test_a_deployment_that_failed_fails_again_while_the_service_is_down(shell: Shell) -> None:
    text = WAITING.partition("  web")[0]
    shell.fake.cluster.bad_images.add("db:latest")
    for _ in range(2):
        code, out, said = deploy(shell, text, "shop")
        assert (code, "shop_db.1 failed" in said, "Nothing has" in out) == (1, True, False)
    well = "services: {web: {image: a, deploy: {update_config: {monitor: 1h}}}}"
    deploy(shell, well, "-d other")
    # Its task has run for longer than that.
    nothing = "Nothing has changed: stack other is what the file says.\n"
    assert deploy(shell, well, "other") == (0, nothing, "")


@pytest.mark.parametrize(
    ("last", "rest", "words"),
    [
        ("environment: {A: '{{ .Task.ID | nope }}'}", "", "service shop_z: env A: "),
        ("ports: ['82:80']", "", "already published by service other"),
        ("ports: ['80:81']", "", "of the same file"),
        ("", "configs: {c: {content: '{{ if', template_driver: golang}}", "config shop_c: "),
        ("", "secrets: {s: {file: compose.yaml, labels: [swarmlet.tls]}}", "secret shop_s: "),
    ],
)
def test_all_is_checked_before_the_first_change(
    shell: Shell, last: str, rest: str, words: str
) -> None:
    shell.type("swarmlet service create -d --name other -p 82:80 a")
    text = f"services: {{a: {{image: a, ports: ['80:80']}}, z: {{image: a, {last}}}}}\n{rest}"
    code, out, said = deploy(shell, text)
    assert (code, out, words in said) == (1, "", True), said
    assert deploy(shell, text, "--plan shop")[0] == 1


def test_the_plan_says_that_the_socket_grants_root(shell: Shell) -> None:
    text = "services: {a: {image: a, volumes: ['/var/run/docker.sock:/s:ro']}}"
    assert "grants it root" in deploy(shell, text, "--plan shop")[2]


def interrupt(*_: object) -> None:
    raise KeyboardInterrupt


@pytest.fixture
def ctrl_c(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], None]]:
    """From that call on, no service converges, and each command gets Ctrl-C when it shows that."""
    show, ended = _Progress.show, threading.Event()
    waiting = Look((Line("overall progress", "0 out of 1 tasks"),), due_in=0)

    def show_once(progress: _Progress, event: Any) -> None:
        show(progress, event)
        if "Lines" in event:
            raise KeyboardInterrupt

    def lead() -> None:
        while not ended.wait(0.01):
            shell.run_deployments()

    leaders = [threading.Thread(target=lead) for _ in range(3)]

    def begin() -> None:
        shell.runs_deployments = False
        done = Look((), done=True)
        monkeypatch.setattr(Convergence, "step", lambda *_: done if ended.is_set() else waiting)
        monkeypatch.setattr(_Progress, "show", show_once)
        for one in leaders:
            one.start()

    yield begin
    ended.set()
    for one in leaders:
        one.join()


def test_ctrl_c_stops_what_is_still_to_do(shell: Shell, ctrl_c: Callable[[], None]) -> None:
    for stack in ("shop", "other"):
        deploy(shell, "services: {old: {image: a}}", f"-d {stack}")
    ctrl_c()
    code, _, said = deploy(shell, WAITING, "--prune shop")
    assert (code, "deploy it again" in said) == (130, True)
    assert names(shell, "service") == ["other_old", "shop_db", "shop_old"]
    assert shell.type("swarmlet stack rm shop other")[0] == 0
    assert names(shell, "service") == []
    assert deploy(shell, "{services: {a: {image: a, networks: [n]}}, networks: {n: {}}}")[0] == 0
    code, _, said = deploy(shell, "services: {b: {image: a}}", "--prune shop")
    assert (code, "deploy it again" in said) == (130, True)  # the network is still to go
    pod = "{kind: Pod, metadata: {name: a, namespace: %s}, spec: {containers: [{image: a}]}}"
    Path("a.yaml").write_text(f"{pod % 'one'}\n---\n{pod % 'two'}")
    assert [shell.type("swarmlet apply -f a.yaml")[0] for _ in range(2)] == [130, 130]


def test_ctrl_c_in_the_last_wait_ends_with_0(
    shell: Shell, ctrl_c: Callable[[], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    ctrl_c()
    text = "services: {a: {image: a}, b: {image: a}, c: {image: a}}"
    code, out, _ = deploy(shell, text, "shop")
    assert (code, out.count("continuing in background")) == (0, 1)
    assert "deploying" in shell.type("swarmlet stack history shop")[1]
    assert shell.type("swarmlet stack rm shop")[0] == 0
    deploy(shell, text)
    monkeypatch.setattr("swarmlet.stack.waiting.Retries.ask", interrupt)
    code, out, _ = shell.type("swarmlet service rm shop_a shop_c")
    assert (code, out.count("continuing in background")) == (0, 1)
    assert shell.type("swarmlet service rm none shop_b")[0] == 1
    assert shell.type("swarmlet stack rm shop")[0] == 0


def test_prune_frees_a_port_only_when_nothing_else_is_in_the_way(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, create = shell.fake.cluster, shell.fake.cluster.create_service

    async def check(spec: ServiceSpec, **_: object) -> Service:
        if spec.task.container.image.startswith("typo"):
            raise SpecError("image", "no node has it")
        Allocator(cluster.state, random.Random(1)).ports(spec, None)
        return await create(spec)

    monkeypatch.setattr(cluster, "create_service", check)
    deploy(
        shell, "services: {web: {image: a, ports: ['80:80']}, old: {image: a, ports: ['81:80']}}"
    )
    shell.type("swarmlet service create -d -q --name other -p 82:80 a")
    for new, reason in (
        ("image: typo, ports: ['80:80']", "no node has it"),
        ("image: a, ports: ['80:80', '82:80']", "published by service other"),
    ):
        code, out, said = deploy(shell, f"services: {{new: {{{new}}}}}", "-d --prune shop")
        assert (code, out, reason in said) == (1, "", True)
    _, out, _ = deploy(shell, "services: {new: {image: a, ports: ['80:8080']}}", "-d --prune shop")
    assert out == "Removed service shop_web\nCreated service shop_new\nRemoved service shop_old\n"


def test_prune_keeps_the_services_of_other_profiles(shell: Shell) -> None:
    text = """{services: {web: {image: a}, db: {image: a, profiles: [db], networks: [back]}},
               networks: {back: {}}}"""
    deploy(shell, text, "-d --profile db shop")
    assert deploy(shell, text, "--plan --prune shop")[1] == "Nothing would change.\n"


def test_all_ports_of_a_range_lead_to_one_target(shell: Shell) -> None:
    text = "services: {web: {image: a, isolation: Default, ports: ['8000-8001:80']}}"
    assert deploy(shell, text)[0] == 0
    shown = shell.type("swarmlet stack services --format '{{.Ports}}' shop")[1]
    assert shown == "*:8000->80/tcp, *:8001->80/tcp\n"


def test_generic_resources_are_devices_for_each_task_alone(shell: Shell) -> None:
    asked = "[{discrete_resource_spec: {kind: gpu, value: 2}}]"
    deployed = f"{{resources: {{reservations: {{generic_resources: {asked}}}}}}}"
    text = f"services: {{web: {{image: a, deploy: {deployed}}}}}"
    assert deploy(shell, text)[0] == 0
    shown = shell.type("swarmlet service inspect -f '{{json .Spec.TaskTemplate}}' shop_web")[1]
    assert '"GenericResources":[{"DiscreteResourceSpec":{"Kind":"gpu","Value":2}}]' in shown
    assert shell.type("swarmlet stack diff shop")[0] == 0
    assert "generic_resources[0]: needs" in deploy(shell, text.replace("2", "0"))[2]


def test_no_registry_is_asked_for_an_image_that_the_stack_builds(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    asks, create = {}, shell.fake.cluster.create_service

    async def note(spec: ServiceSpec, *, ask_registry: bool, **_: Any) -> Service:
        asks[spec.name] = ask_registry
        return await create(spec)

    monkeypatch.setattr(shell.fake.cluster, "create_service", note)
    text = """services: {web: {build: {tags: [me/app:2]}, image: me/app}, same: {image: me/app},
        tag: {image: 'me/app:2'}, other: {image: 'me/app:3'},
        vpn: {image: a}, side: {build: ., network_mode: 'service:vpn'}}"""
    code, _, said = deploy(shell, text, "-d --no-build shop")
    assert (code, said.count("no registry is asked"), "service shop_vpn: " in said) == (0, 1, True)
    assert [name for name, is_asked in asks.items() if is_asked] == ["shop_other"]


@pytest.mark.parametrize(("resolve", "main"), [("always", "a:latest"), ("changed", "a:latest@old")])
def test_a_built_side_car_does_not_keep_the_other_image_from_its_registry(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, resolve: str, main: str
) -> None:
    sent, get, update = [], Client.get, shell.fake.cluster.update_service

    def look(client: Client, path: str, **query: Any) -> Any:
        if path == "/images/me/side:latest/json":
            return {"RepoTags": ["me/side:latest"], "Descriptor": {"digest": "new"}}
        return get(client, path, **query)

    async def note(id_: ServiceId, spec: ServiceSpec, **asked: Any) -> Service:
        sent.append(([one.image for one in spec.task.containers], asked["ask_registry"]))
        return await update(id_, spec, **asked)

    text = """services: {web: {image: a},
        side: {build: ., image: me/side, network_mode: 'service:web'}}"""
    deploy(shell, text.replace("image: a", "image: 'a:latest@old'"), "-d --no-build shop")
    monkeypatch.setattr(ShownDeployment, "_build", lambda *_: None)
    monkeypatch.setattr(Client, "get", look)
    monkeypatch.setattr(shell.fake.cluster, "update_service", note)
    assert deploy(shell, text, f"-d --resolve-image {resolve} shop")[::2] == (0, "")
    assert sent == [([main, "me/side:latest@new"], True)]


def test_config_shows_numbers_as_they_are_written(shell: Shell) -> None:
    values = ["A: 1.10", "B: 0022", "C: 012345", "D: 12e45", "E: 0o10", "F: '1.10'", "G: 7"]
    text = f"services: {{web: {{image: a, environment: {{{', '.join(values)}}}}}}}"
    Path("compose.yaml").write_text(text)
    shown = shell.type("swarmlet stack config")[1]
    assert [line.strip() for line in shown.splitlines()[-len(values) :]] == values


def test_variables_can_be_left_for_later(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("compose.yaml").write_text("""services:
      web:
        image: a:${TAG:?which}
        command: echo $$HOME
        ports: ["${PORT:-80}:80", {target: 81, published: "${OTHER:-81}"}]
        volumes: ["$DATA:/data", {type: bind, source: $DATA, target: /more}]
        labels: ["route.${TAG}=yes"]
        deploy: {replicas: "${COUNT:-2}"}""")
    Path("compose.override.yaml").write_text("services: {web: {ports: ['90:90'], volumes: [/x]}}")
    code, merged, _ = shell.type("swarmlet stack config --skip-interpolation")
    assert (code, "${TAG:?which}" in merged) == (0, True)
    Path("merged.yaml").write_text(merged)
    monkeypatch.setenv("TAG", "1")
    monkeypatch.setenv("DATA", "/srv")
    wanted = shell.type("swarmlet stack config")
    assert wanted[0] == 0
    assert shell.type("swarmlet stack config -c merged.yaml") == wanted


def test_a_file_that_was_emptied_is_not_passed_over(shell: Shell) -> None:
    text = "{services: {web: {image: a}}, configs: {c: {file: f}}, secrets: {s: {file: f}}}"
    Path("f").write_text("bob")
    deploy(shell, text)
    Path("f").write_text("")
    code, out, said = deploy(shell, text)
    assert (code, out) == (0, "Created config shop_c.2\n")
    assert "configs.c: is empty" in said
    assert "secrets.s: is empty" in said
    code, _, said = deploy(shell, text, "-d other")
    assert (code, "cannot be created" in said, "secret other_s: " in said) == (1, True, True)


@pytest.mark.parametrize("name", ["compose.yaml", "docker-compose.yml"])
def test_the_override_may_have_any_of_its_names(shell: Shell, name: str) -> None:
    Path(name).write_text("services: {web: {image: a}}")
    Path("compose.override.yml").write_text("services: {web: {user: me}}")
    assert "user: me" in shell.type("swarmlet stack config")[1]


DEPLOYMENT = """{kind: Deployment, metadata: {name: web}, spec: {template: {
    metadata: {labels: {a: b}},
    spec: {containers: [{name: web, image: a, envFrom: [{configMapRef: {name: page}}]}]}}}}"""
PAGE = "{kind: ConfigMap, metadata: {name: page}, data: {A: one}}"
FRONT = """{kind: Service, metadata: {name: front}, spec: {type: NodePort, selector: {a: b},
    ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}}"""
HEADLESS = "{kind: Service, metadata: {name: all}, spec: {clusterIP: None, selector: {a: b}}}"
INGRESS = """{kind: Ingress, metadata: {name: front},
    spec: {defaultBackend: {service: {name: front, port: {number: 80}}}}}"""
SCALER = """{kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {maxReplicas: 3,
    minReplicas: 2, scaleTargetRef: {name: web},
    metrics: [{resource: {name: cpu, target: {averageValue: 1}}}]}}"""


def apply(shell: Shell, *manifests: str, words: str = "-d") -> tuple[str, str]:
    Path("a.yaml").write_text("\n---\n".join(manifests))
    code, out, said = shell.type(f"swarmlet apply {words} -f a.yaml")
    assert code == 0, said
    return out, said


@pytest.mark.parametrize("others", [(FRONT, HEADLESS, INGRESS, SCALER), (HEADLESS,)])
def test_a_workload_that_is_applied_alone_keeps_what_other_objects_gave_it(
    shell: Shell, others: tuple[str, ...]
) -> None:
    apply(shell, DEPLOYMENT, PAGE, *others)
    newer = DEPLOYMENT.replace("image: a", "image: b")
    out, said = apply(shell, newer)
    assert (out, "default_web keeps" in said) == ("Updated service default_web\n", True)
    assert "the same container ports as before" in said
    out, said = apply(shell, newer, PAGE, *others, words="--plan")
    assert (out, said) == ("Nothing would change.\n", "")
    assert "all.default.svc" in apply(shell, newer, PAGE, words="--plan --prune")[0]


def test_a_workload_is_not_applied_without_the_folder_of_its_claim(shell: Shell) -> None:
    files = user(), claim("volumeName: a"), volume("a", HOST)
    apply(shell, *files)
    Path("web.yaml").write_text(user())
    code, _, said = shell.type("swarmlet apply -d --prune -f web.yaml")
    assert (code, "has its data at /srv" in said) == (1, True)
    assert apply(shell, *files, words="--plan") == ("Nothing would change.\n", "")


OWN = DEPLOYMENT.replace("{name: web}", "{name: web, annotations: {swarmlet.routes: a/b 81}}")


def routes(shell: Shell) -> str | None:
    (row,) = json.loads(shell.type("swarmlet service inspect default_web")[1])
    labels: dict[str, str] = row["Spec"]["Labels"]
    return labels.get("swarmlet.routes")


@pytest.mark.parametrize(("others", "left"), [((FRONT,), None), ((FRONT, INGRESS), "/ 8080")])
def test_a_route_goes_with_the_annotation_of_its_workload(
    shell: Shell, others: tuple[str, ...], left: str | None
) -> None:
    apply(shell, OWN, PAGE, *others)
    assert apply(shell, OWN, words="--plan")[0] == "Nothing would change.\n"
    apply(shell, DEPLOYMENT)
    assert routes(shell) == left


def test_routes_of_a_workload_without_a_service_are_of_no_ingress(shell: Shell) -> None:
    apply(shell, OWN, PAGE)
    # As an earlier release has left it.
    assert shell.type(f"swarmlet service update -d --label-rm {OWN_ROUTES} default_web")[0] == 0
    apply(shell, DEPLOYMENT)
    assert routes(shell) is None


def test_apply_says_what_it_cannot_update(shell: Shell) -> None:
    apply(shell, DEPLOYMENT, PAGE, FRONT, HEADLESS)
    assert apply(shell, PAGE)[1] == ""
    assert "ConfigMap page has changed" in apply(shell, PAGE.replace("one", "two"))[1]
    assert apply(shell, DEPLOYMENT, PAGE, FRONT, HEADLESS)[1] == ""


ADMIN = FRONT.replace("front", "admin").replace("80", "81")
ADMIN_INGRESS = """{kind: Ingress, metadata: {name: admin}, spec: {rules: [{host: admin.test,
    http: {paths: [{path: /, backend: {service: {name: admin, port: {number: 81}}}}]}}]}}"""


@pytest.mark.parametrize("has_record", [True, False])
def test_some_services_and_ingresses_do_not_take_what_the_others_gave(
    shell: Shell, has_record: bool
) -> None:
    whole = DEPLOYMENT, PAGE, FRONT, ADMIN, HEADLESS, INGRESS, ADMIN_INGRESS, SCALER
    apply(shell, *whole)
    if not has_record:  # as an earlier release has left it
        shell.type(f"swarmlet service update -d --label-rm {ORIGINS} default_web")
    for part in ((FRONT, INGRESS), (ADMIN, ADMIN_INGRESS), (HEADLESS,), ()):
        out, said = apply(shell, DEPLOYMENT, *part, words="--plan")
        assert (out, "default_web keeps" in said) == ("Nothing would change.\n", True)
    apply(shell, DEPLOYMENT, FRONT.replace("30080", "30090"), INGRESS)
    ports = shell.type("swarmlet service ls --format '{{.Ports}}'")[1]
    assert ("30090" in ports, "30081" in ports, "30080" in ports) == (True, True, not has_record)
    assert routes(shell) == "/ 8080, admin.test/ 8181"
    apply(shell, DEPLOYMENT, PAGE, FRONT, INGRESS, words="-d --prune")
    assert shell.type("swarmlet service ls --format '{{.Ports}}'")[1] == "*:30080->8080/tcp\n"
    assert routes(shell) == "/ 8080"


@pytest.mark.parametrize(
    ("head", "words"),
    [
        ("kind: deployment", "do you mean Deployment?"),
        ("apiVersion: apps/v1, kind: Deploy", "has no kind 'Deploy'"),
        ("apiVersion: argoproj.io/v1, kind: Rollout", "--prune would remove"),
    ],
)
def test_a_kind_that_is_not_known_prunes_nothing(shell: Shell, head: str, words: str) -> None:
    monitor = "{apiVersion: coreos.com/v1, kind: ServiceMonitor, metadata: {name: web}}"
    apply(shell, DEPLOYMENT, PAGE, monitor, words="-d --prune")
    Path("a.yaml").write_text(f"{DEPLOYMENT.replace('kind: Deployment', head)}\n---\n{PAGE}")
    code, out, said = shell.type("swarmlet apply -d --prune -f a.yaml")
    assert (code, out, words in said) == (1, "", True), said


WITH_SECRET = """{kind: Deployment, metadata: {name: web}, spec: {template: {spec: {containers: [{
    name: web, image: a, args: ["--key=$(KEY)"], envFrom: [{secretRef: {name: db}}],
    env: [{name: KEY, valueFrom: {secretKeyRef: {name: db, key: pw}}},
          {name: URL, value: "pg://me:$(KEY)@db"}]}]}}}}"""
SECRET = "{kind: Secret, metadata: {name: db}, stringData: {pw: precious, none: ''}}"


def test_the_value_of_a_secret_is_in_no_spec_export_or_plan(shell: Shell) -> None:
    apply(shell, WITH_SECRET, SECRET)
    assert apply(shell, WITH_SECRET, words="--plan")[0] == "Nothing would change.\n"
    shown = [shell.type("swarmlet service inspect default_web")[1]]
    for form, back in (("compose", "stack deploy -c"), ("kubernetes", "apply -f")):
        _, text, lost = shell.type(f"swarmlet export --as {form} default")
        Path("back.yaml").write_text(text)
        assert (lost, shell.type(f"swarmlet {back} back.yaml --plan")[1][:7]) == ("", "Nothing")
        shown.append(text)
    assert ("secretKeyRef" in shown[-1], "pg://me:$(" in shown[-1]) == (True, True)
    shown += apply(shell, WITH_SECRET, SECRET.replace("precious", "precious2"), words="--plan")
    assert "secret db-pw: changed" in shown[-2]
    # As an earlier release has left it.
    old = "--env-rm pw --env-add KEY=precious --env-add URL=pg://me:precious@db --args precious"
    assert shell.type(f"swarmlet service update -d {old} default_web")[0] == 0
    shown += apply(shell, WITH_SECRET, SECRET, words="--plan")
    assert "environment.KEY: (not shown) →" in shown[-2]
    for wrong in ("stringData: {pw: [precious]}", "data: {pw: precious!}", "data: precious"):
        Path("a.yaml").write_text(f"{{kind: Secret, metadata: {{name: db}}, {wrong}}}")
        code, _, said = shell.type("swarmlet apply -f a.yaml")
        assert code == 1
        shown.append(said)
    assert [text for text in shown if "precious" in text] == []
    said = shell.type("""swarmlet service create -d -e 'A={{secret "b"}}' a""")[2]
    assert "is not the target of a secret" in said


def test_a_project_is_called_as_compose_calls_it(shell: Shell) -> None:
    text = "services: {web: {image: a, environment: {P: $COMPOSE_PROJECT_NAME}}}"
    Path("My.Shop").mkdir()
    Path("My.Shop/compose.yaml").write_text(text)
    assert "P: myshop" in shell.type("swarmlet stack config -c My.Shop/compose.yaml")[1]
    assert "myshop_web" in shell.type("swarmlet stack deploy -d -c My.Shop/compose.yaml")[1]
    Path("compose.yaml").write_text(f"name: ${{N:-till}}\n{text}")
    assert "P: till" in shell.type("swarmlet stack config")[1]


def test_what_the_files_give_to_another_workload_is_not_kept(shell: Shell) -> None:
    apply(shell, DEPLOYMENT, PAGE, FRONT, INGRESS, SCALER)
    green = (one.replace("a: b", "a: c") for one in (DEPLOYMENT, FRONT, INGRESS, SCALER))
    moved = [one.replace("web", "green") for one in green]
    moved[-1] = moved[-1].replace("green", "web", 1)  # the same autoscaler, with another target
    _, said = apply(shell, DEPLOYMENT, *moved)
    assert "keeps" not in said
    assert apply(shell, DEPLOYMENT, words="--plan") == ("Nothing would change.\n", "")


def test_commands_fetch_only_the_contents_and_services_that_they_need(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    deploy(shell, "{services: {web: {image: a}}, configs: {page: {content: a}}}", "-d other")
    fetched, get = list[Any](), Client.get

    def note(client: Client, path: str, **query: Any) -> Any:
        answer = get(client, path, **query)
        if path in ("/configs", "/services"):
            fetched.extend(row["Spec"] for row in answer)
        return answer

    monkeypatch.setattr(Client, "get", note)
    deploy(shell, "services: {web: {image: a}}")
    apply(shell, DEPLOYMENT, PAGE)
    assert not any("Data" in spec for spec in fetched)
    for words, names in (
        ("service ps shop_web", set()),
        ("stack ps shop", {"shop_web"}),
        ("node ps -f name=shop h1", {"shop_web"}),
    ):
        fetched.clear()
        assert "shop_web.1" in shell.type(f"swarmlet {words}")[1]
        assert {spec["Name"] for spec in fetched} == names, words
    monkeypatch.setattr("swarmlet.cli.service_show.FILTER_IDS_MAX", 1)
    assert shell.type("swarmlet node ps h1")[1].count("_web.1") == 3


def test_a_stack_may_have_more_services_than_a_filter_takes(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    deploy(shell, "services: {web: {image: a}, db: {image: a}}")
    shell.type("swarmlet service create -d --name other a")
    monkeypatch.setattr("swarmlet.api.http.filters.VALUES_MAX", 1)
    monkeypatch.setattr("swarmlet.cli.service_show.FILTER_IDS_MAX", 1)
    _, out, err = shell.type("swarmlet stack ps shop --format '{{.Name}}'")
    assert (err, out.split()) == ("", ["shop_db.1", "shop_web.1"])


def test_filters_narrow_the_tasks_of_what_is_named(shell: Shell) -> None:
    deploy(shell, "services: {web: {image: a, deploy: {mode: global}}, db: {image: a}}")
    shell.type("swarmlet service create -d --name other a")

    def tasks(words: str) -> list[str]:
        code, out, err = shell.type(f"swarmlet {words} --format '{{{{.Name}}}}'")
        assert (code, err) == (0, "")
        return out.split()

    assert tasks("stack ps -f service=shop_db -f service=other shop") == ["shop_db.1"]
    assert tasks("service ps -f node=self shop_web") == tasks("service ps -f node=h1 shop_web")
    assert tasks("node ps -f node=h2 h1 h2") == tasks("node ps h2") != []


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_what_is_external_has_to_be_there_only_if_it_is_used(shell: Shell, kind: str) -> None:
    text = f"{kind}s: {{key: {{external: true}}}}\nservices:\n  web:\n    image: a\n"
    assert deploy(shell, text)[0] == 0
    code, _, said = deploy(shell, f"{text}    {kind}s: [key]")
    assert code == 1
    assert f"{kind} key is external and not there" in said


def test_an_option_that_is_on_against_its_word_says_so(shell):
    create = "swarmlet network create -d overlay -o"
    assert shell.type(f"{create} multicast=false one")[::2] == (0, "")
    assert shell.type(f"{create} multicast=true two")[::2] == (0, "")
    assert "to turn it off, write false" in shell.type(f"{create} multicast=no three")[2]


def test_a_misspelt_option_does_not_pass_for_encryption(shell: Shell) -> None:
    hint = "has no effect: did you mean encrypted?"
    create = "swarmlet network create -d overlay -o"
    assert shell.type(f"{create} com.docker.network.driver.mtu=1400 plain")[::2] == (0, "")
    assert hint in shell.type(f"{create} encrytped vault")[2]
    assert hint in shell.type("swarmlet network ls")[2]
    text = "{services: {web: {image: a}}, networks: {default: {driver_opts: {Encrypted: ''}}}}"
    assert hint in deploy(shell, text)[2]


WITH_ALL = """
services: {web: {image: a, ports: ["80:80"], configs: [p], secrets: [s]}}
configs: {p: {content: one}}
secrets: {s: {file: pw}}
"""


def overtake(monkeypatch: pytest.MonkeyPatch, end: str, other: Callable[[], object]) -> None:
    """Have *other* done just before the first request whose path has this *end*."""
    call, others = Client.call, [other]

    def later(client: Client, method: str, path: str, *more: Any, **named: Any) -> Any:
        if others and path.endswith(end):
            others.pop()()
        return call(client, method, path, *more, **named)

    monkeypatch.setattr(Client, "call", later)


@pytest.mark.parametrize("image", ["a", "b"])
def test_a_deployment_goes_on_with_what_another_has_just_created(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, image: str
) -> None:
    Path("pw").write_text("one")
    other = WITH_ALL.replace("image: a", f"image: {image}")
    overtake(monkeypatch, "/create", lambda: deploy(shell, other))
    monkeypatch.setattr("swarmlet.stack.waiting.Watcher.wait", watch := Mock())
    code, out, said = deploy(shell, WITH_ALL, "shop")
    assert (code, "Created" in out, "Updated" in out) == (0, False, image == "b"), said
    watch.assert_called_once_with("shop_web")
    assert deploy(shell, WITH_ALL, "--plan shop")[1] == "Nothing would change.\n"


def test_a_deployment_updates_a_service_that_another_has_just_updated(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "{services: {web: {image: %s}}}"
    deploy(shell, text % "a")
    overtake(monkeypatch, "/update", lambda: deploy(shell, text % "b"))
    assert deploy(shell, text % "c")[:2] == (0, "Updated service shop_web\n")


@pytest.mark.parametrize(
    ("other", "words"),
    [
        ("network create -d overlay shop_default", "not of stack shop"),
        ("service create -d --name shop_web a", "not of stack shop"),
        ("secret create shop_s compose.yaml", "with other content"),
    ],
)
def test_what_has_just_taken_a_name_does_not_pass_for_the_stacks_own(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, other: str, words: str
) -> None:
    Path("pw").write_text("one")
    overtake(monkeypatch, "/create", lambda: shell.type(f"swarmlet {other}"))
    code, _, said = deploy(shell, WITH_ALL)
    assert (code, words in said) == (1, True), said


def test_a_new_version_waits_for_its_migration(shell: Shell, ctrl_c: Callable[[], None]) -> None:
    text = """services: {job: {image: V},
        web: {image: V, depends_on: {job: {condition: service_completed_successfully}}}}"""
    deploy(shell, text.replace("V", "a"))
    ctrl_c()
    for _ in range(2):
        code, out, _ = deploy(shell, text.replace("V", "b"), "shop")
        assert (code, "shop_web" in out) == (130, False)


def test_a_certificate_that_https_needs_and_cannot_use_is_refused(shell: Shell) -> None:
    (chain, key), (_, other) = pair("shop.test"), pair("other.test")

    def secret(key: bytes) -> str:
        data = {"tls.crt": chain.decode(), "tls.key": key.decode()}
        return json.dumps({"kind": "Secret", "metadata": {"name": "tls"}, "stringData": data})

    def is_refused(*manifests: str) -> bool:
        Path("a.yaml").write_text("\n---\n".join(manifests))
        code, out, said = shell.type("swarmlet apply -d -f a.yaml")
        return (code, out, "HTTPS cannot use it" in said) == (1, "", True)

    ingress = INGRESS.replace("spec: {", "spec: {tls: [{secretName: tls}], ")
    assert is_refused(DEPLOYMENT, PAGE, FRONT, ingress, secret(other))
    apply(shell, DEPLOYMENT, PAGE, FRONT, ingress, secret(key))
    assert is_refused(secret(other))


@pytest.mark.parametrize(
    ("doublings", "copies", "words"), [(22, 0, "is longer than 1,048,576"), (18, 500, "64 MiB")]
)
def test_variables_of_a_pod_cannot_multiply(
    shell: Shell, doublings: int, copies: int, words: str
) -> None:
    env = [{"name": "A", "value": "x"}, *[{"name": "A", "value": "$(A)$(A)"}] * doublings]
    env += [{"name": f"B{n}", "value": "$(A)"} for n in range(copies)]
    spec = {"containers": [{"name": "a", "image": "a", "env": env}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec}
    Path("pod.json").write_text(json.dumps(pod))
    code, _, said = shell.type("swarmlet apply --plan -f pod.json")
    assert (code, len(said.splitlines()), words in said) == (1, 1, True)


def test_two_namespaces_with_one_route_are_refused_before_the_first_is_applied(
    shell: Shell,
) -> None:
    files = [
        one.replace("metadata: {name", f"metadata: {{namespace: {namespace}, name", 1)
        for namespace in ("prod", "staging")
        for one in (OWN, PAGE)
    ]
    Path("a.yaml").write_text("\n---\n".join(files))
    code, _, said = shell.type("swarmlet apply -d -f a.yaml")
    assert (code, "the route a/b belongs to stack prod" in said) == (1, True), said
    assert shell.type("swarmlet service ls -q")[1] == ""
