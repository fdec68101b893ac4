"""The work of the `pki` commands. It needs `cryptography`, so it is imported only when one of them runs.

* `issuers`   reads, compares and creates issuers         * `template`       the fields that reproduce a certificate
* `health`    configures and runs the health checks       * `findings`       the input and the result of a check
* `issuer_checks`, `mount_checks`   the checks
"""
