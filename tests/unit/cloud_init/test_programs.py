"""Where a running virtual machine has PostgreSQL's programs."""

from pgstead.machine import directory_of, of_version
from pgstead.platforms.cloud_init.places import POSTGRESQL, conventional_text


def test_a_named_version_does_not_depend_on_the_link() -> None:
    token = directory_of("postgresql")
    assert conventional_text(of_version(token, "16")) == "/usr/lib/postgresql/16/bin"
    assert conventional_text(of_version(token, None)) == POSTGRESQL
