"""Grants as they are stored: who holds which level of access to which object (ADR 0058). Start reading with `records.py`.

`store.py` finds them by subject and by object, `held.py` finds those of a token, and `endings.py` ends them with their
subjects and objects. `inherited.py` gives their approvals to an object that returns. `former.py` has those that release
0.6.0 stored as policies. What a grant permits is in `core/policy/grants.py`.
"""
