"""An MkDocs hook that renders GitHub's call-outs, such as `> [!WARNING]`, as the theme's admonitions."""

import re

_CODE_OR_CALLOUT = re.compile(r"^```(?s:.*?)^```$|^> \[!(?P<kind>NOTE|WARNING)\](?P<body>(?:\n>.*)+)", re.MULTILINE)
_QUOTE_MARK = re.compile(r"^> ?", re.MULTILINE)


def on_page_markdown(markdown: str, **_: object) -> str:
    """Rewrite each call-out as an admonition. Code blocks stay as they are."""
    return _CODE_OR_CALLOUT.sub(_admonition, markdown)


def _admonition(match: re.Match[str]) -> str:
    if match["kind"] is None:
        return match[0]
    return f"!!! {match['kind'].lower()}{_QUOTE_MARK.sub('    ', match['body'])}"
