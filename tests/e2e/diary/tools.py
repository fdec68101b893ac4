"""The ways in which people reach the server. Each method returns data, or raises `Unsuccessful`."""

import json
import os
import subprocess
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from unittest import mock

import hvac

from conclave.cli.main import main
from tests.e2e.diary.diary import DENIED, NOT_FOUND
from tests.support import ui
from tests.support.harness import environment
from tests.support.pages import Inputs
from tests.support.ui_kv import OpenEditor

NOT_OFFERED = "not offered"
"""A page has no form or button for it, so the person could not try."""


class Unsuccessful(Exception):
    """Its argument is the outcome."""


def run(node, token, *words, program=None, stdin=""):
    """Return the exit code and both outputs of a command. Ours runs in this process."""
    variables = environment(node.directory, VAULT_ADDR=node.address, VAULT_TOKEN=token, VAULT_CACERT=str(node.tls.file))
    if program:
        done = subprocess.run(
            [program, *words], env=variables, input=stdin, capture_output=True, text=True, check=False
        )
        return done.returncode, done.stdout, done.stderr
    with (
        mock.patch.dict(os.environ, variables, clear=True),
        mock.patch("sys.stdin", StringIO(stdin)),
        redirect_stdout(StringIO()) as out,
        redirect_stderr(StringIO()) as err,
    ):
        return main(words), out.getvalue(), err.getvalue()


class Commands:
    """Our command line, or that of Vault or OpenBao."""

    def __init__(self, node, token, program=None):
        self._node, self._token, self._program = node, token, program

    def _run(self, *words, stdin=""):
        code, out, err = run(self._node, self._token, *map(str, words), program=self._program, stdin=stdin)
        if code:
            is_denied = "permission denied" in out + err or "Code: 403" in err
            assert is_denied or "No value found" in err or "No data found" in err or out.strip() == "{}", (out, err)
            raise Unsuccessful(DENIED if is_denied else NOT_FOUND)
        return out

    def get(self, secret, number=0):
        data = json.loads(self._run("kv", "get", "-format=json", *[f"-version={number}"] * bool(number), secret))[
            "data"
        ]
        if secret.mount.is_versioned and data["data"] is None:
            raise Unsuccessful(NOT_FOUND)
        return data["data"] if secret.mount.is_versioned else data

    def list(self, folder):
        self._run("kv", "list", folder)

    def put(self, secret, data):
        self._run("kv", "put", f"-mount={secret.mount.path}", secret.name, *_pairs(data))

    def patch(self, secret, data):
        self._run("kv", "patch", secret, *_pairs(data))

    def rollback(self, secret, number):
        self._run("kv", "rollback", f"-version={number}", secret)

    def delete(self, secret):
        self._run("kv", "delete", secret)

    def change_version(self, secret, verb, number):
        self._run("kv", verb, f"-versions={number}", secret)

    def remove(self, secret):
        self._run("kv", "metadata", "delete", secret)

    def move(self, secret, target, *flags):
        self._run("kv", "move", "-yes", *flags, secret, target)

    def write(self, path, body):
        if path.startswith("sys/policies/acl/"):
            self._run("policy", "write", path.rpartition("/")[2], "-", stdin=body["policy"])
            return {}
        out = self._run("write", "-format=json", path, "-", stdin=json.dumps(body))
        return json.loads(out)["data"] if out.startswith("{") else {}


def _pairs(data):
    return [f"{key}={value}" for key, value in data.items()]


class Hvac:
    def __init__(self, node, token, session):
        self._client = hvac.Client(node.address, token, session=session)
        self._v1, self._v2 = self._client.secrets.kv.v1, self._client.secrets.kv.v2

    @staticmethod
    @contextmanager
    def _outcome():
        try:
            yield
        except hvac.exceptions.Forbidden:
            raise Unsuccessful(DENIED) from None
        except hvac.exceptions.InvalidPath:
            raise Unsuccessful(NOT_FOUND) from None

    def _call(self, method, secret, /, **fields):
        with self._outcome():
            return method(path=secret.name, mount_point=secret.mount.path, **fields)

    def get(self, secret, number=0):
        if not secret.mount.is_versioned:
            return self._call(self._v1.read_secret, secret)["data"]
        read = self._v2.read_secret_version
        return self._call(read, secret, version=number or None, raise_on_deleted_version=True)["data"]["data"]

    def list(self, folder):
        self._call((self._v2 if folder.mount.is_versioned else self._v1).list_secrets, folder)

    def put(self, secret, data):
        if secret.mount.is_versioned:
            self._call(self._v2.create_or_update_secret, secret, secret=data)
        else:
            self._call(self._v1.create_or_update_secret, secret, secret=data, method="PUT")

    def delete(self, secret):
        versioned = secret.mount.is_versioned
        self._call(self._v2.delete_latest_version_of_secret if versioned else self._v1.delete_secret, secret)

    def change_version(self, secret, verb, number):
        self._call(getattr(self._v2, f"{verb}_secret_versions"), secret, versions=[number])

    def remove(self, secret):
        self._call(self._v2.delete_metadata_and_all_versions, secret)

    def write(self, path, body):
        with self._outcome():
            if path.startswith("sys/policy/"):
                response = self._client.sys.create_or_update_policy(path.rpartition("/")[2], body["policy"])
            else:
                response = self._client.write_data(path, data=body)
        return response["data"] if isinstance(response, dict) else {}


class Pages:
    """The forms of the web interface."""

    def __init__(self, browser):
        self._browser = browser

    @staticmethod
    def _checked(response):
        if response.status_code == 400 and "may only delete the newest version" in response.text:
            raise Unsuccessful(NOT_OFFERED)
        if response.status_code in (403, 404):
            raise Unsuccessful(DENIED if response.status_code == 403 else NOT_FOUND)
        assert response.status_code in (200, 303), (response.status_code, ui.text_of(response) or response.text)
        return response

    def _submit(self, path, action, **fields):
        form = {"csrf": self._browser.cookies["conclave-csrf"], "action": action, **fields}
        return self._checked(self._browser.post(path, data=form, follow_redirects=False))

    def _editor(self, path):
        response = self._browser.get(path, params={"view": "edit"})
        if response.status_code == 403:
            raise Unsuccessful(NOT_OFFERED)
        return self._checked(response)

    def get(self, secret, number=0):
        return self._submit(secret.route(), "export", version=number or "").json()

    def patch(self, secret, data):
        editor = OpenEditor(self._browser, self._editor(secret.route()))
        if not data.keys() <= {row["key"] for row in editor.rows}:  # Without the right to read, it shows no keys.
            raise Unsuccessful(NOT_OFFERED)
        for key, value in data.items():
            editor.row(key)["value"] = value
        assert self._checked(editor.press().response).history

    def rollback(self, secret, number):
        self._submit(secret.route(), "rollback", version=number, newest=len(secret.versions))

    def delete(self, secret):
        self._submit(secret.route(), "delete" if secret.mount.is_versioned else "remove")

    def change_version(self, secret, verb, number):
        self._submit(secret.route(), verb, version=number)

    def remove(self, secret):
        self._submit(secret.route(), "remove")

    def write(self, path, body):
        """Save a policy."""
        form = Inputs(self._editor(path)).values | body
        assert self._submit(f"{path}?view=edit", **form | {"action": "save"}).status_code == 303
        return {}
