"""The limits of ISO 20022 messages, with reasons. Relations between them are checked on import.

Checked by: tests/systems/payments/iso20022/test_xml_parser.py
"""

from typing import Final

from ropewalk.core import COMMAND_BYTES_MAX
from ropewalk.errors import invariant

MESSAGE_BYTES_MAX: Final = 262_144  # A credit transfer has about 5,000 bytes; FedNow allows a tenth of this limit.
"""The largest ISO 20022 message, in bytes."""

DEPTH_MAX: Final = 32  # The supported messages need 12 levels, and the envelope three more.
"""The deepest nesting of elements."""

# A credit transfer has about 80. This keeps validation within milliseconds, since libxml2 examines all siblings of
# each fault.
ELEMENTS_MAX: Final = 4_096
"""The most elements in one message."""

NAME_CHARS_MAX: Final = 256  # Supported names have up to 80 characters. A path consists of up to 32 names.
"""The longest element name, including its namespace."""

REPEATS_MAX: Final = 16
"""The most remittance lines, or reasons, in one payment. The schemas set no limit, and each is stored."""

FAULTS_TOLD_MAX: Final = 20
"""The most faults listed when a message is refused."""

AMOUNT_MAX: Final = 10**18 - 1
"""The largest amount in the smallest unit of its currency: the 18 digits of the schemas, and less than 2^63."""

SCHEMA_BYTES_MAX: Final = 4_194_304  # ISO 20022's largest has about 300,000 bytes.
"""The largest schema file."""

SCHEMA_ELEMENTS_MAX: Final = 65_536  # ISO 20022's largest has about 2,000.
"""The most elements in one schema file."""

STATEMENT_LINES_MAX: Final = 10_000
"""The most lines in one camt.053 or CSV statement. Request longer statements in parts."""

invariant(MESSAGE_BYTES_MAX < COMMAND_BYTES_MAX, "what a message says fits a command")
