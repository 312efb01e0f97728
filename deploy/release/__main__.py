"""Makes a release of the commit that is checked out, and publishes image and chart.

    make release REGISTRY=ghcr.io/OWNER

pushes the image HOST/OWNER/raftq and the chart HOST/OWNER/charts/raftq, and writes all other files to `dist/`. Further
variables:

- `DRY_RUN=1`: build no image, and push nothing
- `IMAGE_DIGEST`: digest of an image that is in the registry already, instead of building one
- `PLATFORMS`: of the image, for example `linux/amd64`. Default: that and `linux/arm64`, where the builder can do both
- `ARGS`: further options of the image's builder
- `PLAIN_HTTP=1`: for a registry without TLS
- `SOURCE`: web page of the repository, to which links lead. Default: that of the remote `origin`

One commit and one image digest always make the same chart, wheel and plugin, bit for bit. A version is published once:
a second run from the same commit repeats what is missing, and from another one it is refused.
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
from deploy.release.changelog import notes, with_absolute_links
from deploy.release.chart import COMMIT, IMAGE, files_address, released_chart
from deploy.release.image import published_image
from deploy.release.plugin import ARCHIVE, plugin_archive, plugin_manifest
from deploy.release.registry import Registry, registry_address
from deploy.release.source import Source, exported

REPOSITORY = Path(__file__).parents[2]
NOTES, CHECKSUMS, PUSHED = "RELEASE_NOTES.md", "SHA256SUMS", "SHA256SUMS.registry"
_MANIFESTS_HEAD = """\
# raftq {version} without Helm. Install it with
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
        """From the variables of `make`. Raises `Refused`."""
        digest = variables.get("IMAGE_DIGEST", "").strip().rpartition("@")[2]
        if digest and not re.fullmatch(r"sha256:[0-9a-f]{64}", digest):
            raise Refused(f"IMAGE_DIGEST={digest} is no digest: write sha256: and 64 digits")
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

        digest = options.digest if options.dry_run else _image_digest(source, options)
        chart = made / f"raftq-{source.version}.tgz"
        chart.write_bytes(released_chart(source, registry, digest))
        os.utime(chart, (source.time, source.time))  # helm writes it into the registry
        (made / "raftq.yaml").write_text(_manifests(source, chart))
        sums = {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in sorted(made.iterdir())}
        (made / CHECKSUMS).write_text(_lines(sums))
        (made / NOTES).write_text(text)
        if not options.dry_run:
            names = (f"{registry.image}:{source.version}", f"{registry.chart}:{source.version}")
            pushed = dict(zip(names, (digest, registry.push_chart(chart)), strict=True))
            (made / PUSHED).write_text(_lines(pushed))
            http = " --plain-http" if registry.plain_http else ""
            print(f"released: helm install raftq oci://{registry.chart} --version {source.version}{http}")
        else:
            print("nothing is published: DRY_RUN is set")
        shutil.rmtree(repository / "dist", ignore_errors=True)
        shutil.copytree(made, repository / "dist")
    print("\n".join(f"dist/{path.name}" for path in sorted((repository / "dist").iterdir())))


def _image_digest(source: Source, options: Options) -> str:
    """Digest of the image that this release names: the one of an earlier run, the one given, or that of a new image."""
    registry = options.registry
    earlier = registry.annotations(source.version)
    if earlier is None:
        return options.digest or published_image(source, registry, options.platforms, options.builder_options)
    commit, (name, _, digest) = earlier.get(COMMIT, "unknown"), earlier.get(IMAGE, "").partition("@")
    if (commit, name) != (source.commit, registry.image) or options.digest not in ("", digest):
        raise Refused(
            f"{registry.chart} has {source.version} already, of commit {commit} with the image {name}@{digest}. "
            "A released version never changes: raise the version"
        )
    print(f"{source.version} is in the registry already, with the image {digest}")
    return digest


def _python_package(source: Source, folder: Path) -> Path:
    """Write wheel and source archive, and return the wheel. The README is their description in the package index."""
    readme = source.folder / "README.md"
    readme.write_text(with_absolute_links(readme.read_text(), "", files_address(source)))
    command = [sys.executable, "-m", "hatchling", "build", "--directory", str(folder)]
    _output(command, cwd=source.folder, env={**os.environ, "SOURCE_DATE_EPOCH": str(source.time)})
    [wheel] = folder.glob("*.whl")
    return wheel


def _manifests(source: Source, chart: Path) -> str:
    """What the chart renders, as `deploy/manifests` has it."""
    command = ["sh", str(source.folder / "deploy" / "manifests" / "render.sh"), "-", str(chart)]
    return _MANIFESTS_HEAD.format(version=source.version) + re.sub(r"\A(#.*\n)+", "", _output(command))


def _output(command: Sequence[str], cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Refused(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def _lines(digests: Mapping[str, str]) -> str:
    """As `sha256sum` writes them."""
    return "".join(f"{digest.removeprefix('sha256:')}  {name}\n" for name, digest in digests.items())


if __name__ == "__main__":
    try:
        release(REPOSITORY, Options.read(os.environ))
    except Refused as refused:
        sys.exit(f"make release: {refused}")
