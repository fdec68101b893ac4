"""Ordered tables: what is due comes first, and only what is due."""

import pytest

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.tables import OrderedTable
from conclave.storage.errors import Corrupt
from tests.storage.barrier.test_tree import DictView
from tests.support.keyrings import keyring_of

TABLE = b"t" * 16


def test_rows_come_in_order_of_their_time() -> None:
    table = OrderedTable(DictView(), Barrier(Keyring.generate(0)), TABLE)
    for time_ns in (30, 10, 20):
        table.put(time_ns, b"lease", str(time_ns).encode())

    assert [(time_ns, value) for time_ns, _, value in table.due(25, 10)] == [(10, b"10"), (20, b"20")]
    assert table.next_time() == 10


def test_a_deleted_row_is_not_due() -> None:
    table = OrderedTable(DictView(), Barrier(Keyring.generate(0)), TABLE)
    table.put(10, b"a", b"")
    table.put(10, b"b", b"")

    table.delete(10, b"a")

    assert len(table.due(10, 10)) == 1


def test_rows_behind_a_corrupt_one_are_still_found() -> None:
    view = DictView()
    table = OrderedTable(view, Barrier(Keyring.generate(0)), TABLE)
    for time_ns in (10, 20, 30):
        table.put(time_ns, b"lease", b"")
    corrupt = min(view.records)
    view.records[corrupt] = bytes(len(view.records[corrupt]))

    assert [time_ns for time_ns, _, _ in table.due(25, 10, skip=1)] == [20]
    with pytest.raises(Corrupt):
        table.due(25, 10)


@pytest.fixture
def table():
    table = OrderedTable(DictView(), Barrier(keyring_of(1)), TABLE)
    for time_ns in (10, 20, 300):
        table.put(time_ns, b"lease", b"%d" % time_ns)
    return table


def test_a_row_is_encrypted_at_a_key_that_shows_only_its_time():
    view, barrier = DictView(), Barrier(keyring_of(1))

    OrderedTable(view, barrier, TABLE).put(258, b"ident", b"value")

    ((key, record),) = view.records.items()
    assert (key, barrier.decrypt_record(key, record)) == (barrier.row_key(TABLE, 258, b"ident"), b"value")


def test_a_row_is_found_by_its_time_and_its_ident(table):
    assert [table.has(10, b"lease"), table.has(11, b"lease"), table.has(10, b"other")] == [True, False, False]


def test_due_rows_begin_at_the_cursor_and_skipped_ones_do_not_count(table):
    key = table.key_of(20, b"lease")

    assert table.due(300, 1, cursor=key) == table.due(300, 1, skip=1) == [(20, key, b"20")]


def test_a_table_is_emptied_by_the_keys_of_its_due_rows(table):
    for _, key, _ in table.due(300, 9):
        table.delete_key(key)

    assert table.next_time() is None


def test_pieces_have_each_row_once(table):
    first, cursor = table.piece(b"", 2)

    assert first == [(10, b"10"), (20, b"20")]
    assert table.piece(cursor, 2) == ([(300, b"300")], None)
