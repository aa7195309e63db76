"""The settings of gossip as users write them: a preset, and values such as probe_period=2s.

Pure. The leader refuses what makes no sense, before it is written (read_settings). What is in the
log already, each node bends until it can go on with it (bend_settings): all of them alike.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarmlet.swim.config import AUTO, LAN, PRESETS, TICK, Config, configure
from swarmlet.util.records import dataclass

#: The least and the most that each setting takes: times with their unit, the others are counts.
BOUNDS: Mapping[str, tuple[str, str]] = {
    "probe_period": ("200ms", "5m"),
    "ack_timeout": ("100ms", "1m"),
    "helpers": ("0", "20"),
    "suspicion_mult": ("1", "20"),
    "suspicion_max_factor": ("1", "60"),
    "confirmations": ("0", "20"),
    "confirmers": ("0", "50"),
    "stall_factor": ("1", "60"),
    "refused_timeout": ("100ms", "5m"),
    "gossip_period": ("100ms", "1m"),
    "gossip_fanout": ("1", "20"),
    "gossip_to_dead": ("1s", "1h"),
    "retransmit_mult": ("1", "20"),
    "rumours_per_packet": ("1", "50"),
    "rate_bytes": ("2000", "10000000"),
    "sync_period": ("1s", "1h"),
    "sync_extra": ("100ms", "5m"),
    "awareness_max": ("1", "20"),
    "pause_least": ("100ms", "5m"),
    "heal_period": ("1s", "1h"),
    "leave_timeout": ("100ms", "10s"),
    "reap_after": ("1m", "365d"),
}
#: Longer texts than of any number within bounds are none.
_DIGITS_MAX = 20
_DURATION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,6})?)(ms|s|m|h|d)")
_TICKS = {"ms": 0.001 / TICK, "s": 1 / TICK, "m": 60 / TICK, "h": 3600 / TICK, "d": 86400 / TICK}


@dataclass(frozen=True, slots=True)
class Settings:
    """What holds on this node, and what it comes from."""

    preset: str = "lan"
    knobs: Mapping[str, int] = frozendict()  # set over the preset's
    config: Config = LAN

    def origin(self, name: str) -> str:
        """Say where the value of setting *name* comes from."""
        if name in self.knobs:
            return "set"
        if getattr(self.config, name) != getattr(PRESETS[self.preset], name):
            return "follows probe_period"
        return f"preset {self.preset}"


def read_settings(preset: str, knobs: Mapping[str, str]) -> Settings:
    """Return what *knobs* over *preset* mean; an empty text is the preset's value.

    Raises:
        ValueError: no such preset or setting, or values that a setting does not take or that do not
        go
            together; the text names the setting, its value and the bound.
    """
    if preset == AUTO:  # either may hold, at any time
        read_settings("wan", knobs)
        return read_settings("lan", knobs)
    given = _read(preset, knobs)
    for name, ticks in given.items():
        least, most = BOUNDS[name]
        if ticks < _count(least):
            raise ValueError(f"{name}: {knobs[name]} is less than {least}, the least that it takes")
        if ticks > _count(most):
            raise ValueError(f"{name}: {knobs[name]} is more than {most}, the most that it takes")
        if abs(ticks - round(ticks)) > 1e-6:
            raise ValueError(f"{name}: {knobs[name]} is not a multiple of 100ms")
    whole = _follow(preset, {name: round(ticks) for name, ticks in given.items()})
    probe = whole.get("probe_period", PRESETS[preset].probe_period)
    if whole.get("ack_timeout", 0) >= probe:
        origin = "was set, too" if "probe_period" in whole else f"is that of the preset {preset}"
        raise ValueError(
            f"ack_timeout: {knobs['ack_timeout']}, which was set, is not less than probe_period: "
            f"{write_setting('probe_period', probe)}, which {origin}; "
            "`swarmlet update --gossip-set ack_timeout=` lets it follow probe_period"
        )
    return _settings(preset, given, whole)


def bend_settings(preset: str, knobs: Mapping[str, str]) -> Settings:
    """The same for what is in the log, where 0.1.0 and 0.2.0 let everything in: the next value
    that a setting takes stands for one that it does not.

    Raises:
        ValueError: no such preset or setting, or no number: a newer release wrote them.
    """
    given = _read(preset, knobs)
    whole = {}
    for name, ticks in given.items():
        least, most = map(_count, BOUNDS[name])
        whole[name] = round(min(max(ticks, least), most))
    whole = _follow(preset, whole)
    probe = whole.get("probe_period", PRESETS[preset].probe_period)
    if whole.get("ack_timeout", 0) >= probe:
        whole["ack_timeout"] = probe - 1
    return _settings(preset, given, whole)


def write_setting(name: str, value: int) -> str:
    """Return *value* of setting *name* as people write it: 800ms, 2s, 24h, 4."""
    if not _is_time(name):
        return str(value)
    for unit in ("h", "m", "s"):
        number, rest = divmod(value, round(_TICKS[unit]))
        if number and not rest:
            return f"{number}{unit}"
    return f"{round(value * TICK * 1000)}ms"


def _settings(preset: str, given: Mapping[str, float], whole: Mapping[str, int]) -> Settings:
    return Settings(preset, {name: whole[name] for name in given}, configure(preset, whole))


def _follow(preset: str, knobs: dict[str, int]) -> dict[str, int]:
    """A shorter probe_period shortens ack_timeout in proportion, unless that is set as well."""
    of_preset = PRESETS[preset]
    probe = knobs.get("probe_period", of_preset.probe_period)
    if "ack_timeout" in knobs or probe >= of_preset.probe_period:
        return knobs
    ack = max(1, of_preset.ack_timeout * probe // of_preset.probe_period)
    return {**knobs, "ack_timeout": ack}


def _read(preset: str, knobs: Mapping[str, str]) -> dict[str, float]:
    """Return the ticks, or the count, of each setting that is not empty, within bounds or not."""
    if preset not in PRESETS:
        raise ValueError(f"{preset!r} is not one of the presets {', '.join(PRESETS)}")
    unknown = sorted(set(knobs) - set(BOUNDS))
    if unknown:
        raise ValueError(
            f"no such gossip setting: {', '.join(unknown)}; there are {', '.join(BOUNDS)}"
        )
    return {name: _read_setting(name, text) for name, text in knobs.items() if text}


def _read_setting(name: str, text: str) -> float:
    least, most = BOUNDS[name]
    if _is_time(name):
        if _DURATION.fullmatch(text) is None:
            raise ValueError(
                f"{name}: {text[:_DIGITS_MAX]!r} is not a duration of {least} to {most}, such as 2s"
            )
    elif not text.isascii() or not text.isdigit() or len(text) > _DIGITS_MAX:
        shown = text[:_DIGITS_MAX]
        raise ValueError(f"{name}: {shown!r} is not a whole number of {least} to {most}")
    return _count(text)


def _count(text: str) -> float:
    """Return a duration's ticks, or the number that *text* is."""
    match = _DURATION.fullmatch(text)
    return int(text) if match is None else float(match[1]) * _TICKS[match[2]]


def _is_time(name: str) -> bool:
    return not BOUNDS[name][0].isdigit()
