# `mkdocs serve` shows the manual, and `mkdocs build --strict` writes it to site/.
site_name: shmcache
site_description: A Redis-like cache in shared memory, for Python
hooks: [scripts/mkdocs_hook.py]
watch: [README.md, CHANGELOG.md, CONTRIBUTING.md, SECURITY.md]

theme:
  name: readthedocs
  highlightjs: false # it would load from another host
  navigation_depth: 2
extra_css: [assets/site.css]

markdown_extensions:
  - codehilite:
      guess_lang: false
      noclasses: true
  - toc:
      permalink: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Start:
      - Overview: index.md
      - tutorial.md
      - reference/glossary.md
      - operations/deployment.md
      - CHANGELOG.md
  - Python:
      - FastAPI: guides/fastapi.md
      - guides/cache.md
      - guides/memoize.md
      - guides/notebooks.md
      - guides/locks.md
      - guides/rate-limits.md
      - guides/views.md
      - guides/near-cache.md
      - guides/auto-start.md
      - guides/memory.md
      - guides/testing.md
      - Django, Flask and others: guides/backends.md
      - guides/django-celery.md
      - guides/client.md
      - guides/failover.md
  - Redis:
      - guides/migrating-from-redis.md
      - guides/redis-clients.md
      - guides/local-reads.md
      - guides/pubsub.md
      - guides/scripting.md
  - Operations:
      - operations/install.md
      - operations/upgrade.md
      - operations/running.md
      - guides/command-line.md
      - operations/sizing-and-eviction.md
      - operations/persistence.md
      - operations/import-export.md
      - operations/following.md
      - operations/replication.md
      - operations/cluster.md
      - operations/kubernetes.md
      - operations/security.md
      - Threat model: SECURITY.md
      - operations/monitoring.md
      - operations/troubleshooting.md
  - Reference:
      - reference/guarantees.md
      - Commands: reference/commands.md
      - reference/compatibility.md
      - Pub/sub: reference/pubsub.md
      - Cache details: reference/cache.md
      - Options: reference/configuration.md
      - reference/kubernetes.md
      - reference/tested.md
      - Command line: reference/cli.md
      - Python API: reference/python-api.md
      - Metrics: reference/metrics.md
      - reference/benchmarks.md
      - Benchmark results: reference/benchmark-results/README.md
      - reference/benchmark-results/further.md
  - Development:
      - CONTRIBUTING.md
      - internals/architecture.md
      - internals/glossary.md
      - internals/memory.md
      - internals/tree.md
      - internals/memory-limit.md
      - internals/eviction.md
      - internals/transactions.md
      - internals/leases.md
      - internals/outages.md
      - internals/peers.md
      - internals/scripting.md
      - internals/protocol.md
      - internals/client.md
      - internals/connections.md
      - internals/fingerprints.md
      - internals/values.md
      - internals/router.md
      - internals/gateway.md
      - internals/library.md
      - internals/starts.md
      - internals/data-lifecycle.md
      - internals/log-and-files.md
      - internals/export-format.md
      - internals/observation.md
      - internals/replication.md
      - internals/cluster.md
      - internals/kubernetes.md
      - internals/slot-moves.md
      - internals/following.md
      - internals/releases.md
      - internals/platforms.md
      - internals/testing.md
      - internals/conformance.md
      - internals/fault-rounds.md
