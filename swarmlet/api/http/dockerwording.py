"""Docker's own text for the refusals that its clients recognise by their words. Pure.

Our command line gets our text, which also says what to do.
"""

from __future__ import annotations

import re

#: Our text, and Docker's with the groups of that pattern.
WORDINGS = (
    (
        r"(secret|config) (\S+) already exists\b.*",
        r"rpc error: code = AlreadyExists desc = \1 \2 already exists",
    ),
    (
        r"\w+: cannot be changed, only updates to Labels are allowed\b.*",
        "rpc error: code = InvalidArgument desc = only updates to Labels are allowed",
    ),
    (
        r"[Pp]latform: '(.*)'(?:: this CPU architecture is not known| is not a platform).*",
        r'"\1": unknown operating system or architecture: invalid argument',
    ),
    (
        # For a driver that Docker has, our text is the only true one.
        r"log driver '(?!awslogs'|etwlogs'|gcplogs'|splunk')(.*)' is not supported\b.*",
        r'error looking up logging plugin \1: plugin "\1" not found',
    ),
    (
        r"This node is already part of a swarm, .*",
        'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and '
        "join another one.",
    ),
    (
        r"node (\S+) is a manager: demote it first\b.*",
        r"rpc error: code = FailedPrecondition desc = node \1 is a cluster manager and is a member "
        "of the raft cluster. It must be demoted to worker before removal",
    ),
)


def in_dockers_words(message: str) -> str:
    for ours, dockers in WORDINGS:
        if found := re.fullmatch(ours, message):
            return found.expand(dockers)
    return message
