import json

import pytest

from raftq_k8s.cli.kubeconfig import kubeconfig
from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions, read_kubeconfig
from raftq_k8s.kube.errors import KubeconfigUnusable
from tests.support import processes
from tests.support.prerequisites import KUBECTL


def contents(name, **more):
    """Return a kubeconfig with one context. The context and its cluster, user and namespace are all called `name`."""
    context = {"cluster": name, "user": name, "namespace": name}
    return {
        "clusters": [{"name": name, "cluster": {"server": f"https://{name}", "certificate-authority": "ca.crt"}}],
        "users": [{"name": name, "user": {"token": name}}],
        "contexts": [{"name": name, "context": context}],
        **more,
    }


@pytest.fixture
def write(tmp_path, monkeypatch):
    """Return a function that writes a file into a temporary home directory. `KUBECONFIG` is empty."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", "")
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    (tmp_path / ".kube").mkdir()

    def write_file(name, text):
        file = tmp_path / name
        file.write_text(text if isinstance(text, str) else json.dumps(text))
        return str(file)

    return write_file


def test_empty_variable_means_the_default_file(write):
    write(".kube/config", contents("home", **{"current-context": "home"}))
    assert read_kubeconfig(ClusterOptions()).namespace == "home"


def test_missing_and_empty_files_add_nothing(write, monkeypatch):
    files = write("empty", ""), "/nonexistent", write("only", contents("here", **{"current-context": "here"})), ""
    for listed in (files, files[::-1]):
        monkeypatch.setenv("KUBECONFIG", ":".join(listed))
        assert read_kubeconfig(ClusterOptions()).namespace == "here"


def test_first_file_with_an_entry_decides(write, monkeypatch):
    first = contents("a", **{"current-context": None, "users": None})
    second = contents("b", **{"current-context": "a"})
    second["users"].append({"name": "a", "user": {"token": "of-second"}})
    second["clusters"].append({"name": "a", "cluster": {"server": "https://other"}})
    monkeypatch.setenv("KUBECONFIG", f"{write('first', first)}:{write('second', second)}")
    access = read_kubeconfig(ClusterOptions())
    assert (access.cluster.server, access.user.token) == ("https://a", "of-second")


def test_incomplete_entries_of_others_do_no_harm(write):
    named = contents("a", **{"current-context": "a"})
    named["users"] += [{"name": "b", "user": {"exec": {"args": None}}}, {"user": None}, None]
    assert read_kubeconfig(ClusterOptions(kubeconfig=write("file", named))).user.token == "a"


def test_relative_paths_start_at_their_file(write, tmp_path, monkeypatch):
    user = {"client-key": "../key", "exec": {"apiVersion": "v1", "command": "./login"}}
    named = contents("a", users=[{"name": "a", "user": user}], **{"current-context": "a"})
    write(".kube/config", named)
    monkeypatch.chdir("/")
    access = read_kubeconfig(ClusterOptions())
    assert access.cluster.certificate_authority == f"{tmp_path}/.kube/ca.crt"
    assert access.user.client_key == f"{tmp_path}/.kube/../key"
    assert access.user.exec.command == f"{tmp_path}/.kube/login"


def test_options_choose_each_part(write):
    both = {kind: contents("a")[kind] + contents("b")[kind] for kind in ("clusters", "users", "contexts")}
    file = write("both", both)
    access = read_kubeconfig(ClusterOptions(kubeconfig=file, context="a", user="b", namespace="c", impersonate="jane"))
    assert (access.cluster.server, access.user.token, access.namespace) == ("https://a", "b", "c")
    assert access.user.impersonate == "jane"
    assert read_kubeconfig(ClusterOptions(kubeconfig=file, cluster="b")).cluster.server == "https://b"


@pytest.fixture
def pod(write, tmp_path, monkeypatch):
    """Make this process appear to run in a pod."""
    monkeypatch.setattr(kubeconfig, "SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    monkeypatch.delenv("POD_NAMESPACE", raising=False)
    write("token", "mine")
    write("namespace", "shop")


@pytest.mark.usefixtures("pod")
def test_pod_without_a_kubeconfig_uses_its_service_account(tmp_path):
    access = read_kubeconfig(ClusterOptions())
    assert (access.cluster.server, access.namespace) == ("https://10.0.0.1:443", "shop")
    assert access.user.token_file == f"{tmp_path}/token"


@pytest.mark.usefixtures("pod")
def test_service_account_does_not_stand_in_for_the_requested_user(write):
    with pytest.raises(KubeconfigUnusable):
        read_kubeconfig(ClusterOptions(user="viewer"))
    write(".kube/config", contents("viewer"))
    with pytest.raises(KubeconfigUnusable, match="--context"):
        read_kubeconfig(ClusterOptions(user="viewer"))


@pytest.mark.usefixtures("pod")
def test_kubeconfig_comes_before_the_service_account(write):
    write(".kube/config", contents("here", **{"current-context": "here"}))
    assert read_kubeconfig(ClusterOptions()).cluster.server == "https://here"
    with pytest.raises(KubeconfigUnusable, match="/nonexistent"):
        read_kubeconfig(ClusterOptions(kubeconfig="/nonexistent"))


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("", "(?i)kubeconfig"),
        ("users:\n- token: geheim: x", "/file\\b.*\\b2\\b"),
        ("users: {token: geheim}", r"/file.*Expected `array`, got `object` - at `\$.users`"),
        ("users: [{name: a, user: {token: [geheim]}}]", r"Expected `str`, got `array` - at `\$.users\[0\].user.token`"),
        (contents("a"), "--context.*\\ba\\b"),
        (contents("a", users=[], **{"current-context": "a"}), "\\ba\\b"),
    ],
    ids=["empty", "not YAML", "not a list", "not a string", "no context", "no user"],
)
def test_error_names_the_place_and_no_secret(write, tmp_path, text, place, snapshot):
    with pytest.raises(KubeconfigUnusable, match=place) as raised:
        read_kubeconfig(ClusterOptions(kubeconfig=write("file", text)))
    assert "geheim" not in str(raised.value)
    snapshot(str(raised.value), {str(tmp_path): "TMP"})


def test_missing_file_is_named(write, monkeypatch, snapshot):
    monkeypatch.setenv("KUBECONFIG", "/nonexistent")
    with pytest.raises(KubeconfigUnusable, match="/nonexistent") as raised:
        read_kubeconfig(ClusterOptions())
    snapshot(str(raised.value))


def test_context_without_a_cluster_is_explained(write, snapshot):
    file = write("file", {"current-context": "a", "contexts": [{"name": "a", "context": {}}]})
    with pytest.raises(KubeconfigUnusable) as raised:
        read_kubeconfig(ClusterOptions(kubeconfig=file))
    snapshot(str(raised.value))


def as_text(user="token: a", cluster="", head=""):
    return f"""{head}current-context: c
