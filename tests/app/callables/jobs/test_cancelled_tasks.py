"""A job or a child run that ends because its task is cancelled is logged, since its workflow may well complete."""

import asyncio

import pytest

from ropewalk import App, Flow, Refuse


@pytest.mark.parametrize("kind", ["receipt", "survey"])
def test_a_task_group_s_cancellation_is_logged_once(kind, caplog):
    app = App("shop")

    @app.job
    async def receipt() -> None:
        pass

    @app.workflow
    async def survey(flow: Flow) -> None:
        await flow.sleep(60)

    async def text(phone: str) -> None:
        if not phone:
            raise Refuse("no_phone")

    @app.workflow(reuse="same")
    async def fulfil(flow: Flow, phone: str) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(flow.do(receipt if kind == "receipt" else survey))
                group.create_task(flow.do(text, phone))
        except* Refuse:
            pass
        await flow.sleep(3_600)

    with app.test():
        fulfil.using(key="ada").call_sync("555-0100")
        fulfil.using(key="ben").call_sync("")
    [warning] = [each for each in caplog.messages if "cancelled the task" in each]
    assert f"fulfil:ben has cancelled the task of its step '{kind}'" in warning
