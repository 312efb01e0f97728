"""Earlier names beside today's: what they give, and what they say."""

import re
import sys
from types import ModuleType

import pytest

from raftq_k8s.client import MemberInfo
from raftq_k8s.util.renamed import deprecated_aliases


class Store:
    def __init__(self) -> None:
        self.state = {"a": 1}

    def find(self, key: str, *, default: int = 0) -> int:
        return self.state.get(key, default)


@pytest.fixture
def module(monkeypatch):
    """A module with the class `Store`, some names of which were others."""
    found = ModuleType("shop")
    found.Store = type("Store", (Store,), {"find": Store.find})
    monkeypatch.setitem(sys.modules, "shop", found)
    deprecated_aliases(
        "shop",
        {
            "Cellar": "Store",
            "Sequence": "collections.abc.Sequence",
            "Store.get": "find",
            "Store.keys": "state.keys",
            "Store.find(otherwise)": "default",
        },
    )
    return found


def naming(*names):
    """Return a pattern for a message that contains all these names, in any order."""
    return "".join(rf"(?=.*\b{re.escape(name)}\b)" for name in names)


def test_earlier_name_of_a_module(module, snapshot):
    with pytest.warns(DeprecationWarning, match=naming("shop.Cellar", "Store")) as warned:
        assert module.Cellar is module.Store
    snapshot(str(warned[0].message))
    assert warned[0].filename == __file__
    with pytest.warns(DeprecationWarning, match=naming("shop.Sequence", "collections.abc.Sequence")):
        assert issubclass(list, module.Sequence)


def test_import_of_an_earlier_name(module):
    with pytest.warns(DeprecationWarning, match="Cellar") as warned:
        from shop import Cellar
    assert Cellar is module.Store
    assert warned[0].filename == __file__


def test_unknown_name_is_an_error(module):
    with pytest.raises(AttributeError, match=naming("shop", "Celar")):
        _ = module.Celar
    with pytest.raises(ImportError):
        from shop import Celar  # noqa: F401


def test_earlier_name_of_a_method(module):
    with pytest.warns(DeprecationWarning, match=naming("Store.get", "find")) as warned:
        assert module.Store().get("a") == 1
    assert warned[0].filename == __file__
    with pytest.warns(DeprecationWarning, match=naming("Store.keys", "state.keys")):
        assert list(module.Store().keys()) == ["a"]


def test_method_can_be_read_from_the_class_by_its_earlier_name(module):
    assert module.Store.get(module.Store(), "a") == 1


def test_earlier_name_of_an_argument(module, snapshot):
    with pytest.warns(DeprecationWarning, match=naming("otherwise", "Store.find", "default")) as warned:
        assert module.Store().find("b", otherwise=2) == 2
    snapshot(str(warned[0].message))
    assert warned[0].filename == __file__
    with pytest.raises(TypeError, match="multiple values"), pytest.warns(DeprecationWarning, match="otherwise"):
        module.Store().find("b", otherwise=2, default=3)


@pytest.mark.filterwarnings("error")
def test_current_names_do_not_warn(module):
    assert module.Store().find("b", default=2) == 2


def test_earlier_field_of_a_result():
    member = MemberInfo("raftq-0", "voter", connected=True, last_seen_ms=21.0)
    with pytest.warns(DeprecationWarning, match=naming("MemberInfo.heard_ms", "last_seen_ms")):
        assert member.heard_ms == 21.0
