
// Steps through a recorded run of the simulator. chaos/selftest/sim/replay/page.py defines the data, and page.py inlines this
// after charts.js and report.js.

const ROWS = 13; // steps in the diagram
const ROWS_AFTER = 3; // of which this many follow the current one
const ROW_HEIGHT = 36;
const LANE_WIDTH = 38;
const LANES_WIDTH_MAX = 150;
const STEP_MS = 500; // while playing
const LANDMARK_MS = 1500; // long enough to read the sentence of a vote or a fault
const STEPS_BEFORE_VIOLATION = 20;
const ROLE_TONES = { leader: "good", candidate: "warning", "pre-candidate": "warning", follower: "muted", down: "bad" };

function decodeShard(shard) {
  const states = shard.states.map(([node, replica, role, term, vote, base, commit, synced, last, termRuns]) => {
    return { node, replica, role, term, vote, base, commit, synced, last, termRuns };
  });
  const steps = shard.steps.map(([number, time, kind, node, text, positions, isLandmark, peer, receivedIn]) => {
    return { number, time, kind, node, text, states: positions.map((at) => states[at]), isLandmark, peer, receivedIn };
  });
  return { ...shard, steps, positions: new Map(steps.map((step, position) => [step.number, position])) };
}

/** Return the log indexes to show: those where the logs end, are committed or change their term, and then recent ones. */
function chooseIndexes(states, count) {
  const end = Math.max(1, ...states.map((state) => state.last));
  const wanted = [
    ...states.flatMap((state) => [state.last, state.commit]),
    ...states.flatMap((state) => [state.last + 1, state.commit + 1, state.termRuns[0]?.[0]]),
    ...Array.from({ length: count }, (_, back) => end - back),
  ];
  const distinct = new Set(wanted.filter((index) => index >= 1 && index <= end));
  return [...distinct].slice(0, count).sort((a, b) => a - b);
}

function drawEntry(state, index) {
  if (index > state.last) return html("td");
  const term = state.termRuns.find(([first]) => first <= index)?.[1];
  if (term === undefined) {
    const title = index <= state.base ? "in the snapshot" : "an older entry";
    return html("td", null, html("span", { class: "entry old", title }, "·"));
  }
  const marks = [index <= state.commit && "committed", index > state.synced && "unsynced"].filter(Boolean);
  const title = [`entry ${index} of term ${term}`, ...marks].join(", ");
  return html("td", null, html("span", { class: ["entry", toneClass(term), ...marks].join(" "), title }, term));
}

/** Return a table with a row for each replica: its role, term and vote, and its log beside the others. */
function drawLogs(step, width) {
  const indexes = chooseIndexes(step.states, Math.max(4, Math.min(22, Math.floor((width - 125) / 33))));
  const nodeOf = (replica) => step.states.find((state) => state.replica === replica)?.node ?? "a former member";
  const head = indexes.map((index, at) => html("th", { class: at && index > indexes[at - 1] + 1 && "gap" }, index));
  const rows = step.states.map((state) => {
    const label = [
      html("b", null, state.node),
      " ",
      html("span", { class: `badge ${toneClass(ROLE_TONES[state.role])}` }, state.role),
      html("small", null, `term ${state.term}, ${state.vote ? `voted ${nodeOf(state.vote)}` : "no vote"}`),
      html("small", null, `committed up to ${state.commit}`),
    ];
    const classes = [state.role === "down" && "down", state.node === step.node && "acting"].filter(Boolean).join(" ");
    const entries = indexes.map((index) => drawEntry(state, index));
    return html("tr", { class: classes }, html("th", { scope: "row" }, label), entries);
  });
  return html("table", null, html("thead", null, html("tr", null, html("th", null, "log index"), head)), html("tbody", null, rows));
}

