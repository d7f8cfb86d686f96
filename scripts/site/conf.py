"""The Sphinx configuration for `make site`. It builds the plain Markdown in docs/, which has no Sphinx markup."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

project = "Kingbus"
extensions = ["myst_parser", "plain_markdown"]
myst_heading_anchors = 6
myst_url_schemes = ["http", "https", "mailto", "repository"]
highlight_language = "text"
smartquotes = False

html_theme = "furo"
html_title = "Kingbus manual"
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_copy_source = False
html_show_copyright = False
html_show_sphinx = False
html_use_index = False
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_show_search_summary = False  # summaries are fetched, which a browser refuses for file://
