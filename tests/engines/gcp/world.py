"""What the tests of the gcp engine share."""

from tests.support.fakes import data_of
from tests.support.providers.google_cloud import SCOPE, email_of
from tests.support.providers.google_fixtures import pass_time

SERVICES = ("iam", "iamcredentials", "crm", "pubsub", "compute", "storage", "bigquery")
SHOP = "projects/shop"
ROOT, BACKUP = email_of("conclave"), email_of("backup")
KEYS = {"secret_type": "service_account_key", "token_scopes": None}


def bindings(*roles, resource=SHOP):
    return f'resource "{resource}" {{ roles = {list(roles)} }}'.replace("'", '"')


ROLESET = {"project": "shop", "bindings": bindings("roles/viewer"), "token_scopes": [SCOPE]}
STATIC = {"service_account_email": BACKUP, "bindings": bindings("roles/viewer"), "token_scopes": [SCOPE]}


class World:
    def __init__(self, vault, google):
        self.vault, self.google = vault, google

    def create(self, path, fields):
        """Write a record, and return the email address of its account."""
        outcome = self.vault.write(f"gcp/{path}", fields)
        assert (data_of(outcome), outcome.warnings) == (None, [])
        return self.vault.data(f"gcp/{path}")["service_account_email"]

    def token_owner(self, path):
        """Return the account and the scopes of a new access token."""
        return self.google.tokens[self.vault.data(f"gcp/{path}")["token"]]

    def keys(self, email):
        return list(self.google.accounts[email]["keys"])

    def revoke(self, issued):
        return self.vault.write("sys/leases/revoke", {"lease_id": issued.lease.lease_id, "sync": True})

    def is_idle(self):
        """Tell whether all removals come to an end."""
        self.wait(60, 700, 3600, 3600)
        self.google.asked.clear()
        self.wait(86_400)
        return not self.google.asked

    def made(self):
        """Return the accounts that tests have not created, the number of keys, and the bindings of the project."""
        accounts = self.google.accounts
        count = sum(len(each["keys"]) for each in accounts.values()) - 1
        return sorted(accounts.keys() - {ROOT, BACKUP}), count, self.google.policies[SHOP].get("bindings", [])

    def wait(self, *periods):
        for seconds in periods:
            pass_time(self.vault, seconds)


NOTHING: object = ([], 0, [])
