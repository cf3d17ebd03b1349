// The console: asks for console.json every few seconds and shows it.
//
// Names, keys and labels are users' text. Everything that is shown goes through `textContent` or
// `createTextNode`, so none of it is ever markup.
//
// Elements stay where they are from one answer to the next, and only texts that differ are written:
// nothing flickers, and a selection stays.

"use strict";

const EVERY_MS = 5000;

// After a failure it is asked again sooner: one connection may break, which says nothing.
const AGAIN_MS = 1000;

const PATIENCE_MS = 10000;

// Answers older than this are marked as such.
const OLD_S = 45;

// Rows of a table before a button shows the others.
const ROWS_MAX = 10;

const SIGNS = { well: "✓", warning: "!", problem: "✕", unknown: "?" };

// Elements

const byId = (id) => document.getElementById(id);

function make(name, attributes = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
}

function draw(name, attributes = {}) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  return element;
}

function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function mark(element, name, value) {
  if (element.getAttribute(name) !== value) element.setAttribute(name, value);
}

// Writes a sentence in which `commands` are between backquotes.
function writeSentence(element, text) {
  const sentence = text.charAt(0).toUpperCase() + text.slice(1);
  if (element.dataset.text === sentence) return;
  element.dataset.text = sentence;
  const parts = sentence.split("`").map((part, at) => (at % 2 ? make("code", {}, part) : part));
  element.replaceChildren(...parts);
}

// Quantities

const grouped = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

const count = (number, thing) => `${grouped.format(number)} ${thing}${number === 1 ? "" : "s"}`;

function bytes(number) {
  if (number === null) return "?";
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  for (; number >= 1000 && unit < units.length - 1; unit += 1) number /= 1024;
  return `${short.format(number)} ${units[unit]}`;
}

function time(microseconds) {
  if (microseconds < 1e3) return `${short.format(microseconds)} µs`;
  if (microseconds < 1e6) return `${short.format(microseconds / 1e3)} ms`;
  return `${short.format(microseconds / 1e6)} s`;
}

function span(seconds) {
  const units = [["day", 86400], ["hour", 3600], ["minute", 60]];
  // Two of a unit at least, so that half of what is said is never missing.
  const [unit, length] = units.find(([, length]) => seconds >= 2 * length) ?? ["second", 1];
  return count(Math.floor(seconds / length), unit);
}

const ago = (seconds) => (seconds < 2 ? "just now" : `${span(seconds)} ago`);

const rate = (number) => (number < 10 ? short.format(number) : grouped.format(number));

// Tables

// A table below a section's title. Each column has a name, the text of a row, and maybe: what it is
// sorted by, a state, a width, another one on narrow screens, and whether it is a number, or only for
// wide screens.
class Table {
  constructor(section, caption, columns, sorted = null) {
    this.columns = columns;
    this.sorted = sorted;
    this.rows = null;
    this.isWhole = false;
    this.head = make("tr");
    for (const column of columns) this.head.append(this.header(column));
    this.body = make("tbody");
    this.more = make("button", { type: "button", class: "more", hidden: "" });
    this.more.addEventListener("click", () => {
      this.isWhole = !this.isWhole;
      this.show();
    });
    const table = make("table", {}, make("caption", {}, caption), make("thead", {}, this.head));
    table.append(this.body);
    byId(section).append(table, this.more);
  }

  classOf(column) {
    return [column.isNumber && "number", column.isWide && "wide"].filter(Boolean).join(" ");
  }

  header(column) {
    const header = make("th", { scope: "col", class: this.classOf(column) });
    if (column.width) header.style.setProperty("--width", column.width);
    if (column.narrow) header.style.setProperty("--narrow", column.narrow);
    if (!column.by) {
      header.append(column.name);
      return header;
    }
    const button = make("button", { type: "button" }, column.name);
    button.addEventListener("click", () => {
      const isAgain = this.sorted?.column === column.name;
      // Large numbers are wanted first, and names in their order.
      const rises = isAgain ? !this.sorted.rises : !column.isNumber;
      this.sorted = { column: column.name, rises };
      this.show();
    });
    header.append(button);
    return header;
  }

  // The server may list only the first rows of a larger total.
  set(rows, nothing, total) {
    this.rows = rows;
    this.total = total;
    this.nothing = nothing;
    this.show();
  }

