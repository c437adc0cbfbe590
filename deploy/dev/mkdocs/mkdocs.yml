# The configuration of deploy/site. pages.py adds the pages and the navigation.
site_name: Paramo
docs_dir: static
use_directory_urls: false
hooks: [pages.py]
extra_css: [site.css]

theme:
  name: material
  font: false  # the site loads nothing from other hosts
  palette: {primary: teal}
  features: [content.code.copy, navigation.footer, navigation.prune]

validation:
  links: {anchors: warn, absolute_links: warn, unrecognized_links: warn}

not_in_nav: "*"

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search:
      separator: '[\s\-,:=\[\]()"`/]+|\.(?!\d)'
  - mkdocstrings:
      handlers:
        python:
          paths: [../../../client/python]
          options:
            allow_inspection: false
            docstring_options: {warnings: false, returns_multiple_items: false}
            docstring_section_style: list
            extensions: [docstrings.py]
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_if_no_docstring: true
            show_attribute_values: false
            show_overloads: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
