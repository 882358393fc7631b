// Draws /data/now and /data/history. Text enters the document only as text nodes: names of keys are users' data.

// Seconds: the plot's span, the time between two rows, the time between two labels.
const RANGES = {
  minutes: { span: 300, step: 10, tick: 60, words: "5 minutes" },
  hour: { span: 3600, step: 10, tick: 900, words: "hour" },
  day: { span: 86400, step: 60, tick: 21600, words: "24 hours" },
};
const PAUSE_MS = 700; // The server answers with its next reading, one a second.
const ANSWER_MS = 6000;
const HISTORY_S = 30;
const WARNINGS_MAX = 8;
const EVENTS_MAX = 200;
const SHARDS_IN_ORDER = 9;
const BUSY_WARNING = 0.9;
const ROLES = { none: "no role", unknown: "role unknown" };

const state = {
  token: "", now: null, recent: [], trouble: "", paused: false, cursor: null,
  range: remembered("sessionStorage", "range") in RANGES ? remembered("sessionStorage", "range") : "hour",
  history: { hour: [], day: [], events: [] }, historyTime: 0, historyTrouble: "",
};

// --- numbers as text

const known = (value) => value !== null && value !== undefined;
const orDash = (format) => (value) => (known(value) ? format(value) : "–");
const count = orDash(new Intl.NumberFormat("en", { maximumFractionDigits: 0 }).format);
const compact = orDash(new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format);
const percent = orDash((share) => `${(share * 100).toFixed(1)} %`);
const wholePercent = orDash((share) => `${Math.round(share * 100)} %`);
const size = orDash((bytes) => {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KB", "MB", "GB", "TB"][power]}`;
});
const duration = orDash((seconds) => {
  for (const [unit, length] of [["d", 86400], ["h", 3600], ["min", 60]]) {
    if (seconds >= 2 * length) return `${Math.floor(seconds / length)} ${unit}`;
  }
  return seconds > 0 && seconds < 1 ? `${Number((seconds * 1000).toPrecision(3))} ms` : `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
});
const clock = (time) => new Date(time * 1000).toTimeString().slice(0, 8);
const date = (time) => new Date(time * 1000).toDateString().slice(4, 10);
const moment = (time) => (date(time) === date(state.now.time) ? clock(time) : `${date(time)} ${clock(time)}`);

// --- elements

const byId = (id) => document.getElementById(id);

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

const note = (text) => element("p", "note", text);
const more = (rest) => (rest > 0 ? [note(`and ${count(rest)} more`)] : []);
const flagged = (isBad, text) => (isBad ? element("span", "bad", "! ", text) : text);

function bar(share, format = percent) {
  const filled = element("i");
  filled.style.width = `${Math.min(1, share ?? 0) * 100}%`;
  return element("span", "", format(share), element("span", "bar", filled));
}

// A column is [heading, row => content, class].
function table(rows, empty, columns) {
  if (!rows.length) return note(empty);
  const headings = element("tr", "", ...columns.map(([heading, , kind]) => element("th", kind, heading)));
  const line = (row) => element("tr", "", ...columns.map(([, content, kind]) => element("td", kind, content(row))));
  return element("table", "", element("thead", "", headings), element("tbody", "", ...rows.map(line)));
}

// A table stands still while text in it is selected, so that a name can be copied.
function fill(id, ...children) {
  const box = byId(id), selection = getSelection();
  if (id !== "status" && !selection.isCollapsed && box.contains(selection.anchorNode)) return;
  const isSame = children.length === box.children.length && children.every((child, at) => child.isEqualNode(box.children[at]));
  if (isSame) return;
  const { scrollTop } = box;
  box.replaceChildren(...children);
  box.scrollTop = scrollTop;
}

// --- plots

const PLOTS = [
  { field: "ops_per_s", title: "Operations", format: count, axis: compact, detail: () => "per second" },
  {
    field: "hit_ratio", title: "Hit ratio", format: percent, axis: wholePercent, top: () => 1,
    detail: (total) => (known(total.hit_ratio) ? `${count(total.misses_per_s)} misses per second` : "no reads now"),
  },
  { field: "busy", title: "Busiest shard", format: wholePercent, top: () => 1, detail: () => "of its time busy" },
  {
    field: "used_bytes", title: "Memory", format: size, top: (rows) => Math.max(1, ...rows.map((row) => row.memory_bytes ?? 0)),
    detail: (total) => `of ${size(total.memory_bytes)}`,
  },
  {
    field: "evicted_per_s", title: "Evictions", format: count, axis: compact,
    detail: (total) => `per second${known(total.eviction_age_s) ? `, after ${duration(total.eviction_age_s)} idle` : ""}`,
  },
  { field: "keys", title: "Keys", format: count, axis: compact, detail: () => "" },
];

function buildPlots() {
  for (const plot of PLOTS) {
    plot.figure = element("p", "figure");
    plot.summary = note("");
    plot.svg = shape("svg", { role: "img", tabindex: 0, "aria-label": `${plot.title}; the arrow keys move through time` });
    plot.svg.onpointermove = plot.svg.onpointerdown = (event) => point(plot.timeAt(event.clientX));
    plot.svg.onpointerleave = plot.svg.onblur = () => point(null);
    plot.svg.onkeydown = (event) => {
      const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (direction) point((state.cursor ?? state.now.time) + (direction * RANGES[state.range].span) / 60);
      if (event.key === "Escape") point(null);
    };
    byId("plots").append(element("section", "", element("h2", "", plot.title), plot.figure, plot.svg, plot.summary));
  }
}

const rangeStart = () => state.now.time - RANGES[state.range].span;
const inRange = (rows) => rows.filter((row) => row.time >= rangeStart() && row.time <= state.now.time);

function point(time) {
  state.cursor = time && Math.max(rangeStart(), Math.min(state.now.time, time));
  drawPlots();
}

// The shortest range has the readings of this tab, and the history where it has none.
function plotRows() {
  const stored = inRange(state.history[state.range === "day" ? "day" : "hour"]), recent = inRange(state.recent);
  if (state.range !== "minutes") return [...stored, ...recent.slice(-1)];
  const others = stored.filter((row) => !recent.some((own) => Math.abs(own.time - row.time) < 2));
  return [...others, ...recent].sort((a, b) => a.time - b.time);
}

function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(10, value)));
  return [1, 1.5, 2, 3, 4, 6, 8, 10].find((factor) => factor * power >= value) * power;
}

// Runs of rows without a hole: a time without figures stays empty, it is not drawn as 0.
function runsOf(rows, field) {
  const runs = [], { step } = RANGES[state.range];
  rows.forEach((row, at) => {
    if (!known(row[field])) return;
    const before = rows[at - 1], gap = 2.5 * step + (at === rows.length - 1 ? HISTORY_S : 0);
    if (!known(before?.[field]) || row.time - before.time > gap) runs.push([]);
    runs.at(-1).push(row);
  });
  return runs;
}

// By the kind of an event (observation/events.py).
const MARKS = [
  [/^(process|restart|worker|agent)_/, "R"], [/^(start|stopped|killed)/, "S"], [/^evictions_/, "E"], [/^out_of_memory/, "M"],
  [/^(promoted|demoted|failover|joined|superseded|no_primary|primary_)/, "P"], [/^(replica_|standby|no_standby)/, "L"], [/^(aof|snapshot)_/, "D"], [/^(flushed|emptied)/, "F"],
  [/^writes_/, "W"], [/^options_/, "O"], [/^etcd_/, "C"],
];
const letter = (event) => MARKS.find(([kinds]) => kinds.test(event.kind))?.[1] ?? "•";

function drawPlots() {
  if (!state.now) return;
  const rows = plotRows(), events = inRange(state.history.events), { span, step } = RANGES[state.range];
  const distance = (row) => Math.abs(row.time - state.cursor);
  const pointed = rows.filter((row) => distance(row) <= step + span / 200).sort((a, b) => distance(a) - distance(b))[0];
  for (const plot of PLOTS) {
    const values = rows.map((row) => row[plot.field]).filter(known), highest = Math.max(0, ...values);
    const row = state.cursor ? pointed : state.now.total;
    const detail = state.cursor ? `at ${moment(pointed?.time ?? state.cursor)}` : plot.detail(row);
    plot.figure.replaceChildren(element("b", "", plot.format(row?.[plot.field])), " ", element("small", "", detail));
    plot.summary.textContent = values.length
      ? `lowest ${plot.format(Math.min(...values))} · highest ${plot.format(highest)}` : "no data in this range";
    drawCurve(plot, rows, events, Math.max(highest, plot.top?.(rows) ?? roundUp(highest)));
  }
}

function drawCurve(plot, rows, events, topValue) {
  const box = plot.svg.getBoundingClientRect(), { span, tick } = RANGES[state.range], start = rangeStart();
  const left = 56, right = box.width - 6, top = 15, bottom = box.height - 20;
  const x = (time) => left + ((time - start) / span) * (right - left);
  const y = (value) => bottom - (value / topValue) * (bottom - top);
  const upright = (kind, time) => shape("line", { class: kind, x1: x(time), x2: x(time), y1: top, y2: bottom });
  plot.timeAt = (clientX) => start + ((clientX - box.left - left) / (right - left)) * span;
  const parts = [0, topValue / 2, topValue].flatMap((value) => [
    shape("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }),
    shape("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, (plot.axis ?? plot.format)(value)),
  ]);
  const zone = new Date().getTimezoneOffset() * 60;
  for (let time = Math.ceil((start - zone) / tick) * tick + zone; time < state.now.time && x(time) < right - 10; time += tick) {
    parts.push(upright("grid", time), shape("text", { x: x(time), y: bottom + 15, "text-anchor": "middle" }, clock(time).slice(0, 5)));
  }
  for (const run of runsOf(rows, plot.field)) {
    const line = `M${run.map((row) => `${x(row.time).toFixed(1)} ${y(row[plot.field]).toFixed(1)}`).join("L")}h0`;
    parts.push(shape("path", { class: "area", d: `${line}V${bottom}H${x(run[0].time)}Z` }), shape("path", { class: "curve", d: line }));
  }
  // Events that are too close for a letter each share one mark.
  const groups = [];
  for (const event of events) {
    if (!groups.length || x(event.time) - x(groups.at(-1)[0].time) > 12) groups.push([]);
    groups.at(-1).push(event);
  }
  for (const group of groups) {
    const [first] = group, label = group.every((event) => letter(event) === letter(first)) ? letter(first) : "+";
    const title = shape("title", {}, group.map((event) => `${moment(event.time)} ${event.text}`).join("\n"));
    parts.push(upright("mark", first.time), shape("text", { class: "mark", x: x(first.time), y: 11, "text-anchor": "middle" }, label, title));
  }
  if (state.cursor) parts.push(upright("cursor", state.cursor));
  plot.svg.replaceChildren(...parts);
}

// --- boxes

function drawStatus() {
  const { now, trouble, paused } = state;
  const old = now ? ` The statistics below are from ${clock(now.time)}.` : "";
  const warnings = trouble ? [trouble + old] : now?.warnings ?? [];
  const lines = warnings.slice(0, WARNINGS_MAX).map((text) => element("p", "bad", `! ${text}`));
  if (paused) lines.unshift(element("p", "", `Paused.${old}`));
  if (!lines.length) lines.push(now ? element("p", "good", "✓ All processes answer. No warnings.") : element("p", "", "Reading…"));
  fill("status", ...lines, ...more(warnings.length - WARNINGS_MAX));
  document.title = `${warnings.length ? "(!) " : ""}${now ? `${now.instance} – ` : ""}shmcache`;
  document.querySelector("main").hidden = !now;
  document.querySelector("main").classList.toggle("stale", Boolean(trouble));
}

function drawHeader(now) {
  const { local_clients: local, tcp_clients: tcp, resp_clients: resp } = now.total;
  const clients = `clients: ${count(local)} local${known(tcp) ? `, ${count(tcp)} tcp` : ""}${known(resp) ? `, ${count(resp)} RESP` : ""}`;
  const { cluster } = now, epoch = (cluster ?? now).epoch;
  const role = cluster ? `node ${cluster.node}, ${ROLES[cluster.role] ?? cluster.role}` : now.role;
  const facts = [role, epoch && `epoch ${epoch}`, `up ${duration(now.uptime_s)}`, clients];
  byId("instance").textContent = now.instance;
  byId("about").textContent = facts.filter(Boolean).join(" · ");
  byId("clock").textContent = clock(now.time);
}

function drawCluster({ cluster }) {
  byId("node").hidden = !cluster;
  if (!cluster) return;
  const ago = (seconds) => (known(seconds) ? `${duration(Math.round(seconds * 10) / 10)} ago` : "never");
  const lease = !cluster.has_lease ? "ended" : known(cluster.lease_left_s) ? `${duration(cluster.lease_left_s)} left` : "not needed";
  const facts = [
    ["Cluster / set", `${cluster.cluster} / ${cluster.set}`],
    ...(Object.keys(cluster.sets).length > 1 ? [["Slots", `${cluster.slots} of 16384, ${Object.keys(cluster.sets).length} sets`]] : []),
    ...(cluster.moves ? [["Slot moves", cluster.moves_text]] : []),
    ["This node", flagged(cluster.role in ROLES, `${cluster.node}, ${ROLES[cluster.role] ?? cluster.role}`)],
    ["Primary", flagged(!cluster.primary, cluster.primary ?? "none")],
    ["Standby", flagged(!cluster.standby && Object.keys(cluster.nodes).length - cluster.read_replicas.length > 1, cluster.standby ?? "none")],
    ...(cluster.role === "primary" ? [["Lease", flagged(!cluster.has_lease, lease)]] : []),
    ...(known(cluster.primary_silent_s) ? [["Primary heard", flagged(!cluster.hears_primary, ago(cluster.primary_silent_s))]] : []),
    ["etcd answered", flagged(!cluster.has_etcd, ago(cluster.etcd_silent_s))],
    ["Failovers", `${count(cluster.planned_failovers)} planned, ${count(cluster.unplanned_failovers)} unplanned`],
    ["Fenced writes", count(cluster.fenced_writes)],
    ["Lost writes", count(cluster.lost_writes)],
  ];
  const list = element("dl", "", ...facts.map(([name, value]) => element("div", "", element("dt", "", name), element("dd", "", value))));
  const latest = [cluster.last_failover, cluster.last_loss].filter(Boolean);
  fill("cluster", list, ...latest.map((event) => element("p", "", `${moment(event.at)} ${event.text}`)));
}

function drawTraffic(now) {
  const shards = [...now.shards];
  if (shards.length > SHARDS_IN_ORDER) shards.sort((a, b) => a.up - b.up || b.busy - a.busy);
  fill("shards", table(shards, "", [
    ["Shard", (row) => flagged(!row.up, row.up ? row.shard : `${row.shard} down`)],
    ["Busy", (row) => flagged(row.busy >= BUSY_WARNING, bar(row.busy, wholePercent))],
    ["Ops/s", (row) => count(row.ops_per_s)],
    ["Hits", (row) => percent(row.hit_ratio)],
    ["Memory", (row) => percent(row.memory_bytes ? row.used_bytes / row.memory_bytes : null)],
    ["Limit", (row) => size(row.memory_bytes) + (row.ceiling_bytes > row.memory_bytes ? ` (ceiling ${size(row.ceiling_bytes)})` : ""), "wide"],
    ["Evicted/s", (row) => count(row.evicted_per_s), "wide"],
    ["Refaults/s", (row) => count(row.refaults_per_s), "wide"],
    ["Released", (row) => size(row.released_bytes), "wide"],
  ]));
  fill("functions", table(now.functions, "No memoized function or get_or_compute has loaded a value.", [
    ["Function", (row) => row.shown, "name"],
    ["Hits", (row) => count(row.hits)],
    ["Loads", (row) => count(row.loads)],
    ["Waits", (row) => count(row.waits)],
    ["Mean load", (row) => duration(row.mean_load_s)],
    ["Saved", (row) => duration(row.saved_s)],
  ]));
  fill("hot", table(now.hot_keys ?? [], now.hot_keys ? "No hot keys." : "This instance provides no samples.", [
    ["Key", (row) => row.shown, "name"],
    ["Ops/s", (row) => count(row.ops_per_s)],
    ["Share", (row) => bar(row.share)],
  ]));
  fill("slow", table(now.slow_commands, "The slow log is empty.", [
    ["Time", (row) => moment(row.time)],
    ["Command", (row) => Object.assign(element("span", "clipped", row.command), { title: row.command }), "name"],
    ["Shard", (row) => row.shard, "wide"],
    ["Took", (row) => duration(row.took_s)],
  ]));
}

function drawEvents() {
  const events = inRange(state.history.events).reverse();
  const empty = state.historyTrouble || `Nothing happened in the last ${RANGES[state.range].words}.`;
  fill("events", table(events.slice(0, EVENTS_MAX), empty, [
    ["Time", (event) => moment(event.time)],
    ["", letter, "mark"],
    ["Event", (event) => event.text, "text"],
  ]), ...more(events.length - EVENTS_MAX));
}

function forecast(curve, role) {
  if (!curve) return role === "replica" ? "see the primary's page" : "no gain while nothing is evicted";
  const [now, then] = [100, 120].map((wanted) => curve.points.find((row) => row.percent === wanted));
  if (!then) return curve.reason ? `unknown: ${curve.reason}` : "measuring…";
  const range = then.high - then.low > 0.005 ? `, between ${percent(then.low)} and ${percent(then.high)}` : "";
  return `hits ${percent(now.hit_ratio)} → ${percent(then.hit_ratio)}${range} (LRU's curve, measured over ${duration(Math.round(curve.seconds))})`;
}

function drawStorage({ memory, curve, role, replication, disk }) {
  fill("curve", element("p", "", `+20 % memory: ${forecast(curve, role)}`));
  byId("surveyed").textContent = memory?.time ? `estimated at ${moment(memory.time)}` : "";
  fill("patterns", table(memory?.patterns ?? [], memory ? memory.error ?? "There were no keys." : "Sampling the keys…", [
    ["Pattern", (row) => row.shown, "name"],
    ["Keys", (row) => compact(row.keys), "wide"],
    ["Memory", (row) => size(row.bytes)],
    ["Share", (row) => bar(row.bytes / (memory.bytes || 1))],
  ]), ...more(memory?.more));
  fill("replication", table(replication, "No replicas or upstreams.", [
    ["Peer", (row) => `${row.kind} ${row.name}`, "name"],
    ["State", (row) => flagged(row.state !== "following", row.state)],
    ["Lag", (row) => duration(row.lag_s)],
    ["Records", (row) => count(row.lag_records), "wide"],
  ]));
  fill("disk", table(disk ? diskFacts(disk) : [], "Persistence is off.", [["", (row) => row[0]], ["", (row) => row[1], "text"]]));
}

function diskFacts(disk) {
  const snapshot = known(disk.snapshot_age_s) ? `${duration(disk.snapshot_age_s)} ago, ${size(disk.snapshot_bytes)}` : "none";
  return [
    ["Append-only file", flagged(["full", "failed"].includes(disk.aof), disk.aof + (disk.aof_policy ? ` (${disk.aof_policy})` : ""))],
    ...(known(disk.sync_p99_s) ? [["fsync p99", duration(disk.sync_p99_s)]] : []),
    ["Last snapshot", flagged(disk.snapshot_overdue, snapshot + (disk.snapshot_overdue ? "; the next is overdue" : ""))],
    ["Writes since then", count(disk.writes_since_snapshot)],
    ...(disk.last_error ? [["Last error", disk.last_error]] : []),
  ];
}

function draw() {
  for (const button of document.querySelectorAll("[data-range]")) {
    button.setAttribute("aria-pressed", button.dataset.range === state.range);
  }
  byId("pause").setAttribute("aria-pressed", state.paused);
  drawStatus();
  if (state.now) for (const part of [drawHeader, drawCluster, drawPlots, drawTraffic, drawEvents, drawStorage]) part(state.now);
}

// --- data

const NEW_ADDRESS = "Run “shmcache page” on the server and open the address that it prints.";

async function ask(resource) {
  const { token } = state;
  const options = { headers: { Authorization: `Bearer ${token}` }, signal: AbortSignal.timeout(ANSWER_MS) };
  const reply = await fetch(`data/${resource}`, options).catch(() => null);
  if (!reply) throw new Error("No answer: the instance has stopped, or the tunnel to it is closed. Retrying.");
  if (reply.status === 401) {
    if (state.token === token) state.token = "";
    throw new Error(`The token is not valid; each start of the instance makes a new one. ${NEW_ADDRESS}`);
  }
  if (!reply.ok) throw new Error(`${(await reply.text()).trim()}.`);
  return reply.json();
}

async function refresh() {
  try {
    const now = await ask("now");
    if (state.paused) return;
    // A new warning often comes with an event.
    const subjects = (view) => view?.warnings.join().replace(/[\d.]+ (s|%|min)/g, "");
    if (subjects(now) !== subjects(state.now)) state.historyTime = 0;
    state.recent = [...state.recent.slice(-RANGES.minutes.span), { ...now.total, time: now.time }];
    Object.assign(state, { now, trouble: "" });
    if (Math.abs(now.time - state.historyTime) >= HISTORY_S) refreshHistory();
  } catch (error) {
    state.trouble = error.message;
  }
  draw();
}

async function refreshHistory() {
  state.historyTime = state.now.time;
  try {
    Object.assign(state, { history: await ask("history"), historyTrouble: "" });
    // A new instance would be a sliver at the edge of the hour.
    const isNew = state.history.hour.length * RANGES.hour.step < RANGES.minutes.span;
    if (isNew && !remembered("sessionStorage", "range")) state.range = "minutes";
  } catch (error) {
    state.historyTrouble = error.message;
  }
  draw();
}

// A hidden or paused tab asks nothing, so the server stops sampling.
async function poll() {
  try {
    if (state.token && !state.paused && !document.hidden) await refresh();
  } finally {
    setTimeout(poll, PAUSE_MS);
  }
}

// --- the user's choices

// Reads, or writes and reads. A browser may forbid storage.
function remembered(storage, name, value) {
  try {
    if (value) window[storage].setItem(name, value);
    return window[storage].getItem(name);
  } catch {
    return value;
  }
}

// The token leaves the address bar, where screenshots would show it; the tab keeps it for a reload.
function takeToken() {
  state.token = remembered("sessionStorage", "token", location.hash.slice(1)) ?? "";
  state.trouble = state.token ? "" : `This address has no token. ${NEW_ADDRESS}`;
  history.replaceState(null, "", location.pathname);
  draw();
}

const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

function setTheme(chosen) {
  const theme = remembered("localStorage", "theme", chosen) ?? (systemIsDark.matches ? "dark" : "light");
  document.documentElement.className = theme;
  byId("theme").textContent = theme === "dark" ? "Light" : "Dark";
}

for (const button of document.querySelectorAll("[data-range]")) {
  button.onclick = () => {
    state.range = remembered("sessionStorage", "range", button.dataset.range);
    draw();
  };
}
byId("pause").onclick = () => {
  state.paused = !state.paused;
  draw();
};
byId("theme").onclick = () => setTheme(document.documentElement.className === "dark" ? "light" : "dark");
systemIsDark.onchange = () => setTheme();
addEventListener("hashchange", takeToken);
addEventListener("resize", drawPlots);
setTheme();
buildPlots();
takeToken();
poll();
