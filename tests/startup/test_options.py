"""One declaration gives an option its keyword, its flag, its checks and its section in the manual."""

import inspect
import re
from datetime import timedelta

import click
import pytest
from click.testing import CliRunner

from ropewalk import App, open_node
from ropewalk.cli.launch.foreground import node_options_of
from ropewalk.cli.launch.serve import serve, serve_options
from ropewalk.errors import Rejected
from ropewalk.runtime.cluster import Placement
from ropewalk.runtime.service.retention import keep_request_ids
from ropewalk.startup.nodes import configured_engine
from ropewalk.startup.options import OPTIONS, resolve_options
from ropewalk.startup.variables import with_variables
from tests.startup.shop import shop
from tests.support.waiting import until_sync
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


def test_an_embedded_app_reads_the_variables_unless_it_has_the_keywords(monkeypatch):
    for name, text in {
        "ACCESS": "acc/node",
        "MIRROR": "sqlite:a.db\nshop=sqlite:b.db",
        "LIVENESS_TIMEOUT": "60",
        "LEAD_ON_TRAFFIC": "true",
        "ALERT_ON": "copy, access",
        "CHECK_ROWS": "sample",
        "LINK": "",
    }.items():
        monkeypatch.setenv(f"ROPEWALK_{name}", text)
    read = {"liveness_timeout_s": 60, "lead_on_traffic": True, "alert_on": ("copy", "access"), "check_rows": "sample"}
    mirrors = (("", "sqlite:a.db"), ("shop", "sqlite:b.db"))
    assert with_variables({}, is_throwaway=False) == read | {"access": "acc/node", "mirror": mirrors}
    given = {"no_access": True, "liveness_timeout_s": 0}
    assert with_variables(given, is_throwaway=True) == read | given
    monkeypatch.setenv("ROPEWALK_LIVENESS_TIMEOUT", "soon")
    with pytest.raises(Rejected, match="ROPEWALK_LIVENESS_TIMEOUT"):
        App("a").open("memory:")


def test_an_embedded_app_fills_the_mirror_of_its_variable(monkeypatch, tmp_path):
    monkeypatch.setenv("ROPEWALK_MIRROR", f"sqlite:{tmp_path}/mirror.db")
    with shop().app.open(f"sqlite:{tmp_path}/data"):
        until_sync((tmp_path / "mirror.db").exists)


def test_an_empty_access_variable_is_refused_unless_access_control_is_declined(monkeypatch):
    monkeypatch.setenv("ROPEWALK_ACCESS", "")
    with pytest.raises(Rejected, match="ROPEWALK_ACCESS is set, but empty"):
        App("a").open("memory:")
    with pytest.raises(click.ClickException, match="ROPEWALK_ACCESS is set, but empty"):
        serve.make_context("serve", ["shop:app"])
    assert serve.make_context("serve", ["shop:app", "--no-access"]).params["access"] == ""


def test_a_port_beyond_loopback_needs_a_decision_on_access(tmp_path):
    with pytest.raises(Rejected, match="no_access=True"), App("a").open(f"sqlite:{tmp_path}/data", port=1, host="::"):
        pass
    assert not [*tmp_path.iterdir()]


def test_a_renamed_app_is_refused_beside_its_data_until_both_have_run_together(tmp_path):
    engine = f"sqlite:{tmp_path}"
    with App("shop").open(engine):
        pass
    with pytest.raises(Rejected, match="has the data of shop"), App("store").open(engine):
        pass
    with App("store").open(engine, together=[App("shop")]):
        pass
    with App("store").open(engine) as node:
        assert node.name == "store"
