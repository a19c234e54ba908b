// The live page. Whatever comes from the server is set as text, never as markup.

const REFRESH_MS = 2000;
const byId = (id) => document.getElementById(id);
const colour = (name) => () => getComputedStyle(document.body).getPropertyValue(`--${name}`);

function element(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

// --- numbers ---

const scaled = (base, units) => (number) => {
  const step = Math.min(Math.max(Math.floor(Math.log(number) / Math.log(base) + 1e-9), 0), units.length - 1);
  const rest = number / base ** step;
  return `${rest < 100 ? Number(rest.toFixed(1)) : Math.round(rest)}${units[step]}`;
};
const orDash = (format) => (value) => (value == null ? "–" : format(value));
const count = orDash(scaled(1000, ["", " k", " M", " G"]));
const bytes = orDash(scaled(1024, [" B", " KiB", " MiB", " GiB", " TiB"]));
const micros = orDash(scaled(1000, [" µs", " ms", " s"]));
const percent = orDash((share) => `${Number((100 * share).toFixed(1))} %`);
const clock = (seconds) => new Date(1000 * seconds).toLocaleTimeString([], { hour12: false });
const plain = orDash(String);

// --- charts ---

function chart(parent, { height, lines, x, y, point }) {
  const axis = { stroke: colour("faint"), grid: { stroke: colour("line"), width: 1 }, ticks: { show: false } };
  const plot = new uPlot({
    width: 100,
    height,
    legend: { show: false },
    cursor: { drag: { x: false }, y: false },
    scales: { x: x.scale, y: { range: (_, __, top) => [0, y.top ?? (top || 1) * 1.1] } },
    axes: [
      { ...axis, size: 24, space: 75, splits: x.splits, filter: (_, all) => all, values: (_, all) => all.map(x.format) },
      { ...axis, ...(y.steps && { incrs: y.steps }), size: 62, values: (_, all) => all.map(y.format) },
    ],
    series: [{}, ...lines.map((_, index) => ({ stroke: colour(["first", "second"][index]), width: 2, points: { show: false } }))],
    hooks: { setCursor: [(self) => point?.(self.cursor.idx)] },
  }, [[], ...lines.map(() => [])], parent);
  new ResizeObserver(() => plot.setSize({ width: parent.clientWidth, height })).observe(parent);
  return (rows) => plot.setData([x.field, ...lines].map((field) => rows.map((row) => row[field])));
}

// The figure above it is the present one, or the one under the pointer.
function timeChart(title, lines, y, remark) {
  const [figure, area] = [element("p", { className: "figure" }), element("div", { ariaHidden: "true" })];
  byId("charts").append(element("section", {}, element("h2", {}, title), figure, area));
  let data, rows, index;
  const label = () => {
    const row = rows?.[index] ?? data?.now;
    if (row) figure.replaceChildren(y.format(row[lines[0]]), " ", element("small", {}, index == null ? remark(data) : clock(row.time)));
  };
  const splits = (_, __, from, to) => [0.15, 0.85].map((share) => from + share * (to - from));
  const x = { field: "time", scale: { time: true }, splits, format: (time) => clock(time).slice(0, rows.length > 40 ? 5 : 8) };
  const draw = chart(area, { height: 120, lines, x, y, point: (at) => { index = at; label(); } });
  return (overview) => {
    data = overview;
    rows = [...data.history.filter((row) => row.time < data.now.time), data.now];
    draw(rows);
    label();
  };
}

const timeCharts = [
  timeChart("Requests", ["requests"], { format: count }, () => "a second"),
  timeChart("Hit ratio", ["hit_ratio"], { format: percent, top: 1 }, () => ""),
  timeChart("Latency, p99", ["p99_us", "p50_us"], { format: micros }, ({ now }) => `median ${micros(now.p50_us)}`),
  timeChart("Memory", ["used_bytes"], { format: bytes, steps: Array.from({ length: 50 }, (_, power) => 2 ** power) }, (data) => `of ${bytes(data.limit_bytes)}`),
  timeChart("Evictions", ["evictions"], { format: count }, () => "a second"),
];

const drawCurve = chart(byId("curve"), {
  height: 190,
  lines: ["hit_ratio"],
  x: { field: "factor", scale: { time: false, distr: 3, log: 2 }, splits: () => [0.25, 0.5, 1, 2, 4], format: (factor) => (factor === 1 ? "now" : `${factor}×`) },
  y: { format: percent, top: 1 },
});

function showCurve({ curve, sampling }) {
  const [half, now, twice] = [0.5, 1, 2].map((factor) => curve.find((point) => point.factor === factor)?.hit_ratio);
  byId("advice").textContent = now == null
    ? (sampling ? "There have been too few reads to tell." : "Sampling is turned off.")
    : `${twice - now < 0.01 ? "Hardly" : "Yes"}: ${percent(now)} of recent reads have hit. `
      + `With twice the memory it would be ${percent(twice)}, and with half ${percent(half)}.`;
  byId("curve").hidden = now == null;
  drawCurve(curve);
}

// --- prefixes ---

// Divides a box along its longer side into two of about equal weight, and each of those again.
function tiles(rows, [left, top, width, height]) {
  if (rows.length < 2) return rows.map((row) => [row, { left, top, width, height }]);
  const total = rows.reduce((sum, row) => sum + row.bytes, 0);
  let [cut, part] = [1, rows[0].bytes];
  while (cut < rows.length - 1 && part + rows[cut].bytes / 2 < total / 2) part += rows[cut++].bytes;
  const [across, down] = [width * part / total, height * part / total];
  const boxes = width > height
    ? [[left, top, across, height], [left + across, top, width - across, height]]
    : [[left, top, width, down], [left, top + down, width, height - down]];
  return [...tiles(rows.slice(0, cut), boxes[0]), ...tiles(rows.slice(cut), boxes[1])];
}

function showTreemap(prefixes) {
  const map = byId("treemap");
  const all = tiles(prefixes.filter((row) => row.bytes > 0), [0, 0, map.clientWidth, map.clientHeight]);
  map.replaceChildren(...all.map(([row, box]) => {
    const texts = [row.prefix, `${bytes(row.bytes)}, ${percent(row.share)}`];
    const labels = box.width > 40 ? texts.slice(0, box.height / 20).map((text) => element("span", {}, text)) : [];
    const tile = element("div", { title: texts.join("\n") }, ...labels);
    for (const [side, pixels] of Object.entries(box)) tile.style[side] = `${pixels}px`;
    tile.style.setProperty("--hue", [...row.prefix].reduce((hash, one) => (hash * 31 + one.codePointAt(0)) % 360, 7));
    return tile;
  }));
}

// The head stays while rows are replaced, so that it keeps the keyboard's focus.
function table(id, whenEmpty, order, columns) {
  const [body, empty] = [element("tbody"), element("p", {}, whenEmpty)];
  let rows = [];
  const heads = columns.map(([title, field]) => {
    const button = element("button", { onclick: () => { order = field; show(rows); } }, title);
    return element("th", { scope: "col" }, button);
  });
  const whole = element("table", {}, element("thead", {}, element("tr", {}, ...heads)), body);
  const frame = element("div", { className: "scroll", tabIndex: 0, role: "region", ariaLabel: id }, whole);
  byId(id).append(empty, frame);
  function show(latest) {
    const isText = latest.some((row) => typeof row[order] === "string");
    rows = latest.toSorted((one, other) => (isText ? plain(one[order]).localeCompare(other[order]) : other[order] - one[order]));
    [empty.hidden, frame.hidden] = [rows.length > 0, rows.length === 0];
    heads.forEach((head, index) => { head.ariaSort = columns[index][1] !== order ? null : isText ? "ascending" : "descending"; });
    body.replaceChildren(...rows.map((row) => element("tr", {}, ...columns.map(([, field, format]) => element("td", {}, format(row[field]))))));
  }
  return show;
}

const tables = {
  prefixes: table("prefixes", "No keys.", "bytes", [
    ["prefix", "prefix", plain], ["memory", "bytes", bytes], ["of all", "share", percent], ["saved", "saved_bytes", bytes], ["keys", "keys", count],
    ["types", "typeNames", plain], ["with TTL", "ttl_share", percent], ["reads/s", "reads", count],
    ["hit ratio", "hit_ratio", percent], ["writes/s", "writes", count], ["evictions/s", "evictions", count],
  ]),
  tiers: table("tiers", "", "hits", [
    ["tier", "name", plain], ["keys", "keys", count], ["data", "bytes", bytes], ["size", "max_bytes", bytes], ["hits", "hits", count],
    ["read p50", "p50_us", micros], ["read p99", "p99_us", micros], ["written", "written_bytes", bytes],
  ]),
  shares: table("shares", "", "bytes", [
    ["share", "name", plain], ["policy", "policy", plain], ["memory", "bytes", bytes], ["minimum", "min_bytes", bytes], ["maximum", "max_bytes", bytes],
    ["keys", "keys", count], ["reads/s", "reads", count], ["hit ratio", "hit_ratio", percent], ["with twice the memory", "doubled_hit_ratio", percent],
    ["evictions/s", "evictions", count],
  ]),
  hot: table("hot", "No key is hot.", "reads", [["key", "key", plain], ["reads/s", "reads", count], ["writes/s", "writes", count]]),
  biggest: table("biggest", "No keys.", "bytes", [["key", "key", plain], ["type", "type", plain], ["memory", "bytes", bytes]]),
  slow: table("slow", "None.", "time", [["key", "key", plain], ["command", "command", plain], ["took", "us", micros], ["at", "time", clock]]),
};

// --- the cluster ---

function nodeCard(member, line, isWhole) {
  const [state, className] = !member.heard ? ["does not answer", "silent"]
    : member.learners > 0 ? [`receives ${member.learners} ranges`, "busy"]
    : member.ready ? ["serves", ""] : ["is not ready", "busy"];
  const role = member.primaries ? "primary of all keys" : member.replicas + member.learners ? "replica of all keys" : "stands by";
  const card = element("div", { className: `node ${className}` },
    element("h3", {}, `${member.host}:${member.port} ${state}`),
    element("p", {}, isWhole ? role : `primary of ${member.primaries} ranges, replica of ${member.replicas}`));
  if (line) {
    card.append(
      element("p", {}, `${count(line.requests)} requests/s, replicas ${line.lag_ms} ms behind`),
      element("p", {}, `${bytes(line.used_bytes)} of ${bytes(line.limit_bytes)}`),
      element("meter", { value: line.used_bytes / line.limit_bytes, ariaLabel: "memory in use" }));
  }
  return card;
}

function showCluster({ cluster, nodes, risks }) {
  byId("cluster").hidden = byId("local").hidden = !cluster;
  if (!cluster) return;
  const { to_fill: copies, to_hand_over: ranges, paused } = cluster.moves;
  byId("moves").textContent = (risks.length ? "" : "Nothing is at risk: any one node may fail. ")
    + (copies + ranges === 0 ? "No ranges are on the move."
      : `On the move: ${copies} copies to fill, ${ranges} ranges to hand over${paused ? ", paused by an operator" : ""}.`)
    + ` The layout is ${cluster.layout}.`;
  const zones = [...new Set(cluster.members.map((member) => member.zone))].sort();
  byId("zones").replaceChildren(...zones.map((zone) => element("div", { className: "zone" },
    ...(zone ? [element("h3", {}, `Zone ${zone}`)] : []),
    ...cluster.members.filter((member) => member.zone === zone)
      .map((member) => nodeCard(member, nodes.find((line) => line.node === member.node), Boolean(cluster.sole_primary))))));
}

// A screen reader announces each change, so the list is left alone if there is none.
function showRisks(risks) {
  if (byId("risks").textContent !== risks.join("")) byId("risks").replaceChildren(...risks.map((text) => element("li", {}, text)));
}

function show(data) {
  const total = data.prefixes.reduce((sum, row) => sum + row.bytes, 0);
  for (const row of data.prefixes) {
    Object.assign(row, { share: total ? row.bytes / total : 0, typeNames: Object.keys(row.types).join(", ") || null });
  }
  byId("scope").textContent = `${count(data.keys)} keys on ${data.nodes.length} node${data.nodes.length === 1 ? "" : "s"}`;
  showRisks(data.risks ?? []);
  timeCharts.forEach((draw) => draw(data));
  showCluster(data);
  showCurve(data);
  const better = data.better_eviction;
  byId("policy").textContent = better ? `With --eviction ${better.policy} there would be ${percent(better.fewer_misses)} fewer misses.` : "";
  byId("saved").textContent = data.saved_bytes ? `Compression saves ${bytes(data.saved_bytes)}.` : "";
  showTreemap(data.prefixes);
  for (const id of ["tiers", "shares"]) byId(id).parentElement.hidden = data[id].length === 0;
  Object.entries(tables).forEach(([field, draw]) => draw(data[field]));
}

async function refresh(isFirst) {
  if (isFirst || !(document.hidden || byId("pause").control.checked)) {
    try {
      // The page's own address may have a password in it, which fetch refuses.
      const address = `${location.origin}${location.pathname}overview${byId("local").control.checked ? "?scope=node" : ""}`;
      const response = await fetch(address, { signal: AbortSignal.timeout(10000) });
      if (!response.ok) throw new Error((await response.json()).error);
      show(await response.json());
    } catch (error) {
      showRisks([`This node does not answer (${error.message}). The figures are old.`]);
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

refresh(true);
