site_name: raft-ray
site_dir: build/site
# The pages then also open from the file system.
use_directory_urls: false
theme:
  name: material
  font: false
  features: [content.code.copy]
extra_css: [site.css]
markdown_extensions:
  - toc: { permalink: true }
  - pymdownx.superfences
validation:
  omitted_files: warn
  anchors: warn
  unrecognized_links: warn
nav:
  - Overview: index.md
  - Install: install.md
  - Tutorial: tutorial.md
  - Training on your table: auto.md
  - Training on documents: documents.md
  - How knowledge is taught: knowledge.md
  - How facts are kept: keeping-facts.md
  - How learning is measured: measuring.md
  - Your data: data.md
  - Other languages: languages.md
  - Choosing a method: methods.md
  - Reading the report: report.md
  - Chat and serving: serving.md
  - Adding rows: adding-rows.md
  - Refining answers: refinement.md
  - Comparing methods: comparison.md
  - One GPU: gpu.md
  - Clusters: clusters.md
  - Stop and resume: resume.md
  - Trackers: trackers.md
  - Security: security.md
  - Python API: api.md
  - Configuration: configuration.md
  - Design: design.md
  - Run files: files.md
  - Results: results.md
  - Benchmarks: benchmarks.md
  - Upgrading: upgrading.md
