"""The chart passes `expireKeys` to the agents, and refuses exactly the rules that they would refuse."""

import random
import shutil
from pathlib import Path

import pytest
import yaml

from raftq_k8s.config.expiry_rules import parse_expiry_rules
from raftq_k8s.config.loader import load_config
from raftq_k8s.config.settings import ConfigError
from tests.support.deploy.rendered_chart import CHART, Deployment, Object, Objects, Refused, environment

VARIABLE = "RAFTQ_EXPIRE_KEYS"
BOTH_HELMS = pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)


def periods_s(chart: Objects) -> dict[str, int]:
    return parse_expiry_rules(environment(chart.agent())[VARIABLE])


def as_files(folder: Path, **values: object) -> tuple[Path]:
    """Write a values file in YAML. JSON has two escapes for an emoji, which Helm's parser rejects."""
    file = folder / "given.yaml"
    file.write_text(yaml.dump(values, Dumper=yaml.CSafeDumper, default_style='"'))
    return (file,)


def variable(value: str) -> list[Object]:
    return [{"name": VARIABLE, "value": value}]


@BOTH_HELMS
def test_prefixes_reach_the_agent_unchanged(deployment: Deployment, tmp_path: Path) -> None:
    prefixes = ["order/", "a.b.", "1.", "1_", "-", "null:", "'\"\\n/", "größe/", "订单/", "🎫/", "{{x}}/", "#&*!%s/"]
    rules = dict.fromkeys(prefixes, "90m") | {" padded/\u00a0": "\t366d "}
    chart = deployment.template(files=as_files(tmp_path, expireKeys=rules))
    assert periods_s(chart) == dict.fromkeys(prefixes, 5400) | {"padded/": 366 * 86400}


@pytest.mark.parametrize("rules", [{}, None, {"order/": None}, {"order/": ""}], ids=str)
def test_pod_has_no_variable_without_a_rule(deployment: Deployment, rules: Object | None) -> None:
    """The agents of 0.15.0 refuse a setting that they do not know."""
    chart = deployment.template(expireKeys=rules)
    assert chart == deployment.template()
    assert VARIABLE not in environment(chart.agent())


@BOTH_HELMS
def test_later_values_remove_a_rule(deployment: Deployment, tmp_path: Path) -> None:
    earlier = as_files(tmp_path, expireKeys={"a/": "1h", "b/": "1h", "c/": "1s"})
    chart = deployment.template(files=earlier, expireKeys={"a/": None, "b/": "", "a/b/": "1m"})
    assert periods_s(chart) == {"a/b/": 60, "c/": 1}


@pytest.mark.parametrize(
    ("rules", "cause", "remedy"),
    [
        ("order/: 3600", '"3600"', "units"),
        ("order/: 0", '"0"', "units"),
        ("order/: off", '"false"', "units"),
        ("order/: 1h30m", '"1h30m"', "90m"),
        ("order/: 999d", '"999d"', "at most 366d"),
        ("order: 1h", '"order"', "end it with"),
        ("1.: 1h", '"1"', "in quotes"),
        ('"a\\u2003b/": 1h', r'"\u2003"', "without spaces"),
        ('"a/=1h,b/": 1h', '"="', "commas"),
        ("a/: 1h, a/b/: 1h", '"a/" and "a/b/"', "remove one"),
        ('a/: 1h, " a/": 2h', '"a/" and "a/"', "remove one"),
    ],
)
def test_refusal_names_the_cause_and_the_remedy(
    deployment: Deployment, tmp_path: Path, rules: str, cause: str, remedy: str
) -> None:
    (tmp_path / "rules.yaml").write_text(f"expireKeys: {{{rules}}}")
    with pytest.raises(Refused) as refused:
        deployment.template(files=(tmp_path / "rules.yaml",))
    assert all(part in refused.value.chart_message for part in ("expireKeys", cause, remedy))


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"extraArgs": ["--expire-keys", "a/=1h,a/b/=1h"]}, "overlap"),
        ({"extraEnv": variable("a/=1H")}, '"1H"'),
        ({"extraEnv": variable("a/=1h"), "expireKeys": {"b/": "1h"}}, "already sets"),
    ],
    ids=str,
)
def test_invalid_or_second_setting_is_refused(deployment: Deployment, values: Object, named: str) -> None:
    with pytest.raises(Refused) as refused:
        deployment.template(**values)
    assert VARIABLE in refused.value.chart_message
    assert named in refused.value.chart_message


