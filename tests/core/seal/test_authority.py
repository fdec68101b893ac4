"""The record about the last replacement of the cluster's authority."""

from msgspec import structs

from conclave.core.seal.authority import REPLACEMENT_KEY, change_replacement, read_replacement, request_new_authority
from conclave.core.state.local_records import read_fixed


def test_a_new_cluster_has_never_replaced_its_authority(view):
    assert structs.astuple(read_replacement(view)) == (None, 0, False, False, ())


def test_a_request_keeps_the_rest_of_the_record(view):
    change_replacement(view, epoch=(2, 200), install_time_ns=7, left_behind=(3,))

    request_new_authority(view)

    assert read_fixed(view, REPLACEMENT_KEY, list) == [[2, 200], 7, False, True, [3]]


def test_the_record_has_its_golden_storage_key():
    assert REPLACEMENT_KEY.hex() == "9ce0f98cb4d141b9360f1dfc9f7e02a873aba3c897c15fb8ce73e965392bbb13"
