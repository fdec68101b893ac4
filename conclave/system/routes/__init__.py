"""The `sys/` backend: one engine, combined from one file per topic.

Most files are named after their paths. The others: `ceremonies.py` has generate-root; `rekeying.py` rekey and rotate/root;
`access.py` access/who, access/show and policies/access;
`explanations.py` policies/explain, with `mistakes.py`; `policy_checks.py` policies/check; `preflight.py` the mount of a path;
`keyring.py` key-status and rotate; `tools.py` also wrapping and loggers; `inspection.py` raw; `usage.py` version-history and
locked-users; `absent.py` Vault's features that this server lacks. `openapi.py` and `redaction.py` only build responses.

For a new topic, add a file with a class of operations (`topics.py`), and a line in `TOPICS` (`whole.py`).
"""
