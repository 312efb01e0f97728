"""Suggested commands act on the cluster that the user has named."""

import ast
import re
import shlex

import pytest

from raftq_k8s.cli.common import suggestions
from raftq_k8s.cli.common.output import as_text, problem_paragraphs
from raftq_k8s.cli.common.suggestions import ANY_CLUSTER, NO_KUBECONFIG, KubeContext, selected
from tests.support.paths import REPOSITORY

CLI = REPOSITORY / "src" / "raftq_k8s" / "cli"
COMMAND = re.compile(
    r"(?<![\w./-])(?:(?:kubectl|helm) (?:[a-z{-]|$)"
    r"|raftq (?:-|\{|$|(?:adopt [{A-Z-])|(?:status|history|services|elections|leases|members|transfer|drain|pause"
    r"|resume|recover|data|doctor|report|proxy|snapshot save)\b))"
)
MENTIONS = (
    # These texts name a command or a version, and give nothing to copy.
    *("next kubectl apply", "kubectl drain could", "With kubectl set image,", "kubectl rollout undo cannot"),
    *("not use kubectl rollout undo,", "not run kubectl rollout undo", "with kubectl rollout undo, helm rollback or"),
    *("helm command", "usual helm upgrade", "later helm upgrade", "running helm upgrade", "raftq doctor again"),
    *("findings of raftq doctor", "output of raftq status", "output of raftq history", "use raftq data put --text"),
    *("Collected by raftq {}", "because raftq {}", "run kubectl port-forward to an agent pod"),
    # These commands reach no cluster.
    *("kubectl kustomize", "helm plugin install", "raftq recover --help"),
)
EXEMPT = (
    "common/suggestions.py",
    *("app.py", "early_parser.py"),  # compare the names of commands
    "certs.py",  # rejects the options that select a cluster
)


def texts(node):
    """Yield the strings in a syntax tree, except for docstrings and help. Values in f-strings become `{}`."""
    match node:
        case ast.Expr(value=ast.Constant()) | ast.keyword(arg="help" | "epilog"):
            pass
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr(values=parts):
            yield "".join(each.value if isinstance(each, ast.Constant) else "{}" for each in parts)
            yield from (text for each in parts if isinstance(each, ast.FormattedValue) for text in texts(each))
        case ast.List(elts=[ast.Constant(value="kubectl" | "helm" as program), *_]):
            yield f"{program} {{}}"
        case _:
            yield from (text for each in ast.iter_child_nodes(node) for text in texts(each))


def hand_built(source):
    mentions = "|".join(map(re.escape, MENTIONS))
    return [text for text in texts(ast.parse(source)) if COMMAND.search(re.sub(mentions, "", text))]


@pytest.mark.slow
def test_no_module_builds_a_command_by_hand():
    sources = {each.relative_to(CLI).as_posix(): each.read_text() for each in CLI.rglob("*.py")}
    assert sources.keys() > {*EXEMPT}
    found = {name: built for name, source in sources.items() if name not in EXEMPT and (built := hand_built(source))}
    assert not found, f"build these commands with suggestions.selected(): {found}"


@pytest.mark.parametrize(
    "expression",
    [
        'f"(kubectl --namespace " f"{namespace} delete pod --force {name})"',
        '"see: kubectl get nodes"',
        '"run helm " + arguments',
        'f"run raftq adopt {name} --remove"',
        'f"run raftq {options} services"',
        '"run raftq resume"',
        'shlex.join(["kubectl", "get", "pods"])',
    ],
)
def test_hand_built_command_is_recognized(expression):
    assert hand_built(f"advice = {expression}")


def test_each_program_gets_its_own_spelling_of_the_options():
    place = KubeContext.from_options(
        [("-n", "a"), ("--kubeconfig", "my file"), ("--context", "live"), ("--as", "me"), ("--release", "mail")]
    )
    assert place.kubectl("get") == "kubectl --kubeconfig 'my file' --context live --as me --namespace a get"
    assert place.helm("list") == "helm --kubeconfig 'my file' --kube-context live --kube-as-user me --namespace a list"
    assert place.raftq("x") == "raftq --kubeconfig 'my file' --context live --as me --namespace a --release mail x"


