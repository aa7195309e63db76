/** Splits the API's stream of logs, with timestamps and details, into lines. */

export interface LogLine {
  time: string;
  task: string;
  /** The name of a sidecar; "" for the task's own container. */
  container: string;
  isError: boolean;
  text: string;
}

const FRAME_HEAD_BYTES = 8;
const STDERR = 2;
/** Longer lines are drawn cut, since a few of them would freeze the page. */
export const LINE_CHARACTERS_MAX = 4000;
const BEFORE_MATCH = 100;
const LINE = /^(\d{4}-\S+) (\S*) (.*)$/s;
// biome-ignore lint/suspicious/noControlCharactersInRegex: it removes the terminal's escapes
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b-\x1f\x7f\u202a-\u202e\u2066-\u2069]/g;

export class LogReader {
  readonly #isFramed: boolean;
  readonly #decoder = new TextDecoder();
  #rest = new Uint8Array();

  /** The stream of a container with a terminal is not framed. */
  constructor(isFramed: boolean) {
    this.#isFramed = isFramed;
  }

  /** Returns the lines that *piece* completes. */
  feed(piece: Uint8Array): LogLine[] {
    const data = new Uint8Array(this.#rest.length + piece.length);
    data.set(this.#rest);
    data.set(piece, this.#rest.length);
    const view = new DataView(data.buffer);
    const lines: LogLine[] = [];
    let start = 0;
    for (;;) {
      const from = start + (this.#isFramed ? FRAME_HEAD_BYTES : 0);
      if (from > data.length) break;
      const end = this.#isFramed ? from + view.getUint32(start + 4) : data.indexOf(10, from) + 1;
      if (end === 0 || end > data.length) break;
      const text = this.#decoder.decode(data.subarray(from, end));
      lines.push(parse(text, this.#isFramed && data[start] === STDERR));
      start = end;
    }
    this.#rest = data.slice(start);
    return lines;
  }
}

function parse(line: string, isError: boolean): LogLine {
  const [, time = "", details = "", whole = line] = line.match(LINE) ?? [];
  const task = details.match(/(?:^|,)com\.docker\.swarm\.task\.id=(\w+)/)?.[1] ?? "";
  const container = details.match(/(?:^|,)swarmlet\.container=([^,]+)/)?.[1] ?? "";
  return { time, task, container, isError, text: whole.replace(/\n$/, "").replace(ESCAPES, "") };
}

/** What the API's `places` calls the log that has *line*. */
export const sourceOf = (line: LogLine) => line.task.slice(0, 12) + line.container;

/** The part of a long line that has *sought*. It says how much is left out. */
export function shortened(text: string, sought: string): string {
  if (text.length <= LINE_CHARACTERS_MAX) return text;
  const found = text.toLowerCase().indexOf(sought.toLowerCase());
  const start = Math.max(0, found - BEFORE_MATCH);
  const end = Math.min(start + LINE_CHARACTERS_MAX, text.length);
  const mark = (count: number) => (count ? `[… ${count} characters …]` : "");
  return mark(start) + text.slice(start, end) + mark(text.length - end);
}
