"""A start and an audit name a partition that was restored alone, and a service whose log is lost."""

import asyncio
import shutil

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from ropewalk import App, open_node
from ropewalk.cli.main import main
from ropewalk.errors import Damaged
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.local.start_stamps import older_among
from tests.runtime.town import SOURCE, TARGET, Fill, Pay, town
from tests.support.waiting import until


def run(folder, *commands):
    async def body():
        async with asyncio.timeout(60), open_node(town(5), SqliteEngine(folder)) as node:
            for command in commands:
                await node.call(command)
            await until(lambda: not any(each.partition.mailbox.waiting for each in node.local_replicas))
            return (await node.get(SOURCE)).value

    return asyncio.run(body())


def damaged(folder):
    done = CliRunner().invoke(main, ["audit", str(folder)], catch_exceptions=False)
    logs = [line.split()[1].rstrip(":") for line in done.output.splitlines() if line.startswith("damaged")]
    assert done.exit_code == bool(logs)
    return logs


def with_older(tmp_path, part, command):
    run(data := tmp_path / "data", Fill(SOURCE, 10), Pay(SOURCE, TARGET, 1))
    shutil.copytree(data, tmp_path / "copy")
    run(data, command)
    assert damaged(data) == []
    shutil.rmtree(data / part)
    shutil.copytree(tmp_path / "copy" / part, data / part)
    return data


@pytest.mark.parametrize(("number", "evidence"), [(4, "has sent 1 "), (2, "has received 1 ")])
def test_messages_show_an_older_partition_in_data_without_stamps(tmp_path, number, evidence):
    data = with_older(tmp_path, f"town/{number:04}", Pay(SOURCE, TARGET, 1))
    (data / "starts.json").unlink()
    assert damaged(data) == [f"town/{number}"]
    for _ in range(2):
        with pytest.raises(Damaged, match=f"town/{number} is older than the other partitions: it {evidence}"):
            run(data)


def test_an_older_partition_without_messages_is_refused_until_its_loss_is_accepted_once(tmp_path, monkeypatch):
    data = with_older(tmp_path, "town/0004", Fill(SOURCE, 5))
    # This is the stored format.
    assert [(data / each).read_text() for each in ("starts.json", "town/0004/start")] == ['{"town":2}', "1\n"]
    assert damaged(data) == ["town/4"]
    with pytest.raises(Damaged, match=r"town/4 is older.*ROPEWALK_ACCEPT_LOSS=1"):
        run(data)
    monkeypatch.setenv("ROPEWALK_ACCEPT_LOSS", "1")
    run(data)
    monkeypatch.delenv("ROPEWALK_ACCEPT_LOSS")
    assert (run(data), damaged(data)) == (9, [])


def test_a_service_that_is_restored_whole_starts(tmp_path, caplog):
    data = with_older(tmp_path, "town", Pay(SOURCE, TARGET, 1))
    assert (damaged(data), run(data)) == ([], 9)
    assert "a copy from before its last start" in caplog.text


def test_a_restored_service_starts_again_after_its_stamps_were_interrupted(tmp_path):
    data = with_older(tmp_path, "town", Fill(SOURCE, 5))
    (obstacle := data / "town/0002/start.new").mkdir()
    run(data)
    obstacle.rmdir()
    assert (damaged(data), run(data)) == ([], 9)


def test_a_restored_service_is_not_compared_with_an_unrelated_one(tmp_path):
    data = with_older(tmp_path, "town", Fill(SOURCE, 5))

    async def start_another():
        async with open_node(replace(town(1), name="village"), SqliteEngine(data)):
            pass

    asyncio.run(start_another())
    assert (damaged(data), run(data)) == ([], 9)


@pytest.mark.parametrize(("counts", "older"), [((3, 3, 1), []), ((3, 3, 0), [0, 1]), ((2, 3, 1), [1])])
def test_a_companion_that_was_left_out_of_starts_makes_no_whole_copy_older(counts, older):
    missed = dict(zip([("shop", 0), ("shop", 1), ("shop-jobs", 0)], counts, strict=True))
    assert older_among(missed, ["shop", "shop-jobs"]) == [("shop", each) for each in older]


def test_an_app_whose_log_is_lost_is_refused_with_a_short_traceback(tmp_path):
    app = App("shop")
    with app.open(f"sqlite:{tmp_path}"):
        pass
    shutil.rmtree(tmp_path / "shop")
    for _ in range(2):
        with pytest.raises(Damaged, match="its log is missing") as raised, app.open(f"sqlite:{tmp_path}"):
            pass
        assert len(raised.traceback) == 2
    assert damaged(tmp_path) == ["shop/0"]


def test_a_lost_companion_is_refused_and_only_a_lost_service_gets_a_new_identity(tmp_path, monkeypatch):
    async def identity():
        async with open_node(with_webhooks(town(1)), SqliteEngine(tmp_path)) as node:
            return node.cluster.identities["town"]

    first = asyncio.run(identity())
    shutil.rmtree(tmp_path / "town-webhooks")
    with pytest.raises(Damaged, match=r"town-webhooks has run in .*, but its log is missing"):
        asyncio.run(identity())
    monkeypatch.setenv("ROPEWALK_ACCEPT_LOSS", "1")
    assert asyncio.run(identity()) == first
    for name in "town", "town-webhooks":
        shutil.rmtree(tmp_path / name)
    assert asyncio.run(identity()).id != first.id
