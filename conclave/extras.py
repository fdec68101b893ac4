"""The advice for a missing optional library. `pyproject.toml` lists the extras."""


def install_advice(extra: str) -> str:
    """Say how to add an extra to an installation."""
    return (
        f"install Conclave with the extra '{extra}', and restart it: in its source, run "
        f"`deploy/install /opt/conclave {extra}`, or `pipx install --force '.[{extra}]'` with your other extras"
    )
