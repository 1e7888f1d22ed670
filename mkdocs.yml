# The documentation as a site. `make site` builds it into target/site.

site_name: raftgrid
site_description: Distributed training that survives any crash
site_dir: target/site
# Links name files, so that the site also works without a server, except for its search.
use_directory_urls: false

theme:
  name: material
  font: false
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

validation:
  absolute_links: warn
  anchors: warn
  omitted_files: warn
  unrecognized_links: warn

hooks:
  - scripts/site/hooks.py

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 4

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [ml-code/src]
          options:
            # It only reads the source, so it needs neither NumPy nor PyTorch.
            allow_inspection: false
            docstring_options:
              warn_missing_types: false
              warn_unknown_params: false
            docstring_section_style: list
            filters: ["!^_", "!^to_proto$", "!^rule$", "!^connection$"]
            heading_level: 3
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

not_in_nav: |
  /internals/decisions/0*.md

nav:
  - Get started:
      - README.md
      - install.md
      - Tutorials:
          - tutorial/train-your-own-model.md
          - tutorial/train-with-pytorch.md
          - tutorial/fine-tune-a-language-model.md
          - tutorial/add-a-second-machine.md
          - tutorial/use-it-from-python.md
          - tutorial/store-keys.md
          - tutorial/replicate-your-own-service.md
      - Bring your own code:
          - tutorial/bring-your-own-code/README.md
          - tutorial/bring-your-own-code/hugging-face.md
          - tutorial/bring-your-own-code/lightning.md
          - tutorial/bring-your-own-code/flower.md
          - tutorial/bring-your-own-code/torchft.md
  - How-to guides:
      - Train:
          - how-to/run-torchrun.md
          - how-to/train-on-gpus.md
          - how-to/use-several-gpus.md
          - how-to/continue-a-training.md
          - how-to/raise-the-goodput.md
          - how-to/train-over-slow-links.md
          - how-to/train-across-sites.md
          - how-to/replay-a-step.md
          - how-to/use-data-sets.md
          - how-to/use-images.md
          - how-to/use-secrets.md
      - Deploy:
          - how-to/deploy.md
          - how-to/deploy-across-clouds.md
          - how-to/deploy-by-hand.md
          - how-to/run-on-slurm.md
          - how-to/run-on-kubernetes.md
          - how-to/run-on-skypilot.md
          - how-to/secure-a-cluster.md
          - how-to/secure-replicas.md
          - how-to/use-an-identity-provider.md
      - Operate:
          - how-to/use-the-dashboard.md
          - how-to/monitor.md
          - how-to/see-what-tasks-use.md
          - how-to/diagnose.md
          - how-to/upgrade.md
          - how-to/back-up-and-restore.md
          - how-to/size-the-disks.md
          - how-to/mirror-artifacts.md
          - how-to/replace-a-replica.md
          - how-to/recover-from-a-lost-majority.md
          - how-to/recover-from-a-failing-entry.md
      - Develop:
          - how-to/embed-the-crates.md
  - Reference:
      - Programs:
          - reference/gridctl.md
          - reference/controld.md
          - reference/workerd.md
          - reference/errors.md
      - Jobs:
          - reference/job-files.md
          - reference/checkpoints.md
          - reference/python.md
          - reference/python-client.md
          - reference/python-api.md
          - reference/flower.md
          - reference/lighthouse.md
          - reference/privacy.md
      - Cluster:
          - reference/access.md
          - reference/gossip.md
          - reference/metrics.md
          - reference/http-api.md
          - reference/etcd-api.md
          - reference/wire-protocol.md
      - Project:
          - reference/benchmarks.md
          - reference/packages.md
          - reference/compatibility.md
          - reference/vulnerabilities.md
          - reference/glossary.md
  - Explanation:
      - explanation/concepts.md
      - explanation/choose-a-way-to-train.md
      - explanation/architecture.md
      - explanation/life-cycles.md
  - Internals:
      - internals/README.md
      - internals/find-your-way.md
      - internals/build.md
      - internals/tests.md
      - internals/add-a-command.md
      - internals/invariants.md
      - internals/raft-driver.md
      - internals/storage-format.md
      - internals/simulation.md
      - internals/checkpoint-model.md
      - internals/fault-injection.md
      - internals/run-the-campaigns.md
      - internals/campaigns.md
      - internals/dependencies.md
      - internals/decisions/README.md
