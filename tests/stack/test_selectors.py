"""Where the name and the ports of a Service lead."""

import pytest
import yaml

from swarmlet.cli.stack_export import FORMS
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.kubernetes.configmaps import Earlier
from tests.stack.test_exports import applied, comes_back, is_taken
from tests.stack.test_manifests import one, read, service, workload

WEB, HTTP = {"app": "web"}, "ports: [{name: http, containerPort: 80}]"


def called(name: str, text: str) -> str:
    document = next(yaml.safe_load_all(text))
    return yaml.safe_dump({**document, "metadata": {"name": name}}) + "---\n"


def aliases(stack: Stack, name: str) -> list[str]:
    return list(stack.services[f"shop_{name}"]["TaskTemplate"]["Networks"][0]["Aliases"])


@pytest.mark.parametrize(
    "other",
    [
        workload("Job", HTTP),
        workload(),
        workload(container=HTTP).replace("app: web", "app: old"),
    ],
    ids=["job", "no such port", "only a namesake"],
)
def test_the_name_leads_only_to_what_can_answer(other):
    front = service(selector=WEB, ports=[{"port": 80, "targetPort": "http"}])
    stack = applied(workload(container=HTTP) + called("front", other) + front)[0]
    assert "front" in aliases(stack, "web")
    assert not aliases(stack, "front")


def test_a_workload_without_replicas_has_the_name_for_later_but_not_the_published_port():
    front = service(type="LoadBalancer", selector=WEB, ports=[{"port": 80}])
    stack = applied(called("idle", workload(replicas=0)) + workload() + front)[0]
    assert "front" in aliases(stack, "idle")
    assert stack.services["shop_web"]["EndpointSpec"]["Ports"]


def test_one_workload_has_a_published_port_and_frees_it_before_the_next_takes_it():
    front = service(type="LoadBalancer", selector=WEB, ports=[{"port": 80}])
    blue, green = called("blue", workload()), called("green", workload())
    (stack,), (said,) = read(blue + green + front)
    assert "leads to default_blue alone" in said
    assert not stack.services["default_green"]["EndpointSpec"]["Ports"]
    (stack,), _ = read(green + blue + front, Earlier(services=stack.services))
    assert list(stack.waits) == ["default_blue", "default_green"]


@pytest.mark.parametrize("form", FORMS)
def test_a_service_may_select_one_member(form):
    front = service(selector={**WEB, "statefulset.kubernetes.io/pod-name": "web-1"})
    stack = applied(workload("StatefulSet") + front)[0]
    assert {"front=web-1.front", "web-{{.Task.Ordinal}}.front"} <= set(aliases(stack, "web"))
    comes_back(stack, form)


def test_a_headless_service_leaves_another_its_lasting_address():
    both = called("peers", service(selector=WEB, clusterIP="None")) + service(selector=WEB)
    assert one(workload() + both)["EndpointSpec"]["Mode"] == "vip"


def test_a_pod_on_the_network_of_its_host_may_have_a_load_balancer():
    front = service(type="LoadBalancer", selector=WEB, ports=[{"port": 80, "targetPort": 8123}])
    assert is_taken(applied(workload(pod="hostNetwork: true") + front)[0])


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ("mqtt://db-0.db.data.svc.cluster.local:1883", "cannot reach db.data from"),
        ("https://kubernetes.default.svc", "no API of Kubernetes"),
        ("$(DB_SERVICE_HOST)", "does not get DB_SERVICE_HOST"),
        ("db.default.svc www.example.com", ""),
    ],
)
def test_a_name_that_will_not_be_found_is_told(setting, words):
    said = read(workload(container=f"args: ['{setting}']"))[1]
    assert [words in line for line in said] == ([True] if words else [])


@pytest.mark.parametrize(
    ("name", "is_refused"),
    [
        ("nginx.ingress.kubernetes.io/auth-type", True),
        ("nginx.ingress.kubernetes.io/whitelist-source-range", True),
        ("haproxy.org/allow-list", True),
        ("nginx.ingress.kubernetes.io/proxy-body-size", False),
    ],
)
def test_an_ingress_does_not_open_what_its_annotations_guard(name, is_refused):
    ingress = f"{{kind: Ingress, metadata: {{name: a, annotations: {{{name}: x}}}}}}"
    assert bool(applied(workload() + ingress)[1].refusals) == is_refused