  inOrder() {
    const column = this.columns.find((column) => column.name === this.sorted?.column);
    this.columns.forEach((known, at) => {
      const order = this.sorted?.rises ? "ascending" : "descending";
      if (known.by) mark(this.head.children[at], "aria-sort", known === column ? order : "none");
    });
    if (!column) return this.rows;
    const sign = this.sorted.rises ? 1 : -1;
    const compare = (a, b) => (a < b ? -sign : a > b ? sign : 0);
    return [...this.rows].sort((a, b) => compare(column.by(a), column.by(b)));
  }

  show() {
    const all = this.rows === null ? [] : this.inOrder();
    const rows = this.isWhole ? all : all.slice(0, ROWS_MAX);
    const isEmpty = rows.length === 0;
    while (this.body.children.length > Math.max(rows.length, 1)) this.body.lastChild.remove();
    if (isEmpty) {
      if (!this.body.querySelector("[colspan]")) {
        const cell = make("td", { colspan: this.columns.length });
        this.body.replaceChildren(make("tr", {}, cell));
      }
      write(this.body.querySelector("td"), this.rows === null ? "No answer yet" : this.nothing);
    } else if (this.body.querySelector("[colspan]")) {
      this.body.replaceChildren();
    }
    rows.forEach((row, at) => this.showRow(row, this.body.children[at]));
    this.more.hidden = all.length <= ROWS_MAX;
    const listed = grouped.format(all.length);
    const more = this.total > all.length ? `the first ${listed} of ${grouped.format(this.total)}` : `all ${listed}`;
    write(this.more, this.isWhole ? "Show fewer" : `Show ${more}`);
  }

  showRow(row, line) {
    if (!line) {
      line = make("tr");
      for (const column of this.columns) line.append(make("td", { class: this.classOf(column) }));
      this.body.append(line);
    }
    this.columns.forEach((column, at) => {
      write(line.children[at], column.text(row));
      if (column.state) mark(line.children[at], "data-state", column.state(row));
    });
  }
}

// Something in which a position is chosen, by pointing at it or with the arrow keys.
function choose(element, positions, at, show) {
  let chosen = null;
  const turnTo = (next) => {
    const last = positions() - 1;
    chosen = next === null || last < 0 ? null : Math.min(Math.max(next, 0), last);
    show(chosen);
  };
  element.addEventListener("pointermove", (event) => turnTo(at(event)));
  element.addEventListener("pointerdown", (event) => turnTo(at(event)));
  element.addEventListener("pointerleave", () => turnTo(null));
  element.addEventListener("blur", () => turnTo(null));
  element.addEventListener("focus", () => {
    if (element.matches(":focus-visible")) turnTo(chosen ?? positions() - 1);
  });
  element.addEventListener("keydown", (event) => {
    const last = positions() - 1;
    const from = chosen ?? last;
    const steps = { ArrowLeft: from - 1, ArrowRight: from + 1, Home: 0, End: last };
    const pages = { PageUp: from - 12, PageDown: from + 12, Escape: null };
    const next = { ...steps, ...pages }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    turnTo(next);
  });
  return () => turnTo(chosen);
}

// Charts

const HOUR_S = 3600;

// A server that was just started has a shorter time to show.
const spanOf = (age) => [300, 900, 1800].find((span) => age <= span) ?? HOUR_S;

// The largest round number that is needed for a value.
function roundUp(value) {
  const ten = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((step) => step * ten).find((step) => step >= value) ?? 10 * ten;
}

// From 0 to a round number.
const evenly = {
  format: rate,
  scale(values) {
    const most = roundUp(Math.max(...values, 1));
    return { ticks: [most / 2, most], place: (value) => value / most };
  },
};

// Each line is ten times the one below. Missing durations are 0.
const byTens = {
  format: (value) => (value > 0 ? time(value) : "–"),
  scale(values) {
    const known = values.filter((value) => value > 0);
    const low = Math.floor(Math.log10(Math.min(...known, 1000)));
    const high = Math.max(Math.ceil(Math.log10(Math.max(...known, 1000))), low + 1);
    const ticks = [];
    for (let power = low + 1; power <= high; power += 1) ticks.push(10 ** power);
    const place = (value) => (value > 0 ? (Math.log10(value) - low) / (high - low) : null);
    return { ticks, place };
  },
};

