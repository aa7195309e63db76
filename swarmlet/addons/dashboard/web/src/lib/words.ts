const WORD = /(?:[^\s"'\\]|\\.|"(?:[^"\\]|\\.)*"|'[^']*')+/gs;
const QUOTED = /\\(.)|"((?:[^"\\]|\\.)*)"|'([^']*)'/gs;

/** Splits a command as a shell does, but expands nothing. Throws if a quote is left open. */
export function splitWords(command: string): string[] {
  if (command.replace(WORD, "").trim()) throw new Error("the command has an unclosed quote");
  return (command.match(WORD) ?? []).map((word) =>
    word.replace(
      QUOTED,
      (_, escaped, double, single) => escaped ?? single ?? double.replace(/\\(["\\$`])/g, "$1"),
    ),
  );
}
