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
        ("healthcheck: {test: 'redis-cli -u redis://db ping'}", "asks db,"),
        ("command: 'puma --bind unix:///db/puma.sock'", ""),
        ("healthcheck: {test: 'curl -u db:123456 localhost'}", ""),
        ("healthcheck: {test: [CMD, curl, -H, 'Host: db:80', localhost]}", ""),
        ("healthcheck: {test: 'curl --unix-socket /run/a http://db/up'}", ""),
        ("healthcheck: {test: 'curl https://db --resolve db:443:127.0.0.1'}", ""),
        ("hostname: db, healthcheck: {test: pg_isready -h db}", ""),
        ("extra_hosts: ['db:127.0.0.1'], healthcheck: {test: pg_isready -h db}", ""),
        ("healthcheck: {test: pg_isready -U db -h db-2}", ""),
        ("healthcheck: {test: 'psql db://db:123@localhost/db'}", ""),
        ("environment: ['KAFKA_ADVERTISED_LISTENERS=B://db:9092']", ""),
        ("command: redis-server --bind db, deploy: {endpoint_mode: dnsrr}", ""),
        ("environment: ['LDAP_BIND_URL=ldap://db:389']", ""),
        ("environment: ['LDAP_LISTEN=ldap://db:389']", "listens at db,"),
        ("environment: ['LISTEN=http://db{{.Task.Slot}}:80,{{.Node.ID}}db:81']", ""),
        ("healthcheck: {test: 'pg_isready -h db$$SLOT'}", ""),
        ("container_name: db1, hostname: 'db{{.Task.Slot}}.lan', command: a --bind db1", ""),
        ("hostname: 'db{{.Task.Slot}}', command: a --bind db", "listens at db,"),
        ("container_name: shop_db, hostname: '{{.Service.Name}}', command: a --bind shop_db", ""),
        ("hostname: '{{ .Service.Name }}', command: a --bind db", "listens at db,"),
        ("hostname: '{{.Node.Hostname}}', command: a --bind db", "listens at db,"),
        ("hostname: '{{.Task.ID}}.lan', command: a --bind db", "listens at db,"),
    ],
)
def test_own_name(settings: str, warning: str) -> None:
    stack, said = read(f"services: {{db: {{image: a, {settings}}}}}")
    assert "shop_db" in stack.services
    assert [warning in one for one in said] == ([True] if warning else [])
