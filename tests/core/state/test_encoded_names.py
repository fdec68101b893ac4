"""Pages of policies, whose stored names are percent-encoded."""

from random import Random

import pytest

from conclave.core.policy.store import PolicyStore, StoredPolicy
from conclave.storage.barrier.sorted_names import LargeListing
from tests.clients import client

LIST = "sys/policies/acl"


def store(vault, names):
    view = vault.fake.view()
    for name in names:
        PolicyStore.of(view).put(StoredPolicy(name, "", 1, 1))
    vault.commit(view)


@pytest.mark.parametrize("count", [40, 600])
def test_pages_are_in_the_order_of_the_decoded_names(count):
    random = Random(count)
    texts = ["".join(random.choices("a-./0:_~ ü€%", k=random.randint(1, 5))) for _ in range(count)]
    names = sorted({each.strip("/") or "a" for each in texts} | {"a/b", "default", "default-ceiling"})
    with client() as vault:
        store(vault, names)

        assert vault.keys(LIST) == [*names, "root"]
        assert vault.keys(f"{LIST}/a") == [each for each in names if each.startswith("a/")]
        for after in [each for each in texts[:60] if each < names[-1]]:
            expected = [each for each in sorted([*names, "root"]) if each > after][:7]
            assert vault.keys(LIST, query={"after": after, "limit": "7"}) == expected


@pytest.mark.parametrize("path", [LIST, "sys/policy", "sys/policies/detailed/acl", f"{LIST}/team"])
def test_a_page_reads_only_its_own_policies(monkeypatch, path):
    work, read, page = [], PolicyStore.read, LargeListing.page
    monkeypatch.setattr(PolicyStore, "read", lambda *arguments: work.append(1) or read(*arguments))
    monkeypatch.setattr(LargeListing, "page", lambda *arguments: work.append(1) or page(*arguments))
    with client() as vault:
        store(vault, [f"team{mark}{number:03}" for number in range(400) for mark in "/-"])

        keys = vault.keys(path, query={"after": "team/100", "limit": "3"})

    assert keys == ["team/101", "team/102", "team/103"]
    assert len(work) < 60
