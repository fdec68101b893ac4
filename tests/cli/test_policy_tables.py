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
        ("+/creds/a", "absent/creds/b", 0),
        ("absent/creds/a", "database/creds/admin", 0),
        ("absent/creds/a", "Absent/creds/a", 1),
        ("absent/creds/a", "absents/creds/a", 1),
        ("team-a/data/*", "team-b/data/db", 0),
        ("shop/data/*", "shop2/data/db", 0),
        ("db-ro/creds/app", "db-rw/creds/app", 0),
        ("pay-eu/data/*", "pay-us/data/db", 0),
    ],
)
def test_a_denied_api_path_needs_no_mount_unless_it_is_probably_misspelt(served, tmp_path, rule, path, code):
    (tmp_path / "app.hcl").write_text(f'path "{rule}" {{ capabilities = ["read"] }}')
    (tmp_path / "app.test").write_text(f"file app.hcl\ndeny read {path}")

    run = served("policy", "test", str(tmp_path / "app.test"))

    assert (run.code, "Nothing is mounted" in run.err) == (code, True)


def test_a_path_that_the_policy_itself_grants_needs_no_data(served, tmp_path):
    rules = (f'path "{path}" {{ capabilities = ["read"] }}' for path in ("absent/data/app/*", "absent/app/*"))
    (tmp_path / "app.hcl").write_text("\n".join(rules))
    (tmp_path / "app.test").write_text("file app.hcl\ndeny update absent/app/db")

    assert served("policy", "test", str(tmp_path / "app.test")).code == 0


def test_a_typo_that_was_copied_from_a_denying_rule_fails(served, tmp_path):
    served("secrets", "enable", "-path=copied", "kv-v2")
    (tmp_path / "app.hcl").write_text('path "copeid/data/hr/*" { capabilities = ["deny"] }')
    (tmp_path / "app.test").write_text("file app.hcl\ndeny read copeid/data/hr/pay")

    assert served("policy", "test", str(tmp_path / "app.test")).code == 1


@pytest.mark.parametrize("line", ["deny read prod/data/db", "deny delete sys/tools/hash"])
def test_a_true_denial_passes_with_a_warning_although_nothing_serves_it(served, tmp_path, line):
    (tmp_path / "app.hcl").write_text('path "prod/*" { capabilities = ["deny"] }')
    (tmp_path / "app.test").write_text(f"file app.hcl\n{line}")

    run = served("policy", "test", str(tmp_path / "app.test"))

    assert (run.code, run.out, "Warning" in run.err) == (0, "1 of 1 results are as expected\n", True)


TEMPLATED = """
path "secret/data/users/{{identity.entity.name}}/*" { capabilities = ["read"] }
path "secret/data/users/root/*" { capabilities = ["deny"] }
path "secret/data/teams/*" { capabilities = ["read"] }
path "secret/data/teams/{{identity.entity.metadata.rival}}*" { capabilities = ["deny"] }
"""


@pytest.mark.parametrize(
    ("line", "code", "summary"),
    [
        ("deny read secret/data/users/kate/a", 0, "0 of 1 results are as expected; 1 not checked"),
        ("allow read secret/data/teams/shop/a", 0, "0 of 1 results are as expected; 1 not checked"),
        ("allow read secret/data/users/kate/a", 1, "0 of 1 results are as expected"),
    ],
)
def test_a_line_that_depends_on_a_template_is_not_checked(served, tmp_path, line, code, summary):
    (tmp_path / "app.hcl").write_text(TEMPLATED)
    (tmp_path / "app.test").write_text(f"file app.hcl\n{line}")

    run = served("policy", "test", str(tmp_path / "app.test"))

    assert (run.code, run.out.splitlines()[-1]) == (code, summary)
    assert "{{identity.entity." in run.out
    assert "-name" in run.out


@pytest.mark.parametrize("question", ["delete secret/data/users/kate/a", "read secret/data/users/root/a", "read sys/a"])
def test_a_template_that_cannot_change_the_result_is_not_named(served, tmp_path, question):
    (tmp_path / "app.hcl").write_text(TEMPLATED)
    (tmp_path / "app.test").write_text(f"policy default\nfile app.hcl\ndeny {question}")

    assert served("policy", "test", str(tmp_path / "app.test")).out == "1 of 1 results are as expected\n"


def test_an_explanation_of_a_policy_names_its_skipped_template(served):
    served("policy", "write", "templated", "-", stdin=TEMPLATED)

    run = served("policy", "explain", "-policy=templated", "read", "secret/data/users/kate/a")

    assert run.out.startswith("Incomplete: The rule 'secret/data/users/{{identity.entity.name}}/*' of policy")
    assert "not checked" in run.out
