"""No test of the last release disappears without a reason."""

from pathlib import Path

import pytest
import suite_names

SOURCE = Path(__file__).parents[3]
FILES = {
    "a_test.py": "def test_one():\n    pass\ndef test_same():\n    pass\n",
    "b_test.py": "class TestB:\n    def test_same(self):\n        pass\n",
    "c_test.cc": "TEST_F(Log,\n       Opens) {}\n",
    "d_fuzz.cc": "",
}


def test_every_released_test_exists_or_has_a_reason():
    released = suite_names.read_record(suite_names.RELEASED)
    assert released
    problems = suite_names.list_problems(
        released,
        suite_names.read_sources(SOURCE),
        suite_names.read_removals(suite_names.REMOVED),
    )
    assert not problems, "\n".join(problems)


@pytest.fixture
def tests(tmp_path):
    """A folder of tests whose names are recorded."""
    (tmp_path / "tests").mkdir()
    for name, text in FILES.items():
        (tmp_path / "tests" / name).write_text(text)
    names = suite_names.read_sources(tmp_path)
    suite_names.write_record(tmp_path / "record", ["A header."], names)
    return tmp_path / "tests"


def list_problems(tests, removals=""):
    (tests.parent / "removals").write_text(removals)
    return suite_names.list_problems(
        suite_names.read_record(tests.parent / "record"),
        suite_names.read_sources(tests.parent),
        suite_names.read_removals(tests.parent / "removals"),
    )


@pytest.mark.parametrize(
    ("file", "name"),
    [
        ("b_test.py", "test_same"),
        ("c_test.cc", "Log.Opens"),
        ("d_fuzz.cc", "d_fuzz"),
    ],
)
def test_a_deleted_test_needs_a_reason(tests, file, name):
    (tests / file).unlink()
    [problem] = list_problems(tests)
    assert problem.startswith(f"{name} of ") and f"tests/{file}" in problem
    assert list_problems(tests, f"{name}:\n") == [f"{name} has no reason"]
    assert not list_problems(tests, f"# A comment.\n{name}: it was wrong\n")


def test_a_file_that_is_overwritten_loses_its_tests(tests):
    (tests / "a_test.py").write_text("def test_new():\n    pass\n")
    lost = [problem.split()[0] for problem in list_problems(tests)]
    assert lost == ["test_one", "test_same"]


def test_a_test_may_move_to_another_file_of_tests(tests):
    (tests / "a_test.py").rename(tests / "e_test.py")
    assert not list_problems(tests)
    (tests / "e_test.py").rename(tests / "helpers.py")
    assert len(list_problems(tests)) == 2


def test_a_reason_for_a_present_test_is_refused(tests):
    [problem] = list_problems(tests, "test_one: it was renamed\n")
    assert problem.startswith("test_one has not disappeared")
