"""Field layouts of ISO 20022 messages, in the versions that the FedNow service uses.

Sources: the schemas of ISO 20022 for pacs.008.001.08, pacs.002.001.10, pacs.004.001.10, pacs.028.001.03,
camt.056.001.08, camt.029.001.09 and head.001.001.02; the envelopes of the FedNow service's samples.

Checked by: tests/systems/payments/iso20022/test_samples.py, test_writer.py
"""

from typing import Final, NamedTuple

from ropewalk.systems.payments.iso20022 import fields, model
from ropewalk.systems.payments.iso20022.fields import Bank, DefaultUetr, Fixed, Layout, Money, Several, Text, Texts
from ropewalk.systems.payments.iso20022.limits import ELEMENTS_MAX

NAMESPACE: Final = "urn:iso:std:iso:20022:tech:xsd:"
HEADER_DEFINITION: Final = "head.001.001.02"


class Definition(NamedTuple):
    """A message type: its name, element in the Document, view, layout and FedNow envelope name."""

    name: str
    element: str
    view: type[model.Message]
    layout: Layout
    envelope: str

    @property
    def namespace(self) -> str:
        """The XML namespace of this message type's Document element."""
        return NAMESPACE + self.name


_ONE: Final = "send one payment a message"


def _agent(path: str, field: str) -> Layout:
    inside = f"{path}/FinInstnId"
    return (
        Text(f"{inside}/BICFI", f"{field}.bic", fields.BIC),
        Text(f"{inside}/ClrSysMmbId/ClrSysId/Cd", f"{field}.clearing_system", fields.CODE_5),
        Text(f"{inside}/ClrSysMmbId/MmbId", f"{field}.routing", fields.MEMBER),
        Text(f"{inside}/Nm", f"{field}.name", fields.TEXT_140),
    )


def _answered(path: str, field: str, *, of: str = "", unless: str = "") -> Layout:
    """Return the XML layout of a required bank identification."""
    return (*_agent(path, field), Bank(path, field, of, unless))


def _account(path: str, field: str) -> Layout:
    return (
        Text(f"{path}/Id/IBAN", f"{field}.iban", fields.IBAN),
        Text(f"{path}/Id/Othr/Id", f"{field}.account", fields.TEXT_34),
    )


def _original(path: str) -> Layout:
    group = f"{path}/OrgnlGrpInf"
    return (
        Text(f"{group}/OrgnlMsgId", "original.message_id", fields.TEXT_35),
        Text(f"{group}/OrgnlMsgNmId", "original.definition", fields.TEXT_35),
        Text(f"{group}/OrgnlCreDtTm", "original.created", fields.DATE_TIME),
        Text(f"{path}/OrgnlInstrId", "original.instruction_id", fields.TEXT_35),
        Text(f"{path}/OrgnlEndToEndId", "original.end_to_end_id", fields.TEXT_35),
        Text(f"{path}/OrgnlTxId", "original.transaction_id", fields.TEXT_35),
        Text(f"{path}/OrgnlUETR", "original.uetr", fields.UETR),
    )


def _reasons(path: str) -> Layout:
    inside: Layout = (
        Text("Rsn/Cd", "code", fields.CODE),
        Text("Rsn/Prtry", "proprietary", fields.TEXT_35),
        Texts("AddtlInf", "details", fields.TEXT_105),
    )
    return (Several(path, "reasons", model.Reason, inside),)


def _group(method: bool) -> Layout:
    """Return the group header's layout, with the settlement fields if `method` is true."""
    settling: Layout = (
        Fixed("GrpHdr/NbOfTxs", "1", _ONE),
        Text("GrpHdr/SttlmInf/SttlmMtd", "settlement_method", fields.CODE, is_needed=True),
        Text("GrpHdr/SttlmInf/ClrSys/Cd", "clearing_system", fields.CODE_5),
    )
    return (
        Text("GrpHdr/MsgId", "message_id", fields.TEXT_35, is_needed=True),
        Text("GrpHdr/CreDtTm", "created", fields.DATE_TIME, is_needed=True),
        *(settling if method else ()),
    )


def _between(path: str) -> Layout:
    return (*_agent(f"{path}/InstgAgt", "instructing"), *_agent(f"{path}/InstdAgt", "instructed"))


