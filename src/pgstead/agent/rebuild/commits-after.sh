# commits-after PROGRAMS DATA FILE:LSN...: prints the first commits in each WAL file from its LSN.
programs=$1 wal=$2/pg_wal
shift 2
for one; do
  LC_ALL=C "$programs/pg_waldump" -r Transaction -s "${one#*:}" "$wal/${one%:*}" 2>&1 |
    grep -E 'desc: (COMMIT|PREPARE)|^pg_waldump: ' | head -n 3
done
