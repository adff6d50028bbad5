"""An ACH field that settlement doesn't act on is reported if it would have changed something, and only then."""

import pytest

from ropewalk.systems.payments.ach import read
from ropewalk.systems.payments.ach.layouts import BATCH_HEADER, IAT_BATCH_HEADER, IAT_ENTRY, Layout
from ropewalk.systems.payments.banks.messages import OpenInstitution
from ropewalk.systems.payments.processing.ignored import ignored_fields
from ropewalk.systems.payments.processing.messages import SubmitFile
from ropewalk.systems.payments.rule_versions import IGNORED_FIELDS_ARE_REPORTED
from ropewalk.testing.virtual_time import run_virtual
from tests.systems.payments.ach.files import BASES
from tests.systems.payments.processing.town import HARBOR, Town
from tests.systems.payments.routes.test_instant_answers import members


def changed(name: str, layout: Layout, line: int, **values: str) -> bytes:
    lines = BASES[name]().decode().splitlines()
    for field, value in values.items():
        at, record = layout[field], lines[line - 1]
        lines[line - 1] = record[: at.start] + value.ljust(at.stop - at.start) + record[at.stop :]
    return "\n".join(lines).encode()


@pytest.mark.parametrize(
    ("name", "layout", "line", "field", "value", "is_reported"),
    [
        ("PPD", BATCH_HEADER, 2, "standard_entry_class_code", "PPD", False),
        ("DNE", BATCH_HEADER, 2, "standard_entry_class_code", "DNE", True),
        ("IAT", IAT_BATCH_HEADER, 2, "iso_destination_currency_code", "EUR", True),
        ("IAT", IAT_BATCH_HEADER, 2, "iso_destination_currency_code", "USD", False),
        ("IAT", IAT_ENTRY, 3, "gateway_ofac_indicator", "1", True),
        ("IAT", IAT_ENTRY, 3, "gateway_ofac_indicator", "0", False),
    ],
)
def test_under_rules_12_a_field_is_reported_if_it_matters(
    name: str, layout: Layout, line: int, field: str, value: str, is_reported: bool
) -> None:
    reading = read(changed(name, layout, line, **{field: value}))
    assert reading.is_valid
    assert [each.line for each in ignored_fields(reading.file, rules=12) if each.field == field] == [
        line
    ] * is_reported


def test_an_older_record_gets_its_reply_without_the_warning() -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "BANK", own_books=True))
    town.version = IGNORED_FIELDS_ARE_REPORTED - 1
    assert not town.do(SubmitFile(BASES["DNE"]())).warnings


def test_the_sender_gets_a_warning_and_the_operator_a_notice() -> None:
    async def main() -> None:
        async with members() as banks:
            [warning] = (await banks.http.post("/files", content=BASES["DNE"]())).json()["warnings"]
            assert (warning["code"], warning["line"]) == ("ignored", 2)
            [notice] = (await banks.http.get("/health")).json()["notices"]
            assert notice["subject"] == "ACH standard_entry_class_code"

    run_virtual(main())
