"""`ropewalk work MODULE:APP`: runs an app's jobs and workflows for nodes that are elsewhere.

Promise:    on SIGTERM or SIGINT it takes no more jobs, and finishes or hands back those that it has.
Checked by: tests/app/callables/jobs/test_jobs.py
"""

from collections.abc import Sequence

import click

from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.app.node.background.worker_reports import reporting_to
from ropewalk.cli.launch.foreground import run_in_foreground
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli.launch.serve import app_named, found_service
from ropewalk.cli_toolkit.client import URL, NotDone, WrongService, as_url, open_command_client, print_result
from ropewalk.coordination.jobs.client import AWAIT_JOBS
from ropewalk.coordination.jobs.limits import RUNNING_MAX
from ropewalk.coordination.jobs.worker import CONCURRENCY, running_jobs
from ropewalk.net.urls import without_password


def _as_urls(context: click.Context, option: click.Parameter, urls: Sequence[str]) -> list[str]:
    # Click splits ROPEWALK_URL at spaces, so a blank one gives no URL.
    return [as_url(context, option, each) for each in urls or [""]]


@click.command()
@click.argument("name", metavar="MODULE:APP")
@click.option(
    "--only", metavar="NAME", multiple=True, help="Run only this job or workflow; repeat the option for several."
)
@click.option(
    "--concurrency",
    type=click.IntRange(1, RUNNING_MAX),
    default=CONCURRENCY,
    show_default=True,
    help="How many jobs this process runs at once.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line.")
@click.option(
    "--url",
    "urls",
    multiple=True,
    default=[URL],
    envvar="ROPEWALK_URL",
    show_default=True,
    callback=_as_urls,
    help="URL of the service, or set ROPEWALK_URL. Repeat the option to fail over between nodes.",
)
def work(*, name: str, only: tuple[str, ...], concurrency: int, urls: Sequence[str], as_json: bool) -> None:
    """Run an app's jobs and workflows in a process of their own, until Ctrl-C.

    MODULE:APP is the app that the nodes at --url serve, for example mail:app. Its jobs' calls of commands and queries
    go to the same nodes. On SIGTERM or Ctrl-C, running jobs get 20 seconds to finish, and the rest are handed back.
    Workflow steps are cancelled at once, and run again elsewhere.
    """
    found_service(name, "MODULE:APP")
    if (app := app_named(name)) is None or not app.code.queued:
        raise click.ClickException(f"{name} has no jobs. Define one with @app.job or @app.workflow.")
    if unknown := [each for each in only if each not in app.code.queued]:
        advice = f"{name} has no job or workflow {unknown[0]!r}. Use one of {', '.join(app.code.queued)}."
        raise click.BadParameter(advice, param_hint="--only")
    names = [each for each in app.code.queued if each in only or not only]
    app.code.is_worker = True
    app.code.forget_derived()
    kinds = kinds_of(app.code, names)
    # A running worker waits for its nodes however long they are away, so a wrong URL must show now.
    _check_nodes(urls, [each.settings.name for each in kinds])

    async def run() -> None:
        stopped = stop_signal()
        async with (
            app.connect(*urls),
            reporting_to(urls, app.code),
            running_jobs(urls, kinds, concurrency=concurrency) as worker,
        ):
            nodes = ", ".join(map(without_password, urls))
            words = f"The worker {worker.name} runs {', '.join(names)} for {nodes}. Stop it with Ctrl-C."
            print_result({"worker": worker.name, "jobs": names}, words, as_json=as_json)
            await stopped.wait()

    run_in_foreground(f"{app.name}-worker", run())


def _check_nodes(urls: Sequence[str], queues: Sequence[str]) -> None:
    """Raise if a node refuses these queues or runs another service, or if no node responds."""
    silent: list[NotDone] = []
    for url in urls:
        try:
            with open_command_client(url) as client:
                client.post(AWAIT_JOBS.path, {"queues": queues}, bool)
        except WrongService as error:
            raise WrongService(f"{without_password(url)} runs a service without jobs. Check --url.") from error
        except NotDone as error:
            silent.append(error)
    if len(silent) == len(urls):
        raise silent[-1]
