import { useEffect, useRef, useState } from "preact/hooks";
import type { createEditor } from "../lazy/editor.ts";
import type { Finding } from "../lib/findings.ts";
import { Notice } from "./basics.tsx";

interface EditorProps {
  label: string;
  /** Shown while it is empty. */
  example: string;
  text: string;
  findings: Finding[];
  onInput: (text: string) => void;
}

/** For YAML, with line numbers, and with each finding below its line. */
export function Editor(props: EditorProps) {
  const box = useRef<HTMLDivElement>(null);
  const newest = useRef(props);
  newest.current = props;
  const [editor, setEditor] = useState<ReturnType<typeof createEditor> | undefined>(undefined);
  const [hasFailed, setFailed] = useState(false);
  useEffect(() => {
    const made = import("../lazy/editor.ts").then(({ createEditor }) => {
      const onInput = (text: string) =>
        text !== newest.current.text && newest.current.onInput(text);
      return box.current ? createEditor(box.current, { ...newest.current, onInput }) : undefined;
    });
    made.then(setEditor, () => setFailed(true));
    return () => made.then((one) => one?.destroy()).catch(() => {});
  }, []);
  // By now the user may have typed more than this rendering knows.
  useEffect(() => editor?.setText(newest.current.text), [editor, props.text]);
  useEffect(() => editor?.show(props.findings), [editor, JSON.stringify(props.findings)]);
  if (hasFailed)
    return <Notice tone="critical">The editor cannot be loaded. Reload the page.</Notice>;
  return <div ref={box} class="editor" />;
}
