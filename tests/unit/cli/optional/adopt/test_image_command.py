"""Finding the command of a container that has none in its manifest."""

import json
import os
from base64 import b64encode

import pytest

from raftq_k8s.cli.optional.adopt.image_command import choose_command, find_command
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt
from raftq_k8s.cli.optional.adopt.registry.client import ImageConfig, RegistryError
from raftq_k8s.kube.errors import error_for_status
from raftq_k8s.kube.resources import PODS
from raftq_k8s.kube.verbs import KubeApi
from tests.support.cli.fake_pods_api import identity
from tests.support.cli.fake_registry import REPOSITORY, basic, running_registry
from tests.support.cli.listed_deployments import container, deployment

FROM_SECRET = [{"name": "URL", "valueFrom": {"secretKeyRef": {"name": "jobs", "key": "url"}}}]


class Workload(KubeApi):
    """A Deployment without `command` whose image is in `registry`, and the API that shows its pods."""

    def __init__(self, registry):
        super().__init__("shop")
        self.registry, self.repository = registry, f"{registry.address}/{REPOSITORY}"
        self.deployment = deployment(container(command=None, image=f"{self.repository}:1"))
        self.spec = self.deployment["spec"]["template"]["spec"]
        self.container = self.spec["containers"][0]
        self.pods = []
        self.objects = {"pods": {"items": self.pods}}
        """Responses by the end of their path. All other requests are forbidden."""
        self.process = b"/jobs\0--password=hunter2\0"

    def add_pod(self, image_id="", **fields):
        """Add a pod whose container differs from the template's by `fields`."""
        status = {"containerStatuses": [{"name": "jobs", "imageID": image_id}]}
        spec = self.spec | {"containers": [self.container | fields]}
        self.pods.append({"metadata": identity(f"jobs-{len(self.pods)}"), "spec": spec, "status": status})

    def add_nodes(self, *architectures):
        nodes = [{"metadata": identity(each) | {"labels": {"kubernetes.io/arch": each}}} for each in architectures]
        self.objects["nodes"] = {"items": nodes}

    def add_secret(self, key, content):
        data = {key: b64encode(json.dumps(content).encode()).decode()}
        self.objects["secrets/pull"] = {"metadata": identity("pull"), "data": data}

    async def call(self, request, decode):
        path = request.path.removeprefix("/api/v1/").removeprefix("namespaces/shop/")
        if path not in self.objects:
            raise error_for_status(403, f"{path} is forbidden")
        return decode(json.dumps(self.objects[path]).encode())

    async def execute(self, pod, container, command):
        return self.process

    async def find(self):
        return await find_command(self, self.deployment, "jobs", await self.list(PODS))

    async def refusal(self):
        with pytest.raises(CannotAdopt) as raised:
            await self.find()
        return str(raised.value)


@pytest.fixture
async def jobs():
    async with running_registry() as registry:
        yield Workload(registry)


@pytest.fixture
def private(jobs):
    jobs.registry.push("1", Cmd=["jobs"])
    jobs.registry.scheme, jobs.registry.login = "Bearer", "me:hunter2"
    return jobs


def write_docker_config(tmp_path, **config):
    (tmp_path / "docker").mkdir()
    (tmp_path / "docker/config.json").write_text(json.dumps(config))


@pytest.mark.parametrize(
    ("entrypoint", "cmd", "args", "expected"),
    [
        (("start",), ("serve",), None, ("start", "serve")),
        (("start",), ("serve",), [], ("start", "serve")),
        (("start",), ("serve",), ["work"], ("start",)),
        ((), ("serve",), ["work"], ()),
        (("",), ("serve",), None, ("serve",)),
        (("echo", "$(A) $$ $B $$(C)"), (), ["$(A) $$"], ("echo", "$$(A) $$$ $B $$$$(C)")),
        ((), ("echo", "$(date)"), None, ("echo", "$$(date)")),
    ],
)
def test_cmd_is_used_only_without_args_and_the_images_words_are_escaped(entrypoint, cmd, args, expected):
    found = choose_command(container(args=args), [ImageConfig(entrypoint, cmd)])
    assert (found.words, found.keeps_args) == (expected, bool(args))


def test_image_without_any_command_is_an_error():
    with pytest.raises(RegistryError):
        choose_command(container(), [ImageConfig()])


