"""Which events concern a path."""

import pytest

from conclave.agent.mounts import Mount, Subject

V1, V2, DATABASE = Mount("kv/", is_kv=True), Mount("v2/", is_kv=True, is_versioned=True), Mount("db/")


@pytest.mark.parametrize(
    ("mount", "path", "is_list", "subject"),
    [
        (V1, "kv/shop/db", False, Subject(("kv/shop/db",))),
        (V1, "kv/shop/", True, Subject(("kv/shop/*",))),
        (V1, "kv", True, Subject(("kv/*",))),
        (V2, "v2/data/shop/db", False, Subject(("v2/+/shop/db",))),
        (V2, "v2/metadata", True, Subject(("v2/+/*",))),
        (
            V2._replace(path="team/v2/"),
            "team/v2/subkeys/db",
            False,
            Subject(("team/v2/+/db", "v2/+/db"), is_nested=True),
        ),
        (DATABASE, "db/static-creds/app", False, Subject(("db/+/app",))),
        (DATABASE, "db/creds/app", False, None),
        (Mount(), "static-creds/app", False, None),
    ],
)
def test_the_subject_of_a_path(mount, path, is_list, subject):
    assert mount.subject(path, is_list=is_list) == subject


def test_a_directory_covers_only_the_names_below_it():
    names = ("kv/shop/db", "kv/shop/a/b", "kv/shop", "kv/shopping")

    assert [Subject(("kv/shop/*",)).covers(name) for name in names] == [True, True, False, False]
