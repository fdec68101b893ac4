"""The injector: a mutating admission webhook that adds agents to pods with `vault.hashicorp.com/` annotations.

* `annotations`   typed values and their defaults      * `webhook`       AdmissionReview over HTTP, metrics
* `agent_config`  the agent's configuration            * `certificates`  the webhook's own TLS
* `containers`    the agent's containers               * `settings`      the command's options
* `pods`          the patch for a pod                  * `running`       the process

The left column is pure. Source: Vault's documentation, "Agent injector annotations".
"""
