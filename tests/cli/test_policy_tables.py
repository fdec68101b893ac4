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
