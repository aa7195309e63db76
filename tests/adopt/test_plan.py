"""What Docker's containers and services become, and what is refused."""

import pytest

from swarmlet.adopt.containers import ADDED, DELETED, MODIFIED, changed_paths, plan_containers
from swarmlet.adopt.inventory import Docker, Swarmlet
from swarmlet.adopt.plan import Plan
from swarmlet.adopt.projects import COMPOSE_PROJECT, SERVICE_NAME, find_projects
from swarmlet.adopt.services import ADOPTED, ON_ADOPTED_NODES, plan_services

IMAGE, OTHER_IMAGE = "sha256:" + "a" * 64, "sha256:" + "b" * 64


def container(name, *, labels=None, networks=("bridge",), volumes=(), image="app", **host):
    return {
        "Id": name.encode().hex().ljust(64, "0"),
        "Name": f"/{name}",
        "Created": name,
        "Image": IMAGE,
        "State": {"Running": True},
        "Config": {"Image": image, "Labels": labels},
        "HostConfig": {"AutoRemove": False, "Binds": None, "NetworkMode": "default", **host},
        "Mounts": [
            {"Type": "volume", "Name": one, "Destination": "/data", "RW": True} for one in volumes
        ],
        "NetworkSettings": {"Networks": {one: {} for one in networks}},
    }


def task(service, slot=1, **more):
    return container(f"{service}.{slot}", labels={SERVICE_NAME: service}, **more)


def service(name, replicas=1, *, mounts=(), constraints=(), labels=None, **container_spec):
    template = {
        "ContainerSpec": {"Image": "app", "Mounts": list(mounts), **container_spec},
        "Placement": {"Constraints": list(constraints)},
    }
    mode = {"Global": {}} if replicas is None else {"Replicated": {"Replicas": replicas}}
    spec = {"Name": name, "Labels": labels, "Mode": mode, "TaskTemplate": template}
    return {"ID": name, "Spec": spec, "Endpoint": {}}


def node(name, availability="active", **labels):
    spec = {"Availability": availability, "Role": "manager", "Labels": labels}
    status = {"State": "ready"}
    return {"ID": f"id-{name}", "Spec": spec, "Status": status, "Description": {"Hostname": name}}


def network(name, driver, subnet):
    ipam = {"Config": [{"Subnet": subnet}]}
    return {"Id": f"id-{name}", "Name": name, "Driver": driver, "Options": None, "IPAM": ipam}


def engine(cls, port, services=(), nodes=(), **more):
    swarm = {"NodeID": "id-h1", "LocalNodeState": "active"}
    info = {"Name": "h1", "DockerRootDir": "/d", "DefaultRuntime": "runc", "Swarm": swarm}
    named = {one["Spec"]["Name"]: one for one in services}
    nodes = [node("h1"), *nodes]
    return cls(info=info, swarm={"DataPathPort": port}, services=named, nodes=nodes, **more)


def docker(*containers, volumes=("data",), driver="local", **more):
    named = {one["Name"][1:]: one for one in containers}
    volume = {"Driver": driver, "Labels": None, "Options": None}
    return engine(
        Docker,
        4789,
        containers=named,
        changes=dict.fromkeys(named, ()),
        volumes={name: {**volume, "Mountpoint": f"/d/{name}"} for name in volumes},
        volume_bytes=dict.fromkeys(volumes, 1000),
        **more,
    )


def plan_of(theirs, port=4790, **ours):
    (project,) = find_projects(theirs)
    plan = Plan(project, theirs, engine(Swarmlet, port, **ours))
    plan_containers(plan)
    plan_services(plan)
    return plan


def test_what_shares_anything_moves_together():
    theirs = docker(
        container("a", labels={COMPOSE_PROJECT: "shop"}, volumes=["data"]),
        container("b", labels={COMPOSE_PROJECT: "shop"}, networks=["front"]),
        container("backup", volumes=["data"]),
        container("proxy", networks=["front"]),
        container("alone"),
        container("linked", Links=["/target:/linked/db"]),
        container("target"),
        container("beside", PidMode="container:" + b"target".hex()),
        task("web"),
        task("db"),
    )
    names = [one.name for one in find_projects(theirs)]
    assert names == ["alone", "backup+proxy+shop", "beside+linked+target", "db+web"]
    assert "proxy" in [one.name for one in find_projects(theirs, ["b"])]


@pytest.mark.parametrize(
    ("asked", "in_docker", "in_swarmlet", "name"),
    [
        ("app", IMAGE, None, "app:latest"),
        ("app:1@sha256:0", IMAGE, IMAGE, "app:1"),
        ("app", OTHER_IMAGE, None, "app:adopted-aaaaaaaaaaaa"),
        ("app", IMAGE, OTHER_IMAGE, "app:adopted-aaaaaaaaaaaa"),
        ("aaaaaaaaaaaa", IMAGE, None, "adopted:adopted-aaaaaaaaaaaa"),
    ],
)
def test_the_image_is_the_one_that_runs_and_takes_no_name_from_another(
    asked, in_docker, in_swarmlet, name
):
    tags = ["app:latest", "app:1"]
    theirs = docker(container("a", image=asked), images=[{"Id": in_docker, "RepoTags": tags}])
    plan = plan_of(theirs, images=[{"Id": in_swarmlet, "RepoTags": tags}] if in_swarmlet else [])
    assert (plan.images, plan.containers["a"]["Image"]) == ({name: IMAGE}, name)