class Chart {
  constructor(title, kind, series) {
    this.kind = kind;
    this.series = series;
    this.history = { age_s: [] };
    this.span = HOUR_S;
    this.when = make("span", { class: "when" });
    this.figure = make("figure", {}, make("figcaption", {}, make("span", {}, title), this.when));
    this.legend = make("p", { class: "legend" });
    this.values = series.map(({ name }, at) => {
      const sample = draw("svg", { viewBox: "0 0 16 6", "aria-hidden": "true" });
      sample.append(draw("path", { d: "M0 3H16", class: `series${at}` }));
      const value = make("b");
      this.legend.append(make("span", {}, sample, `${name} `, value));
      return value;
    });
    const label = `${title}: time`;
    this.plot = make("div", { class: "plot", tabindex: "0", role: "slider", "aria-label": label });
    this.ticks = make("div", { "aria-hidden": "true" });
    this.svg = draw("svg", { preserveAspectRatio: "none", "aria-hidden": "true" });
    this.lines = series.map((_, at) => draw("path", { class: `series${at}` }));
    this.cursor = draw("path", { class: "cursor" });
    this.svg.append(this.cursor, ...this.lines);
    this.plot.append(this.ticks, this.svg);
    this.begin = make("span");
    const times = make("div", { class: "times", "aria-hidden": "true" }, this.begin);
    times.append(make("span", {}, "now"));
    this.figure.append(this.legend, this.plot, times);
    byId("charts").append(this.figure);
    const positions = () => this.history.age_s.length;
    this.refresh = choose(this.plot, positions, (event) => this.at(event), (at) => this.read(at));
  }

  set(history) {
    this.history = history;
    this.span = spanOf(history.age_s[0] ?? 0);
    mark(this.svg, "viewBox", `0 0 ${this.span} 100`);
    write(this.begin, this.span === HOUR_S ? "an hour ago" : ago(this.span));
    const columns = this.series.map(({ column }) => history[column]);
    const { ticks, place } = this.kind.scale(columns.flat());
    this.showTicks(ticks, place);
    columns.forEach((values, at) => mark(this.lines[at], "d", this.path(values, place)));
    this.refresh();
  }

  showTicks(ticks, place) {
    const texts = ticks.map(this.kind.format);
    if (this.ticks.dataset.texts === texts.join()) return;
    this.ticks.dataset.texts = texts.join();
    const lines = ticks.map((tick, at) => {
      const line = make("div", { class: "tick" }, make("span", {}, texts[at]));
      line.style.top = `${100 * (1 - place(tick))}%`;
      return line;
    });
    this.ticks.replaceChildren(...lines);
  }

  // A line with gaps where nothing was counted.
  path(values, place) {
    let path = "";
    let before = null;
    values.forEach((value, at) => {
      const age = this.history.age_s[at];
      const height = place(value);
      if (height === null || age > this.span) {
        before = null;
        return;
      }
      const isNext = before !== null && before - age < 20;
      const point = `${this.span - age} ${(100 * (1 - height)).toFixed(1)}`;
      // A point by itself is a dot.
      path += isNext ? `L${point}` : `M${point}h.1`;
      before = age;
    });
    return path;
  }

  // The position whose time is nearest to the pointer.
  at(event) {
    const { left, width } = this.plot.getBoundingClientRect();
    const age = this.span * (1 - (event.clientX - left) / width);
    const ages = this.history.age_s;
    let nearest = ages.length - 1;
    ages.forEach((known, at) => {
      if (Math.abs(known - age) < Math.abs(ages[nearest] - age)) nearest = at;
    });
    return nearest;
  }

  read(chosen) {
    const ages = this.history.age_s;
    const at = chosen ?? ages.length - 1;
    const texts = this.series.map(({ column }) => {
      return ages.length ? this.kind.format(this.history[column][at]) : "–";
    });
    texts.forEach((text, index) => write(this.values[index], text));
    const when = chosen === null ? "now" : ago(ages[at]);
    write(this.when, when);
    mark(this.cursor, "d", chosen === null ? "" : `M${this.span - ages[at]} 0V100`);
    mark(this.plot, "aria-valuemin", "0");
    mark(this.plot, "aria-valuemax", `${Math.max(ages.length - 1, 0)}`);
    mark(this.plot, "aria-valuenow", `${Math.max(at, 0)}`);
    const named = this.series.map(({ name }, index) => `${name} ${texts[index]}`);
    mark(this.plot, "aria-valuetext", `${when}: ${named.join(", ")}`);
  }
}

