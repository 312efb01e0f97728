"""`make release`: builds a release from the checked-out commit, and publishes its image and chart.

    make release REGISTRY=ghcr.io/OWNER

This pushes the image HOST/OWNER/raftq and the chart HOST/OWNER/charts/raftq, and writes all other files to `dist/`.
These variables are optional:

- `DRY_RUN=1`: do not build the image, and do not push anything.
- `IMAGE_DIGEST`: use this image, which is already in the registry, instead of building one.
- `PLATFORMS`: the platforms of the image. Default: `linux/amd64` and `linux/arm64`, if the builder supports both.
- `ARGS`: additional options for the image builder.
- `PLAIN_HTTP=1`: connect to the registry without TLS.
- `SOURCE`: the repository's web address, which is used in links. Default: the address of the remote `origin`.

The same commit, image digest, `REGISTRY` and `SOURCE` always produce the same chart, wheel and plugin, bit for bit.

A version is published only once: the image and the chart are each pushed only if the registry has confirmed that their
tag is new, and both are checked before the first push. If the chart is already published, a run from the same commit
only writes `dist/`, and a run from another commit is refused. If only the image was pushed, set `IMAGE_DIGEST` to
complete the release.
"""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple, Self

from deploy.commands import Refused, is_set
from tools.release.changelog import notes, with_absolute_links
from tools.release.chart import COMMIT, IMAGE, files_address, released_chart
from tools.release.image import published_image
from tools.release.plugin import ARCHIVE, plugin_archive, plugin_manifest
from tools.release.registry import PublishedChart, Registry, registry_address
from tools.release.source import Source, exported

REPOSITORY = Path(__file__).parents[2]
NOTES, CHECKSUMS, PUSHED = "RELEASE_NOTES.md", "SHA256SUMS", "SHA256SUMS.registry"
_MANIFESTS_HEAD = """\
# raftq {version} without Helm. To install it, run:
#
#     kubectl create namespace raftq
#     kubectl apply --filename raftq.yaml
"""


class Options(NamedTuple):
    registry: Registry
    dry_run: bool
    digest: str
    platforms: list[str]
    builder_options: str
    address: str

    @classmethod
    def read(cls, variables: Mapping[str, str]) -> Self:
        """Read the options from the variables that make exports. Raises `Refused`."""
        digest = variables.get("IMAGE_DIGEST", "").strip().rpartition("@")[2]
        if digest and not re.fullmatch(r"sha256:[0-9a-f]{64}", digest):
            raise Refused(f"IMAGE_DIGEST={digest} is not a digest: write sha256: followed by 64 hexadecimal digits")
        return cls(
            registry=Registry(
                registry_address(variables.get("REGISTRY", "")), plain_http=is_set(variables, "PLAIN_HTTP")
            ),
            dry_run=is_set(variables, "DRY_RUN"),
            digest=digest,
            platforms=re.findall(r"[^\s,]+", variables.get("PLATFORMS", "")),
            builder_options=variables.get("ARGS", ""),
            address=variables.get("SOURCE", ""),
        )


