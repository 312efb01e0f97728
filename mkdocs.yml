# The documentation site: `make docs` writes it to build/site. It needs no network, neither to build nor to read.
site_name: raftq
site_description: Leader election and leader routing on Kubernetes
docs_dir: docs
site_dir: build/site
exclude_docs: |
  /*.py
  /__pycache__/
hooks: [docs/site_links.py]
theme:
  name: material
  font: false
  icon: {logo: material/vote}
  features: [content.code.copy, navigation.sections, navigation.top, search.highlight, toc.integrate]
  palette:
    - {media: "(prefers-color-scheme)", toggle: {icon: material/brightness-auto, name: Light}}
    - {media: "(prefers-color-scheme: light)", scheme: default, toggle: {icon: material/weather-sunny, name: Dark}}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, toggle: {icon: material/weather-night, name: As the system}}
extra: {generator: false}
extra_css: [site.css]
plugins: [search]
use_directory_urls: false # so that links work in a browser without a server
markdown_extensions:
  - tables
  - toc: {permalink: true, toc_depth: 3, slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}}
  - pymdownx.highlight
  - pymdownx.superfences
nav:
  - Overview: README.md
  - Quick start: quick-start.md
  - Route traffic to the leader: route-to-leader.md
  - Routing: routing.md
  - Application: application.md
  - Monitoring: monitoring.md
  - Singletons: singletons.md
  - Leader Services: leader-services.md
  - Leases: leases.md
  - Data: data.md
  - Comparison: choose-an-approach.md
  - Examples: examples/README.md
  - Operate:
      - Install: install.md
      - Troubleshooting: troubleshooting.md
      - Operations: operations.md
      - Backup: backup.md
      - Recovery: recovery.md
      - Failure modes: failures.md
      - Security: security.md
      - Storage: storage.md
      - Upgrade from earlier releases: upgrade.md
  - Look up:
      - Chart: deploy/helm/raftq/README.md
      - Configuration: configuration.md
      - Command line: cli.md
      - HTTP API: http.md
      - Python client: client.md
      - Class Raftq: library.md
      - Benchmarks: benchmarks.md
  - Understand and change it:
      - How it works: architecture.md
      - Consensus: consensus.md
      - Simulator: simulator/README.md
      - Decisions: decisions.md
      - Contributing: CONTRIBUTING.md
      - Publish a release: releasing.md
      - Security policy: SECURITY.md
      - Changelog: CHANGELOG.md
not_in_nav: |
  /runbooks/*.md
  /examples/four_nodes/README.md
validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
