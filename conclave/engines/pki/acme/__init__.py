"""ACME (RFC 8555): clients prove control of their names, and get certificates without a token.

* `routes`       the paths of all directories               * `settings`     `config/acme`
* `directory`    the role and issuer behind a URL           * `exchange`     authenticates a request, completes its response
* `jws`          signed messages and account keys           * `nonces`       protection against replays
* `accounts`     registration, changes, new keys            * `bindings`     external account binding
* `orders`       orders, authorizations and challenges      * `identifiers`  the names in orders and signing requests
* `validation`   the queues of challenges                   * `probes`       http-01, dns-01 and tls-alpn-01
* `certificates` finalization, download and revocation      * `authority`    applies the role to an order
* `records`      the stored types                           * `limits`       how much clients can store
* `cleanup`      expiry and tidy                            * `problems`     errors
* `management`   accounts as operators see them
"""
