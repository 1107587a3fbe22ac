"""pgstead: highly available PostgreSQL on your own machines."""

from pgstead import _moved

_moved.install()
