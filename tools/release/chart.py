"""Packages the chart for a release, and adds the published image and the metadata for Artifact Hub.

`helm package` is not used, because it writes the current time into the archive.
"""

from fnmatch import fnmatch
from pathlib import Path
from typing import Any

import yaml

from tools.release.archive import packed
from tools.release.changelog import changes, notes, with_absolute_links
from tools.release.registry import Registry
from tools.release.source import CHART, Source

BUILT_HERE = "localhost/raftq"
"""The image repository in the chart's source files, which packaging replaces with the published one."""
IMAGE, COMMIT = "raftq.io/image", "raftq.io/commit"
"""Keys of annotations in Chart.yaml. The template `raftq.image` reads `IMAGE`."""


class _Dumper(yaml.SafeDumper):
    """A YAML dumper that writes multi-line strings as literal blocks."""


_Dumper.add_representer(
    str,
    lambda dumper, text: dumper.represent_scalar("tag:yaml.org,2002:str", text, style="|" if "\n" in text else None),
)


def as_yaml(value: Any) -> str:
    return yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=1000)


def released_chart(source: Source, registry: Registry, digest: str) -> bytes:
    """Return the chart archive, with the image pinned to `digest`. If `digest` is empty, the version is the tag."""
    files = _chart_files(source.folder / CHART)
    charts = registry.chart.rpartition("/")[0]
    replaced = {
        "values.yaml": {BUILT_HERE: registry.image},
        "templates/context/_defaults.tpl": {BUILT_HERE: registry.image},
        "README.md": {BUILT_HERE: registry.image, "file://../raftq": f"oci://{charts}"},
    }
    for name, texts in replaced.items():
        text = files[name].decode()
        for here, released in texts.items():
            assert here in text, f"the chart's {name} does not contain {here}"
            text = text.replace(here, released)
        files[name] = text.encode()
    readme = with_absolute_links(files["README.md"].decode(), CHART.as_posix(), files_address(source))
    files["README.md"] = readme.encode()
    files["LICENSE"] = source.read("LICENSE").encode()
    files["Chart.yaml"] = as_yaml(_metadata(source, f"{registry.image}@{digest}" if digest else "")).encode()
    return packed({f"raftq/{name}": content for name, content in files.items()}, source.time)


def files_address(source: Source) -> str:
    """Return the base URL of the commit's files, or an empty string if the repository has no web address."""
    return f"{source.address}/blob/{source.commit}" if source.address else ""


def _chart_files(folder: Path) -> dict[str, bytes]:
    """Read the chart's files, except for those that `.helmignore` excludes."""
    lines = (folder / ".helmignore").read_text().splitlines()
    ignored = [line.rstrip("/") for line in lines if line and not line.startswith("#")]
    names = [path.relative_to(folder) for path in sorted(folder.rglob("*")) if path.is_file()]
    kept = [name for name in names if not any(fnmatch(part, pattern) for part in name.parts for pattern in ignored)]
    return {name.as_posix(): (folder / name).read_bytes() for name in kept}


def _metadata(source: Source, image: str) -> dict[str, Any]:
    """Return the contents of Chart.yaml with the release's annotations and links added."""
    metadata: dict[str, Any] = yaml.safe_load(source.read(*CHART.parts, "Chart.yaml"))
    annotations = metadata.pop("annotations", {}) | {COMMIT: source.commit}
    if image:
        annotations |= {IMAGE: image, "artifacthub.io/images": as_yaml([{"name": "raftq", "image": image}])}
    if source.address:
        metadata |= {"home": source.address, "sources": [source.address]}
        links = {
            "Quick start": f"{files_address(source)}/docs/quick-start.md",
            "Documentation": f"{files_address(source)}/README.md",
            "support": f"{source.address}/issues",
        }
        annotations["artifacthub.io/links"] = as_yaml([{"name": name, "url": url} for name, url in links.items()])
    annotations["artifacthub.io/changes"] = as_yaml(changes(notes(source.read("CHANGELOG.md"), source.version)))
    return metadata | {"annotations": annotations}
