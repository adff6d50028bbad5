"""What every command that asks a URL says if somebody else answers there: no traceback, and not that it is done."""

from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from traceback import format_exception
from typing import ClassVar

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.cli_toolkit.client import NO_SERVICE
from tests.cli.answering import serving
from tests.cli.walking import every_command

COMMANDS = """
access create harbor --role client
access export
access grant cert:till --role client
access import tests/systems/clinical/patient.json
access list
access revoke key:harbor
access rotate harbor
access whoami
check
clinical suspected-merges
dead-letters discard 1
dead-letters list
dead-letters retry
payments ach deliveries
payments ach entries 1
payments ach files
payments ach held
payments ach held-entries
payments ach match 1 --reject --who ann
payments ach release 1 --who ann
payments ach returns
payments ach returns --window 1
payments ach settle
payments ach submit examples/ach/payroll.ach
payments ach windows
payments cards issue 991000122 1 4000000000000002 --expires 9912
payments cards block 991000122 0123456789abcdef0123456789abcdef
payments cards limits 991000122 0123456789abcdef0123456789abcdef --limit 5
payments cards list 991000122
payments cards programme 991000122 400000
payments cards renew 991000122 0123456789abcdef0123456789abcdef --expires 9912
payments cards stand-ins
payments cards unblock 991000122 0123456789abcdef0123456789abcdef
backup it.backup
clinical audit verify
clinical audit who 1
clinical conflicts
clinical export
clinical import tests/systems/clinical/patient.json
clinical match 1 --from STRANGER
clinical refusals
clinical resolve Patient/1
commerce export it.csv
commerce export-orders it.csv
commerce erase-buyer order_1
commerce import examples/ach/payroll.ach
commerce order order_1
commerce orders
commerce stocktake examples/ach/payroll.ach
export --format csv --output it
import register tests/cli/members.csv
logistics delete device van
logistics devices
logistics export van it.gpx
logistics set-aside
logistics shipments
logistics suspect
commerce payments
commerce refund order_1 --why law
commerce stock mug
coordination claims list jobs/
coordination claims watch jobs/a --count 1
coordination claims who jobs/a
coordination config delete app/a
coordination config get app/a
coordination config list app/
coordination config set app/a 1
coordination config watch app/a --count 1
drain host-a
move bank/2 host-a
logistics arrival order-7
logistics geofences
logistics import tests/cli/fixes.csv
logistics positions
logistics round van
logistics status urn:epc:id:sscc:1.1
logistics track van
logistics visits
media link a
media list
media publish tests/systems/media/title --name a
media remove a
media scrub
media where a
payments controls freeze 991000122 1 --who ann --why law
payments controls limit 991000122 1 --who ann --why law
payments controls list
payments controls reverse 1 --who ann --why law
payments controls show 991000122 1
payments controls unfreeze 991000122 1 --who ann --why law
coordination counter add hits/a
coordination counter get hits/a
coordination counter list hits/
coordination counter set hits/a 1
coordination counter watch hits/a --count 1
coordination election lead jobs/a -- true
coordination election leader jobs/a
coordination election watch jobs/a --count 1
payments instant decide 1 --who ann
payments instant fetch 1
payments instant inbox 991000122
payments instant omnibus 991000122
payments instant payments
payments instant policy 991000122 1 --recalls ask --who ann
payments instant send examples/ach/payroll.ach
payments instant show 1
coordination lease jobs/a
coordination lease jobs/a --end 1
coordination lease jobs/a --renew 1
payments ledger account 1
payments ledger accounts
payments ledger balances 1
payments ledger statement 991000122 1
payments ledger statement 991000122 1 --format camt053
payments ledger statement 991000122 1 --format csv
payments ledger transfer --debit 1 --credit 2 --amount 1
payments ledger transfers
payments ledger trial-balance
coordination limit jobs/a 1 --why law
coordination lock jobs/a -- true
job cancel 1 --who ann
job list
job pause mail
job queues
job resume mail
job retry --queue mail --who ann
job show 1
schedule list
schedule pause nightly
schedule resume nightly
schedule run nightly
mirror --to sqlite:TMP/it.db
sql .tables
purge --before now
split --partitions 2
job split mail
job resume-timers
readers forget audit
readers list
resume
rewind
saga answer 1 pay done
saga compensate 1
saga list
saga resolve 1 pay
saga retry 1
saga show 1
saga tasks
schema check examples.first_app:app
coordination semaphore jobs/a --permits 1 -- true
sites
sites conflicts
sites cut north south
sites join north south
status
verify
webhooks add http://127.0.0.1:9
webhooks dead till
webhooks disable till
webhooks drop till --all
webhooks enable till
webhooks list
webhooks remove till
webhooks replay till --after 1
webhooks retry till --all
webhooks rotate till
webhooks waiting till
work tests.app.mail:app
workflow abandon 1 --who ann --why law
workflow answer 1 pay true --who ann
workflow cancel 1 --who ann --why law
workflow check tests.cli.ordering:OLD
workflow discard-incidents 1 --who ann --why law
workflow incidents
workflow list
workflow pause 1 --who ann --why law
workflow resume 1 --who ann --why law
workflow retry 1 --who ann --why law
workflow show 1
""".strip().splitlines()

