"""Actions through the API and the command line are listed under "Who did what", once each."""

from tests.console.consoles import Opened
from tests.console.shop import shop, until_alerts
from tests.console.test_actions import act
from tests.console.test_pages import with_console
from tests.coordination.jobs.test_operating import command


def test_commands_are_recorded_with_their_reasons_and_refusals_and_repeats_are_not() -> None:
    s = shop()

    @with_console(s.app.service())
    async def _(console: Opened) -> None:
        await s.check_out.call(0, 4)
        await s.ship.using(key="7").start(7)
        await until_alerts(console, "4 runs of checkout are stuck", "Job ship:7 has failed")
        s.rates |= {"charge": 1, "ship": 1}
        signed = "--who", "ann", "--why", "mended", "--url", console.url
        await command("workflow", "retry", "checkout:0", *signed)
        await command("workflow", "cancel", "checkout:1", *signed)
        await command("job", "retry", "ship:7", *signed)
        await command("workflow", "retry", "unknown", *signed, code=1)
        for _ in range(2):
            key = {"idempotency-key": "once"}
            sent = await console.http.post("/workflows/checkout:2/abandon", json={"who": "bob"}, headers=key)
            sent.raise_for_status()
        await console.http.post("/workflow-retries", json={"workflow": "checkout", "who": "bob", "why": "all"})
        await console.http.post("/job-queues/pause", json={"name": "ship"})
        async with console.signed_in("ada") as ada:
            await act(ada, "/console/act/resume-queue?service=shop&name=ship")
        actions = [each for each in (await console.data("/actions"))["actions"] if each["what"] != "invite"]
        assert [(each["who"], each["result"], each["why"]) for each in reversed(actions)] == [
            ("ann", "Workflow checkout:0 was retried.", "mended"),
            ("ann", "Workflow checkout:1 was cancelled.", "mended"),
            ("ann", "Job ship:7 was retried.", "mended"),
            ("bob", "Workflow checkout:2 was abandoned.", "Requested through the API."),
            ("bob", "Retried 1 of the runs of checkout.", "all"),
            ("An operator", "The queue ship is paused.", "Requested through the API."),
            ("ada", "The queue ship is resumed.", "because"),
        ]
