"""One declaration gives an option its keyword, its flag, its checks and its section in the manual."""

import inspect
import re
from datetime import timedelta

import click
import pytest
from click.testing import CliRunner

from ropewalk import App, open_node
from ropewalk.cli.launch.foreground import node_options_of
from ropewalk.cli.launch.serve import serve_options
from ropewalk.errors import Rejected
from ropewalk.runtime.cluster import Placement
from ropewalk.runtime.retention import keep_request_ids
from ropewalk.startup import options
from ropewalk.startup.nodes import configured_engine
from ropewalk.startup.options import OPTIONS, resolve_options
from tests import patient_httpx as httpx
from tests.startup.shop import shop
from tools.reference.configuration import configuration_page


def test_each_option_is_in_both_signatures_the_docstring_and_the_manual():
    names = ["engine", "together", *OPTIONS]
    for method in App("a").open, App("a").lifespan:
        assert [*inspect.signature(method).parameters] == [*names, "options"]
    assert re.findall(r"^    (\w+): ", inspect.getdoc(App.open), re.MULTILINE) == names
    assert re.findall(r"^### `(\w+)`", configuration_page(), re.MULTILINE) == names
    assert inspect.signature(open_node).parameters.keys() - {"service"} <= {*names}


def test_flags_and_keywords_give_a_node_the_same_options():
    @click.command()
    @serve_options(engine="postgresql://db/shop")
    def command(*, place, as_json):
        places.append(place)

    places = []
    flags = (
        "--ephemeral --cache-mb 9 --archive a --archive-keep 12h --request-ids-for 60 --request-ids-mib 2 --access b "
        "--liveness-timeout 7 --region eu --machine m --state-replicas 2 --replace-after 5 --accept-replay "
        "--alert-on a,b --alert-on c"
    )
    assert CliRunner().invoke(command, flags, catch_exceptions=False).exit_code == 0
    plain = {"ephemeral": True, "cache_mb": 9, "archive": "a", "archive_keep": timedelta(hours=12), "access": "b"}
    plain |= {"liveness_timeout_s": 7, "accept_replay": True, "alert_on": ("a", "b", "c")}
    parts = {"region": "eu", "machine": "m", "state_replicas": 2, "replace_after_s": 5}
    parts |= {"request_ids_for_s": 60, "request_ids_mib": 2}
    expected = plain | {"placement": Placement(2, "eu", "m", 5), "request_ids": keep_request_ids(60, 2 * 2**20)}
    for resolved in node_options_of(places[0]), resolve_options(plain | parts):
        assert {name: resolved[name] for name in expected} == expected
    assert places[0].engine == "postgresql://db/shop?ephemeral=on"


@pytest.mark.parametrize("method", ["open", "lifespan"])
def test_an_unknown_keyword_names_the_method_and_the_valid_ones(method):
    with pytest.raises(
        TypeError, match=rf"App.{method}\(\).*'archiv'. Did you mean 'archive'\?.*telemetry, together"
    ):
        getattr(App("a"), method)("memory:", archiv="backups")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"telemetry": "false"}, "True or False"),
        ({"alert_on": "all"}, "a list of words"),
        ({"liveness_timeout_s": "60"}, "seconds from 0"),
        ({"liveness_timeout_s": float("nan")}, "seconds from 0"),
        ({"check_rows": "some"}, '"all" or "sample"'),
        ({"region": "eu west"}, "eu-west-1"),
        ({"archive_keep": timedelta(1)}, "needs `archive`"),
        ({"region": "eu", "placement": Placement()}, "only one"),
        ({"access": b"secret"}, r"Invalid access \(bytes\)"),
        ({"access": ""}, "not an access folder"),
        ({"access": "acc", "no_access": True}, "either"),
        ({"ephemeral": True}, "postgresql://"),
        ({"exit_on_lost_writes": True}, "needs `ephemeral`"),
    ],
)
def test_an_invalid_option_is_refused_before_anything_is_stored(tmp_path, given, message):
    with pytest.raises(Rejected, match=message), App("a").open(f"sqlite:{tmp_path}/data", **given):
        pass
    assert not (tmp_path / "data").exists()


def test_ephemeral_extends_a_url_that_does_not_contradict_it():
    resolved = resolve_options({"ephemeral": True})
    assert (
        configured_engine("postgres://db/a?sslmode=require", resolved)
        == "postgres://db/a?sslmode=require&ephemeral=on"
    )
    with pytest.raises(Rejected, match="contradicts"):
        configured_engine("postgres://db/a?ephemeral=off", resolved)


@pytest.mark.anyio
async def test_an_embedded_app_ignores_the_variables_and_warns_once_of_each(monkeypatch, caplog):
    keywords = {
        "ROPEWALK_ACCESS": "access",
        "ROPEWALK_LINK": "link",
        "ROPEWALK_MIRROR": "mirror",
        "ROPEWALK_LIVENESS_TIMEOUT": "liveness_timeout_s",
    }
    options._warn_once.cache_clear()
    for variable in keywords:
        monkeypatch.setenv(variable, "password")
    with App("a").open("memory:", no_access=True, link={}, mirror={}, liveness_timeout_s=0):
        assert "is set" not in caplog.text
    copy = shop()
    for _ in range(2):
        async with (
            copy.app.lifespan("memory:")(None),
            httpx.AsyncClient(transport=httpx.ASGITransport(copy.api())) as client,
        ):
            assert (await client.post("http://shop/commands/sell", json={"id": "a"})).status_code == 200
    assert re.findall(r"(\w+) is set.* `(\w+)=`", caplog.text) == [*keywords.items()]
    assert "password" not in caplog.text
