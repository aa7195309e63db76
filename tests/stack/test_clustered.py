"""What charts of databases and queues rely on: their pods' names, and finding each other early."""

import pytest
import yaml

from swarmlet.cli.stack_export import FORMS
from swarmlet.stack.kubernetes.configmaps import Earlier
from tests.stack.reading import deployed
from tests.stack.test_exports import applied, comes_back
from tests.stack.test_manifests import one, read, service, workload

ENV = """env:
- {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: N, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
- {name: RACK, valueFrom: {fieldRef: {fieldPath: "metadata.labels['rack']"}}}
- {name: PEER, value: $(POD).front}
"""
MEMBERS = workload("StatefulSet", ENV, serviceName="front") + service(
    clusterIP="None", publishNotReadyAddresses=True, selector={"app": "web"}
)


def test_members_know_the_names_that_their_peers_find_them_by():
    task = one(MEMBERS)["TaskTemplate"]
    container, n = task["ContainerSpec"], "{{.Task.Ordinal}}"
    assert container["Env"] == [f"POD=web-{n}", f"N={n}", "RACK=", f"PEER=web-{n}.front"]
    assert container["Labels"]["swarmlet.domain"] == "front.default.svc.cluster.local"
    aliases = task["Networks"][0]["Aliases"]
    assert {f"web-{n}.front", "front=all.tasks.default_web"} <= set(aliases)


def test_an_export_says_that_in_the_words_of_kubernetes():
    stack = applied(MEMBERS)[0]
    present = deployed(stack)
    text = FORMS["kubernetes"][0](stack.name, dict(present.service), present)
    specs = {made["kind"]: made.get("spec") for made in yaml.safe_load_all(text)}
    assert specs["Service"]["publishNotReadyAddresses"]
    env = specs["StatefulSet"]["template"]["spec"]["containers"][0]["env"]
    assert [v for v in yaml.safe_load(ENV)["env"] if v not in env] == yaml.safe_load(ENV)["env"][
        2:3
    ]
    comes_back(stack, "kubernetes", is_plain=True)


def test_jobs_share_work_by_index_or_by_a_queue():
    indexed = one(workload("Job", completions=3, completionMode="Indexed"))
    assert indexed["TaskTemplate"]["ContainerSpec"]["Env"] == [
        "JOB_COMPLETION_INDEX={{.Task.Ordinal}}"
    ]
    counts = one(workload("Job", parallelism=3))["Mode"]["ReplicatedJob"]
    assert counts == {"TotalCompletions": 3, "MaxConcurrent": 3}


@pytest.mark.parametrize(
    ("hook", "suspend", "runs"),
    [
        ("pre-delete", False, False),
        ("test-success", False, False),
        ("post-rollback, post-upgrade", False, True),
        ("", True, False),
    ],
)
def test_a_job_for_another_time_does_not_run(hook, suspend, runs):
    job = next(yaml.safe_load_all(workload("Job", suspend=suspend)))
    job["metadata"] = {"name": "wipe", "annotations": {"helm.sh/hook": hook}}
    (stack,), said = read(workload() + yaml.safe_dump(job))
    assert ("default_wipe" in stack.services) == runs == (not said)


@pytest.mark.parametrize(
    "text",
    [
        workload() + service(selector={"app": "web"}, ports=[{"port": 1, "appProtocol": "tcp"}]),
        workload(pod="affinity: {podAffinity: {a: b}}"),
        workload(pod="securityContext: {fsGroupChangePolicy: Always}"),
    ],
    ids=["appProtocol", "podAffinity", "fsGroupChangePolicy"],
)
def test_true_fields_are_not_taken_for_misspelt_ones(text):
    findings = applied(text)[1]
    assert (len(findings.refusals), len(findings.remarks)) == (0, 1)


def test_suspending_a_job_says_that_it_does_not_stop_the_one_that_runs():
    earlier = Earlier(services={"default_web": one(workload("Job"))})
    _, (said,) = read(workload("Job", suspend=True), earlier)
    assert "default_web of an earlier apply stays" in said
