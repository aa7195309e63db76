"""Deploys a stack with the secrets that it has, for someone who does not have their content."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.client.sync import Client
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.labels import first_name
from swarmlet.stack.plan import stack_of


def with_kept_secrets(client: Client, stack: Stack) -> Stack:
    """*stack* was read with `keeps_secrets`. A secret without content stays as the swarm has it.

    Raises ClientError.
    """
    rows = client.get("/secrets")
    there = {first_name(row) for row in rows if stack_of(row) == stack.name}
    there |= {row["Spec"]["Name"] for row in rows}
    lacking = (name for name, one in stack.secrets.items() if not (one["Data"] or name in there))
    if faults := [f"secret {name} is new, so it needs its file or variable" for name in lacking]:
        raise DeployError("\n".join(faults))
    kept = {name: {**stack.secrets[name], "Data": ""} for name in there & stack.secrets.keys()}
    return replace(stack, secrets={**stack.secrets, **kept})
