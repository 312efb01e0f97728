"""Generates values for the Secret `NAME-auth`, and finds those that do not work, also for `raftq doctor`.

Clients mount the Secret, whereas an agent keeps its copy of a value that it refuses. The two then disagree, although
every pod stays Ready. No text that this module returns quotes a value.
"""

import secrets
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from raftq_k8s.controllers import generated_ca
from raftq_k8s.controllers.auth_copies import READ_TOKEN
from raftq_k8s.transport.authentication import parse_secrets
from raftq_k8s.util.agent_address import split_tokens
from raftq_k8s.util.text_input import decode_text

_RANDOM_BYTES: Final = 32


class ValueProblem(NamedTuple):
    keys: frozenset[str]
    """The keys of the Secret that have the problem."""
    is_refused: bool
    """Whether the agents do not copy these values. Otherwise, it is the clients that fail."""
    found: str
    """What is wrong, worded to follow the name of the Secret."""
    remedy: str


def generate_value() -> bytes:
    """Return a random value for a token or the shared secret."""
    return secrets.token_urlsafe(_RANDOM_BYTES).encode()


def find_problems(values: Mapping[str, bytes], names: Sequence[str], now_s: float) -> list[ValueProblem]:
    """Return the problems of `values` at the Unix time `now_s`.

    The CA is checked only if it must sign for `names`. A missing value is no problem, because the agents restore it.
    """
    others = sorted(values.keys() - generated_ca.KEYS)
    problems = [_refused(key, cause) for key in others if (cause := _find_cause(key, values[key]))]
    if READ_TOKEN in values:
        problems += (
            _shared(key) for key in ("token", "admin-token") if _tokens(values, key) & _tokens(values, READ_TOKEN)
        )
    if names and not generated_ca.KEYS.isdisjoint(values) and (problem := _find_ca_problem(values, names, now_s)):
        problems.append(problem)
    return problems


def _find_cause(key: str, value: bytes) -> str | None:
    try:
        if key == "secret":
            parse_secrets(value)
        elif not split_tokens(decode_text(value, "surrogateescape")):
            return "it contains no token"
    except UnicodeError as error:
        return str(error)
    except ValueError as error:
        return f"it {error}"
    return None


def _tokens(values: Mapping[str, bytes], key: str) -> set[str]:
    try:
        return set(split_tokens(decode_text(values.get(key, b""), "surrogateescape")))
    except UnicodeError:
        return set()


def _shared(key: str) -> ValueProblem:
    found = f"has the same token in the keys {key} and {READ_TOKEN}, so clients that send it can only read"
    remedy = f"give {READ_TOKEN} a value of its own, or delete that key, so that the agents generate one"
    return ValueProblem(frozenset({key, READ_TOKEN}), False, found, remedy)


def _refused(key: str, cause: str) -> ValueProblem:
    if key == READ_TOKEN:
        found = f"has no usable value in the key {key} ({cause}), so the agents accept no read token"
        remedy = "correct the value, or delete the key, so that the agents generate one"
        return ValueProblem(frozenset({key}), True, found, remedy)
    found = (
        f"has no usable value in the key {key} ({cause}). An agent that has a copy of the previous value keeps using "
        "it, and other agents cannot start"
    )
    remedy = "correct the value, or delete the key, so that the agents restore the previous value or generate one"
    return ValueProblem(frozenset({key}), True, found, remedy)


def _find_ca_problem(values: Mapping[str, bytes], names: Sequence[str], now_s: float) -> ValueProblem | None:
    if cause := generated_ca.find_problem(values, names):
        found = (
            f"has no usable CA ({cause}). An agent that has a copy of the previous CA keeps using it, and other agents "
            "cannot start. Clients fail if their ca.crt lacks the previous CA"
        )
        remedy = (
            "correct ca.crt and ca.key, or delete both keys, so that the agents restore the previous CA or generate one"
        )
        return ValueProblem(generated_ca.KEYS, True, found, remedy)
    if cause := generated_ca.find_client_problem(values, now_s):
        found = f"has a CA that clients reject ({cause})"
        return ValueProblem(
            generated_ca.KEYS, False, found, "correct ca.crt and ca.key (see docs/tls.md#replace-the-ca)"
        )
    return None
