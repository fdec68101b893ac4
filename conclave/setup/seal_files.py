"""A new node's `seal` block: from the operator's file, or from the cluster's settings.

The functions return the files that `conclave setup` writes to the directory of the configuration (`Machine.config`): one with
the block, and copies of public certificates that the block names.

The server may run as a service. So relative paths in the block are made absolute, and no path may lead into a *hidden*
directory, such as /home or /tmp, which the service cannot see (`Machine.hidden`).
"""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from conclave.client.errors import CommandError
from conclave.config.reader import FILE_SUFFIXES, ConfigError, load_seal_blocks
from conclave.config.seals import SEALS
from conclave.formats import hcl
from conclave.formats.text import decode_text, read_file, without_last_commas
from conclave.setup.files import File, block
from conclave.setup.invitation import Admission
from conclave.setup.machine import Machine

_PATH_KEYS: Final = ("tls_ca_cert", "tls_client_cert", "tls_client_key", "shared_creds_filename", "credentials")


def of_file(machine: Machine, source: Path) -> list[File]:
    """Return the files for the one seal block in a file. Its other content is ignored."""
    content = read_file(source)
    text = decode_text(content, str(source))
    try:
        body = hcl.parse(without_last_commas(text) if text.lstrip().startswith("{") else text, str(source)).body
        blocks = body.blocks("seal", source=str(source))
        if len(blocks) != 1:
            raise CommandError(f'{source} must have exactly one block like seal "transit" {{ … }}')
        # Check the settings now, if that is possible. A pipe cannot be read twice, `SEALS` has only the built-in types,
        # and a customized service may get variables that this process lacks.
        if source.is_file() and blocks[0].labels[0] in SEALS and not machine.is_customized():
            load_seal_blocks(source, machine.environment)
    except (hcl.HclError, ConfigError) as error:
        raise CommandError(str(error)) from error
    if source.parent.resolve() == machine.config and source.suffix in FILE_SUFFIXES:  # the server reads it anyway
        return [File(machine.config / source.name, content, is_secret=True)]
    seal = blocks[0]
    settings = seal.value.plain()
    public: dict[str, bytes] = {}
    ca_path = settings.get("tls_ca_cert")
    # A CA's certificate is no secret, so a hidden one can be copied.
    if ca_path and _is_hidden(machine, Path(ca_path).absolute()):
        public["tls_ca_cert"] = read_file(Path(ca_path))
    return _files(machine, kind=seal.labels[0], settings=settings, public=public)


def of_cluster(machine: Machine, admission: Admission, secrets: Mapping[str, str]) -> list[File]:
    """Return the files for the cluster's seal, with the settings that the operator has added."""
    public = {key: pem.encode() for key, pem in admission.seal_files.items()}
    return _files(machine, admission.seal_type, {**admission.seal_settings, **secrets}, public)


def _files(machine: Machine, kind: str, settings: Mapping[str, object], public: Mapping[str, bytes]) -> list[File]:
    """Return the file with the block, and a file for each setting in `public`, which has the content of those files."""
    # The names of settings become part of the block's text and of file names.
    if not all(re.fullmatch(r"[\w-]+", key) for key in (*settings, *public)):
        raise CommandError("A setting of the seal has an invalid name.")
    copies = {key: File(machine.config / f"seal-{key}.pem", content) for key, content in public.items()}
    values = {key: _for_server(machine, key, value) for key, value in settings.items() if key not in copies}
    text = block(f"seal {json.dumps(kind)}", values | {key: file.path for key, file in copies.items()})
    return [*copies.values(), File(machine.seal_file, text.encode(), is_secret=True)]


def _for_server(machine: Machine, key: str, value: object) -> object:
    """Make a path absolute. Its file is not copied, because a key may be kept off the data's disk on purpose."""
    if not isinstance(value, str) or not value or value.startswith(("{", "env://")):  # JSON and variables are no paths.
        return value
    prefix = "file://" if value.startswith("file://") else ""
    if not prefix and key not in _PATH_KEYS:
        return value
    path = Path(value.removeprefix(prefix)).absolute()
    if _is_hidden(machine, path):
        raise CommandError(
            f"The service cannot see {path}, the seal's {key}. Move it, for example to {machine.config}."
        )
    return f"{prefix}{path}"


def _is_hidden(machine: Machine, path: Path) -> bool:
    return any(map(path.is_relative_to, machine.hidden))
