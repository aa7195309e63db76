"""Settings as people write them: what is refused, and what an old log may hold all the same."""

from __future__ import annotations

import dataclasses
import re

import pytest

from swarmlet.swim.config import LAN, PRESETS, Config, ticks
from swarmlet.swim.settings import BOUNDS, bend_settings, read_settings, write_setting


def test_knobs_as_people_write_them() -> None:
    knobs = {"probe_period": "1.5s", "ack_timeout": "700ms", "reap_after": "3d", "helpers": "5"}
    assert read_settings("lan", knobs).config == dataclasses.replace(
        LAN, probe_period=15, ack_timeout=7, reap_after=ticks(3 * 86400), helpers=5
    )
    assert read_settings("lan", {"helpers": ""}).config == LAN


def test_every_preset_is_within_the_bounds_and_reads_as_it_is_written() -> None:
    names = [field.name for field in dataclasses.fields(Config)]
    assert list(BOUNDS) == names
    for preset, config in PRESETS.items():
        written = {name: write_setting(name, getattr(config, name)) for name in names}
        assert read_settings("lan", written).config == config, preset
    for bounds in zip(*BOUNDS.values(), strict=True):
        bend_settings("lan", dict(zip(names, bounds, strict=True)))


def test_a_shorter_probe_period_takes_ack_timeout_with_it_unless_that_is_set() -> None:
    settings = read_settings("edge", {"probe_period": "2s", "helpers": "4"})
    assert (settings.config.probe_period, settings.config.ack_timeout) == (20, 8)
    origins = [settings.origin(n) for n in ("probe_period", "ack_timeout", "gossip_period")]
    assert origins == ["set", "follows probe_period", "preset edge"]
    assert read_settings("edge", {"probe_period": "10s"}).config.ack_timeout == 20
    knobs = {"probe_period": "2s", "ack_timeout": "1.5s"}
    assert read_settings("edge", knobs).config.ack_timeout == 15
    for preset in PRESETS:
        assert read_settings(preset, {"probe_period": "200ms"}).config.ack_timeout == 1


@pytest.mark.parametrize(
    ("preset", "knobs", "complaint"),
    [
        ("lann", {}, "'lann' is not one of the presets lan, fast, wan, edge"),
        ("lan", {"probe_period": "2"}, "probe_period: '2' is not a duration of 200ms to 5m, such"),
        ("lan", {"probe_period": "-2s"}, "not a duration"),
        ("lan", {"probe_period": "30d"}, "probe_period: 30d is more than 5m, the most that"),
        ("lan", {"gossip_period": "1ms"}, "gossip_period: 1ms is less than 100ms, the least"),
        ("lan", {"gossip_period": "250ms"}, "gossip_period: 250ms is not a multiple of 100ms"),
        ("lan", {"helpers": "2s"}, "helpers: '2s' is not a whole number of 0 to 20"),
        ("lan", {"helpers": "-1"}, "helpers: '-1' is not a whole number of 0 to 20"),
        ("lan", {"helpers": "²"}, "not a whole number"),
        ("lan", {"helpers": "9" * 4000}, "not a whole number"),
        ("lan", {"helpers": "1000000"}, "helpers: 1000000 is more than 20"),
        ("lan", {"speed": "2"}, "no such gossip setting: speed; there are probe_period, "),
        ("lan", {"speed": ""}, "no such gossip setting: speed"),
        (
            "lan",
            {"ack_timeout": "1s"},
            "ack_timeout: 1s, which was set, is not less than probe_period: 1s, which is that of "
            "the preset lan; `swarmlet update --gossip-set ack_timeout=` lets it follow",
        ),
        (
            "edge",
            {"ack_timeout": "3s", "probe_period": "2s"},
            "ack_timeout: 3s, which was set, is not less than probe_period: 2s, which was set, too",
        ),
    ],
)
def test_what_makes_no_sense_is_refused_with_its_value_and_the_bound(
    preset: str, knobs: dict[str, str], complaint: str
) -> None:
    with pytest.raises(ValueError, match=re.escape(complaint)):
        read_settings(preset, knobs)


def test_a_log_may_hold_what_is_refused_now() -> None:
    knobs = {"helpers": "1000000", "probe_period": "30d", "gossip_period": "1ms"}
    bent = bend_settings("lan", knobs).config
    assert (bent.helpers, bent.probe_period, bent.gossip_period) == (20, 3000, 1)
    knobs = {"ack_timeout": "2s", "probe_period": "1.25s"}
    assert bend_settings("edge", knobs).config.ack_timeout == 11
    with pytest.raises(ValueError, match="no such gossip setting: speed"):
        bend_settings("lan", {"speed": "2"})
