#!/usr/bin/env python3
"""Draws the server CPU per command from the results of compare.py, as SVG.

    compare.py --only p1 --json results.json && chart.py results.json > docs/reference/cpu.svg
"""

import json
import statistics
import sys
from collections.abc import Iterator
from pathlib import Path

# The subjects' names in the results, their labels, and their colours.
SERVERS = {"Redis 8": ("Redis 8", "#9aa3ad"), "Valkey 9": ("Valkey 9", "#9aa3ad"), "fulmar, 1 shard": ("Fulmar", "#1f6feb")}
PANELS = {"p16": "16 in a pipeline", "p1": "one at a time"}
PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH_MAX, ROW_HEIGHT, TOP = 370, 110, 200, 22, 64


def panel(title: str, results: list[dict], left: int) -> Iterator[str]:
    """Bars from zero, with one scale for the panel."""
    medians = {(result["operation"], result["subject"]): statistics.median(one["cpu_us"] for one in result["rounds"])
               for result in results if result["subject"] in SERVERS}
    yield f'<text x="{left}" y="{TOP - 14}" font-weight="bold">{title}</text>'
    top = TOP
    for operation in ("get", "set"):
        yield f'<text x="{left}" y="{top + 13}">{operation.upper()}</text>'
        for subject, (label, colour) in SERVERS.items():
            value = medians[operation, subject]
            start, width = left + LABEL_WIDTH, round(BAR_WIDTH_MAX * value / max(medians.values()))
            yield f'<text x="{start - 8}" y="{top + 13}" text-anchor="end">{label}</text>'
            yield f'<rect x="{start}" y="{top}" width="{width}" height="17" fill="{colour}"/>'
            yield f'<text x="{start + width + 6}" y="{top + 13}">{value:.{1 if value >= 10 else 2}f}</text>'
            top += ROW_HEIGHT
        top += ROW_HEIGHT // 2


def main() -> None:
    scenarios = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))["scenarios"]
    width, height = len(PANELS) * PANEL_WIDTH + 16, TOP + 7 * ROW_HEIGHT
    print(f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="13">')
    print('<rect width="100%" height="100%" fill="white"/>')
    print('<text x="16" y="24" font-size="15">Server CPU per command, in microseconds: less is better</text>')
    for number, (name, title) in enumerate(PANELS.items()):
        print(*panel(title, scenarios[name], 16 + number * PANEL_WIDTH), sep="\n")
    print("</svg>")


if __name__ == "__main__":
    main()
