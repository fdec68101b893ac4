"""A cached result is that of its function in each transaction, and a prepared write depends on the records behind it."""

from random import Random

import pytest
from msgspec import structs

from conclave.core.prepared.read_set import ReadSetCheck, WatchedOverlay
from conclave.core.state.derived import REPEATED_READS_MAX, Derived
from conclave.storage.state.transaction import Transaction
from tests.clients import client
from tests.support.fakes import data_of

AREA, OTHER_AREA = "things", "others"
WITH_AND_WITHOUT_AREAS = pytest.mark.parametrize("areas", [(AREA,), ()], ids=["named", "found"])


def look_up(view, names):
    """Read the named records; an empty name lists them."""
    area = view.area(AREA)
    return [area.get(name) if name else area.list() for name in names]


class Node:
    """A node with a derived value.

    Attributes:
        calls: of its function.
    """

    def __init__(self, vault, areas):
        self.vault, self.fake, self.calls = vault, vault.fake, 0
        self.get = Derived(self._call, areas, len).get

    def _call(self, view, names):
        self.calls += 1
        return look_up(view, names)

    def reader(self):
        return self.fake.vault.reading()

    def shared_reader(self):
        return self.fake.pipeline.committed(self.fake.overlay, self.fake.vault.keys.barrier, 0)

    def writer(self):
        return self.fake.view()

    def preparer(self):
        self.watched = WatchedOverlay(self.fake.overlay)
        return self.fake.vault.reading(Transaction(self.watched, uncommitted=True))

    def put(self, name, area=AREA):
        view = self.writer()
        view.area(area).put(name, view.random(4))
        self.vault.commit(view)

    def reads_of(self, view, names, monkeypatch):
        """Return how many records a look-up reads."""
        keys, get = [], self.fake.overlay.get
        with monkeypatch.context() as patch:
            patch.setattr(self.fake.overlay, "get", lambda key, **more: keys.append(key) or get(key, **more))
            self.get(view, names)
        return len(keys)


@pytest.fixture
def node(areas):
    with client() as vault:
        yield Node(vault, areas)


VIEWS = [Node.reader, Node.shared_reader, Node.writer, Node.preparer]
FEW, MANY = (tuple(f"n{number}" for number in range(REPEATED_READS_MAX + more)) for more in (0, 1))


@WITH_AND_WITHOUT_AREAS
@pytest.mark.parametrize("seed", range(3))
def test_each_transaction_gets_the_result_of_its_own_records(node, seed):
    random, replica = Random(seed), node.fake.replica
    keys = [("n0",), ("n1", ""), MANY]

    def change(view):
        name = random.choice(["n0", "n1", "other"])
        view.area(AREA).put(name, random.randbytes(4)) if random.random() < 0.7 else view.area(AREA).delete(name)
        return view

    def check(view):
        key = random.choice(keys)
        assert node.get(view, key) == look_up(view, key)

    events = {
        lambda: check(random.choice(VIEWS)(node)): 12,
        lambda: check(change(random.choice([node.writer, node.preparer])())): 2,
        lambda: node.fake.store.commit(change(node.writer()).transaction, lambda _: None): 2,
        lambda: replica.commit(1): 1,
        replica.lose: 0.5,
    }

    async def play():
        replica.holds = True
        for event in random.choices(list(events), list(events.values()), k=400):
            event()
        replica.commit()

    node.vault.run(play())


@WITH_AND_WITHOUT_AREAS
@pytest.mark.parametrize("view_of", VIEWS)
def test_only_a_change_of_a_record_that_it_has_read_computes_a_result_again(node, view_of):
    calls = []
    for name in ("n0", "other", "n0", "other"):
        node.put(name)
        node.get(view_of(node), MANY)
        calls.append(node.calls)

    assert calls == [1, 1, 2, 2]


@WITH_AND_WITHOUT_AREAS
@pytest.mark.parametrize("view_of", [Node.reader, Node.shared_reader, Node.writer])
def test_the_reads_are_repeated_once_after_a_change_in_their_area(node, view_of, monkeypatch):
    for _ in range(2):
        node.get(node.reader(), FEW)
    counts = []
    for area in (OTHER_AREA, AREA, OTHER_AREA):
        node.put("other", area)
        counts.append(node.reads_of(view_of(node), FEW, monkeypatch))

    assert counts == [0, len(FEW), 0]


