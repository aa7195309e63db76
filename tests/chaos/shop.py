"""The stack `shop`: PostgreSQL, an application in front of it, a migration and a scheduled job.

The image is busybox, with the machine's PostgreSQL mounted into it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.e2e.replicated import POSTGRES

STACK, HOST_NAME, IMAGE = "shop", "shop.test", "localhost/shop:1"
VOLUME = f"{STACK}_data"
PSQL = f"{POSTGRES}/psql -qAtX -U postgres -v ON_ERROR_STOP=1"
ROWS = "select n from sales"
#: What can be wrong with a version. One that "answers 500" starts and stays up.
DEFECTS = ("crashes", "migration fails", "answers 500")

DATABASE = f"""
chown nobody /data
as="/usr/bin/setpriv --reuid nobody"
if [ ! -d /data/pg ]; then
    rm -rf /data/new
    $as {POSTGRES}/initdb -NU postgres /data/new
    echo 'host all all all trust' >> /data/new/pg_hba.conf
    sync -f /data; mv /data/new /data/pg; sync -f /data
fi
rm -f /data/pg/postmaster.pid
exec $as {POSTGRES}/postgres -D /data/pg -k /tmp -c 'listen_addresses=*' -c shared_buffers=16MB \\
    -c max_wal_size=48MB -c min_wal_size=32MB
"""
MIGRATION = f"""
[ "$DEFECT" != "migration fails" ]
until {POSTGRES}/pg_isready -q -h database; do sleep 1; done
{PSQL} -h database -c "create table if not exists sales (n int primary key);
    create table if not exists migrations (version int); insert into migrations values ($VERSION)"
"""
REPORT = f"{PSQL} -h database -c 'select count(*) from sales'"
APPLICATION = """
[ "$DEFECT" != crashes ]
trap exit TERM
httpd -f -p 8080 -h /www & wait
"""
#: `?N` writes a row, `?rows` lists them, and `?release` says what runs.
HANDLER = f"""#!/bin/sh
case $QUERY_STRING in
    rows) query="{ROWS}" ;;
    release) query="select '$VERSION $(cat /run/secrets/key)', count(*) > 0
        from migrations where version = $VERSION" ;;
    *) query="insert into sales values ($QUERY_STRING) on conflict do nothing" ;;
esac
if [ -z "$DEFECT" ] && found=$(/usr/bin/timeout 5 {PSQL} -h database -c "$query" 2>&1); then
    status="200 OK"
else
    status="500 Internal Server Error"
fi
printf 'HTTP/1.0 %s\\r\\nContent-Length: %s\\r\\n\\r\\n%s' "$status" "${{#found}}" "$found"
"""


@dataclass(frozen=True, slots=True)
class Release:
    """What one deployment has."""

    version: int = 1
    key: str = "key0"
    application: str = "app"
    database: str = "db"
    volume: str = "data"
    defect: str = ""

    @property
    def answer(self) -> str:
        """That of `?release`, once the migration has run."""
        return f"{self.version} {self.key}|t"

    @property
    def services(self) -> list[str]:
        names = self.application, self.database, "migrate", "report"
        return sorted(f"{STACK}_{name}" for name in names)

    def write(self, folder: Path) -> Path:
        """Write the project into *folder*, and return its Compose file."""
        folder.mkdir(exist_ok=True)
        (folder / "key").write_text(self.key)
        (folder / "handler").write_text(HANDLER)
        (file := folder / "compose.yaml").write_text(json.dumps(self._compose()))
        return file

    def _compose(self) -> dict[str, Any]:
        programs = [
            f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if Path(path).exists()
        ]
        environment = {"VERSION": str(self.version), "DEFECT": self.defect}

        def service(script: str, **more: Any) -> dict[str, Any]:
            command = ["sh", "-ec", script.replace("$", "$$")]
            return {"image": IMAGE, "command": command, "volumes": programs, **more}

        is_ready = ["CMD", f"{POSTGRES}/pg_isready", "-q", "-h", "127.0.0.1"]
        services = {
            self.database: service(
                DATABASE,
                volumes=[f"{self.volume}:/data", *programs],
                networks={"default": {"aliases": ["database"]}},
                healthcheck={"test": is_ready, "interval": "5s", "start_period": "2m"},
                stop_signal="SIGINT",
            ),
            "migrate": service(
                MIGRATION,
                environment=environment,
                depends_on={self.database: {"condition": "service_healthy"}},
            ),
            self.application: service(
                APPLICATION,
                environment=environment,
                secrets=["key"],
                configs=[{"source": "handler", "target": "/www/cgi-bin/shop", "mode": 0o555}],
                depends_on={"migrate": {"condition": "service_completed_successfully"}},
                deploy={"replicas": 2},
                **{"x-swarmlet": {"routes": [f"{HOST_NAME} 8080"]}},
            ),
            "report": service(
                REPORT,
                depends_on={"migrate": {"condition": "service_completed_successfully"}},
                deploy={"mode": "replicated-job"},
                **{"x-swarmlet": {"schedule": "* * * * *"}},
            ),
        }
        return {
            "services": services,
            "volumes": {self.volume: {"driver_opts": {"copies": 2, "size": "256m"}}},
            "secrets": {"key": {"file": "key"}},
            "configs": {"handler": {"file": "handler"}},
        }