contexts: [{{name: c, context: {{cluster: c, user: u}}}}]
clusters: [{{name: c, cluster: {{server: "https://c", {cluster}}}}}]
users:
- name: u
  user:
    {user}
"""


FORMS = {
    "closing separator": (as_text() + "---\n", "a"),
    "second document": (as_text() + "---\n" + as_text("token: b"), "a"),
    "broken second document": (as_text() + "---\n{{ a\n", "a"),
    "text after the end": (as_text() + "...\nb: [\n", "a"),
    "directive": (as_text(head="# comment\n%YAML 1.1\n--- # comment\n") + "---\n", "a"),
    "empty first document": (as_text(head="---\n---\n"), None),
    "joined files": (as_text() + as_text("token: b"), "b"),
    "duplicate key": (as_text("token: a\n    token: b"), "b"),
    "number as a key": (as_text(head="1: b\n"), "a"),
    "repeated anchor": (as_text("token: *x", head="a: &x a\nb: &x b\n"), "b"),
    "merge before a key": (as_text("<<: *x\n    token: a", head="b: &x {token: b}\n"), "a"),
    "merge after a key": (as_text("token: a\n    <<: *x", head="b: &x {token: b}\n"), "b"),
    "tag of a mapping": (as_text("!own {token: a}"), "a"),
    "tag of a number": (as_text("token: !own 12"), "12"),
    "binary": (as_text("token: !!binary YQ=="), "a"),
    "boolean": (as_text(cluster="insecure-skip-tls-verify: y"), "a"),
    "boolean as a string": (as_text("token: y"), None),
    **{word: (as_text(f"token: {word}"), word) for word in ("1:20", "=", "<<", "2026-01-02", "0x1" + "f" * 16)},
    "BOM and CRLF": (f"{as_text()}---\n".replace("\n", "\r\n").encode("utf-8-sig"), "a"),
    "UTF-16": (f"{as_text()}---\n".encode("utf-16"), "a"),
}
"""Kubeconfigs, and the token that kubectl finds in each, or `None` if it refuses the file."""


def token_in_raftq(file):
    try:
        return read_kubeconfig(ClusterOptions(kubeconfig=str(file))).user.token
    except KubeconfigUnusable:
        return None


def token_in_kubectl(file):
    command = ["kubectl", f"--kubeconfig={file}", "config", "view", "--raw", "--minify", "--output=json"]
    done = processes.run(command, capture_output=True)
    return None if done.returncode else json.loads(done.stdout)["users"][0]["user"]["token"]


@pytest.mark.usefixtures("write")
@pytest.mark.parametrize("token_in", [token_in_raftq, pytest.param(token_in_kubectl, marks=KUBECTL.mark)])
@pytest.mark.parametrize("form", FORMS)
def test_yaml_is_read_as_in_kubectl(tmp_path, form, token_in):
    text, token = FORMS[form]
    (tmp_path / "file").write_bytes(text if isinstance(text, bytes) else text.encode())
    assert token_in(tmp_path / "file") == token


def test_password_that_looks_like_an_alias_is_not_quoted(write):
    with pytest.raises(KubeconfigUnusable, match="line 7") as raised:
        read_kubeconfig(ClusterOptions(kubeconfig=write("file", as_text("password: *geheim"))))
    assert "geheim" not in str(raised.value)
