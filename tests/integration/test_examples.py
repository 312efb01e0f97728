"""The examples run as they stand, and do what the documentation says of them."""

import re
import sys
from pathlib import Path

from tests.support import processes

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples" / "three_nodes.py"


def test_three_nodes_elect_replicate_and_elect_again() -> None:
    ran = processes.run([sys.executable, EXAMPLE], capture_output=True, text=True, timeout=60, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")
    assert ran.stdout.splitlines() == [
        "the first leader has {'colour': 'blue'}",
        "the next leader has {'colour': 'blue'}",
    ]


def test_the_page_about_the_class_shows_lines_of_the_example() -> None:
    shown = re.findall(
        r"^```python\n(.*?)^```", (ROOT / "docs/optional/library.md").read_text(), re.MULTILINE | re.DOTALL
    )
    assert shown
    examples = EXAMPLE.read_text() + (ROOT / "examples/four_nodes/main.py").read_text()
    [update] = [part for part in shown if part not in examples]
    assert "async def update(" in update  # `test_replicate_data.py` runs this block
