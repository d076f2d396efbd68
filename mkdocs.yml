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
      - start/install.md
      - start/quickstart.md
      - start/concepts.md
      - start/connect.md
  - Operate:
      - In an outage:
          - operate/troubleshooting.md
          - operate/doctor.md
          - operate/slow-requests.md
          - operate/nospace.md
          - operate/corrupt-alarm.md
          - operate/replace-member.md
          - operate/damaged-member.md
          - operate/recover-quorum.md
          - operate/restore-cluster.md
          - operate/rescue.md
      - Undo a mistake:
          - operate/undelete.md
          - operate/roll-back.md
          - operate/keys-from-backups.md
          - operate/restore-namespace.md
          - operate/who-deleted.md
      - Set up:
          - operate/bootstrap.md
          - operate/mtls.md
          - operate/systemd.md
          - operate/static-pods.md
          - operate/migrate.md
          - operate/migrate-back.md
          - operate/alerts.md
          - operate/console.md
          - operate/run-proxy.md
      - Back up:
          - operate/back-up.md
          - operate/encrypt-backups.md
          - operate/save-snapshot.md
          - operate/drill.md
          - operate/export-keys.md
      - Maintain:
          - operate/add-member.md
          - operate/change-address.md
          - operate/space-usage.md
          - operate/defragment.md
          - operate/upgrade-kvorum.md
          - operate/upgrade-etcd.md
          - operate/downgrade.md
      - Secure:
          - operate/rbac.md
          - operate/renew-certificates.md
          - operate/revoke-certificate.md
          - operate/rotate-ca.md
          - operate/leaked-ca-key.md
          - operate/peer-tls.md
      - The etcd of Kubernetes:
          - operate/kubernetes/migrate.md
          - operate/kubernetes/back-up.md
          - operate/kubernetes/restore.md
          - operate/kubernetes/upgrade.md
          - operate/kubernetes/revoke-certificate.md
          - operate/kubernetes/external-etcd.md
      - With the Helm chart:
          - operate/helm/not-ready.md
          - operate/helm/install.md
          - operate/helm/password.md
          - operate/helm/scale.md
          - operate/helm/upgrade.md
          - operate/helm/enlarge-volumes.md
          - operate/helm/replace-volume.md
          - operate/helm/back-up.md
          - operate/helm/restore.md
          - operate/helm/recover-quorum.md
          - operate/helm/recover-volumes.md
          - operate/helm/copy-namespace.md
          - operate/helm/revoke-certificate.md
          - operate/helm/replace-ca.md
          - operate/helm/from-bitnami.md
  - Program:
      - program/guide.md
      - program/testing.md
      - program/client.md
      - program/json-gateway.md
      - program/embedding.md
      - program/from-python-etcd3.md
      - repository/examples/README.md
  - Reference:
      - Flags and commands:
          - reference/configuration.md
          - reference/commands.md
          - reference/exit-codes.md
          - reference/etcdctl.md
      - Data:
          - reference/backups.md
          - reference/restores.md
          - reference/keys.md
          - reference/maintenance.md
          - reference/durability.md
      - Running a cluster:
          - reference/sizing.md
          - reference/limits.md
          - reference/membership.md
          - reference/security.md
          - reference/monitoring.md
          - reference/metrics.md
          - reference/console.md
          - reference/proxies.md
      - Deployment:
          - reference/deployment.md
          - reference/restarts.md
          - reference/migration.md
          - reference/kubeadm.md
          - reference/helm-chart.md
      - Python:
          - reference/python-client.md
          - reference/api.md
      - Versions:
          - reference/differences.md
          - reference/compatibility.md
          - repository/CHANGELOG.md
  - Internals:
      - repository/CONTRIBUTING.md
      - repository/tests/README.md
      - internals/releasing.md
      - repository/SECURITY.md
      - Design:
          - internals/architecture.md
          - internals/wal.md
          - internals/database.md
          - internals/repair.md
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
