"""The configuration of kube-apiserver's two plugins: `signer` signs service account tokens, and `kms` wraps keys of Secrets.

A plugin logs in like the agent, so the file has the agent's format (`agent/config.py`), with a further block for each plugin.
"""

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from conclave.agent import config as agent
from conclave.agent.config_reader import read
from conclave.agent.errors import AgentError
from conclave.agent.options import Options

_AGENT_ONLY: Final = ("template", "env_template", "template_config", "exec", "cache", "api_proxy", "exit_after_auth")


# In both blocks, `socket` is the Unix socket on which the plugin serves kube-apiserver, and `mount` is its engine's path.
class Signer(Struct, frozen=True):
    """`signer`."""

    socket: str
    keys_file: str = ""
    mount: str = "kubernetes-signer"


class Kms(Struct, frozen=True):
    """`kms`."""

    socket: str
    mount: str = "transit"
    key: str = "kubernetes"


class Config(agent.Config, frozen=True):
    """The top level. Each plugin reads only its own block."""

    signer: Signer | None = None
    kms: Kms | None = None


def load(options: Options) -> tuple[Config, list[str]]:
    """Return the configuration of the plugin that `options` names, and its warnings.

    Raises:
        AgentError: a file cannot be read or is invalid.
    """
    values, warnings = read(Config, options.config_paths, options.overrides)
    warnings += [f"{key} is ignored: it needs `conclave agent`" for key in _AGENT_ONLY if values.pop(key, None)]
    config = Config(**values)
    if conflict := next(_conflicts(config, options.name), None):
        raise AgentError("; ".join([conflict, *warnings[:3]]))
    if config.auto_auth and config.auto_auth.sink:
        warnings.append("sink is ignored: a plugin keeps its token to itself")
    if options.name == "signer" and config.signer and not config.signer.keys_file:
        warnings.append("signer has no keys_file, so an API server cannot start while the vault is unavailable")
    return config, warnings


def _conflicts(config: Config, name: str) -> Iterator[str]:
    if getattr(config, name) is None:  # `name` is "signer" or "kms".
        yield f"there is no {name} block"
    if config.auto_auth is None:
        yield "there is no auto_auth block"
    elif config.auto_auth.method.wrap_seconds:
        yield "a plugin cannot use a method with wrap_ttl"
    if any(not listener.place for listener in config.listener):
        yield "listener: address is missing"
