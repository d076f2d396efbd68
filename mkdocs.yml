# `make docs` builds the site into build/site. It loads nothing from the network.
site_name: Kvorum
site_description: etcd in Python
site_dir: build/site
use_directory_urls: false

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.sections, navigation.footer, search.highlight]
  palette:
    primary: blue grey

hooks:
  - tools/gen_docs.py

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            docstring_style: google
            docstring_section_style: list
            docstring_options: { warn_missing_types: false }
            filters: ["!^_"]
            heading_level: 3
            members_order: source
            merge_init_into_class: true
            show_if_no_docstring: true
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            separate_signature: true
            show_source: false

markdown_extensions:
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3

# With --strict, each of these fails the build.
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

not_in_nav: /repository/

nav:
  - Overview: README.md
  - Start:
      - install.md
      - quickstart.md
      - concepts.md
      - migrating.md
      - kubernetes.md
      - helm-from-bitnami.md
  - Set up:
      - clusters.md
      - sizing.md
      - security.md
      - deploying.md
      - helm.md
      - proxies.md
  - Operate:
      - console.md
      - backups.md
      - disaster-recovery.md
      - helm-recovery.md
      - maintenance.md
      - upgrading.md
      - monitoring.md
      - troubleshooting.md
      - leaked-keys.md
      - keys.md
  - Program:
      - guide.md
      - testing.md
      - client.md
      - embedding.md
      - repository/examples/README.md
      - api.md
  - Reference:
      - configuration.md
      - commands.md
      - exit-codes.md
      - etcdctl.md
      - metrics.md
      - durability.md
      - limits.md
      - differences.md
      - compatibility.md
      - repository/CHANGELOG.md
  - Development:
      - repository/CONTRIBUTING.md
      - repository/tests/README.md
      - internals/releasing.md
      - repository/SECURITY.md
      - Internals:
          - internals/architecture.md
          - internals/wal.md
          - internals/database.md
          - internals/replication.md
          - internals/scheduling.md
          - internals/watches.md
          - internals/peer-protocol.md
          - internals/operations.md
          - internals/pods.md
          - internals/client.md
          - internals/console.md
          - internals/simulation.md
          - internals/etcd-fixes.md
          - internals/threat-model.md
          - internals/hot-path.md
          - internals/performance.md
          - internals/dependencies.md
          - repository/bench/README.md
      - Facts about etcd:
          - facts/README.md
          - facts/client.md
          - facts/peer.md
          - facts/disk.md
          - facts/flags.md
          - facts/commands.md
          - facts/kubernetes.md
          - facts/programs.md
          - facts/promises.md
