"""What `--log-opt` means. Level 1."""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.agent.logoptions import log_config, tag_words
from swarmlet.runtime.spec import LogConfig
from swarmlet.runtime.validation import LOG_BYTES_MIN

WORDS = tag_words(id_="1" * 64, name="web", image="box", image_id="sha256:2", host="h1")


def made(driver: str, options: Mapping[str, str]) -> LogConfig:
    return log_config(driver, options, WORDS, labels={}, env=())


def test_a_server_and_the_copy_here_have_sizes_of_their_own() -> None:
    server = {"gelf-address": "udp://10.0.0.9:12201"}
    cache = {"cache-max-size": "1m", "cache-max-file": "2", "cache-compress": "false"}
    log = made("gelf", server | cache)
    assert (log.file_bytes_max, log.files_max, log.compress) == (1 << 20, 2, False)
    log = made("gelf", server | {"cache-disabled": "true"})
    assert (log.file_bytes_max, log.files_max) == (LOG_BYTES_MIN, 1)
    # There is no copy of what is here anyway.
    assert made("json-file", cache | {"cache-disabled": "true"}) == LogConfig()
