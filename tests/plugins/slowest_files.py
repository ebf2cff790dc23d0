"""A plug-in for pytest that names the files whose tests took longest, with their fixtures."""

from collections import Counter

SHOWN = 30


def pytest_terminal_summary(terminalreporter):
    seconds = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if hasattr(report, "duration"):
                seconds[report.nodeid.partition("::")[0]] += report.duration
    terminalreporter.section(f"slowest test files, of {seconds.total():.0f} s in all")
    for file, total in seconds.most_common(SHOWN):
        terminalreporter.line(f"{total:6.1f} s  {file}")
