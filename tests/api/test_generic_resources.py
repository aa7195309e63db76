"""Docker's clients see and change the devices that a service has for itself."""

from __future__ import annotations

from typing import Any

import pytest

from swarmlet.api.convert.service import read_service_spec, write_service_spec

ONE, TWO = ({"DiscreteResourceSpec": {"Kind": "gpu", "Value": n}} for n in (1, 2))
OTHERS = "/dev/ttyS0", "nvidia.com/gpu=0"
CURRENT = read_service_spec(
    {
        "Name": "train",
        "TaskTemplate": {"ContainerSpec": {"Image": "train"}},
        "Swarmlet": {"Devices": ["gpu:1", *OTHERS]},
    }
)


def test_they_are_shown_and_read_back() -> None:
    document = write_service_spec(CURRENT)
    assert document["TaskTemplate"]["Resources"]["Reservations"]["GenericResources"] == [ONE]
    assert read_service_spec(document) == CURRENT


@pytest.mark.parametrize(
    ("generic", "own", "devices"),
    [
        ([ONE], None, ("gpu:1", *OTHERS)),
        ([TWO], None, (*OTHERS, "gpu:2")),
        ([], None, OTHERS),
        ([ONE], [], ()),  # swarmlet service update --device-rm
        ([], ["gpu:3"], ("gpu:3",)),  # swarmlet stack deploy
        ([TWO], ["gpu:1"], ("gpu:2",)),  # a program that sends back all that it has read
    ],
)
def test_what_a_client_has_changed_counts(
    generic: list[Any], own: list[str] | None, devices: tuple[str, ...]
) -> None:
    document = write_service_spec(CURRENT)
    document["TaskTemplate"]["Resources"]["Reservations"]["GenericResources"] = generic
    document["Swarmlet"] = None if own is None else {"Devices": own}
    assert read_service_spec(document, CURRENT).task.container.devices == devices