@pytest.mark.parametrize(
    ("theirs", "ours", "fault"),
    [
        (docker(container("a", AutoRemove=True)), {}, "started with --rm"),
        (docker(container("a", Isolation="hyperv")), {}, "container a: HostConfig.Isolation"),
        (docker(container("a", volumes=["data"]), driver="rexray"), {}, "the plugin rexray"),
        (
            docker(container("a", volumes=["data"])),
            {"volumes": {"data": {}}},
            "volume data already",
        ),
        (docker(container("a")), {"containers": {"a": {}}}, "container a already"),
        (docker(container("a", networks=["gone"])), {}, "network gone no longer exists"),
        (docker(task("a"), services=[service("a")]), {"port": 4789}, "--data-path-port 4790"),
        (docker(task("a"), services=[service("a")]), {"services": [service("a")]}, "a already"),
    ],
)
def test_faults(theirs, ours, fault):
    (found,) = plan_of(theirs, **ours).faults
    assert fault in found


def test_a_fixed_address_stays_on_a_lan_but_not_on_a_bridge():
    one = container("a", networks=["lan", "own"])
    for name, address in ("lan", "192.168.1.5"), ("own", "172.20.0.5"):
        one["NetworkSettings"]["Networks"][name]["IPAMConfig"] = {"IPv4Address": address}
    networks = {
        "lan": network("lan", "macvlan", "192.168.1.0/24"),
        "own": network("own", "bridge", "172.20.0.0/16"),
    }
    plan = plan_of(docker(one, networks=networks))
    endpoints = plan.containers["a"]["NetworkingConfig"]["EndpointsConfig"]
    assert ["IPAMConfig" in endpoints[name] for name in networks] == [True, False]
    assert ["IPAM" in plan.networks[name] for name in networks] == [True, False]
    (loss,) = plan.losses
    assert "another address than 172.20.0.5" in loss


def test_changed_paths_name_each_file_once_and_no_mount():
    one = container("a", volumes=["data"])
    one["Mounts"][0]["Destination"] = "/srv/data"
    kinds = {
        MODIFIED: "/etc /etc/passwd",
        ADDED: "/etc/new /etc/new/file /srv /srv/data /srv/notes /.dockerenv",
        DELETED: "/etc/old",
    }
    changes = [{"Kind": kind, "Path": path} for kind in kinds for path in kinds[kind].split()]
    found = [changed_paths(one, changes, kind) for kind in kinds]
    assert found == [["/etc/passwd"], ["/etc/new", "/srv/notes"], ["/etc/old"]]


DATA = {"Type": "volume", "Source": "data", "Target": "/data"}


def constraints_of(plan, name):
    return plan.services[name]["TaskTemplate"]["Placement"]["Constraints"]


@pytest.mark.parametrize(
    ("constraints", "is_safe"),
    [
        ([], False),
        (["node.role == manager"], False),
        (["node.labels.disk!=hdd"], False),
        (["node.labels.disk==ssd"], True),
        (["node.id==id-h1"], True),
    ],
)
def test_a_drain_must_not_start_a_database_elsewhere(constraints, is_safe):
    services = [service("db", mounts=[DATA], constraints=constraints)]
    plan = plan_of(docker(task("db", volumes=["data"]), services=services, nodes=[node("h2")]))
    assert (not plan.faults) is is_safe
    assert constraints_of(plan, "db")[-1] == "node.hostname==h1"
    assert "node.id" not in str(constraints_of(plan, "db"))


def test_data_on_several_hosts_is_refused():
    tasks = [{"ServiceID": "db", "NodeID": f"id-{name}"} for name in ("h1", "h2")]
    services = [service("db", 2, mounts=[DATA])]
    theirs = docker(
        task("db", volumes=["data"]), services=services, nodes=[node("h2")], tasks=tasks
    )
    assert "data on several hosts" in plan_of(theirs).faults[0]


def test_unnamed_volumes_of_tasks_get_a_name_for_each_replica():
    tasks = task("db", 1, volumes=["x"]), task("db", 3, volumes=["y"])
    plan = plan_of(docker(*tasks, volumes="xy", services=[service("db", 2)]))
    sources = {name: volume.source for name, volume in plan.volumes.items()}
    assert sources == {"db-data-1": "/d/x", "db-data-2": "/d/y"}
    (mount,) = plan.services["db"]["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert mount["Source"] == "db-data-{{.Task.Slot}}"


def test_each_host_adds_its_replicas_and_the_last_one_the_rest():
    services = [service("web", 3), service("agent", None), service("idle", 0, mounts=[DATA])]
    first = plan_of(docker(task("web"), task("agent"), services=services, nodes=[node("h2")]))
    assert first.services.keys() == {"web", "agent"}
    assert first.services["web"]["Mode"] == {"Replicated": {"Replicas": 1}}
    assert constraints_of(first, "agent") == [ON_ADOPTED_NODES]

    tasks = *(task("web", slot) for slot in (1, 2, 3)), task("agent")
    last = plan_of(
        docker(*tasks, services=services, nodes=[node("h2", "drain")]),
        services=[{"Spec": spec} for spec in first.services.values()],
    )
    assert last.services["web"]["Mode"] == {"Replicated": {"Replicas": 3}}
    assert constraints_of(last, "agent") == []
    assert (last.services["idle"]["Labels"], list(last.volumes)) == ({ADOPTED: "true"}, ["data"])
    assert last.faults == last.losses == []


def test_jobs_and_secrets_that_no_task_has_are_named_as_lost():
    job = service("migrate")
    job["Spec"]["Mode"] = {"ReplicatedJob": {}}
    idle = service("idle", 0, Secrets=[{"SecretName": "key"}])
    secrets = {"key": {"ID": "k", "Spec": {"Name": "key"}}}
    plan = plan_of(docker(task("web"), services=[service("web"), job, idle], secrets=secrets))
    assert list(plan.services) == ["web"]
    assert [text.partition(" is left out")[0] for text in plan.losses] == [
        "job migrate",
        "service idle",
        "secret key",
    ]
