# Zensical's settings. pages.py copies them to build/docs, and adds the navigation.
site_name: Riverbus
docs_dir: pages
site_dir: site
use_directory_urls: false # a folder's page would collide with that of its file index.html
theme:
  font: false # nothing is loaded from elsewhere
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default }
    - { media: "(prefers-color-scheme: dark)", scheme: slate }
markdown_extensions:
  - tables
  - sane_lists
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: { kwds: { case: lower } } # anchors as on GitHub
