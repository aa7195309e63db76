"""What a function's labels and OpenFaaS's documents mean, without any daemon."""

from __future__ import annotations

import base64

import pytest

from swarmlet.addons.functions.queue import Waiting
from swarmlet.addons.functions.scaling import Scaling, Used
from swarmlet.addons.functions.spec import Retrying, read_function, write_function
from swarmlet.api.convert.service import read_service_spec
from swarmlet.fields.errors import SpecError

#: As `faas-cli deploy` writes it (proxy/deploy.go).
DEPLOYMENT = {
    "service": "resize",
    "image": "me/resize:1",
    "namespace": "",
    "envProcess": 'sh -c "convert - -resize 50% -"',
    "envVars": {"write_debug": "true"},
    "constraints": ["node.labels.gpu==1"],
    "secrets": ["key"],
    "labels": {"com.openfaas.scale.min": "2"},
    "annotations": {"com.openfaas.retry.attempts": "3"},
    "limits": {"memory": "128Mi", "cpu": "500m"},
    "requests": None,
    "readOnlyRootFilesystem": True,
}


def test_a_deployment_is_a_service_and_comes_back_as_it_was() -> None:
    service = read_function(DEPLOYMENT, {"key": "secret-id"}, {})
    spec = read_service_spec(service)
    container = spec.task.container
    assert 'fprocess=sh -c "convert - -resize 50% -"' in container.env
    assert container.secrets[0].target == "/var/openfaas/secrets/key"
    assert (spec.task.limits.memory_bytes, spec.task.limits.nano_cpus) == (128 << 20, 500_000_000)
    shown = write_function({"Spec": service, "CreatedAt": "now"}, 7)
    assert shown["replicas"] == 2
    assert shown["invocationCount"] == 7
    for key in ("image", "envProcess", "envVars", "constraints", "secrets", "annotations"):
        assert shown[key] == DEPLOYMENT[key]


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"service": "Re size"}, "service: 'Re size' is not a name"),
        ({"image": ""}, "image: is missing"),
        ({"namespace": "other"}, "namespace: 'other'"),
        ({"secrets": ["nokey"]}, "secrets: there is no secret 'nokey'"),
        ({"labels": {"com.openfaas.scale.min": "many"}}, "com.openfaas.scale.min: 'many' is not a"),
        ({"labels": {"com.openfaas.scale.zero-duration": "soon"}}, "'soon' is not a duration"),
        ({"annotations": {"com.openfaas.retry.codes": "all"}}, "com.openfaas.retry.codes"),
        ({"limits": {"cpu": "half"}}, "limits.cpu: 'half' is not a number of CPUs"),
    ],
)
def test_what_is_wrong_is_named(change: dict[str, object], said: str) -> None:
    with pytest.raises(SpecError) as refusal:
        read_function({**DEPLOYMENT, **change}, {"key": "secret-id"}, {})
    assert said in str(refusal.value)


def test_as_many_tasks_as_calls_need() -> None:
    scaling = Scaling(least=1, most=4, target=10)
    now = 1_000_000.0
    used = scaling.used_by(1, now - 1000, Used())
    assert scaling.wanted(now, 1, 10, used) == 1
    assert scaling.wanted(now, 1, 11, used) == 2
    assert scaling.wanted(now, 1, 1000, used) == 4
    used = scaling.used_by(1000, now, used)
    assert scaling.wanted(now, 0, 0, used) == 0, "scaled to zero by hand"
    assert Scaling(least=3).wanted(now, 1, 0, Used()) == 3, "the label was raised"


def test_tasks_beyond_the_need_are_kept_for_a_while() -> None:
    scaling = Scaling(least=1, most=4, target=10)
    now = 1_000_000.0
    used = scaling.used_by(31, now, Used())
    for seconds, tasks in ((1, 4), (299, 4), (301, 1)):
        used = scaling.used_by(1, now + seconds, used)  # calls go on, one by one
        assert scaling.wanted(now + seconds, 4, 0, used) == tasks
    used = scaling.used_by(31, now, Used())
    assert scaling.wanted(now + 299, 4, 0, used) == 4, "nobody calls"
    assert scaling.wanted(now + 301, 4, 0, used) == 1
    used = used.and_told(Used(2, now + 10, now + 10))
    assert scaling.wanted(now + 11, 4, 0, used) == 2, "scaled by hand at another gateway"


def test_to_zero_after_idle_time_also_if_another_gateway_was_called() -> None:
    scaling = Scaling.read(
        {"com.openfaas.scale.zero": "true", "com.openfaas.scale.zero-duration": "1m30s"}
    )
    now = 1_000_000.0
    ours = scaling.used_by(1, now, Used())
    assert scaling.wanted(now + 89, 2, 0, ours) == 1
    assert scaling.wanted(now + 90, 2, 0, ours) == 0
    theirs = scaling.used_by(1, now + 20, ours)
    told = Used.read({"com.openfaas.scale.used": theirs.write()})
    assert scaling.wanted(now + 90, 1, 0, ours.and_told(told)) == 1
    assert not scaling.is_news(theirs, ours)
    later = scaling.used_by(1, now + 50, theirs)
    assert scaling.is_news(later, ours), "the others must hear that it is still called"
    for odd in ("", "1 2", "1 2 x", f"1 2 {'9' * 99}"):
        assert Used.read({"com.openfaas.scale.used": odd}) == Used()


def test_pauses_between_tries_double_up_to_a_bound() -> None:
    retrying = Retrying.read(
        {"com.openfaas.retry.min_wait": "500ms", "com.openfaas.retry.max_wait": "3s"}
    )
    assert [retrying.pause_after(503, tries) for tries in (1, 2, 3, 4, 9)] == [0.5, 1, 2, 3, 3]
    assert retrying.pause_after(503, 10) is None
    assert retrying.pause_after(200, 1) is None
    assert retrying.pause_after(404, 1) is None


def test_a_call_that_waits_comes_back_and_nothing_else_passes_for_one() -> None:
    headers = (("Content-Type", "text/plain"),)
    call = Waiting("resize", "POST", "/a?b=c", headers, b"\0\xff", "http://127.0.0.1/")
    assert Waiting.unpack(base64.b64encode(call.pack()).decode()) == call
    for odd in ("", "aGVsbG8=", "kA==", "!"):
        assert Waiting.unpack(odd) is None
