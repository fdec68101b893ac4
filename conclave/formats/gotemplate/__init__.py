"""Go's text/template, for templates written for Vault: account names, LDIF, and the agent's files.

    template = Template.parse('{{printf "v-%s-%s" .RoleName (random 8)}}', functions={"random": random_letters})
    template.render(Record({"RoleName": "app"}))

* `lexer`      converts text to tokens
* `nodes`      the parts of a template
* `parser`     converts tokens to nodes
* `values`     truth, comparison and output of values
* `formatting` `printf` and its verbs
* `functions`  the functions that every template has, and how others are declared
* `budget`     the limits on steps and characters
* `execution`  applies nodes to data
* `times`      times in Go's layouts

Data are Python's: dict (Go's map[string]interface {}), list, str, bytes, int, float, bool and None. A `Record` is a dict with
fixed fields, like a Go struct: a name that it lacks is an error, while a missing key of a map prints as `<no value>`. A
`Receiver` has methods.

Not supported: complex numbers and channels. A budget limits the work, so every template ends.

Source: the documentation of Go's packages text/template and fmt.
"""

from conclave.formats.gotemplate.errors import TemplateError
from conclave.formats.gotemplate.execution import Template
from conclave.formats.gotemplate.values import Record

__all__ = ["Record", "Template", "TemplateError"]
