# The manual as a site: `make site`. Paths are those of the repository (scripts/manual/hooks.py).
site_name: pgstead
site_description: Highly available PostgreSQL on your own machines, from one file
site_dir: build/site
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
hooks: [scripts/manual/hooks.py]

theme:
  name: material
  custom_dir: scripts/manual/theme
  font: false # it would be loaded from the internet
  icon: {logo: material/database}
  features: [content.code.copy, navigation.footer, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: blue grey}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: blue grey}
extra_css: [manual.css]
extra:
  polyfills: [iframe-worker.js, search-options.js]
plugins:
  - search: {separator: '[\s\-,:;!?=\[\]()"`/]+|\.(?!\d)'}
  - offline
markdown_extensions:
  - toc: {permalink: true}
  - sane_lists
  - pymdownx.highlight
  - pymdownx.superfences

nav:
  - Overview: docs/index.md
  - Start:
      - docs/install.md
      - docs/concepts.md
      - docs/production.md
      - docs/connecting.md
      - Moving an existing cluster in: docs/import.md
      - FAQ: docs/faq.md
  - Platforms:
      - docs/hosts.md
      - docs/shared-hosts.md
      - docs/layout.md
      - docs/local.md
      - docs/libvirt.md
      - docs/containers.md
      - docs/openstack.md
      - docs/packages.md
      - docs/image.md
      - docs/unreachable-machines.md
  - Configure:
      - docs/databases.md
      - docs/logical-replication.md
      - docs/parameters.md
      - docs/performance.md
      - docs/load-balancer.md
      - docs/pooler.md
      - docs/certificates.md
  - Operate:
      - docs/operating.md
      - docs/planned-work.md
      - docs/backup.md
      - docs/undo.md
      - docs/restore.md
      - docs/staging.md
      - Upgrading PostgreSQL: docs/upgrades.md
      - docs/os-upgrade.md
      - docs/second-site.md
      - docs/state.md
      - docs/pipeline.md
      - docs/upgrading.md
  - Observe:
      - docs/console.md
      - docs/history.md
      - docs/inspect.md
      - docs/monitoring.md
      - docs/alerts.md
  - Emergency:
      - docs/troubleshooting.md
      - docs/on-call.md
      - docs/etcd.md
  - Understand:
      - docs/guarantees.md
      - docs/agent.md
      - docs/drills.md
      - docs/security.md
      - docs/comparison.md
  - Reference:
      - docs/commands.md
      - docs/command-reference.md
      - docs/stack-file.md
      - docs/modules.md
      - docs/library.md
      - docs/terraform.md
      - docs/benchmarks.md
      - docs/tested.md
  - Project:
      - CHANGELOG.md
      - SECURITY.md
      - ARCHITECTURE.md
      - CONTRIBUTING.md