/** Draw the messages between the steps from position `first` on as arrows. One that was never handled ends in a cross. */
function drawMessages(shard, first, current, x) {
  const y = (position) => (position - first + 0.5) * ROW_HEIGHT;
  return shard.steps.slice(0, first + ROWS).map((step, position) => {
    if (step.kind !== "send" || x(step.node) === null || x(step.peer) === null) return null;
    const end = shard.positions.get(step.receivedIn);
    if ((end ?? position) < first) return null;
    const tone = position === current || end === current ? "current" : step.isLandmark ? "election" : "";
    const [x1, y1] = [x(step.node), y(position)];
    if (end !== undefined) {
      const [x2, y2] = [x(step.peer), y(end)];
      const turn = `translate(${x2} ${y2}) rotate(${(Math.atan2(y2 - y1, x2 - x1) * 180) / Math.PI})`;
      const tip = svg("path", { d: "M-4 0l-8 -3.5v7z", transform: turn });
      return svg("g", { class: `message ${tone}` }, svg("line", { x1, y1, x2, y2 }), tip);
    }
    const [x2, y2] = [x1 + (x(step.peer) - x1) * 0.7, y1 + ROW_HEIGHT / 3];
    const cross = step.receivedIn === null && svg("text", { x: x2, y: y2 + 4, "text-anchor": "middle" }, "✕");
    return svg("g", { class: `message ${tone}` }, svg("line", { x1, y1, x2, y2 }), cross);
  });
}

/** Return a sequence diagram of the steps around `current`, with a lane for each node and a sentence for each step. */
function drawDiagram(shard, current, show) {
  const first = Math.max(0, Math.min(current + ROWS_AFTER + 1, shard.steps.length) - ROWS);
  const steps = shard.steps.slice(first, first + ROWS);
  const nodes = steps.at(-1).states.map((state) => state.node);
  const laneWidth = Math.min(LANE_WIDTH, LANES_WIDTH_MAX / nodes.length);
  const x = (node) => (nodes.includes(node) ? (nodes.indexOf(node) + 0.5) * laneWidth : null);
  const [width, height] = [nodes.length * laneWidth, steps.length * ROW_HEIGHT];
  const lanes = nodes.map((node) => svg("line", { class: "lane", x1: x(node), x2: x(node), y1: 0, y2: height }));
  const dots = steps.map((step, row) => {
    return step.node && svg("circle", { class: step.kind, cx: x(step.node), cy: (row + 0.5) * ROW_HEIGHT, r: 4 });
  });
  const rows = steps.map((step, row) => {
    const position = first + row;
    const omitted = position ? step.number - shard.steps[position - 1].number - 1 : 0;
    const attributes = {
      class: [step.kind, omitted && "after-gap", position > current && "future"].filter(Boolean).join(" "),
      "aria-current": position === current && "step",
      style: `height: ${ROW_HEIGHT}px; padding-left: ${width + 6}px`,
      onclick: () => show(position),
    };
    const text = html("span", null, omitted ? html("i", null, `${omitted} steps omitted. `) : null, step.text);
    return html("li", attributes, html("time", null, step.time.toFixed(4)), text);
  });
  const names = nodes.map((node) => html("b", { style: `width: ${laneWidth}px` }, node));
  const picture = svg("svg", { width, height, "aria-hidden": "true" }, lanes, drawMessages(shard, first, current, x), dots.filter(Boolean));
  return [html("div", { class: "lane-names" }, names), html("div", { class: "rows" }, html("ol", null, rows), picture)];
}

function drawLegend() {
  const key = (marks, label) => html("span", { class: "chart-key" }, html("span", { class: `entry tone-1 ${marks}` }, 1), label);
  const keys = [key("committed", "committed"), key("", "on disk"), key("unsynced", "not synced")];
  return html("p", { class: "chart-legend" }, keys, "The number is the entry's term. ✕ marks a message that was never handled.");
}

