"""Keeps a credential from deciding other clients' transactions across shards.

Any client may help to resolve a transaction that it meets, so each step that names one carries a *proof*:

    proof                     allows                      comes from
    the transaction's secret  every step                  its coordinator; see cluster/access/transactions.py
    "expired"                 SETTLE in the primary       the query STATE of an intent that is ABORT_AFTER_S old
    "committed" or "aborted"  FINISH with that outcome    the query STATE of a decision

The last two are message authentication codes, which the guard adds to replies. Their key belongs to the credential, and
only the nodes know it. Any node can therefore check them without asking a shard, and a retry gets the same verdict.
The result of a command gets none, because it may be that of another command with the same sequence number.

Invariant: only a coordinator or an administrator can record a decision outside the transaction's primary. A proof of a
decision thus need not name its shard. A coordinator is trusted with its own transaction, because it has the rights to
run any part of it alone.
"""

from hashlib import blake2b
from hmac import compare_digest

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.transactions import ABORT_AFTER_S, id_of
from tenfold.proto.gen.txn_pb2 import Txn, TxnAnswer

PROOF_BYTES = 16


def check_proof(credential: Credential, step: Txn, shard: int) -> None:
    """Raise PermissionDenied unless a step that names a transaction may be sent to `shard`."""
    if step.step == Txn.FINISH and compare_digest(step.proof, _decision_proof(credential, step.id, step.committed)):
        return
    if step.step == Txn.SETTLE and compare_digest(step.proof, _expiry_proof(credential, step.id, shard)):
        return
    if id_of(step.proof) != step.id:
        credential.require_admin("deciding another client's transaction")


def prove_state(credential: Credential, body: bytes) -> bytes:
    """Add the proofs to the encoded answer to the query STATE."""
    answer = TxnAnswer.FromString(body)
    for decision in answer.decisions:
        decision.proof = _decision_proof(credential, decision.id, decision.committed)
    for intent in answer.intents:
        if answer.intent_age_ms >= ABORT_AFTER_S * 1000:
            answer.abort_proof = _expiry_proof(credential, intent.id, intent.home)
        else:
            answer.is_too_early_to_abort = True
    return answer.SerializeToString()


def _decision_proof(credential: Credential, txn_id: bytes, committed: bool) -> bytes:
    return _sign(credential, b"committed" if committed else b"aborted", txn_id)


def _expiry_proof(credential: Credential, txn_id: bytes, primary: int) -> bytes:
    return _sign(credential, b"expired", b"%d %s" % (primary, txn_id))


def _sign(credential: Credential, fact: bytes, subject: bytes) -> bytes:
    return blake2b(subject, key=credential.session_key, person=fact, digest_size=PROOF_BYTES).digest()
