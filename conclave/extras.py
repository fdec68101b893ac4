"""The advice for a missing optional library. `pyproject.toml` lists the extras."""


def install_advice(extra: str) -> str:
    """Say how to add an extra to an installation."""
    return (
        f"install Conclave with the extra '{extra}': in its source, run `pipx install --force '.[{extra}]'` "
        f"or `deploy/install /opt/conclave {extra}`, and name your other extras, too"
    )