function startReplay(container, data) {
  const shards = data.shards.map(decodeShard);
  let shard;
  let current;
  let timer = null; // of the next step, while playing

  /** Show a step that the user has chosen, which ends playing. */
  function show(position) {
    pause();
    draw(position);
  }

  function pause() {
    clearTimeout(timer);
    timer = null;
    playButton.textContent = "Play";
  }

  /** Show one step after another, up to the violation or the end. */
  function playFrom(position) {
    draw(position);
    if (isAtStop()) return pause();
    playButton.textContent = "Pause";
    timer = setTimeout(() => playFrom(current + 1), shard.steps[current].isLandmark ? LANDMARK_MS : STEP_MS);
  }

  function isAtStop() {
    return current === shard.steps.length - 1 || shard.steps[current].number === shard.violation;
  }

  /** At a stop, play again: the steps that lead to the violation, or else the whole run. */
  function togglePlaying() {
    if (timer !== null) return pause();
    if (!isAtStop()) return playFrom(current + 1);
    playFrom(shard.violation === null ? 0 : shard.positions.get(shard.violation) - STEPS_BEFORE_VIOLATION);
  }

  function draw(position) {
    current = Math.max(0, Math.min(position, shard.steps.length - 1));
    const step = shard.steps[current];
    slider.value = current;
    slider.setAttribute("aria-valuetext", step.text);
    sentence.className = `sentence ${step.kind}`;
    sentence.replaceChildren(html("small", null, `Step ${step.number + 1}, at ${step.time.toFixed(6)} s`), step.text);
    logs.replaceChildren(drawLogs(step, logs.clientWidth));
    diagram.replaceChildren(...drawDiagram(shard, current, show));
  }

  function showLandmark(direction) {
    let position = current + direction;
    while (shard.steps[position] && !shard.steps[position].isLandmark) position += direction;
    show(position);
  }

  function selectShard(number) {
    shard = shards.find((candidate) => candidate.shard === number) ?? shards[0];
    select.value = shard.shard;
    slider.max = shard.steps.length - 1;
    toViolation.hidden = shard.violation === null;
    for (const card of document.querySelectorAll("[data-shard]")) {
      card.hidden = Number(card.dataset.shard) !== shard.shard;
      for (const link of card.querySelectorAll("[data-step]")) link.disabled = !shard.positions.has(Number(link.dataset.step));
    }
    const firstLandmark = shard.steps.findIndex((step) => step.states.some((state) => state.role !== "follower"));
    show(shard.positions.get(shard.violation) ?? (data.opensAtEnd ? shard.steps.length - 1 : firstLandmark));
  }

  const button = (label, onclick) => html("button", { type: "button", onclick }, label);
  const options = shards.map((each) => html("option", { value: each.shard }, each.name));
  const select = html("select", { "aria-label": "Shard", onchange: () => selectShard(Number(select.value)) }, options);
  const slider = html("input", { type: "range", min: 0, "aria-label": "Step", oninput: () => show(Number(slider.value)) });
  const playButton = button("Play", togglePlaying);
  const toViolation = button("Violation", () => show(shard.positions.get(shard.violation)));
  const sentence = html("p", { role: "status" });
  const logs = html("div", { class: "logs" });
  const diagram = html("div", { class: "diagram" });
  const controls = [
    select,
    playButton,
    button("Back", () => show(current - 1)),
    button("Next", () => show(current + 1)),
    button("Previous vote or fault", () => showLandmark(-1)),
    button("Next vote or fault", () => showLandmark(1)),
    toViolation,
  ];
  const panes = html("div", { class: "panes" }, html("div", null, sentence, logs, drawLegend()), diagram);
  container.append(html("div", { class: "controls" }, controls), slider, panes);

  document.addEventListener("keydown", (event) => {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    const isTaken = event.target === slider || event.target === select || event.altKey || event.metaKey;
    if (direction && !isTaken) show(current + direction);
  });
  for (const link of document.querySelectorAll("[data-step]")) {
    link.addEventListener("click", () => {
      show(shard.positions.get(Number(link.dataset.step)));
      container.scrollIntoView();
    });
  }
  window.addEventListener("resize", () => draw(current));
  selectShard(data.openingShard);
}

startReplay(document.querySelector("[data-widget=replay]"), report.widgets.replay);
