#!/usr/bin/env python3
"""Sums up cargo-nextest's JUnit reports, and counts the tests that printed SKIPPED as skipped.

    scripts/test-summary.py [--slowest COUNT] REPORT...

Fails if a test failed, or if one was skipped while CI is set.
"""

import argparse
import os
import re
import sys
from collections import Counter
from xml.etree import ElementTree

SKIP = re.compile(r"SKIPPED[^\n]*?: ([^\n]*)")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--slowest", type=int, default=0, metavar="COUNT")
    parser.add_argument("reports", nargs="*", type=argparse.FileType("rb"))
    args = parser.parse_args()
    cases = [case for report in args.reports for case in ElementTree.parse(report).iter("testcase")]
    cases.sort(key=lambda case: -float(case.attrib["time"]))
    for case in cases[: args.slowest]:
        print(f"{float(case.attrib['time']):6.1f} s  {name(case)}")

    failed = 0
    skipped: Counter[str] = Counter()
    for case in cases:
        if failures := case.findall("failure") + case.findall("error"):
            failed += 1
            print(f"FAILED  {name(case)}")
            # Often only the end of a long log is kept.
            for line in (failures[0].text or "").splitlines()[:5]:
                print(f"        {line[:300]}")
        elif skip := SKIP.search("\n".join(case.itertext())):
            skipped[skip[1]] += 1
            print(f"SKIPPED {name(case)}: {skip[1]}")

    skips = sum(skipped.values())
    must_not_skip = skips > 0 and bool(os.environ.get("CI"))
    if must_not_skip:
        print("A skipped test fails the run because CI is set: install what it needs.")
    reasons = "; ".join(f"{count}: {reason}" for reason, count in skipped.most_common())
    counts = f"{len(cases) - failed - skips} passed, {failed} failed, {skips} skipped"
    print(f"{counts} ({reasons})" if reasons else counts)
    return int(failed > 0 or must_not_skip)


def name(case: ElementTree.Element) -> str:
    return f"{case.get('classname')} {case.get('name')}"


if __name__ == "__main__":
    sys.exit(main())
