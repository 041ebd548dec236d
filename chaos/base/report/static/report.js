
// Draws the charts of a report. page.py inlines this after charts.js, and defines the data.

/** The space before the first and after the last tick of a curve chart, as a share of the distance between them. */
const CURVE_MARGIN_SHARE = 0.08;
/** Lines with ranges are shifted sideways by this many pixels each, so that one range does not hide another. */
const RANGE_SHIFT = 7;
const RANGE_SHIFT_SHARE_MAX = 0.05; // of the plot's width, for all lines together
const RANGE_CAP = 3;

const report = JSON.parse(document.getElementById("data").textContent);
const wholeRun = { start: report.start, end: report.duration, bands: report.bands };

/** Return a chart's data from the start of its axis on, with its times on the report's clock; see clock.py. */
function onReportClock(data) {
  const shown = (time) => time + report.shift;
  const isShown = (span) => span.end >= data.start;
  const shownSpan = (span) => ({ ...span, start: shown(Math.max(span.start, data.start)), end: shown(span.end) });
  const shownPoints = (points) => points.filter(([time]) => time >= data.start).map(([time, y]) => [shown(time), y]);
  const shifted = { ...shownSpan(data), bands: data.bands.filter(isShown).map(shownSpan) };
  shifted.series &&= data.series.map((series) => ({ ...series, points: shownPoints(series.points) }));
  shifted.lanes &&= data.lanes.map((lane) => ({ ...lane, spans: lane.spans.filter(isShown).map(shownSpan) }));
  shifted.marks &&= data.marks.map((mark) => ({ ...mark, time: shown(mark.time) }));
  return shifted;
}

/** A time chart whose vertical axis also covers the values in `extent`. */
class LineChart extends TimeChart {
  valuesToFit(series) {
    return [...super.valuesToFit(series), ...this.data.extent];
  }
}

function drawLines(container, chart) {
  const scale = chart.isLatency ? { formatValue: formatDuration, logarithmic: true } : {};
  const options = { label: chart.label, height: chart.height, empty: "No request was answered", ...scale };
  const data = { ...wholeRun, series: chart.series, bands: chart.bands ?? report.bands, extent: chart.extent };
  new LineChart(container, options).update(onReportClock(data));
}

function rangeAt(series, position) {
  return series.ranges.find((range) => range[0] === position)?.slice(1);
}

/** Return each two neighbouring points of a series, and whether their ranges overlap. */
function segmentsOf(series) {
  return series.points.slice(1).flatMap((to, index) => {
    const from = series.points[index];
    if (from[1] === null || to[1] === null) return [];
    const [a, b] = [from, to].map(([position]) => rangeAt(series, position));
    return [{ ends: [from, to], overlaps: Boolean(a && b) && a[0] <= b[1] && b[0] <= a[1] }];
  });
}

function rangeBar(x, bottom, top, tone) {
  const cap = (y) => `M${x - RANGE_CAP} ${y}h${2 * RANGE_CAP}`;
  return svg("path", { class: `chart-range ${toneClass(tone)}`, d: `M${x} ${bottom}V${top}${cap(bottom)}${cap(top)}` });
}

/**
 * Lines over the values of a setting, with a dot for each measurement and a bar for the range of its rounds.
 *
 * A line is faint between two points whose ranges overlap, because its slope may be noise.
 * Further data: `ticks: [[position, label]]`, and in each series `ranges: [[position, low, high]]`.
 */
class CurveChart extends TimeChart {
  drawTimeAxis() {
    const { left, right, bottom } = this.box;
    let freeFrom = -Infinity;
    const labels = this.data.ticks.map(([position, label]) => {
      const x = this.x(position);
      const halfWidth = (label.length * CHARACTER_WIDTH) / 2;
      const fits = x - halfWidth >= freeFrom;
      if (fits) freeFrom = x + halfWidth;
      return [
        svg("line", { class: "chart-axis", x1: x, x2: x, y1: bottom, y2: bottom + 4 }),
        fits && svg("text", { x, y: bottom + 19, "text-anchor": "middle" }, label),
      ];
    });
    return [svg("line", { class: "chart-axis", x1: left, x2: right, y1: bottom, y2: bottom }), labels];
  }

