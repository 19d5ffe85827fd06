"""An index finds the same items as trying every pattern, in the same order."""

from hypothesis import given
from hypothesis import strategies as st

from qkms_node.access.pattern_index import PatternIndex
from qkms_node.ledger.access.patterns import any_matches

patterns = st.lists(st.text("ab*", max_size=5), max_size=3).map(tuple)


@given(st.lists(patterns, max_size=8), st.text("ab", max_size=5))
def test_the_index_finds_what_a_search_finds(items: list[tuple[str, ...]], value: str) -> None:
    numbered = list(enumerate(items))
    index = PatternIndex(numbered, lambda item: item[1])
    assert list(index.find(value)) == [item for item in numbered if any_matches(item[1], value)]
