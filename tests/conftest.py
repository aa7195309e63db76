"""What every test may use: options, and the levels that need the real kernel."""

from __future__ import annotations

import gc
import os
import sys
import warnings
from collections.abc import Generator
from pathlib import Path

import hypothesis
import pytest
import trio

from tests.seeds import IS_LONG, VARIABLE, run_seed
from tests.turns import out_of_turn

# Before any record is defined: see swarmlet/util/records.py.
os.environ["SWARMLET_CHECK_FROZEN"] = "1"

# Where it finds CI in the environment, Hypothesis changes its defaults and takes no seed. With all
# of them named here, a seed draws the same cases on any machine, however busy it is.
hypothesis.settings.register_profile(
    "swarmlet",
    max_examples=100 if IS_LONG else 50,
    derandomize=False,
    database=None,
    print_blob=True,
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("swarmlet")

LEVELS = ("level3", "level4", "level5", "level6")
#: The longest, which begin first: at the end one of them would keep the other processes waiting.
LONG = (
    "test_nodes_are_added_over_ssh_and_upgrade_under_load",
    "test_a_single_node_survives_bad_packages_and_is_finalized",
    "test_a_site_under_chaos_tells_the_truth",
    "test_twenty_daemons_through_what_happens_in_the_field",
    "test_the_examples_of_services_run_as_they_stand",
    "test_client",
    "test_rollouts",
    "test_a_hub_and_its_sites",
    "test_loss_of_a_node_does_not_take_the_only_copy_along",
    "test_an_upgrade_moves_no_task_and_loses_no_request",
    "test_twenty_processes_through_all_that_happens_in_the_field",
    "test_a_worker_is_in_or_out",
    "test_a_restart_of_each_daemon_moves_no_task_and_loses_no_request",
    "test_a_good_service_notices_nothing_of_all_that_goes_wrong_beside_it",
    "test_a_service_grows_by_what_its_tasks_use_on_other_nodes",
    "test_the_last_manager_goes_on_alone_and_the_others_come_back",
    "test_a_swarm_founded_long_ago_a_minute_ago",
    "test_a_service_gets_its_task_and_loses_it",
    "test_scale_update_and_roll_back",
    "test_a_cluster_at_rest_writes_nothing_to_its_disks",
    "test_no_request_is_lost_while_tasks_come_and_go",
    "test_a_container_run_by_hand_is_whole_or_gone",
    "test_a_new_root_takes_over_without_a_gap_also_for_who_was_away",
    "test_bundle_of_a_service_starts_it_at_another_site",
    "test_a_worker_that_boots_with_no_manager_in_reach_runs_its_work_again",
    "test_a_compromised_root_is_trusted_by_nobody_any_more",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="write what the golden scripts gave")
    parser.addoption("--in-turn", type=int, help="skip the tests that this turn leaves out")
    parser.addoption("--out-of-turn", type=int, help="run only those")
    parser.addoption("--part", choices=("overlay", "others"), help="tests/overlay, or all but it")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    seed = run_seed()  # now, for processes that share the tests inherit it
    config.option.hypothesis_seed = config.option.hypothesis_seed or str(seed)


def pytest_report_header() -> str:
    return f"{VARIABLE}={run_seed()} replays what is random here"


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """A run of one level imports only the files that name its mark."""
    mark = config.option.markexpr
    if mark in LEVELS and collection_path.match("test_*.py"):
        return mark not in collection_path.read_text() or None
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    """So no test may have the mark of a level from another file: it would never run."""
    for mark in item.iter_markers():
        if mark.name in LEVELS and mark.name not in item.path.read_text():
            raise pytest.UsageError(f"{item.nodeid}: its file must name the mark {mark.name}")


def pytest_sessionfinish() -> None:
    if shared := sys.modules.get("tests.e2e.shared"):
        trio.run(shared.close_all)


def pytest_collection_finish() -> None:
    gc.freeze()  # what is there now stays, and need not be looked through after each test


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Each test's garbage goes before the next one begins.

    A test of faults may leave a socket open, held by frames that its log records hold. When Python
    finds it, that is a warning in the summary, and not an error of the test that runs then.
    """
    done = yield
    with warnings.catch_warnings():
        warnings.simplefilter("always")
        gc.collect()
    # What is left are mostly modules and caches. To look through them after each of thousands of
    # short tests would take longer than those do.
    if not (item.get_closest_marker("level4") or item.get_closest_marker("level5")):
        gc.freeze()
    return done


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Levels 4 and 5 change the kernel: without root they are skipped, aloud."""
    if part := config.getoption("--part"):
        overlay = config.rootpath / "tests" / "overlay"
        items[:] = [one for one in items if one.path.is_relative_to(overlay) == (part == "overlay")]
    if (turn := config.getoption("--in-turn")) is not None:
        for item in out_of_turn(items, turn):
            item.add_marker(pytest.mark.skip(reason="not its turn: .ci/run --rest has these"))
    elif (turn := config.getoption("--out-of-turn")) is not None:
        items[:] = out_of_turn(items, turn)
    places = {name: place for place, name in enumerate(LONG)}
    items.sort(key=lambda item: places.get(getattr(item, "originalname", ""), len(LONG)))
    if os.geteuid() == 0:
        return
    for item in items:
        if item.get_closest_marker("level4") or item.get_closest_marker("level5"):
            item.add_marker(pytest.mark.skip(reason="needs root: the real kernel is the subject"))


@pytest.fixture
def first_release(tmp_path: Path) -> Path:
    """A directory with the packages of the first release."""
    from tests.lab.release import RELEASED  # slow to load, and few runs need it

    return _exported(RELEASED, tmp_path)


@pytest.fixture
def last_release(tmp_path: Path) -> Path:
    """A directory with the packages of the release before this one."""
    from tests.lab.release import LAST

    return _exported(LAST, tmp_path)


def _exported(commit: str, tmp_path: Path) -> Path:
    from tests.lab import LabError
    from tests.lab.release import export

    try:
        export(commit, tmp_path)
    except LabError as error:
        pytest.skip(f"without the history there is no release: {error}")
    return tmp_path
