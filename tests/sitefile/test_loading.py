"""The site file: its mistakes, its schema, and its export."""

import json
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
import yaml
from jsonschema import Draft202012Validator

from swarmlet.cli import alert, backup_schedule, dashboard, ingress, swarm
from swarmlet.model.stacks import next_opening
from swarmlet.sitefile.changes import find_changes
from swarmlet.sitefile.loading import Mistakes, export_file, load_for_site, load_settings
from swarmlet.sitefile.schema import write_schema
from swarmlet.sitefile.settings import with_secrets, write_settings
from swarmlet.sitefile.table import SECTIONS

FILE = """\
floating_ips: ["${SITE_IP}"]
ingress: {swarm_ca: true}
dashboard: {}
backups:
  to: "s3:s3.example.com/shops/${SWARMLET_SITE}"
  every: 90m
  keep: {daily: 7}
  password: "${BACKUP_PASSWORD}"
  env: {AWS_SECRET_ACCESS_KEY: "${KEY}"}
alerts: {ops: {to: "${ALERT_URL}"}}
volumes: {copies: 2, size: 10g}
maintenance: {window: "02:00-04:00", time_zone: Europe/Berlin}
"""
SECRETS = {
    "BACKUP_PASSWORD": "hunter2$",
    "ALERT_URL": "https://a.example/hunter2",
    "KEY": "hunter2",
}
VARIABLES = {"SITE_IP": "192.168.1.10", "SWARMLET_SITE": "shop07", **SECRETS}


def load(text, variables=VARIABLES, **options):
    data = text if isinstance(text, bytes) else text.encode()
    return load_settings(data, "site.yaml", variables, **options)


def test_the_values_are_read_as_their_flags_are():
    found = load(FILE)
    assert found["floating_ips"] == ["192.168.1.10"]
    assert (found["ingress"]["listen"], found["ingress"]["swarm_ca"]) == (":80", True)
    assert (found["backups"]["every"], found["backups"]["keep"]) == (5400e9, {"daily": 7})
    assert found["backups"]["password"] == "hunter2$"
    assert found["volumes"] == {"copies": 2, "size": 10 << 30}
    assert found["alerts"]["ops"]["after"] == 60e9
    assert "swarm" not in found


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: text.replace("\n", "\r\n").encode(),
        lambda text: text.encode("utf-8-sig"),
        lambda text: text.encode("utf-16"),
        lambda text: f"---\n# Läden\nx-own: 1\n{text}".rstrip().encode(),
    ],
)
def test_a_file_as_editors_save_it_is_the_same(saved):
    assert load(saved(FILE)) == load(FILE)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("ingres: {}", "site.yaml:1: ingres: is not known; do you mean ingress?"),
        ("ingress:\n  swarmca: true", "site.yaml:2: ingress.swarmca: is not known; do you mean"),
        ("ingress:\n  listen: x", "site.yaml:2: ingress.listen: x is not ADDRESS:PORT"),
        ("ingress:\n  domains: [a.example]", "site.yaml:2: ingress.domains: needs swarm_ca"),
        ("ingress: [a]", "ingress: must be a map"),
        ("alerts:", "alerts: is empty; leave it out, or write {}"),
        ("alerts: {ops: {}}", "alerts.ops: needs to"),
        ("alerts: {ops: {to: hunter2}}", "alerts.ops: must be one URL"),
        ("alerts: {'https://hunter2': {to: 'a://b'}}", "alerts: "),
        ("volumes: {copies: 7}", "volumes.copies: '7' is not a whole number from 0 to 3"),
        ("swarm: {autolock: true}", "swarm.autolock: is not known"),
        ("swarm: {daemon_grace: 30}", "is not a duration"),
        ("floating_ips: [nowhere]", "site.yaml:1: floating_ips: "),
        ("floating_ips: ['${NONE}']", "the variable NONE is not set; if it may be empty, write"),
        ("backups: {to: /a}", "backups: needs password"),
        ("backups: {to: /a, password: }", "backups.password: is empty"),
        ("backups: {to: a, password: hunter2}", "give an absolute path"),
        ("backups: {to: /a, password: [hunter2]}", "must be a single value"),
        ("maintenance: {window: 2-4}", "maintenance.window: '2-4' is not two times of day"),
        ("maintenance: {window: 2:00-4:00, time_zone: Mars}", "is not a zone"),
        ("- a", "must be one map"),
        ("a: " + "x" * 300_000, "has more than 256 KB"),
    ],
    ids=lambda text: text[:30],
)
def test_a_mistake_is_named_with_its_line(text, said):
    with pytest.raises(Mistakes) as caught:
        load(text)
    assert said in str(caught.value)
    assert "hunter2" not in str(caught.value)


