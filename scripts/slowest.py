"""Prints the slowest tests of some JUnit reports. Usage: slowest.py FILE..."""

import sys
from xml.etree import ElementTree

SHOWN = 20
BUDGET_S = 60
"""A slower test belongs into a campaign. It is only reported, since a busy machine slows all."""


def seconds(case):
    return float(case.get("time", 0))


cases = [case for path in sys.argv[1:] for case in ElementTree.parse(path).iter("testcase")]
cases.sort(key=seconds, reverse=True)
too_slow = sum(seconds(case) > BUDGET_S for case in cases)
print(f"{too_slow} of {len(cases)} tests took more than {BUDGET_S} s. The slowest:")
for case in cases[: max(SHOWN, too_slow)]:
    mark = "SLOW" if seconds(case) > BUDGET_S else ""
    print(f"{mark:4} {seconds(case):6.1f} s  {case.get('classname')} {case.get('name')}")
