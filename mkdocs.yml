# The documentation site: `make docs` writes it to build/site. It needs no network, neither to build nor to read.
site_name: raftq
site_description: Leader election, leader routing and replicated state on Kubernetes
docs_dir: docs
site_dir: build/site
exclude_docs: |
  /*.py
  /__pycache__/
  !/.github/
hooks: [docs/site_links.py, docs/site_callouts.py, docs/site_openapi.py]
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
  - admonition
  - tables
  - toc: {permalink: true, toc_depth: 3, slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}}
  - pymdownx.highlight
  - pymdownx.superfences
nav:
  - Index: README.md
  - Start:
      - Overview: overview.md
      - quick-start.md
      - route-to-leader.md
      - change-your-application.md
      - caveats.md
      - monitoring.md
  - Keep state:
      - keep-state.md
      - data.md
      - client.md
      - backup.md
      - examples/tickets/README.md
      - examples/redis_replicas/README.md
  - Install and operate:
      - install.md
      - gitops.md
      - expose.md
      - open-connections.md
      - own-statefulset.md
      - operations.md
      - upgrade.md
      - troubleshooting.md
      - recovery.md
      - restore-volumes.md
      - security.md
      - tls.md
      - network-policies.md
      - Alert runbooks:
          - runbooks/RaftqCertificateExpiring.md
          - runbooks/RaftqDirectRouteEmpty.md
          - runbooks/RaftqDocumentFillingUp.md
          - runbooks/RaftqEventLoopStalls.md
          - runbooks/RaftqFrequentLeaderChanges.md
          - runbooks/RaftqKubernetesApiUnreachable.md
          - runbooks/RaftqLabelPending.md
          - runbooks/RaftqLabelledLeadersNotOne.md
          - runbooks/RaftqLeaderPodNotReady.md
          - runbooks/RaftqMemberDown.md
          - runbooks/RaftqMetricsAbsent.md
          - runbooks/RaftqNoFaultTolerance.md
          - runbooks/RaftqNoLeader.md
          - runbooks/RaftqNoLeaderEndpoint.md
          - runbooks/RaftqNoReadyStandby.md
          - runbooks/RaftqPausedTooLong.md
          - runbooks/RaftqProposalsFailing.md
          - runbooks/RaftqProxyDroppingClients.md
          - runbooks/RaftqQuorumLost.md
          - runbooks/RaftqSlowDisk.md
          - runbooks/RaftqSlowNetwork.md
          - runbooks/RaftqVersionSkew.md
          - runbooks/RaftqVolumeFillingUp.md
          - runbooks/RaftqVolumeFull.md
  - Understand:
      - routing.md
      - proxy.md
      - guarantees.md
      - benchmarks.md
  - Reference:
      - Chart values: deploy/helm/raftq/README.md
      - configuration.md
      - cli.md
      - http.md
      - metrics.md
      - deploy/monitoring/README.md
      - kubernetes-objects.md
      - rbac.md
      - storage.md
      - examples/README.md
      - Details of the sidecar: deploy/sidecar/README.md
      - glossary.md
      - CHANGELOG.md
  - Optional features:
      - optional/choose-an-approach.md
      - optional/application.md
      - optional/singletons.md
      - optional/wrapper.md
      - optional/adopt.md
      - optional/python-election.md
      - optional/leader-services.md
      - optional/leases.md
      - optional/library.md
      - optional/operate-optional.md
      - optional/security-optional.md
      - optional/troubleshooting-optional.md
      - optional/cli.md
      - optional/http.md
      - optional/metrics.md
      - optional/reference.md
      - optional/without-kubernetes.md
      - Alert runbooks:
          - runbooks/RaftqApplicationHookFailing.md
          - runbooks/RaftqLeaderServiceFlapping.md
          - runbooks/RaftqLeaderServiceNoLeader.md
          - runbooks/RaftqLeaderServiceNoSpare.md
          - runbooks/RaftqLeasesRunOut.md
          - runbooks/RaftqLimitReached.md
          - runbooks/RaftqProgramNoSpare.md
          - runbooks/RaftqProgramNotRunning.md
  - Contribute:
      - CONTRIBUTING.md
      - design/source-code.md
      - design/extending.md
      - tests/README.md
      - design/architecture.md
      - design/routing.md
      - design/proxy.md
      - design/decisions.md
      - design/benchmark-methods.md
      - design/style.md
      - tests/cluster/README.md
      - simulator/README.md
      - benchmarks/README.md
      - design/releasing.md
      - SECURITY.md
not_in_nav: |
  /examples/four_nodes/README.md
validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