def test_the_mistakes_for_a_site_have_none_of_its_variables():
    with pytest.raises(Mistakes, match=r"\*\*\*"):
        load_for_site(b"floating_ips: ['${A}']", "site.yaml", {}, {"A": "hunter2"})


def test_an_export_has_variables_for_secrets_and_is_read_as_it_was():
    settings = load(FILE + "swarm: {gossip_set: {probe_period: 2s}}")
    settings["ingress"]["node_label"] = "costs=$5"
    shown = json.loads(json.dumps(write_settings(with_secrets(settings, lambda *_: None))))
    text = export_file(shown)
    assert "hunter2" not in text
    names = "BACKUP_PASSWORD", "ALERT_OPS_URL", "AWS_SECRET_ACCESS_KEY"
    assert load(text, dict(zip(names, SECRETS.values(), strict=True))) == settings
    assert write_settings(load(text, {}, keeps_secrets=True)) == shown
    Draft202012Validator(write_schema()).validate(yaml.safe_load(text))


def test_the_schema_takes_the_file_and_refuses_a_misspelt_key():
    validator = Draft202012Validator(write_schema())
    validator.check_schema(write_schema())
    validator.validate(yaml.safe_load(FILE))
    assert not validator.is_valid({"ingress": {"swarmca": True}})


def test_a_plan_shows_no_secret():
    other = {name: f"{value}x" for name, value in SECRETS.items()}
    new = load(FILE.replace("90m", "2h"), VARIABLES | other | {"SITE_IP": "192.168.1.11"})
    assert find_changes(load(FILE), new) == {
        "floating_ips": ["- floating_ips: 192.168.1.10", "+ floating_ips: 192.168.1.11"],
        "alerts": ["~ alerts.ops.to: changed"],
        "backups": [
            "~ backups.password: changed",
            "~ backups.env: changed",
            "~ backups.every: 1h30m → 2h",
        ],
    }
    assert "hunter2" not in str(find_changes({}, new))


@pytest.mark.parametrize(
    ("command", "sections", "others"),
    [
        (
            swarm.update,
            "swarm volumes",
            "autolock node-shell rotate-gossip-key rotate-log-key external-ca",
        ),
        (ingress.enable, "ingress", ""),
        (dashboard.enable, "dashboard", ""),
        (alert.add, "alerts", "to-file"),
        (backup_schedule.schedule, "backups", "dry-run"),
    ],
)
def test_the_file_can_say_all_that_the_commands_set(command, sections, others):
    flags = {one.flag for name in sections.split() for one in SECTIONS[name]}
    assert {one.flags[0] for one in command.options} == flags | {
        f"--{one}" for one in others.split()
    }


@pytest.mark.parametrize(
    ("now", "opens"),
    [
        ("2027-01-10 01:59", "2027-01-10 02:00"),
        ("2027-01-10 03:00", None),
        ("2027-01-10 04:00", "2027-01-11 02:00"),
        ("2027-03-27 12:00", "2027-03-28 03:00"),  # that night has no two o'clock
    ],
)
def test_a_window_opens_by_the_clocks_of_its_zone(now, opens):
    def at(text):
        return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo("Europe/Berlin")).timestamp()

    assert next_opening("02:00-04:00", "Europe/Berlin", at(now)) == (at(opens) if opens else 0)
