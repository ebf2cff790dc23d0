"""Sphinx's configuration. build.py runs Sphinx with it."""

from typing import Any

from sphinx.application import Sphinx

import peercore

project = "peercore"
release = peercore.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "api"]

myst_heading_anchors = 6  # the anchors that GitHub gives to headings
myst_enable_extensions = ["deflist"]  # for the flags of commands
smartquotes = False  # it would turn --flag into a dash
highlight_language = "python"
suppress_warnings = ["misc.highlighting_failure"]  # an excerpt with "…" is no valid JSON or SQL

default_role = "py:obj"
add_module_names = False
autodoc_use_type_comments = False
python_maximum_signature_line_length = 110
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"
napoleon_google_docstring = False
napoleon_use_param = False
napoleon_custom_sections = [("Attributes", "params_style")]

html_theme = "furo"
html_title = f"peercore {release}"
html_static_path = ["static"]
html_css_files = ["site.css"]
html_copy_source = html_show_copyright = html_use_index = html_domain_indices = False


def _collapse_navigation(app: Sphinx, page: str, template: str, context: dict[str, Any], doctree: object) -> None:
    """Unfold only the current chapter. Furo would put every page into every sidebar, which doubles the build's time."""
    toctree = context["toctree"]
    context["toctree"] = lambda **options: toctree(**options | {"collapse": True})


def setup(app: Sphinx) -> None:
    """Register the hook ahead of Furo's."""
    app.connect("html-page-context", _collapse_navigation, priority=400)
