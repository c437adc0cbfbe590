"""The README and the manual show the last run of deploy/dev/figures."""

import re
import sys

import paramo
import pytest
from support.manual_blocks import SOURCE

sys.path.append(str(SOURCE / "tests/bench/headlines"))
import pages
from results import Figure, Results


@pytest.mark.parametrize("page", pages.PAGES, ids=lambda page: page.name)
def test_the_page_has_the_measured_figures(page):
    text = page.read_text()
    assert pages.BLOCK.search(text)
    assert text == pages.fill(text, Results()), "run headlines/pages.py"


def test_the_figures_are_of_this_release_or_the_last_one():
    changelog = (SOURCE / "CHANGELOG.md").read_text()
    releases = re.findall(r"(?m)^## \[?(\d+\.\d+\.\d+)", changelog)
    assert releases[0] == paramo.__version__
    assert Results().release in releases[:2], "run deploy/dev/figures"


def test_a_ratio_compares_the_trials_of_one_round():
    ratio = Figure([1, 8, 30]) / Figure([2, 2, 30])
    assert f"{ratio:.1fr}" == "1.0 (0.5 to 4.0)"
    assert f"{ratio:.0%}" == "100%"
