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
  - Overview and tutorial: index.md
  - Install: install.md
  - Training on a domain set: auto.md
  - Your data: data.md
  - Methods, teachers and losses: methods.md
  - GPUs and clusters: clusters.md
  - Managing runs: runs.md
  - Measuring: report.md
  - Chat and serving: serving.md
  - Memorising FAQs and documents: knowledge.md
  - Python API: api.md
  - Results: results.md
  - Benchmarks: benchmarks.md
  - Run files: files.md
  - Configuration: configuration.md
