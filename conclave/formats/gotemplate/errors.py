"""The one error of templates."""


class TemplateError(Exception):
    """A template cannot be parsed or rendered. The message names the template, the place and the cause."""
