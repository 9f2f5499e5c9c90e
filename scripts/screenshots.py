#!/usr/bin/env python3
"""Takes the manual's screenshots from a real cluster: `pgha demo --backups -- scripts/screenshots.py`.

Needs pgha-ctl, pgbench, Prometheus and Chromium. The dashboard is a preview that is drawn from its
own layout and queries, so that Grafana is not needed.
"""

import json
import math
import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from html import escape
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

ROOT = Path(__file__).resolve().parent.parent
DEMO = Path(os.environ["PGHA_DEMO_DIR"])
LOAD = "while :; do pgbench --no-vacuum --client 6 --rate 150 --time 600; sleep 0.2; done"
COLORS = ["#73bf69", "#fade2a", "#5794f2", "#ff9830", "#b877d9", "#f2495c"]
# One cell of the dashboard's grid in pixels, and how many rows of it the preview shows.
CELL_WIDTH, CELL_HEIGHT, ROWS = 54, 26, 34

Series = tuple[str, list[tuple[float, float]]]


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


@contextmanager
def background(*command: str) -> Iterator[None]:
    quiet = subprocess.DEVNULL
    with subprocess.Popen(command, stdout=quiet, stderr=quiet, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGTERM)


def capture(name: str, url: str, width: int, height: int) -> None:
    image = ROOT / f"docs/images/{name}.png"
    image.unlink(missing_ok=True)
    flags = "--headless --no-sandbox --disable-gpu --disable-background-networking --hide-scrollbars"
    window = [f"--window-size={width},{height}", f"--user-data-dir={DEMO}/browser", "--virtual-time-budget=1500"]
    command = ["chromium", *flags.split(), *window, f"--screenshot={image}", url]
    subprocess.run(command, check=True, capture_output=True)
    print(f"screenshots: wrote {image} ({image.stat().st_size} bytes)")


def capture_html(name: str, body: str, width: int, height: int) -> None:
    page = DEMO / f"{name}.html"
    style = "margin:0;background:#111217;color:#d8d9df;font:12px sans-serif"
    page.write_text(f'<meta charset="utf-8"><body style="{style}">{body}')
    capture(name, page.as_uri(), width, height)


def capture_terminal(name: str, text: str) -> None:
    lines = text.strip().splitlines()
    body = re.sub(r"(?m)^\$ .*", r'<b style="color:#73bf69">\g<0></b>', escape("\n".join(lines)))
    body = f'<pre style="margin:16px;font:14px/19px monospace">{body}</pre>'
    capture_html(name, body, round(max(map(len, lines)) * 8.5) + 32, len(lines) * 19 + 32)


def fail_over() -> str:
    """Crashes the primary, and returns the terminal session."""
    commands = [
        "kill -9 $(cat $PGHA_DEMO_DIR/n1/run/pgha.pid)    # crash the primary",
        "pgha-ctl wait",
        "pgha-ctl explain",
    ]
    return "".join(f"$ {command}\n{run('sh', '-c', command)}" for command in commands)


def top() -> str:
    """Returns the last complete screen, because the first has no rates yet."""
    output = subprocess.run(["timeout", "25", "pgha-ctl", "top"], check=False, stdout=subprocess.PIPE, text=True)
    return "$ pgha-ctl top\n" + str(re.split(r"(?m)^(?=\S+Z  cluster )", output.stdout)[-2])


def query(prometheus: str, target: Any, start: float, end: float) -> Iterator[Series]:
    """Runs a panel's query. Times are returned as fractions of the range."""
    expression = re.sub(r"\$(cluster|instance)", ".*", target["expr"]).replace("$__rate_interval", "10s")
    arguments = urlencode({"query": expression, "start": start, "end": end, "step": 1})
    with urlopen(f"http://{prometheus}/api/v1/query_range?{arguments}", timeout=10) as response:
        for series in json.load(response)["data"]["result"]:
            legend = target["legendFormat"].replace("{{", "{").replace("}}", "}").format_map(series["metric"])
            points = [((at - start) / (end - start), float(value)) for at, value in series["values"]]
            yield legend, [point for point in points if math.isfinite(point[1])]


def format_value(value: float, unit: str) -> str:
    if unit == "dateTimeFromNow":
        return f"{time.time() - value / 1000:.0f} s ago"
    return {"s": f"{value * 1000:.0f} ms", "bytes": f"{value / 1024:.0f} KiB"}.get(unit, f"{value:g}")


