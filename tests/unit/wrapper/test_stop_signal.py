"""Tests of which signals shut down `raftq run`, and which reach its program."""

import re
from signal import SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGRTMAX, SIGRTMIN, SIGTERM, SIGTSTP, SIGUSR1, SIGWINCH

import pytest

from raftq_k8s.wrapper.stop_signal import ReceivedSignal, SignalEffect, SignalRules, parse_stop_signal

STOP_SIGNALS = [SIGQUIT, SIGWINCH, SIGUSR1, SIGRTMIN + 3]
FORWARD, SHUT_DOWN = SignalEffect(forward=True), SignalEffect(shut_down=True)


def effect(number, sender, *, runs=False, is_stopping=False, **rules):
    return SignalRules(**rules).effect(ReceivedSignal(number, sender), runs=runs, is_stopping=is_stopping)


@pytest.mark.parametrize("number", STOP_SIGNALS)
def test_signal_of_the_runtime_ends_a_standby_but_is_only_forwarded_by_a_holder(number):
    assert effect(number, "outside", candidacy="pod").shut_down
    assert effect(number, "outside", candidacy="pod", runs=True) == SignalEffect(forward=True, exit_after_command=True)


@pytest.mark.parametrize("runs", [True, False])
@pytest.mark.parametrize("number", [*STOP_SIGNALS, SIGHUP])
def test_signal_from_inside_the_pod_or_without_an_election_is_only_forwarded(number, runs):
    assert effect(number, "inside", candidacy="pod", runs=runs) == FORWARD
    assert effect(number, "kernel", candidacy="pod", runs=runs) == FORWARD
    assert effect(number, "outside", runs=runs) == FORWARD


@pytest.mark.parametrize("number", [SIGCONT, SIGTSTP, SIGCHLD])
def test_process_control_from_the_node_does_not_end_a_standby(number):
    assert effect(number, "outside", candidacy="pod") == SignalEffect(forward=number != SIGCHLD)


@pytest.mark.parametrize("sender", ["inside", "outside"])
def test_outside_a_pod_only_sigquit_ends_a_standby(sender):
    ending = [number for number in (*STOP_SIGNALS, SIGHUP) if effect(number, sender, candidacy="machine").shut_down]
    assert ending == [SIGQUIT]
    assert effect(SIGQUIT, sender, candidacy="machine", runs=True) == FORWARD
    assert effect(SIGQUIT, sender, candidacy="machine", ignored={SIGQUIT}) == FORWARD


@pytest.mark.parametrize("is_stopping", [True, False])
@pytest.mark.parametrize("number", [*STOP_SIGNALS, SIGINT])
def test_stop_signal_is_treated_like_sigterm(number, is_stopping):
    for received in (number, SIGTERM):
        assert effect(received, "inside", stop_signal=number, runs=True, is_stopping=is_stopping) == SHUT_DOWN


def test_resize_of_a_terminal_stops_nothing():
    assert effect(SIGWINCH, "kernel", stop_signal=SIGWINCH, runs=True) == SignalEffect()


@pytest.mark.parametrize(
    ("texts", "number"),
    [
        (["SIGQUIT", "QUIT", "sigquit", "Quit", "3", "\ufeff quit\r\n"], SIGQUIT),
        (["", " ", "term"], SIGTERM),
        (["SIGRTMIN+3", "rtmin+3", str(SIGRTMIN + 3)], SIGRTMIN + 3),
        (["RTMAX-1"], SIGRTMAX - 1),
    ],
)
def test_stop_signal_is_a_name_or_a_number(texts, number):
    assert {parse_stop_signal(text) for text in texts} == {number}


@pytest.mark.parametrize("text", ["QUITE", "SIG", "0", "-3", "65", "RTMIN+99", "KILL", "9", "STOP", "CONT", "CHLD"])
def test_unknown_or_reserved_signal_is_refused(text):
    with pytest.raises(ValueError, match=re.escape(text)):
        parse_stop_signal(text)
