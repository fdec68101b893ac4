"""The text of bindings, and the policies of their resources."""

import base64
import copy

import pytest

from conclave.engines.gcp.bindings import read_bindings
from conclave.engines.gcp.resources import read_resource
from conclave.sdk import InvalidRequest
from tests.clients import is_done
from tests.engines.gcp.world import BACKUP, KEYS, SHOP, STATIC, bindings

TEXT = 'resource "projects/shop" {\n  roles = ["roles/b", "projects/shop/roles/a"]\n}\n'
DISK = "projects/shop/zones/z/disks/d"


@pytest.mark.parametrize(
    "text",
    [
        TEXT,
        "\ufeff" + TEXT.replace("\n", "\r\n"),
        base64.encodebytes(TEXT.encode()).decode(),
        base64.b64encode(TEXT.encode("utf-16")).decode(),
        '{"resource": {"projects/shop": {"roles": ["roles/b", "projects/shop/roles/a"]}}}',
        bindings("roles/b") + bindings("projects/shop/roles/a"),
    ],
)
def test_all_forms_of_bindings_mean_the_same(text):
    assert read_bindings(text) == {SHOP: ["projects/shop/roles/a", "roles/b"]}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("resource {", "unable to parse"),
        ('path "a" {}', 'expected "resource"'),
        ('resource "projects/a" { role = "roles/a" }', "only the list"),
        (bindings("viewer"), "invalid role"),
        (bindings("roles/a", resource="projects/a/../b"), "not the name"),
        (bindings("roles/a", resource="projects/a?b=c"), "not the name"),
        (bindings("roles/a", resource="https://example.com/v1/projects/a"), "not the name"),
        (bindings("roles/a", resource="//other.googleapis.com/projects/a"), "unsupported service"),
        (bindings("roles/a", resource="projects/a/instances/b"), "full name"),
        ("#" * 200_000, "at most"),
    ],
    ids=lambda value: value[:40],
)
def test_invalid_bindings_name_their_fault(text, reason):
    with pytest.raises(InvalidRequest, match=reason):
        read_bindings(text)


@pytest.mark.parametrize(
    ("name", "path"),
    [
        ("projects/p/global/images/i", "compute/v1/projects/p/global/images/i"),
        ("projects/p/locations/global/keyRings/k", "v1/projects/p/locations/global/keyRings/k"),
        ("//storage.googleapis.com/projects/_/buckets/b", "storage/v1/b/b"),
        ("https://run.googleapis.com/v2/projects/p/locations/l/services/s", "v2/projects/p/locations/l/services/s"),
    ],
)
def test_a_name_gives_the_path_in_its_api(name, path):
    assert read_resource(name).path == path.split("/")


def test_each_kind_of_policy_keeps_what_others_have_in_it(world):
    conditional = {"role": "roles/a", "members": [f"serviceAccount:{BACKUP}"], "condition": {"expression": "true"}}
    shared = {"role": "roles/b", "members": ["user:ada@example.com"]}
    policy = {"version": 3, "bindings": [conditional, shared], "auditConfigs": [{"service": "allServices"}]}
    account, dataset = f"{SHOP}/serviceAccounts/{BACKUP}", f"{SHOP}/datasets/d"
    names = {each: each for each in (SHOP, account, f"{SHOP}/topics/t")}
    names |= {"buckets/b": "b/b", f"https://www.googleapis.com/compute/v1/{DISK}": DISK}
    before = dict.fromkeys(names.values(), policy) | {
        dataset: {"access": [{"role": "OWNER", "specialGroup": "projectOwners"}]}
    }
    world.google.policies = {name: copy.deepcopy(each) | {"etag": "0"} for name, each in before.items()}
    text = "\n".join(bindings("roles/a", "roles/b", resource=name) for name in names)

    world.create(
        "static-account/a", STATIC | KEYS | {"bindings": text + bindings("roles/bigquery.dataViewer", resource=dataset)}
    )

    member = f"serviceAccount:{BACKUP}"
    granted = [
        conditional,
        shared | {"members": [*shared["members"], member]},
        {"role": "roles/a", "members": [member]},
    ]
    assert [world.google.policies[name]["bindings"] for name in names.values()] == [granted] * len(names)
    assert world.google.roles(dataset, BACKUP) == {"READER"}
    assert is_done(world.vault.delete("gcp/static-account/a"))
    assert {name: each | {"etag": ""} for name, each in world.google.policies.items()} == {
        name: each | {"etag": ""} for name, each in before.items()
    }


@pytest.mark.parametrize(
    ("service", "name"),
    [
        ("//iam.googleapis.com/", f"{SHOP}/locations/global/workloadIdentityPools/p"),
        ("//iam.googleapis.com/", "locations/global/workforcePools/p"),
        ("", "b/b/o/reports/global/may.csv"),
        ("", "b/b/managedFolders/reports/2026"),
        ("", f"{SHOP}/datasets/d/tables/t"),
    ],
)
def test_types_that_differ_from_the_rest_of_their_service_get_roles(world, service, name):
    world.google.policies[name] = {"etag": "0"}

    world.create("static-account/a", STATIC | KEYS | {"bindings": bindings("roles/a", resource=service + name)})

    assert world.google.roles(name, BACKUP) == {"roles/a"}


def test_a_change_between_the_read_and_the_write_is_kept(world):
    theirs = {"role": "roles/owner", "members": ["user:ada@example.com"]}
    world.google.faults = [("setIamPolicy", lambda: world.google.policies[SHOP].update(etag="1", bindings=[theirs]))]

    world.create("static-account/a", STATIC | KEYS)

    assert world.made()[2] == [theirs, {"role": "roles/viewer", "members": [f"serviceAccount:{BACKUP}"]}]


@pytest.mark.parametrize(
    ("name", "service", "path"),
    [
        ("projects/p/locations/l/caPools/c", "privateca", "v1/{}"),
        ("projects/p/locations/l/lakes/a/zones/z", "dataplex", "v1/{}"),
        ("projects/p/locations/global/ekmConfig", "cloudkms", "v1/{}"),
        ("projects/p/locations/l/endpoints/e", "aiplatform", "v1beta1/{}"),
        ("projects/p/regions/r/clusters/c", "dataproc", "v1/{}"),
        ("projects/p/regions/r/nodeTemplates/t", "compute", "compute/v1/{}"),
        ("projects/p/images/i", "compute", "compute/v1/projects/p/global/images/i"),
        ("projects/p/global/deployments/d", "deploymentmanager", "deploymentmanager/v2/{}"),
        ("projects/p/tenants/t", "identitytoolkit", "v2/{}"),
    ],
)
def test_a_relative_name_finds_its_only_service(name, service, path):
    resource = read_resource(name)

    assert (resource.service, "/".join(resource.path)) == (service, path.format(name))