// The map of shards

const CELL = { width: 12, height: 28, bar: 4 };

class ShardMap {
  constructor() {
    this.element = byId("map");
    this.shards = [];
    const shapes = ["floor", "size", "calls", "lost", "chosen"];
    this.svg = draw("svg", { "aria-hidden": "true" });
    this.shapes = Object.fromEntries(shapes.map((name) => [name, draw("path", { class: name })]));
    this.svg.append(...Object.values(this.shapes));
    this.element.append(this.svg);
    const positions = () => this.shards.length;
    const at = (event) => this.at(event);
    this.refresh = choose(this.element, positions, at, (chosen) => this.read(chosen));
    new ResizeObserver(() => this.show()).observe(this.element);
  }

  set(shards) {
    this.shards = shards;
    this.show();
  }

  show() {
    const columns = Math.max(Math.floor(this.element.clientWidth / CELL.width), 1);
    this.columns = columns;
    const rows = Math.ceil(this.shards.length / columns);
    mark(this.svg, "width", `${columns * CELL.width}`);
    mark(this.svg, "height", `${rows * CELL.height}`);
    const paths = { floor: "", size: "", calls: "", lost: "" };
    const most = (field) => Math.max(...this.shards.map((shard) => shard[field] ?? 0), 1);
    const mosts = { bytes: most("bytes"), calls_per_s: most("calls_per_s") };
    // By the square root, so that one busy shard does not hide what the others do.
    const share = (value, most) => Math.sqrt(value / most);
    const room = CELL.height - 6;
    this.shards.forEach((shard, at) => {
      const [x, y] = this.place(at);
      const floor = y + room;
      const bar = (left, field) => {
        const height = Math.round((room - 2) * share(shard[field] ?? 0, mosts[field]));
        return height ? `M${left} ${floor}v-${height}h${CELL.bar}v${height}z` : "";
      };
      paths.floor += `M${x} ${floor}h${CELL.width - 2}v1h-${CELL.width - 2}z`;
      paths.size += bar(x + 0.5, "bytes");
      paths.calls += bar(x + CELL.bar + 1.5, "calls_per_s");
      if (shard.leader === 0) paths.lost += `M${x} ${y + 6}l9 12m0 -12l-9 12`;
    });
    for (const [name, path] of Object.entries(paths)) mark(this.shapes[name], "d", path);
    this.refresh();
  }

  place(at) {
    return [(at % this.columns) * CELL.width, Math.floor(at / this.columns) * CELL.height];
  }

  at(event) {
    const { left, top } = this.svg.getBoundingClientRect();
    const column = Math.floor((event.clientX - left) / CELL.width);
    const at = Math.floor((event.clientY - top) / CELL.height) * this.columns + column;
    return column < this.columns && at < this.shards.length ? at : null;
  }

  read(chosen) {
    const shard = chosen === null ? null : this.shards[chosen];
    let text = "";
    if (shard) {
      const led = shard.leader ? `led by node ${shard.leader}` : "without a leader";
      const calls = shard.calls_per_s === null ? "?" : grouped.format(shard.calls_per_s);
      const size = `${bytes(shard.bytes)}, ${calls} calls a second`;
      text = `Shard ${shard.shard}, from ${startOf(shard)}: ${size}, ${led}`;
      const [x, y] = this.place(chosen);
      mark(this.shapes.chosen, "d", `M${x - 0.5} ${y + 0.5}h11v${CELL.height - 4}h-11z`);
    } else {
      mark(this.shapes.chosen, "d", "");
    }
    write(byId("map-read"), text || "Point at a shard, or use the arrow keys, to read what it has.");
    mark(this.element, "aria-valuemin", "0");
    mark(this.element, "aria-valuemax", `${Math.max(this.shards.length - 1, 0)}`);
    mark(this.element, "aria-valuenow", `${chosen ?? 0}`);
    mark(this.element, "aria-valuetext", text || count(this.shards.length, "shard"));
  }
}

// What is shown

const startOf = (shard) => shard.start ?? "the beginning";

