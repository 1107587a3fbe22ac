"""A stack file's settings are refused, with their lines, before anything changes."""

from pathlib import Path

import pytest

from pgstead.errors import SpecError
from pgstead.operations.planning import plan
from pgstead.operations.planning.validate import validate
from pgstead.operations.session import open_session

CLUSTER = """\
name: checked
platform: {kind: memory}
cluster:
  postgres:
    parameters:
      shared_bufers: 1GB
      random_page_cost: 1.1
      work_mem: 64M
"""

MODULES = """\
name: checked
platform: {kind: memory}
certificate_authorities: {ca: {}}
modules:
  alone:
    source: postgres-server
    name: alone
    ca: ca
    postgres_params: -c work_mem=64MB -c 'shared_buffers=1 gb'
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "stack.yaml"


def test_validate_names_the_lines_and_the_nearest_spelling(file: Path) -> None:
    file.write_text(CLUSTER)

    with pytest.raises(SpecError) as caught:
        validate(file)

    first, second = caught.value.message.splitlines()
    assert first.startswith(f"{file}:6: cluster.postgres.parameters.shared_bufers: ")
    assert first.endswith("did you mean shared_buffers?")
    assert second.startswith(f"{file}:8: cluster.postgres.parameters.work_mem: ")


def test_a_plan_is_refused_for_a_server_of_its_own_too(file: Path) -> None:
    file.write_text(MODULES)

    with open_session(file) as session, pytest.raises(SpecError) as caught:
        plan.make(session)

    where = f"{file}:9: modules.alone.postgres_params: shared_buffers: "
    assert caught.value.message.startswith(where)
    assert "did you mean 1GB?" in caught.value.message
