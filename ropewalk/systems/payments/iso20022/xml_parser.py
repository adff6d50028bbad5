"""A parser for untrusted XML, with size limits and without network access or entity expansion.

A message is UTF-8, or has a byte-order mark, or declares its encoding. Document types are refused, so only XML's five
built-in entities exist. Bytes, elements, depth and name lengths are limited. Comments and processing instructions are
dropped.

Promise:    whatever the bytes are, the answer is a tree or `MessageRefused`; no file or address is opened.
Checked by: tests/systems/payments/iso20022/test_xml_parser.py
"""

import re
from typing import Final, cast

from lxml import etree

from ropewalk.systems.payments.iso20022.faults import Fault, MessageRefused
from ropewalk.systems.payments.iso20022.limits import DEPTH_MAX, ELEMENTS_MAX, MESSAGE_BYTES_MAX, NAME_CHARS_MAX
from ropewalk.text import UnreadableText, decode, xml_encoding

_SMALLER: Final = "no accepted message is so large: send one payment in each message"
_DOCUMENT_TYPE: Final = "<!DOCTYPE"
_DECLARATION: Final = re.compile(r"(\s*)<\?xml\s[^>]*>")


def parse(content: bytes, *, bytes_max: int = MESSAGE_BYTES_MAX, elements_max: int = ELEMENTS_MAX) -> etree._Element:
    """Return the root element of a message. Raises MessageRefused if it is not XML, or not allowed."""
    if len(content) > bytes_max:
        raise _refused(0, f"the message has {len(content)} bytes, and {bytes_max} are allowed", _SMALLER)
    text = _text_of(content)
    if _DOCUMENT_TYPE in text:
        line = text.count("\n", 0, text.index(_DOCUMENT_TYPE)) + 1
        raise _refused(line, "there is a document type", f"remove {_DOCUMENT_TYPE} and its entities")
    try:
        root = etree.fromstring(text.encode(), _parser())
    except etree.XMLSyntaxError as error:
        what = error.msg or "this is no XML"
        raise _refused(error.lineno or 0, what, "send well-formed XML") from error
    _check_size(root, elements_max)
    return root


def _text_of(content: bytes) -> str:
    """Decode a message and remove its XML declaration, which may follow blank lines."""
    try:
        text = decode(content, xml_encoding(content))
    except UnreadableText as error:
        raise _refused(error.line, str(error).partition(". ")[0], "save the message in UTF-8") from error
    return _DECLARATION.sub(r"\1", text, count=1) if _DECLARATION.match(text) else text


def name_of(element: etree._Element) -> str:
    """Return an element's name without its namespace."""
    return etree.QName(element).localname


def namespace_of(element: etree._Element) -> str:
    """Return an element's namespace, or an empty string."""
    return etree.QName(element).namespace or ""


def line_of(element: etree._Element) -> int:
    """Return the source line on which an element begins, or 0."""
    return cast("int | None", element.sourceline) or 0


def _parser() -> etree.XMLParser:
    """Create a locked-down XML parser. Use one per message, since a parser retains its last input."""
    return etree.XMLParser(
        encoding="utf-8",
        resolve_entities=False,
        no_network=True,
        load_dtd=False,
        huge_tree=False,
        remove_comments=True,
        remove_pis=True,
    )


def _check_size(root: etree._Element, elements_max: int) -> None:
    depth = count = 0
    for event, element in etree.iterwalk(root, events=("start", "end")):
        depth += 1 if event == "start" else -1
        count += event == "start"
        if depth > DEPTH_MAX:
            raise _refused(line_of(element), f"elements are more than {DEPTH_MAX} deep", _SMALLER)
        if len(element.tag) > NAME_CHARS_MAX:
            raise _refused(line_of(element), f"a name has more than {NAME_CHARS_MAX} characters", _SMALLER)
        if count > elements_max:
            raise _refused(line_of(element), f"there are more than {elements_max} elements", _SMALLER)


def _refused(line: int, message: str, advice: str) -> MessageRefused:
    return MessageRefused([Fault(line, "the message", message, advice)])
