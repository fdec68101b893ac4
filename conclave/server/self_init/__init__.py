"""Self-initialisation: a new node with `initialize` blocks founds a cluster, and sends it the requests of these blocks.

* `procedure`  when and how that happens; start here
* `values`     values that come from variables, files, templates and earlier requests

Source: OpenBao's pages "Self-initialization" and "Profile system".
"""
