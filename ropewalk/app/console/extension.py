"""All that `App.service` registers with the console.

Checked by: tests/console/test_tables.py, test_load.py
"""

from collections.abc import AsyncIterator
from typing import Final

import msgspec

from ropewalk.app.admin.table_views import row_page
from ropewalk.app.console import repairs, tables
from ropewalk.app.console.contention import contention_of, contention_table
from ropewalk.app.console.load import app_load, keys_section, load_section
from ropewalk.app.console.load_reports import serve_reports
from ropewalk.app.registry import apps_among
from ropewalk.console.layout import Section, Shown
from ropewalk.console.markup import link
from ropewalk.console.pages.extension import ConsoleExtension
from ropewalk.console.pages.request import Asked, Desk


async def _with_load(desk: Desk, asked: Asked, page: Shown) -> Shown:
    name = asked.one("service")
    load = await app_load(desk, asked, name)
    data = {**msgspec.to_builtins(page.data), "load": load}
    sections = [Section("load", load_section(load), "whole"), Section("keys", keys_section(load), "whole")]
    if len(data["partitions"]) > 1:
        data["functions"] = contention_of(await desk.watch.look(), name, apps_among(desk.sources.services)[name])
        sections.append(Section("functions", contention_table(data["functions"]), "whole"))
    return msgspec.structs.replace(page, data=data, sections=[*page.sections, *sections])


async def _find_rows(desk: Desk, id_: str) -> AsyncIterator[tuple[str, str]]:
    for name, code in apps_among(desk.sources.services).items():
        for table in code.tables:
            if (await row_page(desk.sources.services[name], table, "", [id_], start=b"", limit=1)).rows:
                yield f"{table} {id_} of {name}", link("tables", name, table, v0=id_)


EXTENSION: Final = ConsoleExtension(
    start=serve_reports,
    pages={"tables": tables.show, "timers": tables.show_timers, "repair": repairs.show},
    forms={"repair": repairs.do},
    service_page=_with_load,
    search=_find_rows,
)