ANSWERS = [
    b"{}",
    b"[]",
    b"1",
    b'"x"',
    b"[{}]",
    b'{"items":1,"next":null}',
    b'{"items":[{}],"next":null}',
    b'{"results":[]}',
    b"<!doctype html><title>Welcome</title>",
    b"",
]

NONE_LISTED = {
    "clinical refusals", "coordination config list app/", "coordination claims list jobs/",
    "coordination counter list hits/", "payments ach returns --window 1", "payments cards stand-ins",
    "payments instant inbox 991000122",
    "payments instant payments",
}  # fmt: skip
"""What is answered with a list: an empty one is one of ours, whoever answers it."""


class Stranger(BaseHTTPRequestHandler):
    """Who has an idea of its own of everything that it is asked."""

    content: ClassVar[bytes] = b""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html" if self.content.startswith(b"<") else "application/json")
        self.end_headers()
        self.wfile.write(self.content)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        while size := int(self.rfile.readline(), 16) if self.headers["Transfer-Encoding"] else 0:
            self.rfile.read(size + 2)
        self.do_GET()

    do_PUT = do_POST
    do_DELETE = do_GET

    def log_message(self, *_: object) -> None:
        """Say nothing."""


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with serving(Stranger) as url:
        yield url


def test_every_command_that_asks_a_url_is_here() -> None:
    asking = {words for words, command in every_command() if "--url" in {each.opts[0] for each in command.params}}
    # These need a node's local key, or begin with certificates.
    asking -= {"console link", "console key"}
    asking -= {"console invite", "console remove", "console actions", "console users", "repair", "sites revoke"}
    assert {words for words in asking if not any(f"{each} ".startswith(f"{words} ") for each in COMMANDS)} == set()


@pytest.mark.parametrize("content", ANSWERS, ids=repr)
@pytest.mark.parametrize("words", COMMANDS)
def test_what_a_stranger_answers_is_told_as_one(words: str, content: bytes, url: str, tmp_path: Path) -> None:
    Stranger.content = content
    command, *run = words.replace("TMP", str(tmp_path)).replace("STRANGER", url).split(" -- ")
    runner = CliRunner(env={"XDG_CACHE_HOME": str(tmp_path)})
    done = runner.invoke(main, [*command.split(), "--url", url, *(["--", *run] if run else [])])
    if words in NONE_LISTED and content == b"[]":
        assert done.exit_code == 0
        return
    assert isinstance(done.exception, SystemExit), "".join(format_exception(done.exception))
    assert done.exit_code == NO_SERVICE, done.output
    assert url in done.output
    assert "heck --url." in done.output or "Check the URL." in done.output


@pytest.mark.parametrize("urls", ["http://127.0.0.1:1,http://127.0.0.1:2", "http://127.0.0.1:1,127.0.0.1:2"])
def test_a_list_of_urls_is_refused_as_such(urls: str) -> None:
    done = CliRunner().invoke(main, ["status", "--url", urls])
    assert (done.exit_code, "Give one URL" in done.output) == (2, True)