@pytest.mark.parametrize(
    ("signal", "lifecycle", "expected", "notes"),
    [
        ("", None, "", 1),
        ("15", None, "", 1),
        ("quit", None, "SIGQUIT", 1),
        ("SIGQUIT", {"stopSignal": "SIGUSR1"}, "", 1),
        ("SIGKILL", None, "", 2),
    ],
)
def test_stop_signal_of_the_image_is_used_unless_the_manifest_sets_one(signal, lifecycle, expected, notes):
    found = choose_command(container(lifecycle=lifecycle), [ImageConfig(("jobs",), (), signal)])
    assert (found.stop_signal, len(found.notes)) == (expected, notes)


@pytest.mark.parametrize(
    "form",
    [
        "{repository}@{manifest}",
        "docker-pullable://{repository}@{manifest}",
        "mirror.example.org/jobs@{manifest}",
        "{config}",
        "docker://{config}",
        "docker://{manifest}",
        "{bare}",
    ],
)
async def test_command_is_that_of_the_running_image_even_if_the_tag_has_moved(jobs, form):
    settings = {"Entrypoint": ["tini", "--"], "Cmd": ["old"], "StopSignal": "SIGQUIT"}
    manifest, config = jobs.registry.push(**settings), jobs.registry.add_config(**settings)
    jobs.registry.push("1", Cmd=["new"])
    jobs.add_pod(form.format(repository=jobs.repository, manifest=manifest, config=config, bare=config[7:]))
    found = await jobs.find()
    assert (found.words, found.stop_signal) == (("tini", "--", "old"), "SIGQUIT")
    assert "ENTRYPOINT" in found.notes[0]


async def test_repository_that_the_runtime_reports_is_the_second_choice(jobs):
    jobs.container["image"] = "jobs:1"
    jobs.add_pod(f"{jobs.repository}@{jobs.registry.push(Cmd=['jobs'])}")
    assert (await jobs.find()).words == ("jobs",)


async def test_tag_does_not_stand_in_for_a_running_image_that_the_registry_lacks(jobs):
    jobs.registry.push("1", Cmd=["another"])
    jobs.add_pod("sha256:" + "a" * 64)
    assert jobs.registry.address in await jobs.refusal()


async def test_deployment_without_pods_uses_the_tag_and_says_so(jobs):
    jobs.registry.push("1", Cmd=["jobs"])
    found = await jobs.find()
    assert found.words == ("jobs",)
    assert jobs.container["image"] in found.notes[-1]


async def test_tag_of_an_image_that_is_never_pulled_is_not_looked_up(jobs):
    jobs.container["imagePullPolicy"] = "Never"
    await jobs.refusal()
    assert jobs.registry.authorizations == []


async def test_pod_of_an_earlier_template_is_ignored(jobs):
    jobs.add_pod(f"{jobs.repository}@{jobs.registry.push(Cmd=['old'])}", image=f"{jobs.repository}:0")
    jobs.add_pod(f"{jobs.repository}@{jobs.registry.push(Cmd=['new'])}")
    assert (await jobs.find()).words == ("new",)


async def test_pods_with_different_images_must_agree_on_the_command(jobs):
    for build in "12":
        jobs.add_pod(f"{jobs.repository}@{jobs.registry.push(Cmd=['jobs'], Env=[f'BUILD={build}'])}")
    assert (await jobs.find()).words == ("jobs",)
    jobs.add_pod(f"{jobs.repository}@{jobs.registry.push(Cmd=['other'])}")
    assert "`--`" in await jobs.refusal()


async def test_index_is_read_for_the_platforms_on_which_a_pod_may_run(jobs):
    images = {each: jobs.registry.push(Cmd=[each]) for each in ("linux/amd64", "linux/arm64", "windows/arm64")}
    jobs.add_pod(f"{jobs.repository}@{jobs.registry.push_index(images)}")
    jobs.add_nodes("arm64")
    assert (await jobs.find()).words == ("linux/arm64",)
    jobs.add_nodes("arm64", "amd64")
    await jobs.refusal()
    jobs.spec["nodeSelector"] = {"kubernetes.io/arch": "amd64"}
    assert (await jobs.find()).words == ("linux/amd64",)