def label(x: float, y: float, text: str, size: int = 11, color: str = "#d8d9df") -> str:
    return f'<text x="{x}" y="{y}" font-size="{size}" fill="{color}">{escape(text)}</text>'


def draw_series(panel: Any, series: list[Series], width: int, height: int) -> Iterator[str]:
    defaults = panel["fieldConfig"]["defaults"]
    if panel["type"] == "stat":
        name, points = max(series, key=lambda it: it[1][-1][0])
        is_name = panel["options"]["textMode"] == "name"
        yield label(10, 70, name if is_name else format_value(points[-1][1], defaults["unit"]), 28)
    elif panel["type"] == "state-timeline":
        for row, (name, points) in enumerate(series):
            yield label(10, 52 + row * 36, name)
            for at, value in points:
                state = defaults["mappings"][0]["options"][f"{value:g}"]["color"]
                color = {"green": COLORS[0], "red": COLORS[-1]}.get(state, state)
                yield f'<rect x="{40 + at * (width - 60)}" y="{34 + row * 36}" width="10" height="28" fill="{color}"/>'
    else:
        peak = max(value for _, points in series for _, value in points) or 1
        yield label(10, 38, format_value(peak, defaults["unit"]), color="#8e8f99")
        for index, ((name, points), color) in enumerate(zip(series, COLORS)):
            line = " ".join(f"{10 + at * (width - 20)},{height - 40 - it / peak * (height - 84)}" for at, it in points)
            yield f'<polyline points="{line}" fill="none" stroke="{color}"/>'
            yield label(10 + index % 3 * 130, height - 22 + index // 3 * 14, name, color=color)


def capture_dashboard(prometheus: str, start: float, end: float) -> None:
    parts = []
    for panel in json.loads((ROOT / "deploy/grafana/pgha.json").read_text())["panels"]:
        place = panel["gridPos"]
        if place["y"] >= ROWS:
            break
        width, height = place["w"] * CELL_WIDTH - 6, place["h"] * CELL_HEIGHT - 6
        series = [it for target in panel.get("targets", []) for it in query(prometheus, target, start, end) if it[1]]
        parts.append(f'<g transform="translate({place["x"] * CELL_WIDTH + 3} {place["y"] * CELL_HEIGHT + 3})">')
        if panel["type"] != "row":
            parts.append(f'<rect width="{width}" height="{height}" fill="#1c1f25"/>')
            parts.extend(draw_series(panel, series, width, height) if series else [label(10, 70, "No data")])
        parts.append(label(10, 18, panel["title"], 13) + "</g>")
    width, height = 24 * CELL_WIDTH, ROWS * CELL_HEIGHT
    capture_html("dashboard", f'<svg width="{width}" height="{height}">{"".join(parts)}</svg>', width, height)


def main() -> None:
    members = json.loads(run("pgha-ctl", "status", "--output", "json"))["members"]
    targets = [{"targets": [it["http"]], "labels": {"cluster": "demo", "instance": it["name"]}} for it in members]
    job = {"job_name": "pgha", "scrape_interval": "1s", "static_configs": targets}
    (DEMO / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    with socket.create_server(("127.0.0.1", 0)) as free:
        prometheus = f"127.0.0.1:{free.getsockname()[1]}"
    files = [f"--config.file={DEMO}/prometheus.yml", f"--storage.tsdb.path={DEMO}/metrics"]
    web_ui = f"http://{members[-1]['http']}/ui"

    with background("prometheus", *files, f"--web.listen-address={prometheus}"):
        run("pgbench", "--initialize", "--quiet", "--scale", "2")
        run("pgha-ctl", "backup", "now", "--yes")
        session = fail_over()
        start = time.time()
        print("screenshots: running pgbench for 90 s")
        with background("sh", "-c", LOAD):
            time.sleep(45)
            run("pgha-ctl", "switchover", "--yes")
            time.sleep(20)
            # The first request starts the health checks that the web UI shows.
            urlopen(f"{web_ui}/data", timeout=10).close()
            screen, end = top(), time.time()
            capture("web-ui", web_ui, 1200, 1100)
        capture_terminal("top", screen)
        capture_terminal("explain", session)
        capture_dashboard(prometheus, start, end)


if __name__ == "__main__":
    main()
