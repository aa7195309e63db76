"""A service that means its own container by its name is warned."""

from __future__ import annotations

import pytest

from tests.stack.reading import read


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ("healthcheck: {test: pg_isready -h db}", "asks db,"),
        ("healthcheck: {test: [CMD, curl, 'http://me:pw@db/up']}", "asks db,"),
        ("container_name: one, healthcheck: {test: 'mongosh one:27017/test'}", "asks one,"),
        ("environment: ['KAFKA_LISTENERS=A://:1,B://db:9092']", "listens at db,"),
        ("command: redis-server --bind db", "listens at db,"),
        ("hostname: db, healthcheck: {test: pg_isready -h db}", ""),
        ("extra_hosts: ['db:127.0.0.1'], healthcheck: {test: pg_isready -h db}", ""),
        ("healthcheck: {test: pg_isready -U db -h db-2}", ""),
        ("healthcheck: {test: 'psql db://db:123@localhost/db'}", ""),
        ("environment: ['KAFKA_ADVERTISED_LISTENERS=B://db:9092']", ""),
        ("command: redis-server --bind db, deploy: {endpoint_mode: dnsrr}", ""),
    ],
)
def test_own_name(settings: str, warning: str) -> None:
    stack, said = read(f"services: {{db: {{image: a, {settings}}}}}")
    assert "shop_db" in stack.services
    assert [warning in one for one in said] == ([True] if warning else [])
