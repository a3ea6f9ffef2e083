# `make docs` builds the manual into build/site.
site_name: bkctl
site_dir: build/site
strict: true
use_directory_urls: false
hooks: [docs/hooks.py]
exclude_docs: |
  /*.py
  __pycache__/

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # the site loads nothing from other hosts
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            extensions: [docs/derived_members.py]
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            separate_signature: true
            show_if_no_docstring: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

nav:
  - Overview: README.md
  - contents.md
  - Start (required):
      - install.md
      - tutorial.md
      - concepts.md
  - Before production (required):
      - data-loss.md
      - admin/sizing.md
      - admin/deployment.md
      - admin/security.md
      - admin/monitoring.md
      - admin/maintenance.md
      - admin/backup.md
  - Evaluation:
      - guarantees.md
      - compatibility.md
      - performance.md
  - Solving problems:
      - admin/troubleshooting.md
      - admin/events.md
      - admin/disks.md
      - admin/autorecovery.md
      - admin/older-metadata.md
  - Changing a cluster:
      - admin/bookies.md
      - admin/placement.md
      - admin/authentication.md
      - admin/exports.md
  - Other deployments:
      - admin/containers.md
      - admin/several-bookies.md
      - admin/local-clusters.md
      - Migration: admin/migration.md
  - Tools:
      - admin/top.md
      - admin/repl.md
      - admin/scripts.md
      - admin/remote-access.md
  - Pulsar:
      - admin/pulsar.md
      - admin/helm.md
      - admin/oxia.md
      - admin/oxia-migration.md
  - Python library:
      - library/ledgers.md
      - library/streams.md
      - library/web-service.md
      - library/testing.md
      - library/leader-election.md
      - library/admin.md
      - library/statistics.md
  - Reference:
      - reference/cli.md
      - Commands: [reference/commands/index.md] # docs/hooks.py adds the other pages of that directory
      - reference/changes.md
      - reference/settings.md
      - reference/health-codes.md
      - reference/metrics.md
      - reference/python-api.md
      - reference/http.md
      - reference/shell.md
      - reference/bookie-ids.md
      - reference/installation.md
      - reference/further-concepts.md
      - reference/limits.md
      - reference/security-details.md
      - reference/monitoring-details.md
      - reference/maintenance-details.md
      - reference/backup-details.md
      - reference/measurements.md
  - Internals:
      - DESIGN.md
      - Reading order: internals/README.md
      - internals/invariants.md
      - internals/data-path.md
      - internals/connections.md
      - internals/storage.md
      - internals/journal.md
      - internals/io-scheduler.md
      - internals/limiters.md
      - internals/disks.md
      - internals/safety-records.md
      - internals/life-cycle.md
      - internals/metadata.md
      - internals/autorecovery.md
      - internals/operations.md
      - internals/streams.md
      - internals/format-versions.md
      - internals/result-codes.md
      - internals/testing.md
  - Project:
      - CONTRIBUTING.md
      - CHANGELOG.md
