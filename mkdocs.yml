# The site that `make docs` builds. It works from file:// and loads nothing from the network.
site_name: qkms
site_dir: site
strict: true
hooks:
  - scripts/site/hooks.py

# Paths are relative to the repository. A folder stands for its pages, in the order of the index that links to them.
nav:
  - Manual:
      - Overview: README.md
      - Contents: docs/README.md
      - Start: docs/start/
      - Develop: docs/develop/
      - Operate: docs/operate/
      - QKD: docs/qkd/
      - Integrations: docs/integrations/
      - SECURITY.md
      - Reference: docs/reference/
  - Release history:
      - CHANGELOG.md
      - Advisories and old releases: docs/releases/
  - For contributors:
      - CONTRIBUTING.md
      - ARCHITECTURE.md
      - Internals: docs/internals/

validation:
  nav:
    omitted_files: warn
  links:
    absolute_links: warn
    anchors: warn
    unrecognized_links: warn

theme:
  name: material
  font: false
  icon:
    logo: material/key-chain-variant
  features: [content.code.copy, navigation.footer, navigation.tabs, navigation.top, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

plugins:
  - search:
      # Splits at dots but not at underscores, so that "rotate_key" finds Client.rotate_key.
      separator: '[\s\-.,:;!=\[\]()"/`]+'
  - offline

extra:
  generator: false
  # Under this name it replaces the script that the offline plugin would load from the network.
  polyfills: [assets/iframe-worker.js]
extra_css: [assets/manual.css]

markdown_extensions:
  - sane_lists
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The anchors of GitHub and GitLab.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