const named = (label, id) => label || `(no label, ${id})`;

function stateOfNode(node) {
  if (!node.is_there) {
    const silence = `has not answered for ${span(node.silent_s)}`;
    return node.problem ? `does not answer: ${node.problem}` : silence;
  }
  if (!node.is_known) return "not known without a leader";
  if (node.gets_data) return "gets the data";
  return node.behind > 1000 ? `${grouped.format(node.behind)} entries behind` : "answers";
}

function signOfNode(node) {
  if (!node.is_there) return "problem";
  return !node.is_known || node.gets_data || node.behind > 1000 ? "warning" : "well";
}

const nameOfNode = (node) => (node.node ? `${node.node}, ${node.address}` : node.address);

function roleOfNode(node) {
  if (!node.node) return "by itself";
  const role = node.leads_cluster ? "leads the cluster" : node.votes ? "votes" : "does not vote yet";
  return node.is_here ? `${role}; shows this page` : role;
}

const doing = ({ waits_for: wait, locks, is_undecided: isUndecided }) => {
  if (isUndecided) return "! waits for another shard and blocks its keys";
  if (wait) return `! waits for ${wait.key}, locked by ${named(wait.holder_label, wait.holder)}`;
  return locks ? `holds ${count(locks, "lock")}` : "reads";
};

// The phases that took most of the time, as they are named in the log.
function phases(slow) {
  const names = ["queue", "locks", "work", "order", "log"];
  const times = names.map((name) => [name, slow[`${name}_ms`]]);
  const long = times.filter(([, ms]) => ms >= 0.1 * slow.total_ms && ms > 0);
  return long.sort(([, a], [, b]) => b - a).map(([name, ms]) => `${name} ${time(1e3 * ms)}`).join(", ");
}

const ending = (seconds) => (seconds === null ? "never" : `in ${span(seconds)}`);

const figure = (text) => (node) => (node.has_figures ? text(node) : "?");

const nodes = new Table("nodes", "Nodes", [
  { name: "Node", text: nameOfNode, width: "22%", narrow: "42%" },
  {
    name: "State",
    text: (node) => `${SIGNS[signOfNode(node)]} ${stateOfNode(node)}`,
    state: signOfNode,
  },
  { name: "Role", text: roleOfNode, isWide: true },
  {
    name: "Shards",
    text: figure((node) => (node.node ? `${node.shards}, leads ${node.shards_led}` : "–")),
    by: (node) => node.shards,
    isNumber: true,
    isWide: true,
    width: "10rem",
  },
  {
    name: "Size",
    text: figure((node) => bytes(node.bytes)),
    by: (node) => node.bytes,
    isNumber: true,
    isWide: true,
    width: "5.5rem",
  },
  {
    name: "Calls/s",
    text: figure((node) => grouped.format(node.calls_per_s)),
    by: (node) => node.calls_per_s,
    isNumber: true,
    width: "6.5rem",
    narrow: "5rem",
  },
]);

const map = new ShardMap();

const shards = new Table(
  "shards",
  "Shards",
  [
    {
      name: "Shard",
      text: (shard) => (shard.leader ? `${shard.shard}` : `✕ ${shard.shard}`),
      by: (shard) => shard.shard,
      state: (shard) => (shard.leader ? "well" : "problem"),
      width: "5.5rem",
      narrow: "4rem",
    },
    { name: "From", text: startOf },
    {
      name: "Leader",
      text: (shard) => (shard.leader ? `node ${shard.leader}` : "none"),
      by: (shard) => shard.leader,
      isWide: true,
      width: "6rem",
    },
    { name: "On nodes", text: (shard) => shard.nodes.join(" "), isWide: true, width: "9rem" },
    {
      name: "Size",
      text: (shard) => bytes(shard.bytes),
      by: (shard) => shard.bytes ?? -1,
      isNumber: true,
      width: "6.5rem",
      narrow: "5rem",
    },
    {
      name: "Calls/s",
      text: (shard) => (shard.calls_per_s === null ? "?" : grouped.format(shard.calls_per_s)),
      by: (shard) => shard.calls_per_s ?? -1,
      isNumber: true,
      width: "6.5rem",
      narrow: "5rem",
    },
  ],
  { column: "Calls/s", rises: false },
);