async def test_user_who_may_not_list_nodes_gets_the_command_that_all_platforms_share(jobs):
    images = {f"linux/{each}": jobs.registry.push(Cmd=["jobs"], Env=[each]) for each in ("amd64", "arm64")}
    jobs.registry.push_index(images | {"unknown/unknown": jobs.registry.push()}, "1")
    assert (await jobs.find()).words == ("jobs",)


async def test_pull_secret_of_the_pod_is_used_and_only_for_its_registry(private):
    private.spec["imagePullSecrets"] = [{"name": "forbidden"}, {"name": "pull"}]
    auths = {private.registry.address: {"auth": basic("me:hunter2")[6:]}, "example.org": {"auth": basic("a:b")[6:]}}
    private.add_secret(".dockerconfigjson", {"auths": auths})
    assert (await private.find()).words == ("jobs",)
    assert basic("a:b") not in private.registry.authorizations


async def test_pull_secret_of_the_service_account_is_used(private):
    private.objects["serviceaccounts/default"] = {"imagePullSecrets": [{"name": "pull"}]}
    private.add_secret(".dockercfg", {private.registry.url: {"username": "me", "password": "hunter2"}})
    assert (await private.find()).words == ("jobs",)


async def test_docker_configuration_is_used_after_a_malformed_secret_and_a_missing_helper(private, tmp_path):
    private.spec["imagePullSecrets"] = [{"name": "pull"}]
    private.add_secret(".dockerconfigjson", ["malformed"])
    auths = {private.registry.address: {"auth": basic("me:hunter2")[6:]}}
    write_docker_config(tmp_path, auths=auths, credsStore="not-installed")
    assert (await private.find()).words == ("jobs",)


@pytest.mark.parametrize(("user", "login"), [("me", "me:hunter2"), ("<token>", "hunter2")])
async def test_credential_helper_is_asked_for_the_registry(private, tmp_path, monkeypatch, user, login):
    helper, answer = tmp_path / "docker-credential-fake", json.dumps({"Username": user, "Secret": "hunter2"})
    helper.write_text(f"#!/bin/sh\n[ \"$1 $(cat)\" = 'get {private.registry.address}' ] && echo '{answer}'\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    write_docker_config(tmp_path, credHelpers={private.registry.address: "fake"}, credsStore="not-installed")
    private.registry.login = login
    assert (await private.find()).words == ("jobs",)


async def test_failed_lookup_gives_the_reason_and_a_way_to_see_the_first_process(private):
    private.add_pod()
    message = await private.refusal()
    assert "docker login" in message
    assert "kubectl --namespace shop exec jobs-0 --container jobs -- cat /proc/1/cmdline" in message


@pytest.mark.parametrize("fields", [{}, {"args": ["--password=hunter2"]}])
async def test_failed_lookup_prints_no_arguments(jobs, fields):
    jobs.container |= fields
    jobs.add_pod()
    assert "hunter2" not in await jobs.refusal()


async def test_first_process_of_the_node_is_not_suggested(jobs):
    jobs.add_pod()
    jobs.pods[0]["spec"] |= {"hostPID": True}
    assert "/proc/1" not in await jobs.refusal()


@pytest.mark.parametrize(("program", "named"), [("/init", "s6-overlay"), ("/lib/systemd/systemd", "systemd")])
async def test_entrypoint_that_must_be_the_first_process_is_refused(jobs, program, named):
    jobs.registry.push("1", Entrypoint=[program])
    assert named in await jobs.refusal()


@pytest.mark.parametrize("tag", ["1", "missing"])
async def test_first_process_reveals_an_init_system_whether_or_not_the_image_can_be_read(jobs, tag):
    jobs.registry.push(tag, Entrypoint=["/start.sh"])
    jobs.add_pod(env=FROM_SECRET)
    jobs.process = b"/package/admin/s6/command/s6-svscan\0--\0/run/hunter2\0"
    message = await jobs.refusal()
    assert "s6-overlay" in message
    assert "hunter2" not in message


async def test_init_system_in_the_args_is_refused_if_there_is_no_entrypoint(jobs):
    jobs.registry.push("1", Cmd=["jobs"])
    jobs.container["args"] = ["/init"]
    assert "s6-overlay" in await jobs.refusal()
