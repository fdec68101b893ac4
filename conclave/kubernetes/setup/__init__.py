"""`conclave kubernetes setup`: prepares the vault for the token signer and the KMS plugin, and writes their files.

Start at `running`. `plan` checks the input, `vault` creates what is missing on the server, `manifests` renders the files,
`directory` saves them, and `location` looks for signs that the vault runs in Kubernetes.
"""