@pytest.mark.parametrize("text", ["a/=1h, b/=2d", "$(RULES)"])
def test_valid_or_unknown_setting_is_passed_on(deployment: Deployment, text: str) -> None:
    assert environment(deployment.template(extraEnv=variable(text)).agent())[VARIABLE] == text


# ------------------------------------------------------------------------------------------ Comparison with the agent

SPACES = " \t\n\v\f\r\x1c\x1f\x85\xa0\u1680\u2003\u2028\u2029\u202f\u3000\u200b\ufeff"
ODD = [*SPACES, *"\0\x1b\x7f\xad\u180e\u200d\u200e\u2060\ue000\uffff", *"$=;'\"\\#%{é\u0301订🎫\u0661\uff11"]
GOOD_PERIODS = ["1s", "90m", "1h", "366d", "8784h", "527040m", "31622400s"]
BAD_PERIODS = [
    *("367d", "8785h", "527041m", "31622401s", "100000000s", "18446744073709551617s"),
    *("0s", "01h", "-1h", "+1h", "1.5h", "1e3s", "1_0s", "1", "h", "1H", "1w", "1ms", "1h30m", "1 h"),
]
JUDGE = """
kind: Verdicts
metadata: {name: verdicts}
verdicts:
{{- range .Values.cases }}
{{- $isText := kindIs "string" . }}
{{- $rules := include (ternary "raftq.splitExpiryRules" "raftq.expiryRules" $isText) . | fromJsonArray }}
{{- if include "raftq.expiryProblem" $rules }}
  - null
{{- else }}
  - {{ if $isText }}{{ quote . }}{{ else }}{{ include "raftq.expirySetting" . | quote }}{{ end }}
{{- end }}
{{- end }}
"""
"""Renders the setting for each case, or null if the chart refuses it. One run of Helm judges all cases."""


def generate_rules(rng: random.Random) -> dict[str, str]:
    def vary(text: str) -> str:
        if rng.random() < 0.15:
            at = rng.randint(0, len(text))
            text = text[:at] + rng.choice(ODD) + text[at:]
        before, after = (rng.choice(SPACES) * (rng.random() < 0.2) for _ in range(2))
        return before + text + after

    rules = {}
    for _ in range(rng.randint(1, 3)):
        prefix = rng.choice(["", "a", "b", "a/", "a/b"]) + rng.choice([*"///:._-", ""])
        rules[vary(prefix)] = vary(rng.choice(GOOD_PERIODS if rng.random() < 0.85 else BAD_PERIODS))
    return rules


def read_by_agent(text: str) -> dict[str, int] | None:
    try:
        return parse_expiry_rules(load_config((), {VARIABLE: text}).expire_keys)
    except ConfigError:
        return None


@pytest.mark.parametrize("helm", ["helm", pytest.param("helm3", marks=pytest.mark.long)], indirect=True)
def test_chart_and_agent_agree_on_generated_rules(deployment: Deployment, tmp_path: Path) -> None:
    chart = tmp_path / "judge"
    shutil.copytree(CHART / "templates", chart / "templates", ignore=shutil.ignore_patterns("*.yaml", "*.txt"))
    shutil.copy(CHART / "Chart.yaml", chart)
    (chart / "templates" / "verdicts.yaml").write_text(JUDGE)
    rng = random.Random(1)
    maps = [generate_rules(rng) for _ in range(150)]
    maps += [{"a/": period} for period in (*GOOD_PERIODS, *BAD_PERIODS)]
    maps += [{f"{character}a/": f"1h{character}"} for character in SPACES]
    maps += [{f"a{character}/": "1h"} for character in ODD]
    texts = [",".join(map("=".join, rules.items())) for rules in maps]
    other_texts = ["", " , ", ",a/=1h,,", "a/", "a/=", "=1h", "a/==1h", "a,b/=1h", "a/=1h;b/=2h", "a/=1h,a/=1h"]
    cases = [*maps, *texts, *other_texts]
    verdicts = deployment.template(chart=chart, files=as_files(tmp_path, cases=cases)).one("Verdicts")["verdicts"]
    for case, text, setting in zip(cases, [*texts, *texts, *other_texts], verdicts, strict=True):
        expected = read_by_agent(text)
        assert (setting is None) == (expected is None), case
        assert setting is None or read_by_agent(setting) == expected, case
    assert 0.25 < verdicts.count(None) / len(verdicts) < 0.75
