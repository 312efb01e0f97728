"""The options of `raftq run` in a manifest."""

import signal

import pytest

from raftq_k8s.cli.optional.wrapper_options import Option, read_options, stop_signal_name, with_options, words_of
from raftq_k8s.wrapper.stop_signal import parse_stop_signal

WORDS = ["raftq", "run", "--election=jobs", "--server", "a", "--", "jobs", "--server", "b"]


@pytest.mark.parametrize("split", range(1, len(WORDS) + 1))
def test_options_are_changed_wherever_the_command_ends_and_the_args_begin(split):
    container = {"command": WORDS[:split], "args": WORDS[split:]}
    options = read_options(container)
    assert options == [("--election", "jobs"), ("--server", "a")]
    changed = container | with_options(container, [*options, Option("--lease", "5")])
    assert words_of(changed) == ["raftq", "run", "--election", "jobs", "--server", "a", "--lease", "5", *WORDS[5:]]
    assert split < 6 or changed["args"] == container["args"]


def test_cli_and_wrapper_accept_the_same_stop_signals():
    def number_in_wrapper(text):
        try:
            return parse_stop_signal(text)
        except ValueError:
            return None

    texts = [*signal.Signals.__members__, *map(str, range(70)), " quit\r\n", "SIGRTMIN+3", "rtmax-1", "RTMIN+31", "x"]
    in_cli = {text: (name := stop_signal_name(text)) and parse_stop_signal(name) for text in texts}
    assert in_cli == {text: number_in_wrapper(text) for text in texts}
