"""What any flags of `service create` have made comes back from an export."""

from __future__ import annotations

import random
import shlex
from unittest.mock import Mock, patch

import pytest

from swarmlet.api.convert.service import read_service_spec
from swarmlet.cli import service
from swarmlet.cli.app import App
from swarmlet.cli.stack_export import FORMS
from swarmlet.fields.errors import SpecError
from swarmlet.model.validation import check_service
from swarmlet.stack.compose.translate import Stack
from tests.cli.test_flags import find
from tests.seeds import IS_LONG, fresh
from tests.stack.test_exports import comes_back

#: The choices of one line exclude each other.
TABLE = """
--replicas 0 | --mode global | --mode global-job | --replicas 2 --replicas-max-per-node 1 \
| --mode replicated-job --replicas 3 --max-concurrent 2 | --mode replicated-job --max-concurrent 0 \
| --mode global-job --schedule @daily | --mode replicated-job --schedule '0 3 * * *' \
  --schedule-time-zone Europe/Berlin --schedule-overlap replace --schedule-suspended \
| --replicas 2 --autoscale-min 2 --autoscale-max 4 --autoscale-cpu 0.5 --autoscale-memory 100m
--label 'a=$b c' --container-label x=
--env 'D=${x} {{.Task.Slot}}' | --env A=1 --env A=2 | --env EMPTY= --env yes=no
--log-opt max-size=1m | --log-driver local --log-opt max-file=2 | --log-driver none
--device /dev/zero:/dev/a/b:r | --device gpu:2 | --device a.test/b=all | --generic-resource gpu=2
--tty --init --read-only --workdir /w --isolation default
--stop-signal SIGINT --stop-grace-period 1500ms | --stop-signal 9 --stop-grace-period 0s
--runtime crun | --runtime vm | --runtime /opt/youki
--drain-connections 1s
--pull never | --pull always
--entrypoint '' | --entrypoint 'a "$b c"'
--dns 10.1.1.1 --dns-search a.test --dns-option ndots:2
--host db:10.0.0.9 --host db:fd00::9 | --host up:host-gateway
--network lan | --network host | --network name=lan,alias=a --network two
--publish 80 -p 90 | --publish 53-54:53-54/udp | --publish 9:9/sctp | --endpoint-mode dnsrr
--publish published=81,target=80,mode=host,ip=127.0.0.1 | --publish target=82,mode=host
--route 'a.test 80' | --route host=a.test,path=/x,exact,http --route '/ 81' \
| --route 'b.test/x/* 81 strip sticky h2c allow=10.0.0.0/8 auth=s' --route a.test
--hostname odd | --hostname '{{.Node.Hostname}}.a.test'
--limit-network-in 1500kbit --limit-network-out 1gbit
--mount dst=/v | --mount src=v,dst=/v,volume-nocopy,volume-subpath=a,volume-label=a=b \
| --mount src=n,dst=/v,volume-opt=type=tmpfs,volume-opt=device=tmpfs \
| --mount src=v-{{.Task.Slot}},dst=/v | --mount dst=/v,volume-opt=type=nfs,volume-opt=device=:/a
--mount type=tmpfs,dst=/t | --mount type=tmpfs,dst=/t,tmpfs-size=1m,tmpfs-mode=1770
--mount type=bind,src=/,dst=/b,ro,bind-propagation=rslave \
| --mount type=bind,src=/a,dst=/b,bind-recursive=disabled --movable-mounts /b --share-volumes
--secret s | --secret source=s,target=/v/s,uid=1234,mode=0400 --secret source=s,target=again
--config c | --config source=c,target=/etc/c,gid=7,mode=0
--shm-size 3m --oom-score-adj -300
--ulimit nofile=50:60 | --ulimit memlock=-1 --ulimit core=0
--limit-cpu 0.333 --limit-pids 40 --reserve-cpu 0.001 --reserve-memory 12345678
--limit-memory 64m --memory-swap -1 | --limit-memory 64m --memory-swappiness 0
--sysctl kernel.msgmax=7777 | --sysctl 'net.ipv4.ip_local_port_range=2000 3000'
--user 1234:77 --group 55 | --user nobody --group audio | --user 0 | --user :7
--userns private | --userns host | --privileged
--cap-drop ALL --cap-add net_admin | --cap-add ALL
--security-opt no-new-privileges=false | --security-opt seccomp=unconfined
--security-opt landlock=ro:/usr,rw:/tmp | --security-opt apparmor=unconfined \
| --security-opt apparmor=mine
--constraint node.role==manager | --constraint 'node.labels.a != b' --constraint node.ip==10.0.0.0/8
--placement-pref spread=node.labels.z | --placement-pref spread=engine.labels.z
--offline pin | --replace-after 90s
--health-cmd true | --health-cmd http://:80/ | --health-cmd tcp://:5 | --no-healthcheck \
| --health-interval 1500ms --health-timeout 2s --health-retries 4 --health-start-period 1m \
  --health-start-interval 2s
--ready-cmd true | --ready-cmd http://:80/x --ready-interval 1s --ready-retries 2 --ready-timeout 1s
--restart-condition none | --restart-delay 0s --restart-max-attempts 2 --restart-window 1h
--update-parallelism 0 --update-monitor 0s --update-order start-first \
| --update-delay 1s --update-failure-action rollback --update-max-failure-ratio 0.1
--rollback-parallelism 0 --rollback-monitor 0s --rollback-order start-first \
| --rollback-delay 1s --rollback-failure-action continue --rollback-max-failure-ratio 0.3
"""
CHOICES = [line.split("|") for line in TABLE.strip().splitlines()]
NOT_IN_A_SPEC = "--env-file --with-registry-auth --no-resolve-image --detach --quiet --start-empty"
THERE = {"network": ["lan", "two", "host"], "secret": ["s"], "config": ["c"]}


def created(flags: str) -> Stack:
    """Raises SpecError as a daemon would."""
    words = ["--detach", "--name", "web", *shlex.split(flags), "app:1"]
    app = Mock(App, client=Mock(get=lambda path, **_: {"ID": path[-1]}))
    with patch.object(service, "_create", return_value=flags) as create:  # which it prints
        find(["service", "create"]).main(words, obj=app, standalone_mode=False)
    spec = create.call_args.args[1]
    check_service(read_service_spec(spec))
    return Stack("web", {"web": spec}, external=THERE)


def test_every_flag_is_in_the_table() -> None:
    known = {"--name", *NOT_IN_A_SPEC.split(), *TABLE.split()}
    shown = (one for one in find(["service", "create"]).params if not getattr(one, "hidden", True))
    assert [one.name for one in shown if known.isdisjoint(one.opts)] == []


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("choices", CHOICES, ids=lambda choices: choices[0].split()[0])
def test_each_comes_back(form: str, choices: list[str]) -> None:
    for flags in choices:
        comes_back(created(flags), form)


@pytest.mark.parametrize("seed", fresh("exported flags", 500 if IS_LONG else 5))
def test_they_come_back_together(seed: int) -> None:
    rng = random.Random(seed)
    while True:
        try:
            stack = created(" ".join(map(rng.choice, rng.sample(CHOICES, 10))))
            break
        except SpecError:
            continue
    for form in FORMS:
        comes_back(stack, form)
