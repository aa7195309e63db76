"""`swarmlet stack follow | following | unfollow`: stacks that follow a git repository."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.common import for_each, format_option
from swarmlet.cli.declare import Parsed, argument, command, option, pass_app
from swarmlet.cli.output import ago, clean_texts, facts, parse_time, show, show_documents
from swarmlet.cli.secret import read_content
from swarmlet.cli.stack_history import path_of
from swarmlet.client.waiting import looks
from swarmlet.docker.logins import registry_of
from swarmlet.docker.times import duration
from swarmlet.files.textfiles import decode
from swarmlet.model.gitsource import LOGIN, VARIABLE
from swarmlet.model.stacks import failed_task_lines, short_id
from swarmlet.stack.revisions import PATH
from swarmlet.stack.waiting import Retries
from swarmlet.util.numerals import parse_duration
from swarmlet.util.texts import printable
lazy from swarmlet.cli.login import auth_header
lazy from swarmlet.stack.compose.interpolation import read_variables

DURATION = Parsed(parse_duration, "duration")
COLUMNS = (("NAME", "Name"), ("SOURCE", "Source"), ("COMMIT", "Commit"), ("STATE", "State"))
FILES = {"token_file": "Token", "ca_file": "CA", "ssh_key": "SSHKey", "known_hosts": "KnownHosts"}


@command()
@option("--git", "url", metavar="URL", help="The repository, by HTTPS or SSH.")
@option("--ref", default="", help="Branch, tag or commit (default: the default branch).")
@option("--path", default="", help="Directory with compose.yaml in the repository, or that file.")
@option("--every", type=DURATION, help="How often to look for a new commit (default: 1m).")
@option(
    "--window", default="", metavar="HH:MM-HH:MM", help="Deploy only between these times of day."
)
@option(
    "--time-zone", default="", help="Of the window, such as Europe/Berlin (default: the leader's)."
)
@option("--timeout", type=DURATION, help="Roll back unless it converges by then (default: 10m).")
@option(
    "--correct-drift", is_flag=True, help="Undo changes that were made to the stack in other ways."
)
@option("--backup-first", is_flag=True, help="Make a scheduled backup before each deployment.")
@option("--env-file", metavar="FILE", help="Variables for the Compose file; they are kept secret.")
@option(
    "--token-file",
    metavar="FILE",
    help="File with a token or password for HTTPS; - is standard input.",
)
@option("--username", default="", help="The user of that token (default: git).")
@option("--ca-file", metavar="FILE", help="The CA of the server's certificate.")
@option("--ssh-key", metavar="FILE", help="Private key for SSH, without a passphrase.")
@option("--known-hosts", metavar="FILE", help="The SSH server's key, as ssh-keyscan prints it.")
@option(
    "--registry-auth",
    "registries",
    metavar="REGISTRY",
    multiple=True,
    help="Let the nodes use your `swarmlet login` for this registry.",
)
@option(
    "--allow-host-access", is_flag=True, help="Allow bind mounts, devices and privileged services."
)
@option(
    "--grant",
    "grants",
    metavar="KIND=NAME",
    multiple=True,
    help="Let it use a secret, config, volume, network or service that it did not create.",
)
@option("--insecure", is_flag=True, help="Allow http:// and git://, which are not encrypted.")
@option("-d", "--detach", is_flag=True, help="Do not wait for the first deployment.")
@argument("stack")
@pass_app
def follow(app: App, stack: str, detach: bool, grants: tuple[str, ...], **options: Any) -> None:
    """Keep a stack as the Compose file in a git repository says.

    It is granted the objects of the swarm that the file names now. Running it again replaces all
    settings, and tries a commit again that has failed. Without --git it only adds grants.

    swarmlet stack follow shop --git https://git.example.com/shop.git --ref main
    """
    if not options["url"]:
        if not grants or any(options.values()):
            raise Misuse("give the repository with --git; only --grant works without it")
        app.client.post(f"{path_of(stack)}/follow/amend", {"Grants": list(grants)})
        _show_grants(_followed(app, stack))
        return
    settings = {
        "URL": options["url"],
        "Ref": options["ref"],
        "Path": options["path"],
        "Username": options["username"],
        "Insecure": "true" * options["insecure"],
        "AllowHostAccess": "true" * options["allow_host_access"],
    }
    if 0 in (options["every"], options["timeout"]):
        raise Failure("--every and --timeout take 1s or more")
    document = {
        "Source": "git",
        "Settings": {name: value for name, value in settings.items() if value},
        "Credentials": _credentials(options),
        "Every": options["every"],
        "Timeout": options["timeout"],
        "Window": options["window"],
        "TimeZone": options["time_zone"],
        "CorrectDrift": options["correct_drift"],
        **({"BackupFirst": True} if options["backup_first"] else {}),
        **({"Grants": list(grants)} if grants else {}),
    }
    app.client.call("PUT", f"{path_of(stack)}/follow", document)
    emit(f"Stack {stack} follows {options['url']}.")
    if not detach:
        with suppress(KeyboardInterrupt):  # the swarm goes on
            _await_first_round(app, stack)


def _show_grants(status: Mapping[str, Any]) -> None:
    if grants := _details(status)["Grants"]:
        emit(f"Stack {status['Name']} is granted {grants}.")


def _credentials(options: Mapping[str, Any]) -> dict[str, str]:
    found = {name: _text_of(options[key]) for key, name in FILES.items() if options[key]}
    if "Token" in found:
        found["Token"] = found["Token"].strip()
    if options["env_file"]:
        try:
            variables = read_variables(_text_of(options["env_file"]), {}, {})
        except ValueError as exc:
            raise Failure(f"{options['env_file']}: {exc}") from None
        found |= {f"{VARIABLE}{name}": value for name, value in variables.items()}
    for registry in options["registries"]:
        if not (header := auth_header(image := f"{registry}/image")):
            raise Failure(f"you are not logged in to {registry}; run `swarmlet login {registry}`")
        found[f"{LOGIN}{registry_of(image)}"] = header["X-Registry-Auth"]
    return found


def _text_of(path: str) -> str:
    """With the ends of lines that ssh insists on."""
    try:
        return decode(read_content(path)).replace("\r\n", "\n").rstrip() + "\n"
    except ValueError as exc:
        raise Failure(f"{path}: {exc}") from None


def _await_first_round(app: App, stack: str) -> None:
    retries, said, has_grants = Retries(app.client), "", False
    for _ in looks(app.client, "stack_revision", every=0.3):
        if status := retries.ask(lambda: _followed(app, stack)):
            follow, is_busy = status["Follow"], _is_deploying(status)
            if not (has_grants or follow.get("GrantsFrom")):
                _show_grants(status)
                has_grants = True
            if follow["Error"] and not is_busy:
                for line in failed_task_lines(follow.get("FailedTasks", ())):
                    progress(printable(line))
                raise Failure(
                    f"{follow['Error']}\nThe stack is still followed; run this command again with "
                    f"other settings, or `swarmlet stack unfollow {stack}`."
                )
            if follow["Applied"] and not is_busy:
                for warning in follow.get("Warnings", ()):
                    progress(printable(warning))
                for warning in _warnings(status):
                    progress(printable(warning))
                emit(f"Stack {stack} is at commit {short_id(follow['Applied'])}.")
                return
            if follow["Waiting"] not in ("", said):
                progress(said := follow["Waiting"])
            if follow["Window"] and follow["Waiting"].endswith(follow["Window"]):
                return


def _followed(app: App, stack: str) -> Any:
    for status in app.client.get(PATH):
        if status["Name"] == stack and status["Follow"]:
            return status
    raise Failure(f"stack {stack} is not followed; `swarmlet stack following` lists those that are")


def _warnings(status: Mapping[str, Any]) -> list[str]:
    return [text for one in status["Revisions"][-1:] for text in one.get("Warnings", ())]


def _is_deploying(status: Mapping[str, Any]) -> bool:
    return any(one["State"] == "deploying" for one in status["Revisions"][-1:])


@command()
@format_option
@argument("stack", required=False)
@pass_app
def following(app: App, stack: str | None, format_: str) -> None:
    """List the followed stacks, or show all about one.

    swarmlet stack following shop
    """
    found = (
        [_followed(app, stack)] if stack else [one for one in app.client.get(PATH) if one["Follow"]]
    )
    if format_ == "json":
        show_documents(found, format_)
    elif stack and not format_:
        for line in facts((name, text) for name, text in _details(found[0]).items() if text):
            emit(line)
    else:
        show([_details(one) for one in found], COLUMNS, format_)


def _details(status: Mapping[str, Any]) -> dict[str, str]:
    follow, checked = status["Follow"], status["Follow"]["CheckedAt"]
    settings = follow["Settings"]
    details = {
        "Name": status["Name"],
        "Source": settings.get("URL", follow["Source"]),
        "Ref": settings.get("Ref", ""),
        "Path": settings.get("Path", ""),
        "Credentials": ", ".join(follow["Credentials"]),
        "Grants": ", ".join(follow.get("Grants", ())),
        "Every": duration(follow["Every"] / 1e9),
        "Window": f"{follow['Window']} {follow['TimeZone']}".strip(),
        "Commit": short_id(follow["Applied"]),
        "Revision": str(follow["Revision"] or ""),
        "State": _state(status),
        "Checked": ago(parse_time(checked), time.time()) if checked else "",
        "Waiting": follow["Waiting"],
        "Drift": "" if _is_deploying(status) else ", ".join(follow["Drift"]),
        "Error": follow["Error"],
        "Warnings": "; ".join(_warnings(status)),
    }
    return clean_texts(details)


def _state(status: Mapping[str, Any]) -> str:
    follow = status["Follow"]
    states = {
        "deploying": _is_deploying(status),
        "unfinished": any(one["State"] != "deployed" for one in status["Revisions"][-1:]),
        "error": follow["Error"],
        "drifted": follow["Drift"],
        "waiting": follow["Waiting"] or not follow["CheckedAt"],
    }
    return next((state for state, holds in states.items() if holds), "up to date")


@command()
@argument("stacks", metavar="STACK...", nargs=-1, required=True)
@pass_app
def unfollow(app: App, stacks: tuple[str, ...]) -> None:
    """Stop following the repositories of stacks. Their services keep running.

    swarmlet stack unfollow shop
    """

    def stop(stack: str) -> None:
        app.client.delete(f"{path_of(stack)}/follow")
        emit(stack)

    for_each(stacks, stop)