  valuesToFit(series) {
    return [...super.valuesToFit(series), ...series.ranges.flatMap(([, low, high]) => [low, high])];
  }

  pointX(series, position) {
    const shifted = this.series.filter((other) => other.ranges.length);
    if (!shifted.includes(series)) return this.x(position);
    const shift = Math.min(RANGE_SHIFT, (RANGE_SHIFT_SHARE_MAX * (this.box.right - this.box.left)) / shifted.length);
    return this.x(position) + shift * (shifted.indexOf(series) - (shifted.length - 1) / 2);
  }

  drawSeries(series) {
    const lines = segmentsOf(series).map(({ ends, overlaps }) => {
      const pixels = ends.map(([position, value]) => [this.pointX(series, position), this.y(value)]);
      return svg("g", { class: overlaps && "chart-overlap" }, this.stroke(series, `M${pixels.join("L")}`));
    });
    const bars = series.ranges.map(([position, low, high]) =>
      rangeBar(this.pointX(series, position), this.y(low), this.y(high), series.tone),
    );
    const isComputed = series.dash && !series.ranges.length;
    const measured = isComputed ? [] : series.points.filter(([, value]) => value !== null);
    return [lines, bars, measured.map(([position, value]) => this.dot(series, position, value))];
  }

  legendKeys() {
    const keys = super.legendKeys();
    if (this.series.some((series) => series.ranges.length)) {
      keys.push(legendKey(rangeBar(10, 11, 1, "muted"), "lowest to highest round"));
    }
    if (this.series.flatMap(segmentsOf).some((segment) => segment.overlaps)) {
      const faintLine = svg("g", { class: "chart-overlap" }, this.stroke({ tone: "muted", dash: 0 }, "M1 6H19"));
      keys.push(legendKey(faintLine, "the ranges overlap, so the slope may be noise"));
    }
    return keys;
  }

  describePoint(series, position, value) {
    const range = rangeAt(series, position)?.map(this.options.formatValue);
    return this.options.formatValue(value) + (range ? ` (${range.join(" to ")})` : "");
  }
}

function drawCurves(container, chart) {
  const labels = new Map(chart.ticks);
  const [first, last] = [chart.ticks[0][0], chart.ticks.at(-1)[0]];
  const margin = (last - first) * CURVE_MARGIN_SHARE;
  const options = {
    label: chart.label,
    height: 250,
    logarithmic: chart.isLogarithmic,
    formatValue: chart.isLatency ? formatDuration : formatNumber,
    formatTime: (position) => labels.get(position) ?? formatNumber(position),
  };
  new CurveChart(container, options).update({ ...chart, start: first - margin, end: last + margin });
}

function formatStep(seconds) {
  return seconds < 0 ? `${formatElapsed(-seconds)} before` : formatElapsed(seconds);
}

function drawLanes(container, chart) {
  const options = { label: chart.label, laneHeight: 22, markLegend: chart.markLegend };
  const data = { ...wholeRun, ...chart };
  const stepLabels = chart.stepLabels ?? chart.stepTimes?.map((time) => formatStep(time + report.shift));
  if (stepLabels) {
    options.laneHeight = 34;
    options.formatTime = (step) => stepLabels[step] ?? "";
    data.start = -0.25;
    data.end = stepLabels.length - 0.75;
  } else if (chart.unit) {
    options.formatTime = (position) => (Number.isInteger(position) ? `${chart.unit} ${position}` : "");
  }
  new LaneChart(container, options).update(stepLabels || chart.unit ? data : onReportClock(data));
}

for (const container of document.querySelectorAll("[data-chart]")) {
  const chart = report.charts[container.dataset.chart];
  if (chart.type === "lines") drawLines(container, chart);
  else if (chart.type === "curves") drawCurves(container, chart);
  else drawLanes(container, chart);
}
