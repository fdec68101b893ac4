"""What `openssl` says about the certificates of a CA that `holders.link` has set up."""

import subprocess

from tests.support.programs import program


class Judge:
    def __init__(self, directory, node, mount):
        self.directory, self.node, self.mount = directory, node, mount
        self._fetch("root.pem", f"{mount}-root/ca/pem")
        self._fetch("issuer.pem", f"{mount}/ca/pem")

    def by_crl(self, certificate):
        """Verify the chain with the CRLs of both issuers."""
        self._fetch("root.crl", f"{self.mount}-root/crl/pem")
        self._fetch("issuer.crl", f"{self.mount}/crl/pem")
        lists = "-crl_check_all -CRLfile root.crl -CRLfile issuer.crl"
        return self._run(certificate, f"verify -CAfile root.pem -untrusted issuer.pem {lists} leaf.pem")

    def by_ocsp(self, certificate):
        """Return the status in a response that verifies, or else all output."""
        url = f"{self.node.address}/v1/{self.mount}/ocsp"
        said = self._run(certificate, f"ocsp -CAfile root.pem -issuer issuer.pem -cert leaf.pem -no_nonce -url {url}")
        return said.split()[1] if "Response verify OK" in said else said

    def _fetch(self, name, path):
        (self.directory / name).write_bytes(self.node.exchange("GET", path).body)

    def _run(self, certificate, words):
        (self.directory / "leaf.pem").write_text(certificate)
        command, without_proxy = [program("openssl"), *words.split()], {"PATH": "/usr/bin:/bin"}
        done = subprocess.run(
            command, cwd=self.directory, env=without_proxy, capture_output=True, text=True, check=False
        )
        return (done.stdout + done.stderr).strip()
