"""Modules as files, and what is read of the program `wasmtime`: without a container."""

from __future__ import annotations

import errno
import os
import struct
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest
import wasmtime

from swarmlet.runtime.linux import LaunchError
from swarmlet.runtime.wasm import modules as modulefiles
from swarmlet.runtime.wasm import wasmtimecli
from swarmlet.runtime.wasm.modules import find, keep
from tests.runtime.modules import HELLO


def test_two_containers_may_keep_one_module_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each is process 1 of its namespace."""
    kept = tmp_path / "kept"

    def after_the_other(new: str, path: str) -> None:
        monkeypatch.undo()
        keep(path, b"code")
        os.replace(new, path)

    monkeypatch.setattr(os, "replace", after_the_other)
    keep(str(kept), b"code")
    assert (list(tmp_path.iterdir()), kept.read_bytes()) == ([kept], b"code")


def test_a_file_may_go_while_old_modules_are_looked_for(tmp_path: Path) -> None:
    (tmp_path / "gone").symlink_to("nothing")
    keep(str(tmp_path / "kept"), b"code")


def test_a_module_is_on_the_disk_before_it_has_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept, synced = tmp_path / "kept", []
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.append((os.fstat(fd).st_size, kept.exists()))
    )
    keep(str(kept), b"code")
    assert synced == [(4, False)]


def test_what_was_just_made_stays_though_the_clock_was_set_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(modulefiles, "KEPT_MAX", 2)
    monkeypatch.setattr(wasmtimecli, "_copy", lambda _, folder: os.mkdir(folder))
    modules, copies = tmp_path / "modules", tmp_path / "copies"
    for folder, make in ((modules, Path.touch), (copies, Path.mkdir)):
        folder.mkdir()
        for later, name in enumerate(("older", "newer")):
            make(folder / name)
            os.utime(folder / name, (0, (1 << 32) + later))
    keep(str(modules / "kept"), b"code")
    assert set(os.listdir(modules)) == {"newer", "kept"}
    copy = wasmtimecli.copy_of(__file__, str(copies))
    assert set(copies.iterdir()) == {copies / "newer", Path(copy)}


def test_a_copy_of_the_program_that_has_rotted_is_made_again_after_a_reboot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copies = []

    def copy(_: str, folder: str) -> None:
        copies.append(folder)
        os.mkdir(folder)
        Path(folder, wasmtimecli.PROGRAM).write_bytes(b"whole")

    def program_in(boot: str) -> Path:
        monkeypatch.setattr(wasmtimecli, "boot_id", lambda: boot)
        return Path(wasmtimecli.copy_of(__file__, str(tmp_path)), wasmtimecli.PROGRAM)

    monkeypatch.setattr(wasmtimecli, "_copy", copy)
    program_in("first")
    program_in("second").write_bytes(b"wholf")
    program_in("second")
    assert len(copies) == 1, "it is large: not every start reads it"
    assert program_in("third").read_bytes() == b"whole"


def test_a_small_module_is_read_with_little_memory(tmp_path: Path) -> None:
    """A host with less than a gigabyte refuses to promise one."""
    (tmp_path / "a.wasm").write_bytes(HELLO)
    tracemalloc.start()
    try:
        find([str(tmp_path / "a.wasm")])
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_the_search_for_a_module_goes_past_what_cannot_be_opened(tmp_path: Path) -> None:
    module = tmp_path / "a.wasm"
    module.write_bytes(HELLO)
    assert find([f"{module}/a.wasm", str(tmp_path), str(module)]) == (str(module), HELLO)
    with pytest.raises(LaunchError, match="cannot be read: Is a directory"):
        find([str(tmp_path), f"{tmp_path}/b.wasm"])


def test_a_name_that_ends_with_start_makes_no_command() -> None:
    library = bytes(wasmtime.wat2wasm('(module (func (export "__wbindgen_start")))'))
    with pytest.raises(LaunchError, match="is a library"):
        wasmtimecli.options_for(library, 36, "a.wasm", {}, has_ipv6=False)


def test_the_loader_may_be_named_far_behind_the_head_of_the_program(tmp_path: Path) -> None:
    """There patchelf puts it."""
    head = bytearray(Path("/proc/self/exe").read_bytes()[:64])
    struct.pack_into("<Q", head, 32, 5000)
    struct.pack_into("<HH", head, 54, 56, 1)
    table = struct.pack("<I4xQ16xQ16x", wasmtimecli.PT_INTERP, 5056, 11)
    program = tmp_path / "wasmtime"
    program.write_bytes(head.ljust(5000, b"\0") + table + b"/none/ld.so")
    with pytest.raises(LaunchError, match=r"needs /none/ld\.so"):
        wasmtimecli.copy_of(str(program), str(tmp_path / "copies"))
    program.write_bytes(head)
    with pytest.raises(LaunchError, match="is cut short"):
        wasmtimecli.copy_of(str(program), str(tmp_path / "copies"))


@pytest.mark.parametrize("name", ["flags\t\t", "Features\t"])
def test_the_program_compiles_again_for_a_processor_with_other_features(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    cpuinfo, compiler = tmp_path / "cpuinfo", Mock(return_value=b"\x7fELF")
    (tmp_path / wasmtimecli.RELEASE).write_text("36")
    monkeypatch.setattr(wasmtimecli, "CPUINFO", str(cpuinfo), raising=False)
    monkeypatch.setattr(wasmtimecli, "copy_of", lambda *_: str(tmp_path))
    monkeypatch.setattr(wasmtimecli, "look", lambda *_: HELLO)
    monkeypatch.setattr(wasmtimecli, "compile_apart", compiler)
    for clock, features, compiled in ((600, "fp aes", 1), (1500, "fp aes", 1), (1500, "fp", 2)):
        cpuinfo.write_text(f"processor\t: 0\ncpu MHz\t\t: {clock}\n{name}: {features}\n")
        wasmtimecli.prepare(Mock(), "/bin/sh", "", str(tmp_path / "modules"), [], ["/a.wasm"])
        assert compiler.call_count == compiled


def test_replicas_that_start_together_compile_their_module_once(tmp_path, monkeypatch):
    replicas, calls = 4, []
    all_looked = threading.Barrier(replicas)

    def look(*_):
        all_looked.wait()
        return HELLO

    def compile_slowly(*_):
        calls.append(1)
        time.sleep(0.1)
        return b"\x7fELF"

    def prepare(_):
        wasmtimecli.prepare(Mock(), "/bin/sh", "", str(tmp_path / "modules"), [], ["/a.wasm"])

    (tmp_path / wasmtimecli.RELEASE).write_text("36")
    monkeypatch.setattr(wasmtimecli, "copy_of", lambda *_: str(tmp_path))
    monkeypatch.setattr(wasmtimecli, "look", look)
    monkeypatch.setattr(wasmtimecli, "compile_apart", compile_slowly)
    with ThreadPoolExecutor(replicas) as pool:
        list(pool.map(prepare, range(replicas)))
    assert len(calls) == len(list((tmp_path / "modules").iterdir())) == 1


def test_a_module_that_does_not_fit_does_not_keep_the_disk_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with pytest.raises(OSError, match="full"):
        keep(str(tmp_path / "kept"), b"code")
    assert os.listdir(tmp_path) == []
