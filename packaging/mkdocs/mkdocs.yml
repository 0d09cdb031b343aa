# Read by packaging/site. pages.py adds the pages and the navigation.
site_name: skiff
site_description: Rootless Kubernetes in one binary
# The release workflow sets it. Only the page for missing pages and the site map need it.
site_url: !ENV SKIFF_SITE_URL
docs_dir: assets
use_directory_urls: false
hooks: [pages.py, github_markdown.py, redirects.py]
extra_css: [site.css]
extra_javascript: [questions.js]

strict: true
validation:
  absolute_links: warn
  anchors: warn
  omitted_files: warn
  unrecognized_links: warn
not_in_nav: |
  *.md
  !/docs/**

theme:
  name: material
  # Web fonts would come from another host, as would the figures that a repo_url adds.
  font: false
  logo: repository/dashboard/assets/icon.svg
  favicon: repository/dashboard/assets/icon.svg
  features: [content.code.copy, navigation.footer]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: black}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: black}

plugins:
  - search:
      pipeline: [stemmer, stopWordFilter]
      separator: '[\s\-_,:;!?=\[\]{}()"`/$]+|\.(?!\d)|&[lg]t;'
      # With the default of 1,000, one word in a heading outweighs all the others in a text.
      fields: {title: {boost: 3}}

markdown_extensions:
  - sane_lists
  - pymdownx.escapeall
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences
  - toc: {permalink: true, toc_depth: 3}