def remittance_in(path: str) -> Layout:
    """Return the layout of free-text and structured remittance information."""
    document: Layout = (
        Text("Tp/CdOrPrtry/Cd", "kind", fields.CODE),
        Text("Nb", "number", fields.TEXT_35),
        Text("RltdDt", "date", fields.DATE),
    )
    structured: Layout = (
        Several("RfrdDocInf", "documents", model.Document, document, ELEMENTS_MAX),
        Text("CdtrRefInf/Ref", "reference", fields.TEXT_35),
        Texts("AddtlRmtInf", "details", fields.TEXT_140),
    )
    return (
        Texts(f"{path}/Ustrd", "remittance", fields.TEXT_140),
        Several(f"{path}/Strd", "structured", model.Structured, structured, ELEMENTS_MAX),
    )


_TRANSFER: Final = "CdtTrfTxInf"

_CREDIT_TRANSFER: Final[Layout] = (
    *_group(method=True),
    Text(f"{_TRANSFER}/PmtId/InstrId", "instruction_id", fields.TEXT_35),
    Text(f"{_TRANSFER}/PmtId/EndToEndId", "end_to_end_id", fields.TEXT_35, is_needed=True),
    Text(f"{_TRANSFER}/PmtId/TxId", "transaction_id", fields.TEXT_35),
    Text(f"{_TRANSFER}/PmtId/UETR", "uetr", fields.UETR),
    Text(f"{_TRANSFER}/PmtTpInf/LclInstrm/Prtry", "local_instrument", fields.TEXT_35),
    Text(f"{_TRANSFER}/PmtTpInf/CtgyPurp/Prtry", "category_purpose", fields.TEXT_35),
    Money(f"{_TRANSFER}/IntrBkSttlmAmt", "amount", is_needed=True),
    Text(f"{_TRANSFER}/IntrBkSttlmDt", "settled_on", fields.DATE),
    Text(f"{_TRANSFER}/ChrgBr", "charge_bearer", fields.CODE, is_needed=True),
    *_between(_TRANSFER),
    Text(f"{_TRANSFER}/Dbtr/Nm", "debtor.name", fields.TEXT_140, is_needed=True),
    *_account(f"{_TRANSFER}/DbtrAcct", "debtor"),
    *_agent(f"{_TRANSFER}/DbtrAgt", "debtor_agent"),
    *_agent(f"{_TRANSFER}/CdtrAgt", "creditor_agent"),
    Text(f"{_TRANSFER}/Cdtr/Nm", "creditor.name", fields.TEXT_140, is_needed=True),
    *_account(f"{_TRANSFER}/CdtrAcct", "creditor"),
    *remittance_in(f"{_TRANSFER}/RmtInf"),
    DefaultUetr(f"{_TRANSFER}/PmtId/UETR", "debtor_agent"),
)

_STATUS: Final = "TxInfAndSts"

_STATUS_REPORT: Final[Layout] = (
    *_group(method=False),
    *_original(_STATUS),
    Text(f"{_STATUS}/TxSts", "status", fields.CODE, is_needed=True),
    *_reasons(f"{_STATUS}/StsRsnInf"),
    Text(f"{_STATUS}/AccptncDtTm", "accepted", fields.DATE_TIME),
    *_between(_STATUS),
    DefaultUetr(f"{_STATUS}/OrgnlUETR", "instructed", of="original"),
)

_PAYMENT_RETURN: Final[Layout] = (
    *_group(method=True),
    Text("TxInf/RtrId", "return_id", fields.TEXT_35),
    *_original("TxInf"),
    Money("TxInf/RtrdIntrBkSttlmAmt", "amount", is_needed=True),
    Text("TxInf/IntrBkSttlmDt", "settled_on", fields.DATE),
    Text("TxInf/ChrgBr", "charge_bearer", fields.CODE),
    *_between("TxInf"),
    *_reasons("TxInf/RtrRsnInf"),
    DefaultUetr("TxInf/OrgnlUETR", "instructed", of="original"),
)

_STATUS_REQUEST: Final[Layout] = (
    *_group(method=False),
    Text("TxInf/StsReqId", "request_id", fields.TEXT_35),
    *_original("TxInf"),
    *_between("TxInf"),
    DefaultUetr("TxInf/OrgnlUETR", "instructing", of="original"),
)


