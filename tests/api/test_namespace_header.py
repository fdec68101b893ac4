"""Namespaces in HTTP: the header, and the address of a sign-in page."""

import pytest

from conclave.api.protocol.translate import RequestHeaders, path_of, request_of
from conclave.sdk.errors import InvalidRequest, Redirected


def selected(header: bytes, path: bytes = b"/v1/kv/a") -> str:
    return request_of(
        b"GET", path, b"", RequestHeaders(namespace=header), request_id="1", remote=("127.0.0.1", 1)
    ).namespace


@pytest.mark.parametrize(
    ("header", "namespace"), [(b"/", ""), (b"root/", ""), (b"/a/b", "a/b/"), ("\ufeff\u00e9/ ".encode(), "\u00e9/")]
)
def test_the_header_is_normalized(header: bytes, namespace: str) -> None:
    assert selected(header) == namespace


def test_the_status_ignores_the_header_and_other_paths_of_nodes_reject_it() -> None:
    assert selected(b"a", b"/v1/sys/seal-status") == ""
    with pytest.raises(InvalidRequest, match="unavailable in namespaces"):
        selected(b"a", b"/v1/sys/storage/raft/snapshot")


def test_the_sign_in_page_stays_in_its_namespace() -> None:
    with pytest.raises(Redirected) as raised:
        path_of(b"/ui/vault/a/b/identity/oidc/provider/p/authorize", b"state=s")

    assert raised.value.location == "/v1/a/b/identity/oidc/provider/p/sign-in?state=s"
