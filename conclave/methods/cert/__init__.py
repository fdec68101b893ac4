"""The cert auth method: login with the client certificate of a TLS connection.

The handshake proves that the client has the certificate's key. This method decides whether the certificate is trusted. A
standby forwards the client's chain with the request.

* `method`           the operations; start here
* `roles`            the fields of a role, and their validation
* `certificates`     reading certificates
* `chains`           checks of a client's certificates against a role
* `revocation_lists` CRLs, pasted or fetched
* `responders`       OCSP
* `importing`        the records of Vault and OpenBao

Source: Vault's API page "TLS certificate auth method"; messages measured on a real server.
"""