const transactions = new Table("transactions", "Transactions", [
  { name: "Transaction", text: (it) => named(it.label, it.id), width: "28%", narrow: "38%" },
  { name: "For", text: (it) => span(it.age_s), width: "7.5rem", narrow: "6rem" },
  { name: "Shard", text: (it) => `${it.shard}`, isWide: true, width: "4.5rem" },
  { name: "What it does", text: doing, state: (it) => (it.waits_for || it.is_undecided ? "warning" : "well") },
]);

const slow = new Table("slow", "Slow operations", [
  {
    name: "When",
    text: (it) => ago(it.age_s),
    by: (it) => -it.age_s,
    width: "9.5rem",
    narrow: "7.5rem",
  },
  { name: "Operation", text: (it) => (it.label ? `${it.operation}: ${it.label}` : it.operation) },
  { name: "Answer", text: (it) => it.code, isWide: true, width: "10rem" },
  {
    name: "Took",
    text: (it) => time(1e3 * it.total_ms),
    by: (it) => it.total_ms,
    isNumber: true,
    width: "6.5rem",
    narrow: "5rem",
  },
  { name: "Mostly", text: phases, isWide: true, width: "32%" },
]);

const keyspaces = new Table(
  "keyspaces",
  "Space by keyspace",
  [
    { name: "Keyspace", text: (it) => it.name, by: (it) => it.name },
    {
      name: "Size",
      text: (it) => bytes(it.bytes),
      by: (it) => it.bytes,
      isNumber: true,
      width: "6.5rem",
      narrow: "5rem",
    },
  ],
  { column: "Size", rises: false },
);

const backups = new Table("past", "Backups", [
  { name: "Id of the place", text: (it) => it.place },
  { name: "Last backup", text: (it) => ago(it.age_s), width: "9.5rem", narrow: "6.5rem" },
  {
    name: "Changes kept",
    text: (it) => {
      if (!it.is_kept) return "! no: the next backup reads everything";
      return it.forgotten_in_s === null ? "until released" : `for ${span(it.forgotten_in_s)}`;
    },
    state: (it) => (it.is_kept ? "well" : "warning"),
    width: "10rem",
    narrow: "6.5rem",
  },
]);

const holds = new Table("past", "Holds", [
  { name: "Hold", text: (it) => it.name },
  { name: "Keeps since", text: (it) => ago(it.from_age_s), width: "9.5rem", narrow: "6.5rem" },
  {
    name: "Ends",
    text: (it) => (it.is_kept ? ending(it.ends_in_s) : "has ended"),
    width: "10rem",
    narrow: "6.5rem",
  },
]);

const charts = [
  new Chart("Operations a second", evenly, [
    { name: "commits", column: "commits_per_s" },
    { name: "reads", column: "reads_per_s" },
  ]),
  new Chart("Time of commits", byTens, [
    { name: "p50", column: "commit_p50_us" },
    { name: "p99", column: "commit_p99_us" },
  ]),
  new Chart("Time of reads", byTens, [
    { name: "p50", column: "read_p50_us" },
    { name: "p99", column: "read_p99_us" },
  ]),
];

function showVerdict(state, summary) {
  const verdict = byId("verdict");
  mark(verdict, "data-state", state);
  write(verdict.querySelector(".sign"), SIGNS[state]);
  // Written only when it differs, so that a screen reader says it once.
  write(verdict.querySelector(".words"), summary);
  const server = byId("server").textContent.split(" · ")[0];
  document.title = `${SIGNS[state]} ${server || "Holm"}: ${summary}`;
}

function showHealth(report) {
  const { state, summary, findings, advice } = report.health;
  write(byId("server"), [
    report.address || report.directory,
    `version ${report.version}`,
    `up ${span(report.uptime_s)}`,
  ].join(" · "));
  showVerdict(state, summary);
  const facts = [];
  if (report.nodes?.length > 1) {
    facts.push(`${report.nodes.length} nodes, ${report.can_lose || "none"} of which can fail now`);
  }
  if (report.shards?.length > 1) facts.push(count(report.shards.length, "shard"));
  if (report.storage) facts.push(`${bytes(report.storage.disk_free_bytes)} of the disk are free`);
  if (report.backups) {
    const ages = report.backups.map((backup) => backup.age_s);
    facts.push(ages.length ? `last backup ${ago(Math.min(...ages))}` : "no backup is known");
  }
  write(byId("facts"), facts.join(" · "));
  const found = findings.map(({ state, text, next }) => ({ state, text: next ? `${text}. ${next}` : text }));
  const advised = advice.map((text) => ({ state: "", text }));
  const list = byId("next");
  const items = [...found, ...advised];
  while (list.children.length > items.length) list.lastChild.remove();
  items.forEach((item, at) => {
    const line = list.children[at] ?? list.appendChild(make("li"));
    mark(line, "data-state", item.state);
    writeSentence(line, item.text);
  });
}

