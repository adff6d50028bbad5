"""The command line: commands for any service, and helpers with which plug-ins build their own."""

lazy from ropewalk.cli.data.repartition import Program
lazy from ropewalk.cli.demos.demo_output import DemoRun, print_figures, progress
lazy from ropewalk.cli.demos.live_demo.cluster import DemoCluster, DemoLogs
lazy from ropewalk.cli.demos.live_demo.nodes import DemoNode
lazy from ropewalk.cli.demos.live_demo.page import DemoView
lazy from ropewalk.cli.demos.live_demo.runner import LiveDemo, open_live_demo
lazy from ropewalk.cli.launch.edge_nodes import EdgeStarted, joining, run_edge, serve_edge
lazy from ropewalk.cli.launch.foreground import ExtraListener, ServeOptions, run_in_foreground, run_services
lazy from ropewalk.cli.launch.local_sites import placed_at, sited
lazy from ropewalk.cli.launch.processes import demo_folder, start_process, stop_signal
lazy from ropewalk.cli.launch.serve import PORTS, serve_options
lazy from ropewalk.cli.launch.up import partitions_option
lazy from ropewalk.cli.proving.chaos.systems import ChaosTarget, PartitionedOnNodes, SingleLogOnNodes
lazy from ropewalk.cli_toolkit.atomic_write import atomic_write_to
lazy from ropewalk.cli_toolkit.client import (
    NO_SERVICE,
    TRY_AGAIN,
    UPLOAD_S,
    CommandClient,
    Denied,
    Json,
    NoService,
    NotDone,
    Refusal,
    WrongService,
    client_options,
    default_limit_option,
    foreign_response_error,
    json_of,
    json_with,
    limit_option,
    open_command_client,
    print_json,
    print_result,
    with_client,
)
lazy from ropewalk.cli_toolkit.groups import CommandTable, Group, LazyGroup
lazy from ropewalk.cli_toolkit.input_files import (
    ALL_VALID,
    ANY_INVALID,
    ANY_UNREADABLE,
    INPUT_FILE,
    READ_ERRORS,
    content_of,
    describe_read_error,
    encoding_option,
    read_chunks,
    read_error,
    read_text,
    source_of,
    unpacked,
    zone_named,
)
lazy from ropewalk.cli_toolkit.options import Seconds, actor_options, as_cents, as_time_ns, as_units, signed, stacked
lazy from ropewalk.cli_toolkit.registry import INSTALLED
lazy from ropewalk.cli_toolkit.tables import dollars, moment, print_rows, print_table
lazy from ropewalk.cli_toolkit.terminal import error_console, open_console, reporting, say, say_document, spinner
lazy from ropewalk.replication.sites.cli import conflicts

__all__ = [
    "ALL_VALID",
    "ANY_INVALID",
    "ANY_UNREADABLE",
    "INPUT_FILE",
    "INSTALLED",
    "NO_SERVICE",
    "PORTS",
    "READ_ERRORS",
    "TRY_AGAIN",
    "UPLOAD_S",
    "ChaosTarget",
    "CommandClient",
    "CommandTable",
    "DemoCluster",
    "DemoLogs",
    "DemoNode",
    "DemoRun",
    "DemoView",
    "Denied",
    "EdgeStarted",
    "ExtraListener",
    "Group",
    "Json",
    "LazyGroup",
    "LiveDemo",
    "NoService",
    "NotDone",
    "PartitionedOnNodes",
    "Program",
    "Refusal",
    "Seconds",
    "ServeOptions",
    "SingleLogOnNodes",
    "WrongService",
    "actor_options",
    "as_cents",
    "as_time_ns",
    "as_units",
    "atomic_write_to",
    "client_options",
    "conflicts",
    "content_of",
    "default_limit_option",
    "demo_folder",
    "describe_read_error",
    "dollars",
    "encoding_option",
    "error_console",
    "foreign_response_error",
    "joining",
    "json_of",
    "json_with",
    "limit_option",
    "moment",
    "open_command_client",
    "open_console",
    "open_live_demo",
    "partitions_option",
    "placed_at",
    "print_figures",
    "print_json",
    "print_result",
    "print_rows",
    "print_table",
    "progress",
    "read_chunks",
    "read_error",
    "read_text",
    "reporting",
    "run_edge",
    "run_in_foreground",
    "run_services",
    "say",
    "say_document",
    "serve_edge",
    "serve_options",
    "signed",
    "sited",
    "source_of",
    "spinner",
    "stacked",
    "start_process",
    "stop_signal",
    "unpacked",
    "with_client",
    "zone_named",
]
