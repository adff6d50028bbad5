"""The options that say how many nodes run, and how they share out replicas."""

import pytest
from click.testing import CliRunner

from ropewalk.cli.launch.nodes import _ports
from ropewalk.cli.launch.serve import serve

SERVICE = "tests.runtime.service.test_handles:COUNTERS"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--state-replicas 2", "--state-replicas needs a cluster"),
        ("--machine rack-1", "--machine needs a cluster"),
        ("--replace-after 60", "--replace-after needs a cluster"),
        ("--nodes 3 --machine rack-1", "Leave out --machine"),
        ("--nodes 10", "'10' is not one of"),
    ],
)
def test_an_option_that_would_have_no_effect_is_refused(words, message):
    result = CliRunner().invoke(serve, [SERVICE, *words.split()])
    assert result.exit_code == 2
    assert message in result.output


@pytest.mark.parametrize(("nodes", "servers"), [(2, 3), (3, 3), (4, 3), (5, 5), (9, 5)])
def test_any_one_server_may_die(tmp_path, nodes, servers):
    assert len(_ports(tmp_path, nodes, 0).servers) == servers


def test_a_folder_keeps_its_servers_and_warns_of_nodes_that_are_left_out(tmp_path, capsys):
    first, grown = _ports(tmp_path, 3, 0), _ports(tmp_path, 6, 0)
    assert (grown.servers, len(grown.nodes), capsys.readouterr().err) == (first.servers, 6, "")
    _ports(tmp_path, 4, 0)
    assert "without node-4, node-5" in capsys.readouterr().err
