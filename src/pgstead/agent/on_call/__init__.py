"""`pgstead-host`, the command on each machine for somebody who has only ssh."""
