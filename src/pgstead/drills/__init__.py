"""Drills: a cluster broken on purpose under load, measured and judged.

`rounds.run` runs one round: write, break, wait, repair, judge. `faults/` is what can be broken;
`workload` writes and reads meanwhile; `judge` works out what it cost, from the `ledger` and the
rows in the table afterwards. `scenarios` and `random_faults` let several faults `overlap`.
"""
