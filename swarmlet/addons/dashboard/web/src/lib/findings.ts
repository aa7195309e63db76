/** What the daemon says of a line of a Compose file. */

export interface Finding {
  line: number;
  tone: "critical" | "warning";
  text: string;
}

/** Those lines of *messages* that begin with *file* and a line's number. */
export function findingsIn(file: string, messages: string[], tone: Finding["tone"]): Finding[] {
  return messages
    .flatMap((one) => one.split("\n"))
    .flatMap((one) => {
      const [, path, line, text = ""] = one.match(/^(.+?):(\d+)(?::\d+)?: (.*)$/) ?? [];
      return path === file && Number(line) > 0 ? [{ line: Number(line), tone, text }] : [];
    });
}