def _case(path: str) -> Layout:
    return (
        Text("Assgnmt/Id", "message_id", fields.TEXT_35, is_needed=True),
        *_answered("Assgnmt/Assgnr/Agt", "assigner"),
        *_answered("Assgnmt/Assgne/Agt", "assignee"),
        Text("Assgnmt/CreDtTm", "created", fields.DATE_TIME, is_needed=True),
        Text(f"{path}/Id", "case_id", fields.TEXT_35),
        Text(f"{path}/Cretr/Pty/Nm", "case_customer", fields.TEXT_140),
        *_answered(f"{path}/Cretr/Agt", "case_creator", of=path, unless=f"{path}/Cretr/Pty/Nm"),
    )


_UNDERLYING: Final = "Undrlyg/TxInf"

_CANCELLATION_REQUEST: Final[Layout] = (
    *_case("Case"),
    Text(f"{_UNDERLYING}/CxlId", "cancellation_id", fields.TEXT_35),
    *_original(_UNDERLYING),
    Money(f"{_UNDERLYING}/OrgnlIntrBkSttlmAmt", "amount"),
    Text(f"{_UNDERLYING}/OrgnlIntrBkSttlmDt", "settled_on", fields.DATE),
    *_reasons(f"{_UNDERLYING}/CxlRsnInf"),
    DefaultUetr(f"{_UNDERLYING}/OrgnlUETR", "assigner", of="original"),
)

_DETAILS: Final = "CxlDtls/TxInfAndSts"

_RESOLUTION: Final[Layout] = (
    *_case("RslvdCase"),
    Text("Sts/Conf", "confirmation", fields.CODE, is_needed=True),
    Text(f"{_DETAILS}/CxlStsId", "cancellation_id", fields.TEXT_35),
    *_original(_DETAILS),
    Text(f"{_DETAILS}/TxCxlSts", "status", fields.CODE),
    *_reasons(f"{_DETAILS}/CxlStsRsnInf"),
    Text(
        f"{_DETAILS}/RsltnRltdInf/TxId",
        "return_id",
        fields.TEXT_35,
        other_paths=("CrrctnTx/IntrBk/TxId", "RsltnRltdInf/TxId"),
    ),
    Money(
        f"{_DETAILS}/RsltnRltdInf/IntrBkSttlmAmt",
        "amount",
        other_paths=("CrrctnTx/IntrBk/IntrBkSttlmAmt", "RsltnRltdInf/IntrBkSttlmAmt"),
    ),
    DefaultUetr(f"{_DETAILS}/OrgnlUETR", "assignee", of="original"),
)

HEADER: Final[Layout] = (
    *_answered("Fr/FIId", "sender"),
    *_answered("To/FIId", "receiver"),
    Text("BizMsgIdr", "message_id", fields.TEXT_35, is_needed=True),
    Text("MsgDefIdr", "definition", fields.TEXT_35, is_needed=True),
    Text("MktPrctc/Regy", "registry", fields.TEXT_350),
    Text("MktPrctc/Id", "market_practice", fields.TEXT_350),
    Text("CreDt", "created", fields.DATE_TIME, is_needed=True),
)

_DEFINITIONS: Final = (
    Definition(
        "pacs.008.001.08", "FIToFICstmrCdtTrf", model.CreditTransfer, _CREDIT_TRANSFER, "FedNowCustomerCreditTransfer"
    ),
    Definition("pacs.002.001.10", "FIToFIPmtStsRpt", model.StatusReport, _STATUS_REPORT, "FedNowPaymentStatus"),
    Definition("pacs.004.001.10", "PmtRtr", model.PaymentReturn, _PAYMENT_RETURN, "FedNowPaymentReturn"),
    Definition(
        "pacs.028.001.03", "FIToFIPmtStsReq", model.StatusRequest, _STATUS_REQUEST, "FedNowPaymentStatusRequest"
    ),
    Definition(
        "camt.056.001.08", "FIToFIPmtCxlReq", model.CancellationRequest, _CANCELLATION_REQUEST, "FedNowReturnRequest"
    ),
    Definition("camt.029.001.09", "RsltnOfInvstgtn", model.Resolution, _RESOLUTION, "FedNowReturnRequestResponse"),
)

DEFINITIONS: Final = {definition.namespace: definition for definition in _DEFINITIONS}
"""Every message that is read and written, by the namespace of its Document."""

BY_VIEW: Final = {definition.view: definition for definition in _DEFINITIONS}
"""The message definitions, by view type."""
