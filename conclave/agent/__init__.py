"""The agent and the proxy: HTTP clients of a server that run next to an application (`docs/guides/clients/agent.md`).

* `process`    connects the parts; signals, exit codes   * `config`, `config_reader`  the configuration
* `upstream`   requests to the server                    * `leases`       times to renew and to replace
* `auto_auth`  keeps a valid token                       * `logins`       the credentials of each auth method
* `sinks`      writes the token to files                 * `files`        atomic writes
* `templates`  decides when to render                    * `rendering`    one rendering; `functions` its functions
* `sources`    keeps the templates' secrets current      * `queries`      fetches them; `mounts`, `certificates`
* `programs`   commands, and the child of exec mode      * `workers`      threads
* `listeners`  HTTP for applications                     * `api_proxy`    forwarding, and the agent's own endpoints
* `cache`      answers with leases and tokens            * `persistence`  hands them to the next agent
* `metrics`    counters

One agent runs for each application, so memory matters more than throughput. It uses threads and the standard library's HTTP,
and imports cryptography and YAML only if the configuration needs them.
"""