@WITH_AND_WITHOUT_AREAS
@pytest.mark.parametrize("names", [FEW, MANY, (*FEW[1:], "")], ids=["few", "many", "listing"])
@pytest.mark.parametrize("first", [None, *VIEWS])
def test_a_prepared_write_depends_on_the_records_behind_a_cached_result(node, first, names):
    for _ in range(2 if first else 0):
        node.get(first(node), names)
    node.get(node.preparer(), names)
    check = ReadSetCheck(node.fake.overlay)
    assert check.holds(node.watched.read_set, node.fake.store.writing())

    node.put("n1" if "" not in names else "new")

    assert not check.holds(node.watched.read_set, node.fake.store.writing())


@pytest.mark.parametrize(
    ("areas", "names", "depends_on_area"),
    [
        ((AREA,), FEW, False),
        ((AREA,), MANY, True),
        ((), MANY, False),
        ((AREA,), (*FEW[3:], ""), False),
        ((AREA,), (*FEW[2:], ""), True),
        ((AREA, OTHER_AREA), MANY, True),
    ],
)
def test_a_prepared_write_depends_on_a_named_area_instead_of_many_reads(node, areas, names, depends_on_area):
    node.put("listed")
    node.get(node.reader(), names)

    node.get(node.preparer(), names)

    read_set = node.watched.read_set
    assert (len(read_set.areas), bool(read_set.tags)) == ((len(areas), False) if depends_on_area else (0, True))


@WITH_AND_WITHOUT_AREAS
def test_a_result_depends_on_the_records_behind_the_cached_results_that_it_uses(node):
    outer = Derived(lambda view, names: [*node.get(view, names)], (), len)
    node.get(node.shared_reader(), FEW)
    outer.get(node.shared_reader(), FEW)

    node.put("n0")

    assert outer.get(node.shared_reader(), FEW) == look_up(node.reader(), FEW)


@pytest.mark.parametrize("areas", [(AREA, OTHER_AREA), ()], ids=["named", "found"])
@pytest.mark.parametrize("view_of", VIEWS)
def test_a_change_in_any_of_its_areas_outdates_a_result(node, areas, view_of):
    def read(view, _):
        return [view.area(area).get(name) for area in (AREA, OTHER_AREA) for name in FEW]

    derived = Derived(read, areas, len)
    for area in (AREA, OTHER_AREA, AREA):
        node.put("n0", area)

        assert [derived.get(view_of(node), "key") for _ in range(2)] == [read(node.reader(), "key")] * 2


def test_a_function_that_writes_runs_each_time():
    with client() as vault:
        writing = Derived(lambda view, name: [view.area(AREA).put(name, b"")], (AREA,), len)
        views = [vault.fake.view(), vault.fake.view()]

        for view in views:
            writing.get(view, "a")

        assert [view.transaction.has_changes for view in views] == [True, True]


def test_a_result_is_found_only_by_its_function_in_its_namespace_and_while_that_is_unsealed():
    with client() as vault:
        made = data_of(vault.write("sys/namespaces/team", {"seal": 'seal "shamir" { shares = 1 threshold = 1 }'}))
        vault.write("sys/namespaces/team/unseal", {"key": made["key_shares"][0]})
        path, other = (Derived(lambda view, _: view.namespace.path, (), len) for _ in range(2))

        def found(derived):
            return [derived.find(vault.fake.view().of(each), "key") for each in ("", made["id"])]

        path.get(vault.fake.view().of(made["id"]), "key")
        assert (found(path), found(other)) == ([None, "team/"], [None, None])
        root = vault.fake.view()
        assert (
            path.find(root.within(structs.replace(root.of(made["id"]).namespace, uuid="its successor")), "key") is None
        )

        vault.fake.pipeline.namespace_keys.clear()

        assert found(path) == [None, None]
