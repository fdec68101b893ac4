"""Users, second factors, an identity provider and a client of the OpenID provider, for logins at the web interface."""

import base64
import sys
import time
from contextlib import contextmanager
from html import escape
from urllib.parse import parse_qsl, urlencode, urlsplit

from conclave.sdk.totp import CodeKey
from tests.support.identity_provider import IdentityProvider
from tests.support.outside import outside_server

PASSWORD = " correct horse "
HTML = {"Content-Type": "text/html"}
BROWSER = f"{sys.executable} -c 'import sys, urllib.request as web; web.urlopen(sys.argv[1]).read()' %s &"
"""For the variable of that name: it opens a login page, and follows its redirect."""


def query_of(address):
    return dict(parse_qsl(urlsplit(str(address)).query))


def new_namespace(site, parent=""):
    name = site.name("team")
    site.write(f"{parent}/sys/namespaces/{name}".lstrip("/"))
    return f"{parent}/{name}".lstrip("/")


def new_method(site, kind, namespace="", path="", **fields):
    """Enable an auth method; return its path below auth/, and its path from the root namespace."""
    path = path or site.name(kind)
    site.write(f"{namespace}/sys/auth/{path}".lstrip("/"), type=kind, **fields)
    return path, f"{namespace}/auth/{path}".lstrip("/")


def new_userpass(site, namespace="", config=None, **user):
    """Enable userpass with the user ada, and return its path below auth/."""
    mount, path = new_method(site, "userpass", namespace, config=config or {})
    site.write(f"{path}/users/ada", password=PASSWORD, **user)
    return mount


def code_of(url):
    """Return the current code of an `otpauth://` address."""
    key = CodeKey(base64.b32decode(query_of(url)["secret"]))
    return key.code(key.step_at(time.time_ns()))


def enforce_mfa(site, mount, *constraints):
    """Demand codes from ada: one for each list of method names. Return each method's id and ada's address for it."""
    entity_id = site.write(f"auth/{mount}/login/ada", password=PASSWORD)["auth"]["entity_id"]
    methods = {}
    for name in {name for each in constraints for name in each}:
        method_id = site.write("identity/mfa/method/totp", method_name=f"{name}-{mount}", issuer="Corp")["data"][
            "method_id"
        ]
        made = site.write("identity/mfa/method/totp/admin-generate", method_id=method_id, entity_id=entity_id)
        methods[name] = method_id, made["data"]["url"]
    for names in constraints:
        site.write(
            f"identity/mfa/login-enforcement/{site.name('enforcement')}",
            mfa_method_ids=[methods[name][0] for name in names],
            identity_entity_ids=[entity_id],
        )
    return methods


@contextmanager
def identity_provider():
    """Yield a provider whose login page returns at once. That page is at `localhost`, which is another site."""
    provider = IdentityProvider(int(time.time()))

    def respond(asked):
        if asked.path != "/authorization":
            return provider.respond(asked)
        result, callback = provider.visit(f"?{urlencode(asked.query)}"), asked.query["redirect_uri"]
        if asked.query.get("response_mode") == "form_post":
            return 200, form_page(callback, result), HTML
        return 302, None, {"Location": f"{callback}{'&' if '?' in callback else '?'}{urlencode(result)}"}

    with outside_server(respond) as server:
        provider.address = server.address
        provider.discovered["authorization_endpoint"] = f"{server.address}/authorization".replace(
            "127.0.0.1", "localhost"
        )
        yield provider


def form_page(address, fields):
    """Return a page whose button "Send" posts these fields."""
    inputs = "".join(f'<input type="hidden" name="{name}" value="{escape(text)}">' for name, text in fields.items())
    return f'<form method="post" action="{escape(address)}">{inputs}<button>Send</button></form>'.encode()


def new_oidc(site, provider, namespace="", **config):
    """Enable OIDC at a nested path, with a default role, and return that path."""
    mount, path = new_method(site, "oidc", namespace, f"corp/{site.name('sso')}")
    client = {"oidc_client_id": "app", "oidc_client_secret": "app-secret"}
    site.write(f"{path}/config", oidc_discovery_url=provider.address, default_role="staff", **client, **config)
    callback = f"{site.address}/ui/vault/auth/{mount}/oidc/callback"
    allowed = [callback, f"{callback}?namespace={namespace}"] if "namespace_in_state" in config else [callback]
    site.write(f"{path}/role/staff", user_claim="sub", allowed_redirect_uris=allowed)
    return mount


class Application:
    """A client of the OpenID provider `default`."""

    def __init__(self, site, redirect_uri, namespace=""):
        self._site = site
        self._provider = f"{namespace}/identity/oidc/provider/default".lstrip("/")
        client = f"{namespace}/identity/oidc/client/{site.name('wiki')}".lstrip("/")
        site.write(client, redirect_uris=[redirect_uri], assignments=["allow_all"])
        made = site.read(client)
        self._fields = {"client_id": made["client_id"], "redirect_uri": redirect_uri}
        self._secret = made["client_secret"]

    def fields(self, **more):
        return {**self._fields, "response_type": "code", "scope": "openid", "state": "a b/../&", **more}

    def address(self, **more):
        return f"{self._site.address}/ui/vault/{self._provider}/authorize?{urlencode(self.fields(**more))}"

    def redeem(self, code):
        """Return the ID token for a code."""
        fields = {"client_secret": self._secret, "grant_type": "authorization_code", "code": code}
        return self._site.write(f"{self._provider}/token", **self._fields, **fields)["id_token"]
