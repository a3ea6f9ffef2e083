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
  - tutorial.md
  - concepts.md
  - install.md
  - Using bkctl:
      - admin/top.md
      - admin/repl.md
      - admin/scripts.md
      - admin/remote-access.md
  - Administration:
      - admin/deployment.md
      - admin/security.md
      - admin/monitoring.md
      - admin/autorecovery.md
      - admin/disks.md
      - admin/placement.md
      - admin/maintenance.md
      - admin/backup.md
      - admin/troubleshooting.md
      - admin/sizing.md
      - Migration: admin/migration.md
      - admin/pulsar.md
      - admin/oxia.md
      - admin/oxia-migration.md
      - admin/helm.md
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
      - reference/changes.md
      - reference/settings.md
      - reference/health-codes.md
      - reference/metrics.md
      - reference/python-api.md
      - reference/http.md
      - reference/shell.md
      - reference/bookie-ids.md
      - guarantees.md
      - compatibility.md
      - performance.md
  - Internals:
      - DESIGN.md
      - Reading order: internals/README.md
      - internals/invariants.md
      - internals/data-path.md
      - internals/connections.md
      - internals/storage.md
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
