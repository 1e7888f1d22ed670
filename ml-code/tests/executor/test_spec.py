"""Options that can change a result belong to the identity of a call."""

import pytest

from raftgrid.executor._spec import PoolSpec


def spec(**options):
    return PoolSpec({}, "", "", "").with_options(options)


def test_variables_and_packages_count_and_resources_do_not():
    options = [
        {},
        {"env": {"A": "1"}},
        {"env": {"A": "2"}},
        {"image": "a"},
        {"requirements": ["a"]},
        {"secrets": ["a"]},
    ]
    assert len({spec(**it).environment for it in options}) == len(options)
    assert (
        spec(env={"A": "1", "B": "2"}, gpus=1).environment
        == spec(env={"B": "2", "A": "1"}).environment
    )


def test_the_content_of_a_requirements_file_counts(tmp_path):
    file = tmp_path / "requirements.txt"
    file.write_text("toolz==1")
    before = spec(requirements=file)
    assert not before.has_changed_files()
    file.write_text("toolz==2")
    assert before.has_changed_files() and spec(requirements=file).environment != before.environment


def test_a_timeout_of_the_runner_is_refused():
    with pytest.raises(ValueError, match="run_timeout.*try"):
        spec(run_timeout="4s")
