"""Pages of several servers become one."""

from __future__ import annotations

from pgstead.monitoring.pages import merged
from support.samples import samples

ONE = """\
# HELP up_seconds How long it runs.
# TYPE up_seconds gauge
up_seconds 1
# TYPE took histogram
took_bucket{le="+Inf"} 2
took_sum 0.5 1700000000000
took_count 2
"""
TWO = """\
# HELP up_seconds Something else.
# TYPE up_seconds gauge
up_seconds{job="own",name="a,job=\\"x\\""} 3
lonely{a="}"} 4
"""


def test_pages_become_one_with_each_name_in_one_place() -> None:
    page = merged([({"job": "p", "instance": "a"}, ONE), ({"job": 'q"', "instance": "b"}, TWO)])
    assert page.splitlines() == [
        "# HELP up_seconds How long it runs.",
        "# TYPE up_seconds gauge",
        'up_seconds{job="p",instance="a"} 1',
        'up_seconds{job="q\\"",instance="b",exported_job="own",name="a,job=\\"x\\""} 3',
        "# TYPE took histogram",
        'took_bucket{job="p",instance="a",le="+Inf"} 2',
        'took_sum{job="p",instance="a"} 0.5',
        'took_count{job="p",instance="a"} 2',
        'lonely{job="q\\"",instance="b",a="}"} 4',
    ]


def test_samples_are_read_back() -> None:
    found = list(samples(TWO + 'odd{a="b\\\\\\n"} NaN\nnot a sample at all\n'))
    assert [one.name for one in found] == ["up_seconds", "lonely", "odd"]
    assert found[0].labels == {"job": "own", "name": 'a,job="x"'}
    assert found[1].value == 4
    assert found[2].labels == {"a": "b\\\n"}
