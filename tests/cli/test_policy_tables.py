"""`policy test` with a real server that lacks a mount."""

import pytest

pytestmark = pytest.mark.servers


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("allow read absent/creds/a", 0),
        ("allow read absent/creds/b", 1),
        ("allow read tables/a", 1),
        ("deny read tables/a", 1),
        ("deny read tabels/data/a", 1),
    ],
)
def test_only_a_granted_api_path_passes_without_a_route(served, tmp_path, line, code):
    served("secrets", "enable", "-path=tables", "kv-v2")
    rules = (f'path "{path}" {{ capabilities = ["read"] }}' for path in ("absent/creds/a", "tables/data/a"))
    (tmp_path / "app.hcl").write_text("\n".join(rules))
    (tmp_path / "app.test").write_text(f"file app.hcl\n{line}")

    run = served("policy", "test", str(tmp_path / "app.test"))

    assert (run.code, "Warning" in run.err) == (code, True)


@pytest.mark.parametrize(
    ("rule", "path", "code"),
    [
        ("absent/creds/a", "absent/creds/b", 0),
        ("absent/creds/a", "absent/creds/a", 1),
        ("absent/creds/a", "absnet/creds/a", 1),
        ("absent/data/a", "absent/data/b", 0),
        ("absent/data/a", "absent/metadata/a", 0),
        ("absent/data/pay/api", "absent/pay/api", 1),
        ("absent/kv/data/a", "absent/vk/data/a", 1),
        ("auth/absent/role/a", "auth/absent/role/b", 0),
        ("auth/absent/role/a", "auth/absnet/role/a", 1),
        ("+/creds/a", "absent/creds/b", 1),
    ],
)
def test_a_denied_api_path_needs_no_mount_if_the_policy_names_it(served, tmp_path, rule, path, code):
    (tmp_path / "app.hcl").write_text(f'path "{rule}" {{ capabilities = ["read"] }}')
    (tmp_path / "app.test").write_text(f"file app.hcl\ndeny read {path}")

    run = served("policy", "test", str(tmp_path / "app.test"))

    assert (run.code, "Nothing is mounted" in run.err) == (code, True)


def test_a_typo_that_was_copied_from_a_denying_rule_fails(served, tmp_path):
    (tmp_path / "app.hcl").write_text('path "secrte/data/hr/*" { capabilities = ["deny"] }')
    (tmp_path / "app.test").write_text("file app.hcl\ndeny read secrte/data/hr/pay")

    assert served("policy", "test", str(tmp_path / "app.test")).code == 1
