"""The limits of the checks, for `status`, the console, `pgstead-host` and the alerts.

Times are in seconds and sizes in bytes. A test holds `monitoring/rules.yml` to the same limits.
"""

from __future__ import annotations

from typing import Any

AN_HOUR, A_DAY = 3600.0, 86400.0

# -- machines

WAL_FILE = 16 * 2**20
"""With less free space, PostgreSQL may stop at any moment: to a server, the disk is full."""

LEAST_FREE, LEAST_SHARE = 2**30, 0.05
"""A disk is a problem with less free space than this size and than this share of it."""

FILLING = 0.1
"""A disk with a smaller share free gets a warning."""

GROWTH_WINDOW, LEAST_GROWTH = AN_HOUR, 600.0
"""The time over which a disk's growth is measured, and the shortest measurement that counts."""

FULL_SOON, FULL_LATER = A_DAY, 2 * A_DAY
"""A disk that will be full within the first time gets a warning, until the second is exceeded."""

MUCH_ROOM = 0.4
"""With a larger share free, growth gets no warning: most bulk loads end before the disk is full."""

LEAST_MEMORY = 0.02
"""Memory is nearly used up when less than this share of it is available."""

ETCD_SHARE = 0.8
"""The share of its quota that etcd may use."""

CERTIFICATE_NOTICE = 14 * A_DAY
"""A certificate that expires sooner is a problem. `up` renews it earlier."""

# -- inside PostgreSQL and the pooler

SILENT_CHECKS = 300
"""How old an agent's findings may be. It looks once a minute."""

NEARLY_ALL = 0.9
"""The share of connections, or of a sequence's values, from which they are nearly used up."""

BLOCKED_SECONDS = 60.0
"""How long a session may wait for a lock, or a commit for a standby."""

POOLER_SECONDS = 10.0
"""How long a client may wait at the pooler."""

FORGOTTEN_SECONDS = 300.0
"""A transaction that is prepared or idle for so long, or a standby's replay, is not just busy."""

OLD_TRANSACTION = AN_HOUR

OLD_IDS = 1_000_000_000
"""The age of transaction or multixact ids that is a problem."""

MANY_MEMBERS = 0.75
"""The share of the space for multixact members that is a problem. Autovacuum begins at half."""

MANY_LOCKS = 0.75
"""A database gets a notice if its dump needs this share of the room for locks."""

MUCH_TEMPORARY, LEAST_TEMPORARY = 2**30, 64 * 2**20
"""Temporary files get a notice from the first size, and are never a problem below the second."""

PASSWORD_NOTICE = 14 * A_DAY

# -- replication

STANDBY_LAG = 256 * 2**20
"""The lag from which a standby, or a site that follows, is behind."""

SITE_LAG_SECONDS = 300
"""The same for a site, as a time. After a quiet period the time counts from the last commit before
it, so the site must lag by two files of WAL too."""

UNREAD = 2**30
"""The WAL that may be kept for an inactive slot."""

READER_FAILING, READER_RETRY = 60, 15
"""A subscriber keeps failing if its slot has not advanced for the first time, although it has
connected within the second. PostgreSQL's own subscriptions try every 5 s."""

READER_GONE = 300
"""How long a slot may go unread. Before version 17, PostgreSQL does not tell of failed attempts."""

MISSING_SLOT = 3600
"""How long a subscriber's request for a slot that does not exist is remembered."""

# -- backups

USUAL_BACKUPS: dict[str, Any] = {
    "every": A_DAY,
    "verify": 7 * A_DAY,
    "queue": 2**20,
    "small_queue": False,
}
"""Those of a stack file that sets none, for a card of `pgstead-host` that has none."""

MANY_WAITING = 8
"""Files of WAL that may wait for a minute before it is reported. A bulk load makes more, briefly.
With a small `queue`, half of it is reported at once."""

LATE_WAL = 150
"""How long a file of WAL may wait: after three failures, PostgreSQL tries again in a minute."""

SILENT_SCHEDULE = 180
"""How long the schedule may be silent. It checks at least every 90 s, which may take 60."""

STALLED_BACKUP = 900
"""How long a backup may go without progress."""

MANY_REFUSALS, LASTING_REFUSALS, REFUSALS_GAP = 10, 55.0, 100.0
"""Logins keep being refused if so many were, over so many seconds, and with no gap of so many."""

RECENT_LOGIN = 300.0
"""For so many seconds, a session shows that its role can log in. It outlives a new password."""
