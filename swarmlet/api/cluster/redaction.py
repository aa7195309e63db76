"""Redacts from a spec the values that a worker may not see, because they tend to be secrets.

Pure.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from swarmlet.model import (
    Cluster,
    ContainerTemplate,
    Hook,
    LogDriver,
    Service,
    ServiceSpec,
    TaskTemplate,
)

MASK = "********"


def mask_service(service: Service) -> Service:
    previous = service.previous_spec
    return dataclasses.replace(
        service,
        spec=mask_spec(service.spec),
        previous_spec=mask_spec(previous) if previous is not None else None,
    )


def mask_spec(spec: ServiceSpec) -> ServiceSpec:
    return dataclasses.replace(spec, task=mask_template(spec.task))


def mask_template(task: TaskTemplate) -> TaskTemplate:
    driver = _mask_driver(task.log_driver)
    return dataclasses.replace(task.changed_containers(_mask_container), log_driver=driver)


def mask_cluster(cluster: Cluster) -> Cluster:
    spec = dataclasses.replace(cluster.spec, log_driver=_mask_driver(cluster.spec.log_driver))
    return dataclasses.replace(cluster, spec=spec)


def _mask_driver(driver: LogDriver | None) -> LogDriver | None:
    # splunk-token, awslogs-credentials: options of log drivers hold keys.
    return driver and dataclasses.replace(driver, options=_mask_values(driver.options))


def _mask_container(container: ContainerTemplate) -> ContainerTemplate:
    mounts = tuple(
        # o=username=…,password=… of a CIFS volume.
        dataclasses.replace(mount, driver_options=_mask_values(mount.driver_options))
        for mount in container.mounts
    )
    env = tuple(_mask_variable(entry) for entry in container.env)
    return dataclasses.replace(
        container,
        env=env,
        mounts=mounts,
        post_start=tuple(map(_mask_hook, container.post_start)),
        pre_stop=tuple(map(_mask_hook, container.pre_stop)),
    )


def _mask_hook(hook: Hook) -> Hook:
    return dataclasses.replace(hook, env=tuple(map(_mask_variable, hook.env)))


def _mask_variable(entry: str) -> str:
    name, separator, _ = entry.partition("=")
    return f"{name}={MASK}" if separator else entry


def _mask_values(values: Mapping[str, str]) -> dict[str, str]:
    return dict.fromkeys(values, MASK)