def release(repository: Path, options: Options) -> None:
    """Publish the commit that is checked out in `repository`, and write the files to its folder `dist`."""
    if shutil.which("helm") is None:
        raise Refused("helm (3 or 4) is not on the PATH")
    registry = options.registry
    with exported(repository, options.address) as source, TemporaryDirectory() as temporary:
        made = Path(temporary, "dist")
        made.mkdir()
        text = with_absolute_links(notes(source.read("CHANGELOG.md"), source.version), "", files_address(source))
        wheel = _python_package(source, made)
        plugin = plugin_archive(source, wheel)
        (made / ARCHIVE).write_bytes(plugin)
        if source.address:
            (made / "kubectl-raftq.yaml").write_text(plugin_manifest(source, plugin))

        earlier = None if options.dry_run else registry.published_chart(source.version)
        digest = options.digest if options.dry_run else _image_digest(source, options, earlier)
        chart = made / f"raftq-{source.version}.tgz"
        chart.write_bytes(released_chart(source, registry, digest))
        os.utime(chart, (source.time, source.time))  # Helm records this time in the registry
        (made / "raftq.yaml").write_text(_manifests(source, chart))
        sums = {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in sorted(made.iterdir())}
        (made / CHECKSUMS).write_text(_lines(sums))
        (made / NOTES).write_text(text)
        if not options.dry_run:
            names = (f"{registry.image}:{source.version}", f"{registry.chart}:{source.version}")
            pushed = dict(zip(names, (digest, _chart_digest(registry, chart, digest, earlier)), strict=True))
            (made / PUSHED).write_text(_lines(pushed))
            http = " --plain-http" if registry.plain_http else ""
            print(f"released: helm install raftq oci://{registry.chart} --version {source.version}{http}")
        else:
            print("nothing was published, because DRY_RUN is set")
        if not options.address.strip():
            print(
                f"the checksums depend on the repository's web address ({source.address or 'none'}), which was taken "
                "from the remote origin: to reproduce a release from another clone, set SOURCE"
            )
        shutil.rmtree(repository / "dist", ignore_errors=True)
        shutil.copytree(made, repository / "dist")
    print("\n".join(f"dist/{path.name}" for path in sorted((repository / "dist").iterdir())))


def _image_digest(source: Source, options: Options, earlier: PublishedChart | None) -> str:
    """Return the digest of the release's image: from the `earlier` chart, from `IMAGE_DIGEST`, or from a new build.

    Raises `Refused` if this version was already published from another commit or with another image, or if a new build
    might replace an image.
    """
    registry = options.registry
    if earlier is None:
        if options.digest:
            return options.digest
        registry.require_new_image(source.version)
        return published_image(source, registry, options.platforms, options.builder_options)
    annotations = earlier.annotations
    commit, (name, _, digest) = annotations.get(COMMIT, "unknown"), annotations.get(IMAGE, "").partition("@")
    if (commit, name) != (source.commit, registry.image) or options.digest not in ("", digest):
        raise Refused(
            f"{registry.chart} already has version {source.version}, from commit {commit} with the image "
            f"{name}@{digest}. A published version cannot be changed: increase the version number"
        )
    print(f"{source.version} is already in the registry, with the image {digest}")
    return digest


def _chart_digest(registry: Registry, chart: Path, image_digest: str, earlier: PublishedChart | None) -> str:
    """Push the chart unless it is already published, and return its digest.

    Raises `Refused` if the published chart differs, because the checksums in `dist/` would not describe it.
    """
    if earlier is None:
        return registry.push_chart(chart, image_digest)
    if earlier.archive != chart.read_bytes():
        raise Refused(
            f"{chart.name} differs from the chart that was published from the same commit, so nothing was pushed: set "
            "SOURCE to the published chart's `home` address, or increase the version number"
        )
    return earlier.digest


def _python_package(source: Source, folder: Path) -> Path:
    """Build the wheel and the source archive in `folder`, and return the wheel's path.

    The README's links are made absolute first, because the package index shows it as the description.
    """
    readme = source.folder / "README.md"
    readme.write_text(with_absolute_links(readme.read_text(), "", files_address(source)))
    command = [sys.executable, "-m", "hatchling", "build", "--directory", str(folder)]
    _output(command, cwd=source.folder, env={**os.environ, "SOURCE_DATE_EPOCH": str(source.time)})
    [wheel] = folder.glob("*.whl")
    return wheel


def _manifests(source: Source, chart: Path) -> str:
    """Render the packaged chart as plain manifests, in the same form as `deploy/manifests/raftq.yaml`."""
    command = ["sh", str(source.folder / "deploy" / "manifests" / "render.sh"), "-", str(chart)]
    return _MANIFESTS_HEAD.format(version=source.version) + re.sub(r"\A(#.*\n)+", "", _output(command))


def _output(command: Sequence[str], cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Refused(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def _lines(digests: Mapping[str, str]) -> str:
    """Format the digests as lines in the output format of `sha256sum`."""
    return "".join(f"{digest.removeprefix('sha256:')}  {name}\n" for name, digest in digests.items())


if __name__ == "__main__":
    try:
        release(REPOSITORY, Options.read(os.environ))
    except Refused as refused:
        sys.exit(f"make release: {refused}")
