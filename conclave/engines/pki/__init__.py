"""The pki engine, a certificate authority: X.509 certificates, their revocation, CRLs, OCSP and ACME.

Start with `operations/issuing.py`. Each layer imports only those below it:

* `importing.py`             the records in a snapshot of Vault or OpenBao, with `acme_importing.py`
* `tidy.py`, `tidy_runs.py`  removal of expired records
* `acme/`                    certificates for clients that prove their names
* `operations/`              the other paths, except those of roles
* `issuance/`                roles and their paths; from a request to a checked certificate
* `store/`                   issuers, keys, certificates and CRLs in storage
* `encoding/`                keys, names and extensions, between the API's fields and DER

Sources: RFC 5280; Vault's page "PKI secrets engine (API)"; responses and messages measured on a real server.
"""
