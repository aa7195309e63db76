"""Carries out one deployment or rollback that the leader has given to this process."""

from __future__ import annotations

import base64
import time
import traceback
import zlib
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from swarmlet.client.sync import Client, ClientError
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.model.users import DEPLOYMENT_HEADER
from swarmlet.stack.checks import DeployError
from swarmlet.stack.deployer import Deployer
from swarmlet.stack.revisions import PATH
from swarmlet.stack.submission import Document, Submission, load_submission
from swarmlet.stack.waiting import is_temporary

#: Seconds before another attempt, of a deployment or of its last report.
RETRY_SECONDS = 2.0


def carry_out(host: str, given: Mapping[str, Any]) -> None:
    """*given* is what daemon/gitops.py writes."""
    name, packed = given["Stack"], base64.b64decode(given["Submission"])
    with closing(Client(host, headers={DEPLOYMENT_HEADER: given["Token"]})) as client:

        def report(progress: Document) -> str:
            return str(
                client.post(f"{PATH}/{name}/deployments/{given['ID']}/report", progress)["Stop"]
            )

        if given["Attempt"] > 1:
            time.sleep(RETRY_SECONDS)  # noqa: TID251 (this process has no event loop)
        deployer = Deployer(client, name, report, given["Number"], given["Attempt"])
        try:
            outcome = deployer.run((lambda: _read(packed)) if packed else None)
        except Exception as exc:  # the other stacks go on
            traceback.print_exc()
            outcome = deployer.fail("failed", f"swarmlet has failed on this: {type(exc).__name__}")
        while True:
            try:
                report({"Outcome": outcome, "Applied": deployer.is_applied})
                return
            except ClientError as exc:
                if not is_temporary(exc):
                    raise
            time.sleep(RETRY_SECONDS)  # noqa: TID251


def _read(packed: bytes) -> Submission:
    try:
        return load_submission(parse_json(zlib.decompress(packed)))
    except (SpecError, ValueError) as exc:
        raise DeployError(f"the submission cannot be read: {exc}") from None
