"""The content of secrets and configs, in the forms that Docker takes."""

from __future__ import annotations

import pytest

from tests.api.serving import Api


@pytest.mark.parametrize("data", ["QUJD", "QU\nJD\n", "QU\r\nJD", [65, 66, 67]])
async def test_content_may_be_in_lines_or_a_list_of_bytes(api: Api, data: object) -> None:
    assert (await api.call("POST", "/configs/create", {"Name": "page", "Data": data})).status == 201
    assert (await api.call("GET", "/configs/page")).json["Spec"]["Data"] == "QUJD"


@pytest.mark.parametrize("data", ["QU JD", [256], [-1], [True], ["A"]])
async def test_other_content_is_refused(api: Api, data: object) -> None:
    assert (await api.call("POST", "/secrets/create", {"Name": "key", "Data": data})).status == 400
