"""The table of ETSI GS QKD 014 with a KME that follows the text and chooses freely where the text is silent."""

import base64
import os
from pathlib import Path
from typing import Any
from uuid import uuid4

from kmes.purchased_kme import listening
from kmes.vendor_pki import Vendor
from qkms_dev.cluster.waits import patient
from qkms_qkd.conformance.etsi014_table import ETSI014_CASES
from qkms_qkd.conformance.runner import Harness, Party, run
from qkms_qkd.etsi014.messages import EXTENSION_NOT_SUPPORTED, KEYS_NOT_FOUND
from qkms_qkd.http.tls import TlsFiles

STATUS = {
    "source_KME_ID": "A",
    "target_KME_ID": "B",
    "master_SAE_ID": "SAE 1",
    "slave_SAE_ID": "SAE 2",
    "key_size": 256,
    "stored_key_count": 5,
    "max_key_count": 10,
    "max_key_per_request": 1,
    "max_key_size": 1024,
    "min_key_size": 1,
    "max_SAE_ID_count": 0,
}


def answer(operation: str, asked: Any) -> tuple[int, object]:
    """Delivers keys of any size to anybody, one at a time, whatever number is requested."""
    if operation == "status":
        return 200, STATUS
    if operation == "dec_keys":
        return 400, {"message": KEYS_NOT_FOUND}
    if (asked or {}).get("extension_mandatory"):
        return 400, {"message": EXTENSION_NOT_SUPPORTED}
    size = (asked or {}).get("size", 256)
    return 200, {"keys": [{"key_ID": str(uuid4()), "key": base64.b64encode(os.urandom(-(-size // 8))).decode()}]}


async def test_choices_that_the_standard_leaves_open_are_not_deviations(tmp_path: Path) -> None:
    vendor = Vendor(tmp_path)
    sae = vendor.issue("SAE 1")
    async with listening(vendor, vendor.issue("KMS A"), answer) as port:
        tls = TlsFiles(vendor.ca, sae.certificate, sae.private_key)
        harness = Harness(
            Party("SAE 1", f"https://127.0.0.1:{port}", tls, "cn:KMS A"), "SAE 2", timeout_s=patient(10.0)
        )
        verdicts = await run(ETSI014_CASES, harness)
        await harness.close()
    found = {verdict.requirement: verdict.outcome for verdict in verdicts}
    assert "deviates" not in found.values(), verdicts
    assert {requirement for requirement, outcome in found.items() if outcome == "differs"} == {
        "400 for a size that is not a multiple of 8",
        "400 for a number of 0",
        "400 for an unknown slave SAE",
    }
    assert found["enc_keys by POST honours number and size"] == "not run"


def test_every_case_names_the_clause_of_its_method() -> None:
    clauses = {"enc_keys": "5.3", "dec_keys": "5.4"}
    for case in ETSI014_CASES:
        for method, clause in clauses.items():
            assert not case.requirement.startswith(method) or case.clause == clause
