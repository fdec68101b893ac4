"""`policy write` and VAULT_FORMAT."""

import pytest

pytestmark = pytest.mark.servers


@pytest.mark.parametrize(
    ("value", "flags", "start"),
    [("bad", [], "Success!"), ("json", ["-dry-run"], "{"), ("json", ["-dry-run", "-format=csv"], '"name",')],
)
def test_only_a_dry_run_reads_the_format_variable(served, tmp_path, value, flags, start):
    file = tmp_path / "app.hcl"
    file.write_text('path "cubbyhole/a" { capabilities = ["read"] }')
    served.set(VAULT_FORMAT=value)
    assert served("policy", "write", *flags, "formatted", str(file)).out.startswith(start)