def test_helm_does_not_get_a_context_whose_cluster_was_overridden():
    place = KubeContext.from_options([("--context", "live"), ("--cluster", "test")])
    assert place.helm("list") == "helm --kube-context CONTEXT_WITH_THIS_CLUSTER list"
    assert "--context live --cluster test" in place.kubectl("get")


def test_password_in_a_url_is_not_repeated():
    place = KubeContext.from_options([("--server", "https://me:secret@a:7480")])
    assert place.raftq("status") == "raftq status --server https://a:7480"


def test_command_in_a_message_of_the_agents_is_completed(monkeypatch):
    monkeypatch.setattr(suggestions, "_selected", KubeContext("a", "live"))
    shown = as_text(problem_paragraphs({"shop/jobs": ANY_CLUSTER.raftq("elections release shop/jobs")}))
    assert "raftq --context live --namespace a elections release shop/jobs" in shown


def test_command_in_a_line_of_the_log_is_completed_once():
    place = KubeContext("a", release="mail")
    assert place.fill_in(place.fill_in("run raftq --namespace a resume")) == f"run {place.raftq('resume')}"
    assert KubeContext("a", "live").fill_in("kubectl --namespace a get") == "kubectl --context live --namespace a get"
    assert KubeContext("a", "live").fill_in("kubectl --namespace ab get") == "kubectl --namespace ab get"


ODD_NAMES = (
    *("raftq", "kubectl", "kind-raftq", "my.kubectl", "admin@raftq", "my raftq", "it's raftq", r'"\1\g<0>'),
    *("AGENTS_NAMESPACE", "a exec POD b", "raftq --namespace AGENTS_NAMESPACE x", "kubectl --namespace raftq x"),
)


@pytest.mark.parametrize("namespace", ["", "raftq", "kubectl"])
@pytest.mark.parametrize(
    "option", ["--context", "--kubeconfig", "--cluster", "--user", "--as", "--as-group", "--release", "--token-file"]
)
def test_commands_are_right_for_every_name(option, namespace):
    for name in ODD_NAMES:
        place = KubeContext.from_options([(option, name), ("--namespace", namespace)])
        complete = [place.kubectl("get"), place.helm("list"), place.raftq("status"), place.on_kubernetes("resume")]
        complete.append(place.in_namespace("shop").kubectl("get"))
        assert [place.fill_in(each, "raftq-0") for each in complete] == complete
        for agents in (ANY_CLUSTER, NO_KUBECONFIG.in_namespace(namespace)):
            message = f"run {agents.raftq('resume')} or {agents.in_agent('doctor')}"
            in_pod = place.kubectl("exec raftq-0 --container agent -- raftq doctor")
            assert place.fill_in(message, "raftq-0") == f"run {place.on_kubernetes('resume')} or {in_pod}"
        assert (name in shlex.split(place.on_kubernetes("resume"))[1:]) or option == "--token-file"


def test_text_that_is_no_command_is_not_completed():
    text = "http://hook/AGENTS_NAMESPACE failed, and so did ./my-raftq --namespace a start"
    assert KubeContext("a", "live").fill_in(text) == text


def test_namespace_that_is_found_later_replaces_the_placeholder():
    text = KubeContext(context="live").kubectl("create rolebinding --serviceaccount=AGENTS_NAMESPACE:agents")
    assert KubeContext("a", "live").fill_in(text) == text.replace("AGENTS_NAMESPACE", "a")


def test_command_for_kubernetes_has_a_namespace_and_no_server():
    place = KubeContext.from_options([("--server", "http://a:7480")])
    assert place.on_kubernetes("salvage DIR") == "raftq --namespace AGENTS_NAMESPACE salvage DIR"


def test_suggested_command_repeats_the_server_and_works(raftq, node):
    options = ["--server", node.guarded_url, "--token-file", str(node.token_file)]
    _, shown, _ = raftq("pause", *options)
    assert raftq("resume", *options)[0] == 0
    assert shown.rpartition("raftq ")[2].split() == ["resume", *options]
    assert selected() == NO_KUBECONFIG


def test_completed_command_names_the_context_even_if_the_namespace_is_unknown():
    completed = KubeContext(context="prod").fill_in(ANY_CLUSTER.kubectl("get pods"))
    assert completed == "kubectl --context prod --namespace AGENTS_NAMESPACE get pods"
