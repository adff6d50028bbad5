"""The HTTP API of a service: server, routes, OpenAPI and clients."""

lazy from ropewalk.http.application import METRICS, Application, Edge, all_operations_of
lazy from ropewalk.http.blob_response import BlobResponse, blob_header_lines, blob_headers
lazy from ropewalk.http.budgets import hold_bytes
lazy from ropewalk.http.builtin_routes.derived_feed_routes import with_derived_feed
lazy from ropewalk.http.builtin_routes.event_routes import FEEDS, GetFeeds, with_feed
lazy from ropewalk.http.clients.blocking_client import BlockingClient
lazy from ropewalk.http.clients.client import ServiceClient, connect
lazy from ropewalk.http.clients.httpx_clients import ClientCredentials, async_http_client, tls_needed
lazy from ropewalk.http.clients.transport import HttpRequest, ask, call, check_url, open_client
lazy from ropewalk.http.command_batcher import CommandBatcher, CommandFailure
lazy from ropewalk.http.companions import ask_as, call_companion, with_companions
lazy from ropewalk.http.cors import parse_origin
lazy from ropewalk.http.cross_site import cross_site_problem
lazy from ropewalk.http.disconnect import unless_disconnected
lazy from ropewalk.http.download import Download
lazy from ropewalk.http.endpoints import CallOptions, Endpoint, Method, deadline_after, operation_of, operations_of
lazy from ropewalk.http.html_page import HTML, HtmlPage
lazy from ropewalk.http.ignored_elements import (
    IgnoredElement,
    add_warning_headers,
    parse_warning_headers,
    report_ignored,
)
lazy from ropewalk.http.json_bodies import body_decoder
lazy from ropewalk.http.leader_handlers import LeaderHandler
lazy from ropewalk.http.operation_relay import OperationRelay
lazy from ropewalk.http.problems import Problem, bad_request, no_such_path, not_found, problem_response, refusal
lazy from ropewalk.http.protocol.connections import ConnectionBounds, FastPath
lazy from ropewalk.http.protocol.zero_copy import FileResponsePlan
lazy from ropewalk.http.public_urls import (
    FORWARDING_HEADERS,
    proxied_url_of,
    public_url_of,
    service_link,
    service_url,
)
lazy from ropewalk.http.ranges import has_etag, requested_range
lazy from ropewalk.http.request_coalescing import CoalescingRule
lazy from ropewalk.http.requests import (
    body_of,
    charset_of,
    check_size,
    deadline_s_of,
    has_media_type,
    header,
    header_text,
    is_closing,
    json_response,
    level_of,
    parse_bounded_int,
    parse_uint,
    priority_of,
    query_of,
    request_id_of,
    stream_of,
    utf8_or_latin1,
    with_body,
)
lazy from ropewalk.http.responses import ASKS, whole_response
lazy from ropewalk.http.reverse_proxy import ForwardedRequest, Forwarder, ReverseProxy
lazy from ropewalk.http.router import EncodedRouter, Router, after_number, check_limit, check_page
lazy from ropewalk.http.server import DEFAULT_HOST, Closing, serving, serving_application
lazy from ropewalk.http.submission import submit_requests
lazy from ropewalk.http.uploads import Upload, receive_upload, upload_of

__all__ = [
    "ASKS",
    "DEFAULT_HOST",
    "FEEDS",
    "FORWARDING_HEADERS",
    "HTML",
    "METRICS",
    "Application",
    "BlobResponse",
    "BlockingClient",
    "CallOptions",
    "ClientCredentials",
    "Closing",
    "CoalescingRule",
    "CommandBatcher",
    "CommandFailure",
    "ConnectionBounds",
    "Download",
    "Edge",
    "EncodedRouter",
    "Endpoint",
    "FastPath",
    "FileResponsePlan",
    "ForwardedRequest",
    "Forwarder",
    "GetFeeds",
    "HtmlPage",
    "HttpRequest",
    "IgnoredElement",
    "LeaderHandler",
    "Method",
    "OperationRelay",
    "Problem",
    "ReverseProxy",
    "Router",
    "ServiceClient",
    "Upload",
    "add_warning_headers",
    "after_number",
    "all_operations_of",
    "ask",
    "ask_as",
    "async_http_client",
    "bad_request",
    "blob_header_lines",
    "blob_headers",
    "body_decoder",
    "body_of",
    "call",
    "call_companion",
    "charset_of",
    "check_limit",
    "check_page",
    "check_size",
    "check_url",
    "connect",
    "cross_site_problem",
    "deadline_after",
    "deadline_s_of",
    "has_etag",
    "has_media_type",
    "header",
    "header_text",
    "hold_bytes",
    "is_closing",
    "json_response",
    "level_of",
    "no_such_path",
    "not_found",
    "open_client",
    "operation_of",
    "operations_of",
    "parse_bounded_int",
    "parse_origin",
    "parse_uint",
    "parse_warning_headers",
    "priority_of",
    "problem_response",
    "proxied_url_of",
    "public_url_of",
    "query_of",
    "receive_upload",
    "refusal",
    "report_ignored",
    "request_id_of",
    "requested_range",
    "service_link",
    "service_url",
    "serving",
    "serving_application",
    "stream_of",
    "submit_requests",
    "tls_needed",
    "unless_disconnected",
    "upload_of",
    "utf8_or_latin1",
    "whole_response",
    "with_body",
    "with_companions",
    "with_derived_feed",
    "with_feed",
]
