"""The injector: a mutating admission webhook that adds agents to pods with `vault.hashicorp.com/` annotations.

Start with `webhook.py`, which serves AdmissionReview, and `pods.py`, a pure function from a pod to its patch.
Source: Vault's documentation, "Agent injector annotations".
"""
