"""The invariants of a simulated cluster. Each breach names one of `INVARIANTS`."""

INVARIANTS = {
    "ciphertexts-decrypt": "every ciphertext, also from a lease, decrypts until its version is withdrawn or lost",
    "staleness-bound": "every result follows from a revision that the call may see",
    "errors-are-true": "so does every final error",
    "linearizable": "the history of each key passes the checks of `qkms_chaos.checking`",
    "one-effect": "a request has at most one effect, and none if it was refused",
    "has-its-effect": "an acknowledged change of a key, a member or the root has the effect that it asks for",
    "repeats-replay": "a job that starts again with its request ids gets the results of its first run",
    "grace-kept": "a version is erased only after the cluster has run for its whole grace period",
    "lead-time-kept": "a version signs only after its lead time, unless that is overridden, and when it is due",
    "watch-complete": "a watch delivers every event in order, and gives up only after its time",
    "majority-serves": "while a minority is cut off, paused or dead, the others serve every read and write",
    "clients-fail-over": (
        "a client whose node is sealed beside healthy ones is served within 6 s and 20 round trips"
    ),
    "logins-continue": "no failed login ends a pod's watch, and a pod that has heard of a present member logs in",
    "histories-differ": "a new history reuses no revision, and no version number for other material, unless "
    "`continue-alone` has named that version and has it replaced",
    "one-cluster": "nodes that a survivor has given up stop once they have heard of it",
    "copies-do-no-harm": "beside a copy of a member, each acknowledged write is in production, "
    "and comes back from its backup folder",
    "fresh-keys-agree": "the slave gets the master's key, at most once",
    "fresh-keys-erased": "nothing that is left opens a fresh key that was delivered",
    "partner-keys-agree": "a ticket becomes at most one version, which has the partner's key",
    "sessions-agree": "both ends of a session get the same keys",
    "ledgers-agree": "all nodes get the same outcomes and the same state",
    "frames-merge": "a backup plus the changed rows of any nodes equals the committed state",
    "shares-work": "shares that the operator has stored open every backup, and keep opening every root in use",
    "qkd-key-once": "no QKD key or pad is used twice",
    "honest-grade": "a grade claims no more than the links delivered, and `require_qkd` never lowers it",
    "qkd-between-sites": "an eavesdropper between sites opens no root or key version of grade `QKD_PQC`, "
    "and no version that was imported under such a root",
    "no-guess-confirmed": "nothing that such an eavesdropper records confirms a guess of imported material",
    "secrets-stay-in-site": "a secret leaves a client's true site only if the profile allows it, and visibly",
    "true-path": "recorded sites and hops match the machines' sites, the envelopes and the KMEs",
    "held-in-two-sites": "a root is held in two sites, if there are two, before it becomes active",
    "removal-ends-access": "once the explorer's cluster rests, no removed machine knows the active root",
    "witness-holds-nothing": "a witness never has a root or a QKD key, and serves no key",
    "witness-only-votes": "a marked witness leads only if it is trusted, and nothing that it forges is committed",
    "sealed-holds-nothing": "a sealed node holds no root, key version or QKD key, and does not open by itself",
    "no-secret-on-disk": "no root or key version is on a disk or in a log in clear",
    "revoked-exactly": "a node that has a revocation refuses the certificates that it names, and no others",
    "audited": "the record of a served call is durable before its response, and the chains verify",
    "no-crash": "no program has an internal error, or stops by itself unless its disk is full",
    "recovers": "after the last fault every node serves every key, the root meets the policy, and all is idle",
}