// Says beside the titles which answers are old.
function showAges(ages) {
  const titles = {
    nodes: "nodes-title",
    shards: "shards-title",
    transactions: "transactions-title",
    holds: "past-title",
    keyspaces: "keyspaces-title",
  };
  for (const [name, id] of Object.entries(titles)) {
    const title = byId(id);
    title.dataset.name ??= title.textContent;
    const isOld = ages[name] !== null && ages[name] > OLD_S;
    write(title, title.dataset.name + (isOld ? `, as of ${ago(ages[name])}` : ""));
  }
}

function show(report) {
  showHealth(report);
  showAges(report.ages_s);
  charts.forEach((chart) => chart.set(report.history));
  nodes.set(report.nodes, "This node waits to join a cluster");
  // A standalone server has none.
  byId("shards").hidden = !report.shards?.length;
  const isSplit = report.shards?.length > 1;
  for (const id of ["map", "map-about", "map-read"]) byId(id).hidden = !isSplit;
  map.set(isSplit ? report.shards : []);
  shards.set(report.shards, "None");
  transactions.set(report.transactions?.listed ?? null, "None", report.transactions?.running);
  const from = report.slow.from_ms ? ` that took ${time(1e3 * report.slow.from_ms)} or more` : "";
  write(byId("slow-about"), `The last ones of this server${from}, as in its log.`);
  slow.set(report.slow.operations, "None since the server was started");
  keyspaces.set(report.keyspaces?.listed ?? null, "There are no keyspaces", report.keyspaces?.count);
  backups.set(report.backups, "No place has backups of this database");
  holds.set(report.holds, "None");
  const { storage } = report;
  write(byId("space"), storage ? `On this server: ${bytes(storage.table_bytes)} in tables, \
${bytes(storage.log_bytes)} in the log, ${bytes(storage.memory_bytes)} of \
${bytes(storage.memory_budget_bytes)} memory. New rows reach the tables after a while.` : "");
}

// Asking

let isPaused = false;
let timer = 0;
let answered = null;
let failures = 0;

const clock = (date) => date.toLocaleTimeString("en-GB");

function showFailure(what) {
  const since = answered ? `since ${clock(answered)}` : "yet";
  write(byId("refreshed"), `No answer ${since}`);
  showVerdict("unknown", what);
  const old = answered ? `What is below is from ${clock(answered)}.` : "";
  write(byId("facts"), old);
  byId("next").replaceChildren();
}

async function ask() {
  // Browsers refuse a relative address if that of the page has a password.
  const address = new URL("console.json", location.origin + location.pathname);
  const answer = await fetch(address, { signal: AbortSignal.timeout(PATIENCE_MS) });
  if (answer.ok) return answer.json();
  const refusal = new Error((await answer.text()).trim());
  refusal.isFinal = [401, 403].includes(answer.status);
  throw refusal;
}

async function refresh() {
  clearTimeout(timer);
  let pause = EVERY_MS;
  try {
    const report = await ask();
    failures = 0;
    answered = new Date();
    show(report);
    write(byId("refreshed"), `As of ${clock(answered)}`);
  } catch (failure) {
    failures += 1;
    pause = AGAIN_MS;
    if (failure.isFinal) {
      // Asking again would only make the browser ask for a password again and again.
      showFailure(`Load this page again: ${failure.message}`);
      return;
    }
    if (failures > 1) showFailure("The server does not answer; it is asked again");
  }
  clearTimeout(timer);
  if (!isPaused && !document.hidden) timer = setTimeout(refresh, pause);
}

byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  mark(byId("pause"), "aria-pressed", `${isPaused}`);
  clearTimeout(timer);
  if (!isPaused) refresh();
});

document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !isPaused) refresh();
});

refresh();
