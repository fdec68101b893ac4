"""Faults that tests have missed before. Each run plants them, and all must be noticed."""

KNOWN = [
    # One share reveals the key in 256 guesses.
    (
        "storage/barrier/shamir.py",
        'b"".join(random(threshold - 1) for _ in secret)',
        "random(threshold - 1) * len(secret)",
    ),
    # Anybody can compute the hashes of rows, and confirm guessed names.
    ("storage/barrier/cipher.py", "key=keyring.name_key, person=_PERSON_ROW", "person=_PERSON_ROW"),
    # A batch token works without its namespace's suffix.
    ("conclave/core/tokens/store.py", " and record.namespace_id == namespace_id", ""),
    # The later steps of a write skip the policies.
    (
        "conclave/core/request/authorization.py",
        "self._require(plan, request, view, record, grant, is_approved=is_approved)",
        "pass",
    ),
]
