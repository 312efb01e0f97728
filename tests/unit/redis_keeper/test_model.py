"""The Redis example keeps its promise in the model, and breaks it without any one of its rules."""

import inspect
import sys
from types import ModuleType

import pytest

from examples.redis_replicas.keeper import rules
from tests.support.redis_model.promise import BrokenPromise
from tests.support.redis_model.scenarios import (
    Scenario,
    all_restart,
    graceful,
    interrupted_failovers,
    many_failures,
    overtaken_leaders,
    play,
    single_failures,
    slow_recoveries,
)

SCENARIOS = [
    graceful,
    single_failures,
    interrupted_failovers,
    slow_recoveries,
    overtaken_leaders,
    all_restart,
    many_failures,
]
SEEDS = [
    pytest.param(range(6), id="few"),
    pytest.param(range(6, 36), id="more", marks=pytest.mark.slow),
    pytest.param(range(36, 600), id="many", marks=pytest.mark.long),
]

# The text in rules.py, its replacement, the scenario, the number of members, and the seed at which the search starts.
# That seed only saves time: if the model changes, a later one finds the fault.
MUTATIONS = {
    "detach in each term": ("state.term != cluster.term or state.phase", "state.phase", single_failures, 3, 0),
    "detach before the report": ('wanted_run=""), Command.DETACH)', 'wanted_run=""))', single_failures, 3, 0),
    "count only reports of this term": ("self.state.term == term and ", "", single_failures, 3, 57),
    "ignore the state of another process": (" or self.server.run != self.state.run", "", slow_recoveries, 3, 6),
    "remember an interrupted command": ("before, phase=Phase.UNKNOWN, ", "before, ", overtaken_leaders, 3, 309),
    "detach after an interrupted command": (" or state.phase is Phase.UNKNOWN", "", interrupted_failovers, 3, 4),
    "a restarted server is not intact": ("is_intact=False", "is_intact=state.is_intact", slow_recoveries, 3, 32),
    "remember a promotion through a restart": (", promoted_in=state.promoted_in", "", overtaken_leaders, 3, 0),
    "copy everything after a restart":
        ("restarted, Command.RESET", "restarted, Command.DETACH", slow_recoveries, 3, 319),
    "intact only after the copy": ("server.is_linked and not", "not", slow_recoveries, 3, 16),
    "intact only as a replica": ("state.phase is Phase.REPLICA and server", "server", all_restart, 3, 7),
    "intact again after the copy": ("server.is_linked and not state.is_intact", "False", single_failures, 3, 0),
    "a primary is intact": ("state.term, True,", "state.term, state.is_intact,", single_failures, 3, 1),
    "ready only with a link": ("None if server.is_linked else", "None if True else", many_failures, 3, 0),
    "only the leader promotes": ("if not leads:", "if False:", single_failures, 3, 0),
    "one promotion in a term": ("state.promoted_in == cluster.term and", "False and", overtaken_leaders, 3, 0),
    "a single member promotes again": (" and len(cluster.members) > 1", "", all_restart, 1, 8),
    "hand over without a server": ("if leads else", "if False else", single_failures, 3, 1),
    "keep a later mark": ("if is_outdated and", "if False and", overtaken_leaders, 3, 33),
    "end the fetch before the promotion": ("if state.phase is Phase.FETCHING:", "if False:", overtaken_leaders, 3, 10),
    "count only intact servers": ("reports[name].state.is_intact and server", "server", overtaken_leaders, 3, 2),
    "all but one": (">= len(cluster.members) - 1", ">= len(cluster.members) - 2", overtaken_leaders, 3, 0),
    "a majority is not enough":
        (">= len(cluster.members) - 1", ">= min(3, len(cluster.members) - 1)", single_failures, 5, 3),
    "do not wait for all": (">= len(cluster.members) - 1", ">= len(cluster.members)", single_failures, 3, 0),
    "wait for the last member": ("if expected and", "if False and", graceful, 3, 0),
    "wait longer after a transfer": ("if cluster.was_transferred", "if False", graceful, 3, 0),
    "stop waiting for the last member": (" and detached_for_s < patience_s", "", single_failures, 5, 14),
    "choose among intact servers": ("_newest(intact)", "_newest(servers)", single_failures, 3, 4),
    "obey the override": ("if reports[name].is_chosen", "if False", many_failures, 3, 0),
    "take the chosen data": ("_newest(chosen)", "_newest(servers)", many_failures, 3, 25),
    "wait for all after several restarts":
        ("missing := cluster.members - servers.keys()", "missing := set()", many_failures, 3, 3),
    "keep imported data": ("max(servers, key=lambda each: servers[each].keys)", "name", single_failures, 3, 4),
    "wait if the last primary is empty": ("newest.mark_author != name", "False", many_failures, 3, 141),
    "wait if a replica may have more": ("name not in intact and any", "False and any", many_failures, 3, 54),
    "trust an intact last primary": ("name not in intact and any", "any", all_restart, 3, 0),
    "choose again if the source fails":
        ("again\n        return _detach(state, cluster)", "again\n        return Wait(0)", interrupted_failovers, 3, 1),
    "forget the source of an earlier term": (', wanted_run="")', ")", interrupted_failovers, 3, 0),
    "fetch another history": ("own.history == source.history and ", "", many_failures, 3, 2),
    "fetch up to the offset": (" and own.offset >= source.offset", "", single_failures, 3, 0),
    "a fetch makes no server intact":
        ("state.is_intact and reports[name].state.is_intact", "reports[name].state.is_intact", slow_recoveries, 3, 7),
    "follow only in this term": ("if leader.server_in(state.term)", "if True", overtaken_leaders, 3, 2),
    "follow only a primary":
        ("if leader.state.phase is Phase.PRIMARY", "if leader.state.wanted_run != own.run", single_failures, 3, 0),
    "share with the leader": ("leader.state.wanted_run == own.run", "False", single_failures, 3, 0),
    "rank by the mark": ("return server.mark_term, ", "return 0, ", overtaken_leaders, 3, 1),
    "rank the author first": ("server.mark_author == name", "False", all_restart, 3, 4),
    "rank by the offset": (", server.offset\n", ", 0\n", single_failures, 3, 1),
}  # fmt: skip


@pytest.mark.parametrize("seeds", SEEDS)
@pytest.mark.parametrize("size", [1, 2, 3, 5])
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_rules_keep_the_promise(scenario: Scenario, size: int, seeds: range) -> None:
    for seed in seeds:
        play(rules, scenario, size, seed)


@pytest.mark.slow
@pytest.mark.parametrize("rule", MUTATIONS)
def test_promise_breaks_without_a_rule(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    text, replacement, scenario, size, first_seed = MUTATIONS[rule]
    source = inspect.getsource(rules)
    assert source.count(text) == 1
    mutant = ModuleType("mutated_rules")
    monkeypatch.setitem(sys.modules, mutant.__name__, mutant)
    exec(source.replace(text, replacement), vars(mutant))
    for seed in range(first_seed, first_seed + 3000):
        try:
            play(mutant, scenario, size, seed)
        except BrokenPromise:
            play(rules, scenario, size, seed)  # the control
            return
    pytest.fail("the model does not notice that the rule is missing")
