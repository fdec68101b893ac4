"""A session whose token, namespace or node gets into an unusual state."""

from tests.support.ui import Person, running_site, text_of


def test_signing_out_at_a_sealed_node_ends_the_session(tmp_path):
    with running_site(tmp_path) as site, Person(site.address) as leaving, Person(site.address) as staying:
        leaving.sign_in(site.root_token)
        staying.sign_in(site.root_token)
        site.write("sys/seal")
        assert staying.get("sys/account").url.path == "/ui/sys/unseal"

        assert leaving.submit("sys/login", "logout").url.path == "/ui/sys/unseal"

        site.cluster.unseal(site.node)
        assert staying.get("sys/account").url.path == "/ui/sys/account"
        assert leaving.get("sys/account").url.path == "/ui/sys/login"


def test_a_login_that_cannot_become_a_session_leaves_no_token(site, person):
    mount = site.auth("userpass")
    site.write(f"auth/{mount}/users/ann", password="right", token_num_uses=5)

    response = person().submit("sys/login", "userpass", mount=mount, username="ann", password="right")

    assert "has a use limit" in text_of(response)
    assert site.status("LIST", f"sys/leases/lookup/auth/{mount}/login/ann") == 404
