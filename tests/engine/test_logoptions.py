"""What `--log-opt` means. Level 1."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from swarmlet.engine.logoptions import CACHE, log_config, tag_words
from swarmlet.runtime.spec import LogConfig
from swarmlet.util.unusable import UnusableTemplate

WORDS = tag_words(
    id_="1" * 64, name="web", image="box", image_id="sha256:2", host="h1", argv=("httpd", "-f")
)


def made(driver: str, options: Mapping[str, str]) -> LogConfig:
    return log_config(driver, options, WORDS, labels={}, env=())


def test_a_server_and_the_copy_here_have_sizes_of_their_own() -> None:
    server = {"gelf-address": "udp://10.0.0.9:12201"}
    cache = {"cache-max-size": "1m", "cache-max-file": "2", "cache-compress": "false"}
    log = made("gelf", server | cache)
    assert (log.file_bytes_max, log.files_max, log.compress) == (1 << 20, 2, False)
    log = made("gelf", server | {"cache-disabled": "true"})
    assert (log.has_file, log.server) == (False, made("gelf", server).server)
    assert made("gelf", server | dict.fromkeys(CACHE, "")) == made("gelf", server)
    for option in CACHE:
        with pytest.raises(UnusableTemplate, match=f"log option {option}: "):
            made("gelf", server | {option: "x"})
    # There is no copy of what is here anyway.
    assert made("json-file", cache | {"cache-disabled": "true"}) == LogConfig()


def test_options_of_syslog_and_fluentd_reach_the_server() -> None:
    options = {"syslog-address": "tcp+tls://logs", "syslog-facility": "local3", "tag": "{{.Name}}"}
    server = made("syslog", options | {"syslog-tls-skip-verify": "false"}).server
    assert server is not None
    assert (server.address, server.facility, server.tag) == ("tcp://logs:514", 19, "web")
    assert server.tls == {"name": "logs"}
    server = made("fluentd", {"fluentd-sub-second-precision": "true"}).server
    assert server is not None
    assert (server.address, server.form) == ("tcp://localhost:24224", "fluentd-nanoseconds")
    assert server.fields == {"container_id": "1" * 64, "container_name": "/web"}
    assert not server.tls
    server = made("fluentd", {"fluentd-address": "tls://logs"}).server
    assert server is not None
    assert (server.address, server.tls) == ("tcp://logs:24224", {"name": "logs"})


@pytest.mark.parametrize(
    ("driver", "address"), [("syslog", "udp://"), ("gelf", "udp://"), ("fluentd", "")]
)
def test_a_port_alone_is_of_this_host(driver: str, address: str) -> None:
    option = f"{driver}-address"
    whole = made(driver, {option: f"{address}localhost:99"})
    assert made(driver, {option: f"{address}:99"}) == whole


@pytest.mark.parametrize("option", ["syslog-address", "syslog-facility", "fluentd-address"])
def test_an_empty_option_of_a_server_says_nothing(option: str) -> None:
    """Compose sends "" for a variable that is not set."""
    driver = option.partition("-")[0]
    assert made(driver, {option: ""}) == made(driver, {})


@pytest.mark.parametrize(
    ("option", "text"),
    [
        ("syslog-facility", "local8"),
        ("syslog-format", "json"),
        ("syslog-address", "logs:514"),
        ("fluentd-address", "udp://logs"),
        ("fluentd-address", "tls://logs:0"),
        ("syslog-address", "tls://logs"),
    ],
)
def test_an_option_of_a_server_that_is_wrong_is_named(option: str, text: str) -> None:
    with pytest.raises(UnusableTemplate, match=f"log option {option}: .*is not"):
        made(option.partition("-")[0], {option: text})


def test_labels_and_variables_are_chosen_by_name_or_by_pattern() -> None:
    options = {"labels": "zone", "labels-regex": r"^shop\.", "env-regex": "_ID$"}
    labels = {"zone": "a", "shop.tier": "b", "my.shop.tier": "c", "LINE_ID": "d"}
    log = log_config("json-file", options, WORDS, labels=labels, env=("SITE_ID=7=8", "A=B_ID"))
    assert log.attributes == {"zone": "a", "shop.tier": "b", "SITE_ID": "7=8"}
    with pytest.raises(UnusableTemplate, match=r"env-regex: .* is not a regular expression"):
        made("json-file", {"env-regex": "("})


def test_a_pattern_that_python_would_try_for_years_is_refused() -> None:
    env = ("POSTGRES_INITDB_WALDIR_OF_THE_SECOND_SERVER_IN_THE_HALL=/wal",)
    with pytest.raises(UnusableTemplate, match=r"env-regex: .* takes too long"):
        log_config("json-file", {"env-regex": "^([A-Z_]+)*_ID$"}, WORDS, labels={}, env=env)
    log = log_config("json-file", {"env-regex": "^[[:upper:]_]+$"}, WORDS, labels={}, env=env)
    assert list(log.attributes.values()) == ["/wal"]


def test_the_driver_local_keeps_five_packed_files_of_twenty_megabytes() -> None:
    log = made("local", {})
    assert (log.file_bytes_max, log.files_max, log.compress) == (20 << 20, 5, True)


@pytest.mark.parametrize("driver", ["json-file", "local"])
def test_rotated_files_need_not_be_packed(driver: str) -> None:
    for text, packed in (("false", False), ("true", True)):
        assert (
            made(driver, {"max-size": "1m", "max-file": "2", "compress": text}).compress is packed
        )


def test_a_buffer_goes_with_the_mode_that_does_not_block() -> None:
    assert made("json-file", {"mode": "non-blocking", "max-buffer-size": "4m"}) == LogConfig()
    for options, words in (
        ({"max-buffer-size": "4m"}, "goes with mode=non-blocking only"),
        ({"mode": "non-blocking", "max-buffer-size": "much"}, "log option max-buffer-size"),
        ({"mode": "quick"}, "is not blocking or non-blocking"),
    ):
        with pytest.raises(UnusableTemplate, match=words):
            made("json-file", options)


def test_no_log_takes_the_options_of_any_other() -> None:
    assert made("none", {"max-size": "1m", "tag": "{{.Nope}}"}) == made("none", {})


@pytest.mark.parametrize(
    ("tag", "meant"),
    [
        ("{{.Hostname}} {{.ContainerName}} {{.ContainerImageName}}", "h1 /web box"),
        ("{{.DaemonName}}/{{.Name}}", "docker/web"),
        ('{{index .ContainerLabels "shop.tier"}}', "front"),
        ('{{index .ContainerLabels "absent"}}{{.Command}}', "httpd -f"),
        ("{{(.ExtraAttributes nil).SITE}}", "7"),
        ("{{with .ExtraAttributes nil}}{{.SITE}}{{end}} {{index .ContainerEnv 0}}", "7 SITE=7"),
    ],
)
def test_a_tag_knows_what_dockers_does(tag: str, meant: str) -> None:
    options, labels = {"tag": tag, "env": "SITE"}, {"shop.tier": "front"}
    assert log_config("journald", options, WORDS, labels=labels, env=["SITE=7"]).tag == meant


def test_gelf_gets_the_beginning_of_a_long_command_and_no_time_that_is_not_known() -> None:
    words, options = WORDS | {"Command": "x" * 100_000}, {"gelf-address": "udp://logs:1"}
    server = log_config("gelf", options, words, labels={}, env=()).server
    assert server is not None
    assert (len(server.fields["command"]), "created" in server.fields) == (1024, False)
