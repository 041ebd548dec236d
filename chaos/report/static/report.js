
// Draws the charts of a report. page.py inlines this after charts.js, and defines the data.

const report = JSON.parse(document.getElementById("data").textContent);

function drawLines(container, chart) {
  const scale = chart.isLatency ? { formatValue: formatDuration, logarithmic: true } : {};
  const options = { label: chart.label, height: 190, empty: "No request was answered", ...scale };
  new TimeChart(container, options).update({ start: 0, end: report.duration, bands: report.bands, series: chart.series });
}

function drawLanes(container, chart) {
  const options = { label: chart.label, laneHeight: 22, markLegend: chart.markLegend };
  const data = { start: 0, end: report.duration, bands: report.bands, ...chart };
  if (chart.stepTimes) {
    options.laneHeight = 34;
    options.formatTime = (step) => (step in chart.stepTimes ? formatElapsed(chart.stepTimes[step]) : "");
    data.start = -0.25;
    data.end = chart.stepTimes.length - 0.75;
  }
  new LaneChart(container, options).update(data);
}

for (const container of document.querySelectorAll("[data-chart]")) {
  const chart = report.charts[container.dataset.chart];
  if (chart.type === "lines") drawLines(container, chart);
  else drawLanes(container, chart);
}
