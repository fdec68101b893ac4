"""Go's text/template, for templates written for Vault: account names, LDIF, and the agent's files.

    template = Template.parse('{{printf "v-%s-%s" .RoleName (random 8)}}', functions={"random": random_letters})
    template.render(Record({"RoleName": "app"}))

Start with `execution.py`, which applies the nodes from `parser.py` to data. `functions.py` shows how to declare a function.

Data are Python's: dict (Go's map[string]interface {}), list, str, bytes, int, float, bool and None. A `Record` is a dict with
fixed fields, like a Go struct: a name that it lacks is an error, while a missing key of a map prints as `<no value>`. A
`Receiver` has methods.

Not supported: complex numbers and channels. A budget limits the work, so every template terminates.

Source: the documentation of Go's packages text/template and fmt.
"""

from conclave.formats.gotemplate.errors import TemplateError
from conclave.formats.gotemplate.execution import Template
from conclave.formats.gotemplate.values import Record

__all__ = ["Record", "Template", "TemplateError"]
