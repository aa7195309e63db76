"""Things that are apart here stay apart in an exported file, whose rules for names are narrower."""

import textwrap

import pytest
import yaml

from swarmlet.stack.kubernetes.export import SERVICE_NAME
from tests.stack import reading
from tests.stack.test_exports import applied, comes_back, exported, who_is_found

LONG = "/srv/plants/north/lines/packaging/stations/labelling/camera/recordings"
SERIAL = "/dev/serial/by-id/usb-Silicon_Labs_CP2105_Dual_USB_to_UART_Bridge_Controller_0123"
VOLUMES = """
    services:
      web: {image: a, volumes: ["data:/own", "other:/external", "a_b:/first"]}
      db: {image: a, volumes: ["a-b:/second", "other:/again"]}
    volumes: {data: {}, other: {external: true, name: data}, a_b: {}, a-b: {}}
    """


def stack_of(text):
    stack, said = reading.read(textwrap.dedent(text))
    assert said == []
    return stack


def mounted(documents):
    """What Kubernetes would put at each path of the containers."""
    found = {}
    for workload in (one for one in documents if one["kind"] == "Deployment"):
        pod = workload["spec"]["template"]["spec"]
        volumes = {one["name"]: one for one in pod["volumes"]}
        assert max(map(len, volumes)) <= 63
        for mount in pod["containers"][0]["volumeMounts"]:
            volume = volumes[mount["name"]]
            path = volume.get("hostPath", {}).get("path")
            found[mount["mountPath"]] = path or volume["persistentVolumeClaim"]["claimName"]
    return found


def test_each_path_of_the_host_is_mounted_where_it_was():
    paths = {"/a": f"{LONG}/day", "/b": f"{LONG}/night", "/c": "/srv/a/b", "/d": "/srv/a-b"}
    paths["/e"] = paths["/a"]
    devices = {"/dev/scale": f"{SERIAL}-if00", "/dev/printer": f"{SERIAL}-if01"}
    service = {
        "image": "a",
        "volumes": [f"{source}:{target}" for target, source in paths.items()],
        "devices": [f"{source}:{target}" for target, source in devices.items()],
    }
    documents = exported(stack_of(yaml.safe_dump({"services": {"web": service}})))
    assert mounted(documents) == paths | devices


def test_each_volume_has_a_claim_of_its_own():
    documents = exported(stack_of(VOLUMES))
    assert mounted(documents) == {
        "/own": "data",
        "/external": "data-2",
        "/again": "data-2",
        "/first": "a-b-2",
        "/second": "a-b",
    }
    claims = [one["metadata"]["name"] for one in documents if one["kind"].endswith("Claim")]
    assert claims == ["a-b", "a-b-2", "data", "data-2"]


def test_a_compose_file_keeps_an_external_name_apart_from_the_stacks_own():
    text = """
        services:
          web:
            image: a
            volumes: ["data:/own", "other:/external"]
            networks: [back, outer]
        volumes: {data: {}, other: {external: true, name: data}}
        networks: {back: {}, outer: {name: back}}
        """
    comes_back(stack_of(text), "compose", is_plain=True)


def test_a_service_whose_name_kubernetes_takes_keeps_it():
    text = "services: {a_b: {image: a}, a-b: {image: b}, a-b-2: {image: c}}"
    documents = exported(stack_of(text))
    images = {
        one["metadata"]["name"]: one["spec"]["template"]["spec"]["containers"][0]["image"]
        for one in documents
        if one["kind"] == "Deployment"
    }
    assert images == {"a-b-3": "a", "a-b": "b", "a-b-2": "c"}
    assert who_is_found(documents) == {name: [name] for name in images}


@pytest.mark.parametrize("port", ["8080:80", "30080:80"])
def test_the_service_of_a_name_that_begins_with_a_digit_begins_with_a_letter(port):
    found = who_is_found(exported(stack_of(f"services: {{3d: {{image: a, ports: ['{port}']}}}}")))
    assert found["svc-3d"] == ["3d"]
    assert all(map(SERVICE_NAME.match, found))


def test_the_names_of_scheduled_jobs_leave_room_for_those_of_their_runs():
    job = {"image": "a", "deploy": {"mode": "replicated-job"}}
    job["x-swarmlet"] = {"schedule": "0 3 * * *"}
    services = {"x" * 54 + end: job for end in "ab"}
    documents = exported(stack_of(yaml.safe_dump({"services": services})))
    names = [one["metadata"]["name"] for one in documents if one["kind"] == "CronJob"]
    assert names == ["x" * 52, "x" * 50 + "-2"]


def test_a_name_that_the_export_makes_up_is_not_that_of_another_service():
    text = """
        services:
          3d: {image: a, ports: ["30080:80"]}
          svc-3d: {image: a}
          web: {image: a, ports: ["8080:80"]}
          old: {image: a, networks: {default: {aliases: [web-published]}}}
        """
    assert who_is_found(exported(stack_of(text))) == {
        "svc-3d-2": ["3d"],
        "svc-3d": ["svc-3d"],
        "web": ["web"],
        "web-published-2": ["web"],
        "old": ["old"],
        "web-published": ["old"],
    }


def test_long_names_that_begin_alike_have_a_load_balancer_each():
    services = {"x" * 54 + end: {"image": "a", "ports": [f"808{end}:80"]} for end in "12"}
    found = who_is_found(exported(stack_of(yaml.safe_dump({"services": services}))))
    assert sorted(found.values()) == [[name] for name in services for _ in range(2)]


def test_the_ingress_for_plain_http_is_not_that_of_another_service():
    text = """
        services:
          web: {image: a, deploy: {labels: {swarmlet.routes: a.test/ 80 http}}}
          web-http: {image: a, deploy: {labels: {swarmlet.routes: b.test/ 80}}}
        """
    ingresses = [one for one in exported(stack_of(text)) if one["kind"] == "Ingress"]
    hosts = {one["metadata"]["name"]: one["spec"]["rules"][0]["host"] for one in ingresses}
    assert hosts == {"web-http-2": "a.test", "web-http": "b.test"}


@pytest.mark.parametrize(("first", "second"), ["ab", "ba"])
def test_a_compose_file_keeps_an_external_network_named_default_apart(first, second):
    services = {first: {"image": "a"}, second: {"image": "a", "networks": ["outer"]}}
    networks = {"outer": {"name": "default"}}
    stack = stack_of(yaml.safe_dump({"services": services, "networks": networks}))
    comes_back(stack, "compose", is_plain=True)


def test_each_container_of_a_pod_has_a_name_of_its_own():
    text = """
        services:
          a_b: {image: first}
          a-b: {image: second, network_mode: "service:a_b"}
          a.b: {image: third, network_mode: "service:a_b"}
        """
    (workload,) = (one for one in exported(stack_of(text)) if one["kind"] == "Deployment")
    containers = workload["spec"]["template"]["spec"]["containers"]
    images = {one["name"]: one["image"].partition(":")[0] for one in containers}
    assert images == {"a-b": "first", "a-b-2": "second", "a-b-2-2": "third"}


def test_a_side_car_does_not_take_the_place_of_a_service_in_a_compose_file():
    def pod(name, *containers):
        spec = {"containers": [{"name": one, "image": f"{name}/{one}"} for one in containers]}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}

    pods = pod("web", "main", "log"), pod("log", "main"), pod("web-log", "main")
    stack, findings = applied(yaml.safe_dump_all(pods))
    assert not findings.found
    comes_back(stack, "compose")
