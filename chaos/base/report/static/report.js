
// Draws the charts of a report. page.py inlines this after charts.js, and defines the data.

/** The space before the first and after the last tick of a curve chart, as a share of the distance between them. */
const CURVE_MARGIN_SHARE = 0.08;

const report = JSON.parse(document.getElementById("data").textContent);
const wholeRun = { start: report.start, end: report.duration, bands: report.bands };

/** Return a chart's data with its times on the report's clock; see clock.py. */
function onReportClock(data) {
  const shown = (time) => time + report.shift;
  const shownSpan = (span) => ({ ...span, start: shown(span.start), end: shown(span.end) });
  const shownPoint = ([time, value]) => [shown(time), value];
  const shifted = { ...shownSpan(data), bands: data.bands.map(shownSpan) };
  shifted.series &&= data.series.map((series) => ({ ...series, points: series.points.map(shownPoint) }));
  shifted.lanes &&= data.lanes.map((lane) => ({ ...lane, spans: lane.spans.map(shownSpan) }));
  shifted.marks &&= data.marks.map((mark) => ({ ...mark, time: shown(mark.time) }));
  return shifted;
}

function drawLines(container, chart) {
  const scale = chart.isLatency ? { formatValue: formatDuration, logarithmic: true } : {};
  const options = { label: chart.label, height: 190, empty: "No request was answered", ...scale };
  new TimeChart(container, options).update(onReportClock({ ...wholeRun, series: chart.series }));
}

/** Lines over the values of a setting, with a dot for each measurement. Further data: `ticks: [[position, label]]`. */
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

  drawSeries(series) {
    const measured = series.dash ? [] : series.points.filter(([, value]) => value !== null);
    const dots = measured.map(([position, value]) =>
      svg("circle", { class: `chart-dot ${toneClass(series.tone)}`, cx: this.x(position), cy: this.y(value), r: 4 }),
    );
    return [super.drawSeries(series), dots];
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

function drawLanes(container, chart) {
  const options = { label: chart.label, laneHeight: 22, markLegend: chart.markLegend };
  const data = { ...wholeRun, ...chart };
  const stepLabels = chart.stepLabels ?? chart.stepTimes?.map((time) => formatElapsed(time + report.shift));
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
