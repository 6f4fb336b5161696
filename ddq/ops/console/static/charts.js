// Four charts of one topic over the last hour, drawn by uPlot from the data-series of #charts.
"use strict";

(() => {
  const CHARTS = [
    {
      series: [
        { label: "Succeeded", column: 6, color: "--green" },
        { label: "Failed", column: 7, color: "--red", title: "Failed attempts, including those that are retried" },
        { label: "Expired", column: 8, color: "--amber" },
      ],
      rate: true,
    },
    { series: [{ label: "Scheduled", column: 1, color: "--blue" }] },
    {
      series: [
        { label: "Ready", column: 2, color: "--amber" },
        { label: "Leased", column: 3, color: "--green" },
        { label: "Dead", column: 4, color: "--red" },
      ],
    },
    { series: [{ label: "Late", column: 5, color: "--amber" }], seconds: true },
  ];
  const HEIGHT = 150;
  const SPAN_MIN_S = 300;
  let drawn = [];

  const color = (name) => {
    // A canvas does not know light-dark(), so the browser resolves it on an element.
    const probe = document.body.appendChild(document.createElement("i"));
    probe.style.color = `var(${name})`;
    const found = getComputedStyle(probe).color;
    probe.remove();
    return found;
  };
  // Steps of an axis that is in seconds: no line at 3.3 minutes.
  const STEPS_S = [0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200, 86400, 604800, 2592000];
  const number = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
  const exact = new Intl.NumberFormat("en");
  const twoDigits = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 2 });
  const rate = (value) => (value === null ? "–" : `${(value < 10 ? twoDigits : number).format(value)}/s`);
  const exactDuration = (seconds) => {
    if (seconds < 60) return duration(seconds);
    const [big, small, unit, rest] = seconds < 3600 ? [60, 1, "m", "s"] : seconds < 86400 ? [3600, 60, "h", "m"] : [86400, 3600, "d", "h"];
    const left = Math.floor((seconds % big) / small);
    return `${Math.floor(seconds / big)}${unit}${left ? left + rest : ""}`;
  };
  const duration = (seconds) => {
    if (seconds >= 86400) return `${number.format(seconds / 86400)}d`;
    if (seconds >= 3600) return `${number.format(seconds / 3600)}h`;
    if (seconds >= 60) return `${number.format(seconds / 60)}m`;
    return seconds >= 1 || seconds === 0 ? `${number.format(seconds)}s` : `${Math.round(seconds * 1000)}ms`;
  };
  const clock = (seconds, chars) => `${new Date(seconds * 1000).toISOString().slice(11, 11 + chars)} UTC`;

  const columns = (host, chart) => {
    const data = JSON.parse(host.dataset.series);
    return [data[0], ...chart.series.map((one) => data[one.column])];
  };
  // All columns are as wide as the first.
  const width = (host) => Math.floor(parseFloat(getComputedStyle(host).gridTemplateColumns));

  const draw = (host) => {
    for (const { plot } of drawn) plot.destroy();
    host.replaceChildren();
    const [axis, line] = [color("--faint"), color("--line")];
    drawn = CHARTS.map((chart) => {
      const frame = host.appendChild(document.createElement("figure"));
      const caption = frame.appendChild(document.createElement("figcaption"));
      const values = chart.series.map((one) => {
        const part = caption.appendChild(document.createElement("span"));
        const dot = part.appendChild(document.createElement("i"));
        dot.style.background = `var(${one.color})`;
        if (one.title) part.title = one.title;
        part.append(`${one.label} `);
        return part.appendChild(document.createElement("b"));
      });
      const moment = caption.appendChild(document.createElement("time"));
      // Under the cursor, else the latest.
      const tell = (plot) => {
        const pointed = plot.cursor.idx ?? null;
        const at = pointed ?? plot.data[0].length - 1;
        moment.textContent = pointed === null ? "" : clock(plot.data[0][at], 8);
        values.forEach((value, i) => {
          const found = plot.data[i + 1][at] ?? null;
          value.textContent = chart.rate ? rate(found) : chart.seconds ? exactDuration(found ?? 0) : exact.format(found ?? 0);
        });
      };
      const show = chart.rate ? rate : chart.seconds ? duration : number.format;
      const common = { stroke: axis, font: "11px system-ui", grid: { stroke: line, width: 1 }, ticks: { show: false } };
      const options = {
        width: width(host),
        height: HEIGHT,
        padding: [8, 28, 0, 0],
        legend: { show: false },
        hooks: { setCursor: [tell], setData: [tell], ready: [tell] },
        cursor: { y: false, points: { size: 6 }, drag: { x: false, y: false } },
        scales: {
          // From the data: around a single sample, uPlot proposes a range of years.
          x: { range: ({ data: [times] }) => [Math.min(times[0], times.at(-1) - SPAN_MIN_S), times.at(-1)] },
          // Never finer than one task or a second: noise would look like load.
          y: { range: (_, __, top) => [0, Math.max(top * 1.1, chart.seconds || chart.rate ? 1 : 4)] },
        },
        axes: [
          { ...common, space: 75, size: 26, grid: { show: false }, values: (_, at) => at.map((time) => clock(time, 5)) },
          { ...common, size: chart.rate ? 52 : 44, space: 34, ...(chart.seconds && { incrs: STEPS_S }), values: (_, at) => at.map((value) => (chart.seconds || chart.rate || Number.isInteger(value) ? show(value) : "")) },
        ],
        series: [
          {},
          ...chart.series.map((one) => ({ stroke: color(one.color), width: 1.6, points: { show: false } })),
        ],
      };
      return { chart, plot: new uPlot(options, columns(host, chart), frame) };
    });
  };

  const host = () => document.getElementById("charts");
  const update = () => {
    const found = host();
    if (!found) return;
    if (!drawn.length || !found.firstChild) draw(found);
    else for (const { chart, plot } of drawn) plot.setData(columns(found, chart));
  };
  document.addEventListener("htmx:after:swap", update);
  document.addEventListener("ddq:theme", () => host() && draw(host()));
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => host() && draw(host()));
  let wide = 0;
  addEventListener("resize", () => {
    const found = host();
    if (!found || wide === found.clientWidth) return;
    wide = found.clientWidth;
    for (const { plot } of drawn) plot.setSize({ width: width(found), height: HEIGHT });
  });
  update();
})();
