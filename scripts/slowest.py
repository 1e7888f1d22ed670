"""Prints the 20 slowest tests of some JUnit reports. Usage: slowest.py FILE..."""

import sys
from xml.etree import ElementTree

SHOWN = 20

cases = [case for path in sys.argv[1:] for case in ElementTree.parse(path).iter("testcase")]
cases.sort(key=lambda case: -float(case.get("time", 0)))
print(f"The slowest of {len(cases)} tests:")
for case in cases[:SHOWN]:
    print(f"{float(case.get('time', 0)):7.1f} s  {case.get('classname')} {case.get('name')}")
