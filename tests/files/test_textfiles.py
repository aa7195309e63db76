"""Text as people save it reads as what they typed."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from swarmlet.files.textfiles import NotText, certificates, decode
from swarmlet.files.tlskeys import default_context, load_pair
from tests.images.registries import make_certificate


@pytest.mark.parametrize(
    "data",
    [
        b"A=1\nB=\xc3\xa9\n",
        b"A=1\r\nB=\xc3\xa9\r\n",
        b"\xef\xbb\xbfA=1\r\n\xef\xbb\xbfB=\xc3\xa9\r\n",  # two files of Windows, joined
        "A=1\r\nB=é\r\n".encode("utf-16"),
        "\ufeffA=1\nB=é\n".encode("utf-16-be"),
    ],
)
def test_marks_and_line_ends_do_not_count(data: bytes) -> None:
    assert decode(data) == "A=1\nB=é\n"


@pytest.mark.parametrize(
    ("data", "line", "cause"),
    [
        ("A=1\nB=é\n".encode("latin-1"), 2, "not in UTF-8"),
        ("A=1\r\n".encode("utf-16-le"), 1, "UTF-16 without a byte-order mark"),
        ("A=1\n".encode("utf-16-be"), 1, "UTF-16 without a byte-order mark"),
        (b"A=1\rB=2\r", 1, "carriage return"),
    ],
)
def test_other_files_are_refused_with_the_cause(data: bytes, line: int, cause: str) -> None:
    with pytest.raises(NotText, match=cause) as raised:
        decode(data)
    assert raised.value.line == line


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_certificate_and_its_key_are_read_as_they_were_saved(
    encoding: str, tmp_path: Path
) -> None:
    made = make_certificate(tmp_path)
    for file in (made.certificate, made.key):
        file.write_bytes(file.read_text().replace("\n", "\r\n").encode(encoding))
    load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), made.certificate, made.key)
    made.key.write_bytes(made.certificate.read_bytes())
    with pytest.raises(OSError, match=r"\[SSL|PEM"):
        load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), made.certificate, made.key)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "latin-1", "utf-16", "DER"])
def test_each_certificate_of_a_file_counts(encoding: str, tmp_path: Path) -> None:
    pem = make_certificate(tmp_path).certificate.read_text()
    der = ssl.PEM_cert_to_DER_cert(pem)
    data = der if encoding == "DER" else f"{pem}\r\nGemäß Müller\r\n{pem}".encode(encoding)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=certificates(data))
    assert context.get_ca_certs(binary_form=True) == [der]


def test_a_ca_that_was_made_by_hand_is_trusted_by_every_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usual = ssl.create_default_context

    def of_3_13(*, cafile: str | None) -> ssl.SSLContext:
        context = usual(cafile=cafile)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", of_3_13)
    context = default_context(str(make_certificate(tmp_path).certificate))
    assert len(context.get_ca_certs()) == 1
    assert context.verify_mode == ssl.CERT_REQUIRED
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
