"""`--app` names an app, whether the URL is its own or that of a node with several."""

import click
import pytest
from click.testing import CliRunner

from ropewalk import App, Flow
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.app_option import target_options
from ropewalk.host.ports import claim_ports
from ropewalk.storage.ports.read_levels import AtLeast
from tests.cli.running import running

first, second = App("first"), App("second", webhooks=True)


@second.command
def order(number: int) -> int:
    ship.enqueue(number)
    return number


@second.query
def is_open() -> bool:
    return True


@second.workflow
async def ship(flow: Flow, number: int) -> None:
    await flow.sleep(number)


def test_commands_reach_the_named_app(tmp_path):
    def cli(url, app, *words):
        return CliRunner().invoke(main, [*words, "--url", url, "--app", app], catch_exceptions=False)

    (file := tmp_path / "orders.csv").write_text("number\n7\n")
    with running("serve", f"{__name__}:first", f"{__name__}:second", "--engine", "memory:") as server:
        node = server.url.removesuffix("/first")
        for url in node, f"{node}/second":
            assert "Imported 1" in cli(url, "second", "import", "order", str(file), "--again").output
            assert CliRunner().invoke(main, ["workflow", "check", f"{__name__}:second", url]).exit_code == 0
            for words in "job list", "schedule list", "workflow list", "split --partitions 2 --dry-run":
                done = cli(url, "second", *words.split())
                assert done.exit_code == 0, (url, words, done.output)
                assert cli(url, "third", *words.split()).exit_code
        for group in "dead-letters", "webhooks", "job":
            assert cli(node, "second", group, "list").exit_code == 0
            assert "with --app: first, second." in CliRunner().invoke(main, [group, "list", "--url", node]).output
        with second.connect(f"{node}/second"):
            number, token = order.call_with_token_sync(8)
            assert (number, bool(token), is_open.using(level=AtLeast(token)).call_sync()) == (8, True, True)


def test_a_command_finds_its_app_on_a_node_that_is_not_ready():
    [port] = claim_ports(1)
    with first.open("memory:", port=port) as node:
        node.cluster.has_code_for = lambda _: False
        words = ["dead-letters", "list", "--url", f"http://127.0.0.1:{port}", "--app", "first"]
        done = CliRunner().invoke(main, words)
        assert done.exit_code == 0, done.output


@pytest.mark.parametrize("login", ["ada:secret", "secret", "secret:"])
def test_a_printed_command_has_no_credentials(login: str) -> None:
    with click.Command("any", params=[click.Option(["--url"])]).make_context("any", ["--url", f"https://{login}@h"]):
        assert target_options() == " --url 'https://***@h'"
