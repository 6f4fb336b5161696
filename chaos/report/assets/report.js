"use strict";
(() => {
  const data = JSON.parse(document.getElementById("data").textContent);
  const results = data.results;
  const $ = (id) => document.getElementById(id);

  // Everything that comes from a run is set as text, never as markup.
  function el(tag, options = {}, ...children) {
    const node = document.createElement(tag);
    for (const [name, value] of Object.entries(options)) {
      if (name === "text") node.textContent = value;
      else if (name === "on") node.addEventListener(...value);
      else node.setAttribute(name, value);
    }
    node.append(...children);
    return node;
  }
  function svg(tag, attributes = {}, text) {
    const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
    for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
    if (text !== undefined) node.textContent = text;
    return node;
  }
  const number = (value) => Number(value).toLocaleString("en");
  const seconds = (value) => `${value.toFixed(3)} s`;
  const label = (name) => data.labels[name] || name;
  const pill = (kind, text = kind) => el("span", { class: `pill ${kind}`, text });
  function table(heads, rows) {
    const head = el("tr");
    heads.forEach(([text, kind]) => head.append(el("th", kind ? { text, class: kind } : { text })));
    // On a phone, a wide table repeats its headings in the cells.
    rows.forEach((row) => heads.forEach(([text], i) => { row.cells[i].dataset.head = text; }));
    return el("table", {}, el("thead", {}, head), el("tbody", {}, ...rows));
  }

  // Dark or light: as the system has it, until the reader chooses.
  const root = document.documentElement;
  root.classList.toggle("dark", matchMedia("(prefers-color-scheme: dark)").matches);
  $("theme").addEventListener("click", () => root.classList.toggle("dark"));

  // Head ------------------------------------------------------------------------------------
  const broken = results.promises.filter((p) => p.verdict === "INVALID");
  const open = results.promises.filter((p) => p.verdict === "UNKNOWN");
  const names = (list) => list.map((p) => `${p.id} ${p.name}`).join(", ");
  const missed = (results.gates || []).filter((gate) => !gate.met);
  $("verdict").append(pill(results.verdict));
  $("headline").textContent = broken.length
    ? `Broken: ${names(broken)}`
    : open.length
      ? `Too little evidence: ${names(open)}`
      : results.verdict === "VALID"
        ? "Every promise was kept"
        : missed.length
          ? `Coverage gates not met: ${missed.map((gate) => label(gate.name)).join(", ")}`
          : "The run had problems; see below";
  document.title = `${results.verdict}: ddq chaos run`;
  const run = data.run;
  $("subtitle").textContent = [
    data.harm,
    results.left_out.length && "some faults were left out",
    run.scenario && `scenario ${run.scenario}`,
    run.durability && `durability ${run.durability}`,
    run.seed && `seed ${run.seed}`,
    run.version && `ddq ${run.version}`,
    run.commit ? `commit ${run.commit}` : "commit not recorded",
    run.store || "store version not recorded",
    run.wall_ms && new Date(run.wall_ms).toISOString().replace("T", " ").slice(0, 19) + " UTC",
  ].filter(Boolean).join(" · ");
  const asked = Object.values(results.operations || {}).reduce((a, b) => a + b, 0);
  const unknowns = results.unknowns || {};
  const faults = data.windows.filter((one) => one.verified && !one.by_harness);
  const counted = (count, noun) => [number(count), count === 1 ? noun : `${noun}s`];
  const tiles = [
    counted(asked, "operation"),
    counted(results.tasks || 0, "task"),
    [`${data.duration.toFixed(1)} s`, "duration"],
    counted(results.failovers || 0, "failover"),
    counted(faults.length, "fault"),
    [`${Math.round(100 * (results.excused_share || 0))}%`, "of the time excused from the lateness limit (worst shard)"],
    // A recovery time of zero means that the run measured none.
    !results.rounds.length && results.recovery_ms && [seconds(results.recovery_ms / 1000), "longest time from a usable master to a confirmed write"],
    [number(unknowns.all || 0), `unknown outcomes: ${unknowns.applied || 0} took effect, ${unknowns.absent || 0} did not, ${unknowns.open || 0} stayed unknown`],
  ];
  $("tiles").append(...tiles.filter(Boolean).map(([value, name]) => el("div", { class: "tile" }, el("b", { text: value }), el("span", { text: name }))));
  if ((results.problems || []).length) {
    $("problems").hidden = false;
    $("problems").querySelector("ul").append(...results.problems.map((text) => el("li", { text })));
  }

  $("left-out").hidden = !results.left_out.length;
  $("left-out").querySelector("ul").append(...results.left_out.map((text) => el("li", { text })));

  // Rounds ----------------------------------------------------------------------------------
  const OUTCOMES = {
    recovered: { pill: "VALID", colour: "valid" },
    late: { pill: "INVALID", colour: "invalid" },
    "not judged": { pill: "unjudged", colour: "quiet" },
  };
  const rounds = results.rounds.map((one) => ({ ...one, begin: one.began_ns / 1e9, healed: one.healed_ns / 1e9, end: one.ended_ns / 1e9 }));
  const tenths = (value) => (value < 0.1 ? "<0.1 s" : `${value.toFixed(1)} s`);
  function took(round, value) {
    const isMissing = typeof value !== "number";
    const isOver = round.outcome === "late" && (isMissing || value > round.limit_s);
    const absent = round.outcome === "not judged" ? "–" : "never";
    return el("td", { class: isOver ? "n over" : "n", text: isMissing ? absent : value ? tenths(value) : "no stall" });
  }
  $("rounds").hidden = !rounds.length;
  $("rounds").append(table(
    [["round"], ["lasting fault"], ["outcome"], ["writes confirmed", "n"], ["overdue delivered", "n"], ["limit", "n"]],
    rounds.map((round) => el("tr", {},
      el("td", { text: round.round }),
      el("td", {}, el("b", { text: round.lasting_fault }),
        el("small", { text: [round.target, `clock started at ${tenths(round.healed)}`].filter(Boolean).join(" · ") }),
        ...(round.postponed || []).map((one) => el("small", { class: "why", text: `limit postponed by ${tenths(one.seconds)}: ${one.reason}` }))),
      el("td", {}, pill(OUTCOMES[round.outcome].pill, round.outcome)),
      took(round, round.writes_s),
      round.has_journal === false ? el("td", { class: "n", text: "unknown" }) : took(round, round.delivery_s),
      el("td", { class: "n", text: tenths(round.limit_s) }))),
  ));

  // Promises --------------------------------------------------------------------------------
  $("promises").append(table(
    [["id"], ["promise"], ["verdict"], ["checked", "n"], ["broken", "n"], ["of those, by a lost write", "n"]],
    results.promises.map((p) => {
      const what = el("td", {}, el("b", { text: p.name }), el("small", { text: p.sentence }));
      (p.unknown || []).forEach((text) => what.append(el("small", { class: "why", text })));
      const verdict = p.verdict === "VALID" && !p.judged ? pill("unjudged", "nothing judged") : pill(p.verdict);
      return el("tr", {}, el("td", { text: p.id }), what, el("td", {}, verdict),
        el("td", { class: "n", text: number(p.judged || 0) }),
        el("td", { class: "n", text: p.broken_count ? number(p.broken_count) : "–" }),
        el("td", { class: "n", text: p.broken_in_lost_lineage_count ? number(p.broken_in_lost_lineage_count) : "–" }));
    }),
  ));

  // Anomalies -------------------------------------------------------------------------------
  const anomalies = data.anomalies;
  if (anomalies.length) {
    $("anomalies").hidden = false;
    $("first").append(...data.first.map((text) => el("p", { text })));
    anomalies.forEach((anomaly) => {
      const button = el("button", { type: "button", class: "anomaly" }, el("time", { class: "tag", text: `${seconds(anomaly.at)} ` }), el("span", { text: anomaly.summary }));
      if (anomaly.lost_lineage) button.append(el("div", { class: "tag", text: "involves a lost write: the store confirmed it and no longer has it" }));
      button.addEventListener("click", () => choose(button, anomaly));
      $("anomaly-list").append(el("li", {}, button));
    });
    const count = results.promises.reduce((sum, p) => sum + (p.anomaly_count || 0), 0);
    if (count > anomalies.length) {
      $("anomaly-list").append(el("li", { class: "quiet", text: "Further anomalies are not listed. The table of promises counts every broken task." }));
    }
  }
  function choose(button, anomaly) {
    document.querySelectorAll("#anomaly-list button").forEach((other) => other.setAttribute("aria-current", other === button));
    const article = $("timeline");
    article.hidden = false;
    article.parentElement.classList.add("open");
    const name = `${anomaly.topic}/${anomaly.task}`;
    const steps = data.timelines[name];
    article.replaceChildren(el("h3", { text: anomaly.task ? `Task ${name}` : anomaly.topic || "The run" }), el("p", { text: anomaly.summary }));
    if (steps) article.append(timeline(anomaly, steps));
    if (anomaly.clues.length) article.append(el("h4", { text: "Errors and log lines around it" }), clues(anomaly));
    else if (!steps) article.append(el("p", { class: "quiet", text: "This anomaly has no timeline here. The .jsonl files in the run's folder have its events." }));
  }
  function clues(anomaly) {
    const own = anomaly.clues.map((position) => data.clues[position]);
    const lines = own.map((clue) => el("li", { class: `rank${clue.rank}` },
      el("time", { text: seconds(clue.at_ns / 1e9) }), el("b", { text: clue.source }), el("span", { text: clue.text })));
    const mark = el("li", { class: "mark" }, el("time", { text: seconds(anomaly.at) }), el("b", { text: "the anomaly" }));
    lines.splice(own.filter((clue) => clue.at_ns / 1e9 <= anomaly.at).length, 0, mark);
    return el("ol", { class: "clues" }, ...lines);
  }
  function timeline(anomaly, steps) {
    const witnesses = new Set(anomaly.events);
    const entries = new Set(anomaly.entries);
    return el("ol", { class: "steps" }, ...steps.map((step) => {
      const witness = step.events.some((event) => witnesses.has(event)) || (step.entry !== undefined && entries.has(step.entry));
      const took = step.end - step.begin;
      const line = el("summary", {}, el("time", { text: seconds(step.begin) }), el("b", { text: step.what }), ` ${headline(step)} `,
        el("span", { class: "quiet", text: step.outcome === "journal" ? "journal" : `${step.who}, ${took ? `${(took * 1000).toFixed(1)} ms` : "at once"}, op ${step.events.join("–")}` }));
      if (step.lost) line.append(el("span", { class: "quiet", text: " · lost write" }));
      return el("li", { class: `${step.outcome}${witness ? " witness" : ""}` },
        el("details", {}, line, el("pre", { text: JSON.stringify(step.detail, null, 1) })));
    }));
  }
  function headline(step) {
    const detail = step.detail;
    if (step.outcome === "journal") return `${detail.from} → ${detail.to}, revision ${detail.revision}`;
    if (step.outcome === "fail") return `rejected: ${detail.error}`;
    if (step.outcome === "info") return `unknown: ${detail.error || "never answered"}${detail["later proved"] ? `, later proved ${detail["later proved"]}` : ""}`;
    const reply = detail.reply || {};
    const parts = [];
    if (step.what === "retrieve") parts.push(`leased, attempt ${reply.attempt}`);
    else parts.push(reply.state ? `ok, ${reply.state}` : "ok");
    if (reply.incarnation) parts.push(`incarnation ${reply.incarnation}`);
    if (reply.revision) parts.push(`revision ${reply.revision}`);
    return parts.join(", ");
  }

  // Charts ----------------------------------------------------------------------------------
  const RIGHT = 12, MOST_ROWS = 40, NARROW = 700;
  let WIDTH, LEFT; // Set by draw().
  const span = Math.max(data.duration, 1e-9);
  const x = (time) => LEFT + (WIDTH - LEFT - RIGHT) * Math.min(1, Math.max(0, time / span));
  const colour = (name) => `var(--${name})`;
  // What the checker made of a task that was later than the limit.
  const REASONS = {
    outage: { name: "outage or takeover", colour: "b" },
    pause: { name: "topic paused", colour: "c" },
    cpu: { name: "waited for a CPU", colour: "d" },
    broken: { name: "not excused", colour: "invalid" },
    unknown: { name: "unknown without a journal", colour: "unknown" },
  };
  const key = (name, fill, kind = "") => el("span", {}, el("i", { class: kind, style: `background:${fill}` }), name);
  function titled(node, text) {
    node.append(svg("title", {}, text));
    return node;
  }
  function nice(value) {
    const power = 10 ** Math.floor(Math.log10(Math.max(value, 1e-9)));
    return [1, 2, 2.5, 5, 10].map((step) => step * power).find((step) => step >= value);
  }
  function shade(picture, height) {
    const band = (kind, begin, end, what) => picture.append(titled(
      svg("rect", { class: kind, x: x(begin), y: 0, width: Math.max(2, x(end) - x(begin)), height }),
      `${what}, ${seconds(begin)} to ${seconds(end)}`));
    // The faults of a storm overlap too much to be told apart as bands; the lanes show each.
    rounds.forEach((round) => {
      band("fault", round.begin, round.healed, `round ${round.round}: overlapping faults`);
      band("stays", round.healed, round.end, `round ${round.round}: ${round.lasting_fault}`);
    });
    data.windows.filter((one) => !rounds.some((round) => round.begin <= one.begin && one.begin < round.end)).forEach((one) => {
      band(one.by_harness ? "step" : "fault", one.begin, one.end, `${one.kind} ${one.target}`);
      if (one.stays) band("stays", one.end, one.until, `${one.kind} ${one.target}, left in place`);
    });
    data.failovers.forEach((time) => picture.append(svg("line", { class: "failover", x1: x(time), x2: x(time), y1: 0, y2: height })));
  }
  function timeAxis(picture, height) {
    const step = nice(span / (WIDTH < NARROW ? 5 : 8));
    for (let time = 0; time <= span; time += step) {
      picture.append(svg("text", { x: x(time), y: height + 15, "text-anchor": "middle" }, `${+time.toPrecision(6)} s`));
    }
  }
  function chart(title, unit, lines, options = {}) {
    const height = options.height || 130, bins = data.curves.bins;
    const stacked = options.stacked;
    const sums = Array.from({ length: bins }, (_, i) => lines.reduce((sum, line) => sum + (line.values[i] || 0), 0));
    const seen = stacked ? sums : lines.flatMap((line) => line.values.filter((value) => value !== null));
    const marks = options.marks || [];
    const most = Math.max(1, options.bound || 0, ...seen, ...marks.map((mark) => mark.late_ms)) * 1.02;
    const decades = Math.ceil(Math.log10(most));
    const top = options.log ? 10 ** decades : nice(most);
    const share = (value) => (options.log ? Math.log10(Math.max(1, value)) / decades : value / top);
    const y = (value) => height - (height - 8) * Math.min(1, share(value));
    const ticks = options.log ? Array.from({ length: decades + 1 }, (_, i) => 10 ** i) : [0, top / 2, top];
    const at = (i) => x(((i + 0.5) / bins) * span);
    const picture = svg("svg", { viewBox: `0 0 ${WIDTH} ${height + 20}`, role: "img", "aria-label": `${title} over time` });
    shade(picture, height);
    ticks.forEach((value, i) => {
      picture.append(svg("line", { class: i ? "grid" : "axis", x1: LEFT, x2: WIDTH - RIGHT, y1: y(value), y2: y(value) }));
      picture.append(svg("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, number(value)));
    });
    let base = Array(bins).fill(0);
    lines.forEach((line) => {
      if (stacked) {
        const upper = base.map((low, i) => low + (line.values[i] || 0));
        const forth = upper.map((value, i) => `${at(i)},${y(value)}`);
        const back = base.map((value, i) => `${at(i)},${y(value)}`).reverse();
        picture.append(svg("polygon", { points: [...forth, ...back].join(" "), fill: colour(line.colour), opacity: 0.85 }));
        base = upper;
        return;
      }
      let path = "", pen = false;
      line.values.forEach((value, i) => {
        if (value === null) { pen = false; return; }
        path += `${pen ? "L" : "M"}${at(i).toFixed(1)} ${y(value).toFixed(1)}`;
        if (!pen && (i + 1 >= bins || line.values[i + 1] === null)) path += "h1.5";
        pen = true;
      });
      picture.append(svg("path", { d: path, fill: "none", stroke: colour(line.colour), "stroke-width": 2, "stroke-linejoin": "round", "stroke-linecap": "round" }));
    });
    if (options.bound) {
      picture.append(svg("line", { class: "bound", x1: LEFT, x2: WIDTH - RIGHT, y1: y(options.bound), y2: y(options.bound) }));
    }
    marks.forEach((mark) => picture.append(svg("circle", { class: `late ${mark.reason}`, cx: x(mark.due), cy: y(mark.late_ms), r: 3, fill: colour(REASONS[mark.reason].colour) })));
    timeAxis(picture, height);
    const cross = svg("line", { class: "cross", y1: 0, y2: height, visibility: "hidden" });
    picture.append(cross);
    const legend = el("span", { class: "legend" }, ...lines.map((line) => key(line.name, colour(line.colour))));
    if (options.bound) legend.append(key(`limit: ${number(options.bound)} ${unit}`, "none", "limit"));
    const reasons = Object.entries(REASONS).filter(([reason]) => marks.some((mark) => mark.reason === reason));
    if (reasons.length) legend.append(el("span", { text: "above the limit:" }), ...reasons.map(([, one]) => key(one.name, colour(one.colour), "dot")));
    const figure = el("figure", { class: "chart" }, el("figcaption", {}, el("b", { text: `${title} (${unit}${options.log ? ", log scale" : ""})` }), legend), picture);
    const tip = el("div", { class: "tip", hidden: "" });
    figure.append(tip);
    picture.addEventListener("pointermove", (event) => {
      const box = picture.getBoundingClientRect();
      const spot = ((event.clientX - box.left) / box.width) * WIDTH;
      const i = Math.round(((spot - LEFT) / (WIDTH - LEFT - RIGHT)) * bins - 0.5);
      if (i < 0 || i >= bins) { tip.hidden = true; cross.setAttribute("visibility", "hidden"); return; }
      cross.setAttribute("x1", at(i)); cross.setAttribute("x2", at(i)); cross.setAttribute("visibility", "visible");
      tip.hidden = false;
      tip.replaceChildren(el("b", { text: seconds(((i + 0.5) / bins) * span) }),
        ...lines.map((line) => el("div", { text: `${line.name}: ${line.values[i] === null ? "–" : number(line.values[i])} ${unit}` })));
      marks.filter((mark) => Math.floor((mark.due / span) * bins) === i).forEach((mark) => tip.append(el("div", {
        text: `${mark.task}, ${number(mark.late_ms)} ms late: ${REASONS[mark.reason].name}${mark.reason === "cpu" ? ` for up to ${number(mark.waited_ms)} ms` : ""}`,
      })));
      const left = event.clientX - figure.getBoundingClientRect().left + 14;
      tip.style.left = `${Math.max(0, Math.min(left, figure.clientWidth - tip.offsetWidth - 4))}px`;
      tip.style.top = "24px";
    });
    picture.addEventListener("pointerleave", () => { tip.hidden = true; cross.setAttribute("visibility", "hidden"); });
    return figure;
  }
  const shortened = (name) => (WIDTH < NARROW && name.length > 11 ? `…${name.slice(-10)}` : name);
  function stateRows(title, spans, colours, rows = []) {
    // Who leads several shards has a row for each.
    const shards = new Set(spans.map((one) => one.state.split(" epoch ")[0]));
    const rowOf = (one) => one.state.includes(" epoch ") && shards.size > 1 ? `${one.process} ${one.state.split(" epoch ")[0]}` : one.process;
    const processes = [...new Set([...rows, ...spans.map(rowOf)])].sort().slice(0, MOST_ROWS);
    const states = [...new Set(spans.map((one) => one.state))];
    const tint = (state) => colours[state] || `hsl(${(states.indexOf(state) * 67 + 210) % 360} 55% 65%)`;
    const rowHeight = 22, height = processes.length * rowHeight;
    const picture = svg("svg", { viewBox: `0 0 ${WIDTH} ${height + 20}`, role: "img", "aria-label": title });
    shade(picture, height);
    processes.forEach((process, i) => picture.append(svg("text", { x: LEFT - 8, y: i * rowHeight + 15, "text-anchor": "end" }, shortened(process))));
    spans.filter((one) => processes.includes(rowOf(one))).forEach((one) => {
      const width = Math.max(1.5, x(one.end) - x(one.begin));
      const bar = svg("rect", { x: x(one.begin), y: processes.indexOf(rowOf(one)) * rowHeight + 4, width, height: rowHeight - 8, rx: 3, fill: tint(one.state) });
      bar.append(svg("title", {}, `${one.process}: ${one.state}, ${seconds(one.begin)} to ${seconds(one.end)}`));
      picture.append(bar);
      if (!colours[one.state] && width > 7 * one.state.length) {
        picture.append(svg("text", { class: "state", x: x(one.begin) + 5, y: processes.indexOf(rowOf(one)) * rowHeight + 15 }, one.state));
      }
    });
    timeAxis(picture, height);
    const legend = el("span", { class: "legend" }, ...states.filter((state) => colours[state]).map((state) => key(state, tint(state))));
    return el("figure", { class: "chart" }, el("figcaption", {}, el("b", { text: title }), legend), picture);
  }
  // One row for each scheduler. The height of a bar is the number of shards that the scheduler leads.
  function leadership(spans) {
    const count = (one) => parseInt(one.state, 10);
    const processes = [...new Set(spans.map((one) => one.process))].sort().slice(0, MOST_ROWS);
    const most = Math.max(...spans.map(count)), rowHeight = 44, height = processes.length * rowHeight;
    const picture = svg("svg", { viewBox: `0 0 ${WIDTH} ${height + 20}`, role: "img", "aria-label": "Leadership of schedulers" });
    shade(picture, height);
    processes.forEach((process, i) => {
      const floor = (i + 1) * rowHeight - 8;
      picture.append(svg("text", { x: LEFT - 8, y: floor - 10, "text-anchor": "end" }, shortened(process)));
      picture.append(svg("line", { class: "axis", x1: LEFT, x2: WIDTH - RIGHT, y1: floor, y2: floor }));
      spans.filter((one) => one.process === process).forEach((one, n, own) => {
        const tall = Math.max(2, ((rowHeight - 12) * count(one)) / most);
        const bar = svg("rect", { class: "leads", x: x(one.begin), y: floor - tall, width: Math.max(1, x(one.end) - x(one.begin)), height: tall, fill: colour("a"), "shape-rendering": "crispEdges" });
        picture.append(titled(bar, `${process}: ${one.state}, ${seconds(one.begin)} to ${seconds(one.end)}`));
        if (!n || own[n - 1].end < one.begin) {
          picture.append(titled(svg("path", { class: "takeover", d: `M${x(one.begin)} ${floor}l4 7h-8z` }), `${process} begins to lead at ${seconds(one.begin)}`));
        }
      });
    });
    timeAxis(picture, height);
    const legend = el("span", { class: "legend" }, key(`shards led (full height: ${most})`, colour("a")), el("span", { text: "▲ begins to lead" }));
    return el("figure", { class: "chart" }, el("figcaption", {}, el("b", { text: "Leadership of schedulers" }), legend), picture);
  }
  // One lane for each kind of fault and its target, below a lane for the rounds.
  function faultLanes() {
    // The steps of a procedure are numbered, and share a lane.
    const laneOf = (one) => (one.by_harness ? `harness: ${one.kind}` : `${one.kind} ${one.target.replace(/ \d+$/, "")}`);
    const lanes = [...new Set(data.windows.map(laneOf))].sort();
    const isNarrow = WIDTH < NARROW, rowHeight = isNarrow ? 28 : 17;
    const top = rounds.length ? 36 : 0, height = top + lanes.length * rowHeight;
    const floor = (lane) => top + (lanes.indexOf(lane) + 1) * rowHeight;
    const title = rounds.length ? "Rounds and faults" : "Faults";
    const picture = svg("svg", { id: "lanes", viewBox: `0 0 ${WIDTH} ${height + 20}`, role: "img", "aria-label": title });
    const bar = (y, begin, end, look, what) => picture.append(titled(
      svg("rect", { x: x(begin), y, width: Math.max(2, x(end) - x(begin)), height: 10, rx: 2, ...look }),
      `${what}, ${seconds(begin)} to ${seconds(end)}`));
    rounds.forEach((round) => {
      const width = x(round.end) - x(round.begin), name = `round ${round.round}`;
      picture.append(titled(svg("rect", { class: "round", x: x(round.begin), y: 0, width: Math.max(1, width - 2), height }), `${name}: ${round.lasting_fault}`));
      picture.append(svg("text", { x: x(round.begin) + 4, y: 13 }, width > 60 ? name : round.round));
      picture.append(svg("line", { class: "cross", x1: x(round.healed), x2: x(round.healed), y1: 18, y2: height }));
      const end = Math.min(round.end, round.healed + Math.max(round.writes_s ?? Infinity, round.delivery_s ?? Infinity));
      bar(21, round.healed, end, { class: "recovery", fill: colour(OUTCOMES[round.outcome].colour) }, `${name}: ${round.outcome}`);
    });
    if (rounds.length) picture.append(svg("text", { x: LEFT - 8, y: 30, "text-anchor": "end" }, "recovery"));
    lanes.forEach((lane) => {
      picture.append(svg("line", { class: "axis", x1: 0, x2: WIDTH - RIGHT, y1: floor(lane), y2: floor(lane) }));
      const place = isNarrow ? { x: 0, y: floor(lane) - 16 } : { x: LEFT - 8, y: floor(lane) - 5, "text-anchor": "end" };
      picture.append(svg("text", { class: "lane", ...place }, lane));
    });
    data.windows.forEach((one) => {
      const y = floor(laneOf(one)) - 13, tint = colour(one.by_harness ? "quiet" : "fault");
      const what = `${one.kind} ${one.target}${one.detail ? ` (${one.detail})` : ""}`;
      bar(y, one.begin, one.end, one.verified ? { fill: tint, opacity: 0.75 } : { fill: "transparent", stroke: tint }, what);
      if (one.stays) bar(y, one.end, one.until, { fill: tint, opacity: 0.3 }, `${what}, left in place`);
    });
    timeAxis(picture, height);
    const legend = el("span", { class: "legend" });
    if (rounds.length) legend.append(el("span", { text: "│ the clock starts" }));
    new Set(rounds.map((round) => round.outcome)).forEach((name) => legend.append(key(name, colour(OUTCOMES[name].colour))));
    if (data.windows.some((one) => !one.verified)) legend.append(el("span", { text: "outline: no effect observed" }));
    return el("figure", { class: "chart" }, el("figcaption", {}, el("b", { text: title }), legend), picture);
  }
  // Charts are drawn at the page's width: a scaled chart would have unreadable labels on a phone.
  function draw() {
    const width = Math.max(240, $("charts").clientWidth);
    if (width === WIDTH) return;
    [WIDTH, LEFT] = [width, width < NARROW ? 68 : 190];
    $("charts").replaceChildren(...(data.windows.length || rounds.length ? [faultLanes()] : []));
    const curves = data.curves;
    $("charts").append(
      chart("Operations by outcome", "per second", [
        { name: "ok", values: curves.throughput.ok, colour: "a" },
        { name: "rejected", values: curves.throughput.fail, colour: "c" },
        { name: "unknown", values: curves.throughput.info, colour: "b" },
      ], { stacked: true }),
      chart("Latency, without Retrieve", "ms", [
        { name: "p50", values: curves.latency.p50, colour: "a" },
        { name: "p99", values: curves.latency.p99, colour: "b" },
      ]),
      chart("Lateness by due time", "ms", [
        { name: "p50", values: curves.lateness.p50, colour: "a" },
        { name: "max", values: curves.lateness.max, colour: "quiet" },
      ], { bound: results.bounds.lateness_ms || 250, log: true, height: 170, marks: data.late }),
    );
    const shards = Object.keys(data.excused);
    if (shards.length) {
      const kinds = [[data.excused, REASONS.outage], [data.paused, REASONS.pause], [data.slowed, REASONS.cpu]];
      const excused = kinds.flatMap(([byShard, { name }]) => shards.flatMap((process) => byShard[process].map(([begin, end]) => ({ process, state: name, begin, end }))));
      const [begin, end] = data.calm;
      const calm = begin < end ? shards.map((process) => ({ process, state: "calm phase", begin, end })) : [];
      const colours = Object.fromEntries([["calm phase", colour("calm")], ...kinds.map(([, one]) => [one.name, colour(one.colour)])]);
      $("charts").append(stateRows("Time excused from the lateness limit, by shard", [...calm, ...excused], colours, shards));
    }
    if (data.roles.length) {
      $("charts").append(stateRows("Roles of store nodes", data.roles, { master: "var(--a)", replica: "var(--line)", down: "var(--invalid)", unknown: "var(--b)" }));
    }
    const epochs = data.leaders.filter((one) => one.state.includes(" epoch "));
    const counts = data.leaders.filter((one) => !one.state.includes(" epoch "));
    if (counts.length) $("charts").append(leadership(counts));
    if (epochs.length) $("charts").append(stateRows("Leadership of shards", epochs, {}));
  }
  draw();
  addEventListener("resize", draw);
  $("faults").append(...data.windows.map((fault) => el("span", {
    class: fault.verified ? "" : "unseen",
    title: fault.detail || "",
    text: `${fault.by_harness ? "harness: " : ""}${fault.kind} ${fault.target} ${seconds(fault.begin)}–${seconds(fault.end)}${fault.verified ? "" : " (no effect observed)"}${fault.stays ? `, then left in place until ${seconds(fault.until)}` : ""}`,
  })));

  // Gates, outages, figures -----------------------------------------------------------------
  $("gates").append((results.gates || []).length
    ? table([["gate"], ["measured", "n"], ["required", "n"], [""]], results.gates.map((gate) => el("tr", {},
      el("td", { text: label(gate.name) }), el("td", { class: "n", text: number(gate.measured) }),
      el("td", { class: "n", text: number(gate.required) }),
      el("td", {}, pill(gate.met ? "met" : "missed", gate.met ? "met" : "not met")))))
    : el("p", { class: "quiet", text: "No gates were declared, so the verdict does not show that the run tested enough." }));
  const outages = Object.entries(results.outage_ms || {}).sort((a, b) => b[1] - a[1]);
  const worst = Math.max(1, ...outages.map(([, ms]) => ms));
  $("outages").append(table([["operation"], [""], ["longest, ms", "n"]], outages.map(([name, ms]) => el("tr", {},
    el("td", { text: name }), el("td", { style: "width:50%" }, el("div", { class: "bar", style: `width:${(100 * ms) / worst}%` })),
    el("td", { class: "n", text: number(Math.round(ms)) })))));
  const figures = results.promises.flatMap((p) => Object.entries(p.figures || {}).map(([name, value]) => el("tr", {},
    el("td", { text: p.id }), el("td", { text: label(name) }),
    el("td", { text: typeof value === "object" ? Object.entries(value).map(([k, v]) => `${label(k)}: ${typeof v === "number" ? number(v) : v}`).join(" · ") : number(value) }))));
  const bounds = Object.entries(results.bounds || {}).map(([name, value]) => el("tr", {},
    el("td", { text: "limit" }), el("td", { text: name }), el("td", { text: number(value) })));
  $("figures").append(table([[""], ["name"], ["value"]], [...figures, ...bounds]));
  const folderOf = (path) => path.slice(0, path.lastIndexOf("/") + 1);
  [...new Set(data.files.map(folderOf))].sort().forEach((folder) => $("files").append(el("p", {}, el("b", { text: folder || "./" }),
    ...data.files.filter((path) => folderOf(path) === folder).map((path) => el("a", { href: path.split("/").map(encodeURIComponent).join("/"), text: path.slice(folder.length) })))));
  $("footer").textContent = `${number(results.events || 0)} events checked in ${(results.seconds || 0).toFixed(1)} s. ${run.command ? `To run it again: ${run.command}` : ""}`;
})();
