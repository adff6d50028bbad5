"""A node whose card key differs is refused at its start, or else says so."""

from pathlib import Path

import pytest

from ropewalk import open_engine, open_node
from ropewalk.errors import Rejected
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.systems.payments.cards.client import connected_cards
from ropewalk.systems.payments.cards.key_watch import admit_key, is_other_key, watching_key
from ropewalk.systems.payments.cards.server import Terms, serving_cards
from ropewalk.systems.payments.cards.specification import load_specification
from ropewalk.systems.payments.cards.tokens import CardKeyFile, new_key, open_key
from tests.access.secured import secured
from tests.support.attention import findings
from tests.support.waiting import until
from tests.systems.payments.cards.bank import BIN, KEY, Bank
from tests.systems.payments.cards.served import NOW_NS, message, open_bank, service
from tests.systems.payments.processing.town import HARBOR

pytestmark = pytest.mark.anyio


async def test_only_the_shard_with_another_keys_cards_needs_attention() -> None:
    specification = load_specification("1987-ascii")
    other_key = new_key()
    async with (
        open_node(service(2), open_engine("memory:"), clock_ns=lambda: NOW_NS) as node,
        serving_cards(node, Terms(KEY, specification), port=0) as address,
    ):
        own = node.partition_of(HARBOR)
        routing = next(each for each in ("992000231", "021000021", "011000015") if node.partition_of(each) != own)
        # Both are issued after the start, which therefore has bound no shard to its key.
        await open_bank(node, cards=1, partition=own)
        await open_bank(node, cards=1, partition=1 - own, bin_="510000", routing=routing, key=other_key)
        [text] = await until(lambda: findings(node, "card_key"))
        assert f"payments/{1 - own}" in text
        assert f"{KEY.check.hex()}, and theirs {other_key.check.hex()}" in text
        async with connected_cards(*address, specification) as acquirer:
            codes = [(await acquirer.ask(message("0100", bin_=each)))["39"] for each in (BIN, "510000")]
        assert codes == ["00", "14"]


async def test_a_key_is_created_only_without_cards_and_another_is_refused(tmp_path: Path) -> None:
    async with open_node(service(2), open_engine("memory:"), clock_ns=lambda: NOW_NS) as node:
        key = CardKeyFile(tmp_path / "first.key")
        await admit_key(node, key)
        await open_bank(node, cards=1, partition=node.partition_of(HARBOR), key=key)
        await admit_key(node, CardKeyFile(key.path))
        with pytest.raises(Rejected, match=r"There is no card key .* but the data has cards"):
            await admit_key(node, CardKeyFile(tmp_path / "other.key"))
        assert list(tmp_path.iterdir()) == [key.path]
        other = open_key(tmp_path / "other.key")
        with pytest.raises(Rejected, match=f"{other.check.hex()}, and theirs {key.check.hex()}"):
            await admit_key(node, CardKeyFile(tmp_path / "other.key"))
        assert [await is_other_key(node, each) for each in (key, other)] == [False, True]


async def test_under_access_control_the_data_has_the_key_sealed_for_a_node_without_its_file(tmp_path: Path) -> None:
    engine, key = MemoryEngine(), CardKeyFile(tmp_path / "lost.key")
    async with secured(service(), tmp_path / "access", engine) as served:
        [node] = served.nodes.values()
        await admit_key(node, key)
        async with watching_key(node, key):
            await until(lambda: node.replicas[0].partition.machine.cards.state.sealed_key)
        await open_bank(node, cards=1, key=key)
        assert key.hex().encode() not in b"".join(node.replicas[0].partition.save().parts.values())
    async with open_node(service(), engine, check=False) as node:
        with pytest.raises(Rejected, match="There is no card key"):
            await admit_key(node, CardKeyFile(tmp_path / "restored.key"))
    async with secured(service(), tmp_path / "access", engine) as served:
        [node] = served.nodes.values()
        await admit_key(node, restored := CardKeyFile(tmp_path / "restored.key"))
        assert restored.path.read_text() == key.path.read_text()
        open_key(tmp_path / "other.key")
        with pytest.raises(Rejected, match="is not the one"):
            await admit_key(node, CardKeyFile(tmp_path / "other.key"))


def test_the_stored_command_and_snapshot_with_a_sealed_key_are_read() -> None:
    bank = Bank()
    bank._apply([b"\xca\x83\xa7command\xaeStoreSealedKey\xa6sealed\xacaes-siv:AAAA\xa9key_check\xc4\x05check"])
    parts = bank.machine.save().parts
    assert parts["cards.sealed_key"] == b"aes-siv:AAAA"
    (loaded := Bank()).machine.load(parts)
    assert loaded.cards.state.sealed_key == "aes-siv:AAAA"
