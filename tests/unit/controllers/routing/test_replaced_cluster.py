"""The label and the routes beside two leaders: raftq-1 in a replaced cluster, and raftq-0 in its replacement."""

import pytest

from tests.support.kube.fake_leadership import replace_cluster
from tests.support.kube.routing_members import DIRECT, published


async def replaced_leader(api, members):
    """Return raftq-1, which has had the label in term 5, and has then met the replacement."""
    api.create_service("web")
    old = await members(1)
    await old.take_the_label(5)
    await api.until(lambda: published(api, DIRECT))
    replace_cluster(old.node, old.operator.replacement)
    await api.until(lambda: not api.labelled() and not published(api, DIRECT))
    return old


async def replacement(api, members, term):
    """Return raftq-0 once it has the label and the direct route. It outbids a term that it finds, as Raft would."""
    new = await members(0)
    new.node.cluster = "new"
    await new.lead(term)
    if term <= 5:
        await api.until(lambda: new.node.observed)
        await new.lead(new.node.observed[0] + 1)
    await api.until(lambda: api.labelled() == {"raftq-0"} and "10.0.0.0" in published(api, DIRECT))
    return new


@pytest.mark.parametrize(("new_term", "old_term"), [(1005, 6), (4, 9), (5, 7)], ids=["higher", "lower", "equal"])
async def test_replaced_leader_neither_takes_the_routes_nor_adopts_their_term(api, members, new_term, old_term):
    old = await replaced_leader(api, members)
    await replacement(api, members, new_term)
    writers = (old.operator.label, old.operator.direct_route, old.operator.bridge)
    await old.lead(old_term)
    counts = {each: each.metrics.count for each in writers}
    for each in writers:
        each._loop.enqueue()
    await api.until(lambda: all(each.metrics.count > count for each, count in counts.items()))
    clusters = {each["metadata"]["annotations"]["raftq.io/cluster"] for each in api.pods.values()}
    assert (old.node.observed, api.labelled(), clusters) == ([], {"raftq-0"}, {"new"})
    assert published(api, DIRECT) == {"10.0.0.0", "fd00::0"}


async def test_replaced_leader_serves_again_once_the_recovery_is_abandoned(api, members):
    old = await replaced_leader(api, members)
    old.operator.replacement.observe(None)
    await api.until(lambda: api.labelled() == {"raftq-1"} and "10.0.0.1" in published(api, DIRECT))
