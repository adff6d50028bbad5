"""Sphinx's settings. Its source folder is the repository, so links between pages are the same as on GitHub."""

from importlib.metadata import version as installed_version

project = "Ropewalk"
release = installed_version("ropewalk")
html_title = f"Ropewalk {release}"

extensions = ["myst_parser", "sphinx.ext.autodoc", "tools.site.extension"]
root_doc = "README"
include_patterns = ["*.md", "docs/**.md", "build/reference/*.md", "build/api/*.rst"]
exclude_patterns = [".*"]

myst_heading_anchors = 4
default_role = "literal"
highlight_language = "text"
# Pygments can't read output with `...` in it, and a few type names, such as Node, are in two packages.
suppress_warnings = ["misc.highlighting_failure", "ref.python"]

autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
add_module_names = False
maximum_signature_line_length = 100
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_copy_source = False
html_show_copyright = False
html_use_index = False
html_domain_indices = False
