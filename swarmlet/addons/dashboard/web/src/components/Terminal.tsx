/** A terminal in a task's container: an exec with a TTY, over a WebSocket. */

import { Play, SquareTerminal, Unplug } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { call, openSocket, path } from "../api/client.ts";
import { splitWords } from "../lib/words.ts";
import { useSubmit } from "./Action.tsx";
import { VERBATIM } from "./basics.tsx";

const DEFAULT_COMMAND = ["sh", "-c", "command -v bash >/dev/null && exec bash || exec sh"];
const COLOURS = { background: "#0d1017", foreground: "#dfe3ec", cursor: "#8b93ff" };

/** Ctrl+V and Ctrl+C are the shell's own keys. */
const KEYS = navigator.platform.startsWith("Mac")
  ? "⌘V pastes, ⌘C copies"
  : "Ctrl+Shift+V pastes, Ctrl+Insert copies";

/** xterm.js has no option for the nonce that the security policy asks of its style elements. */
function withNonce(act: () => void): void {
  const nonce = document.querySelector<HTMLElement>("[nonce]")?.nonce;
  const create = document.createElement.bind(document);
  document.createElement = (tag: string) =>
    Object.assign(create(tag), tag === "style" && { nonce });
  try {
    act();
  } finally {
    Reflect.deleteProperty(document, "createElement");
  }
}

interface Session {
  disconnect(): void;
  dispose(): void;
}

async function start(
  element: HTMLElement,
  container: string,
  form: Record<string, string>,
  onEnd: (reason: string) => void,
): Promise<Session> {
  const { Terminal, FitAddon } = await import("../lazy/xterm.ts").catch(() => {
    throw new Error("the terminal cannot be loaded; reload the page");
  });
  const words = splitWords(form.command ?? "");
  const terminal = new Terminal({
    fontFamily: getComputedStyle(element).fontFamily,
    fontSize: 13,
    lineHeight: 1.2,
    theme: COLOURS,
    screenReaderMode: !!form.screenReader,
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  withNonce(() => terminal.open(element));
  fit.fit();
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));

  const { Id } = await call<{ Id: string }>("POST", path`/containers/${container}/exec`, {
    Cmd: words.length ? words : DEFAULT_COMMAND,
    Env: ["TERM=xterm-256color"],
    ConsoleSize: [terminal.rows, terminal.cols],
    Tty: true,
    HangUp: true,
    AttachStdin: true,
    AttachStdout: true,
    AttachStderr: true,
  }).catch((error) => {
    terminal.dispose();
    throw error;
  });

  const socket = openSocket(path`/exec/${Id}/start`);
  const encoder = new TextEncoder();
  const resizes = new ResizeObserver(() => element.offsetParent && fit.fit());
  socket.onmessage = ({ data }) => terminal.write(new Uint8Array(data));
  socket.onopen = () => {
    terminal.onData(
      (text) => socket.readyState === socket.OPEN && socket.send(encoder.encode(text)),
    );
    terminal.onResize(({ rows, cols }) => {
      call("POST", path`/exec/${Id}/resize?h=${rows}&w=${cols}`).catch(() => {});
    });
    resizes.observe(element);
    terminal.focus();
  };
  socket.onclose = async () => {
    resizes.disconnect();
    const inspected = call<{ ExitCode: number | null }>("GET", path`/exec/${Id}/json`);
    const code = (await inspected.catch(() => undefined))?.ExitCode ?? null;
    if (code === null) onEnd("Disconnected.");
    else if (code === 126 || code === 127)
      onEnd(`Exit code ${code}. The image may not have this command.`);
    else onEnd(`Ended with exit code ${code}.`);
  };
  return {
    disconnect: () => socket.close(),
    dispose() {
      socket.onclose = null;
      socket.close();
      resizes.disconnect();
      terminal.dispose();
    },
  };
}

/** *container* is "" unless the task runs. A terminal that is hidden stays connected. */
export function TaskTerminal({ container, isShown }: { container: string; isShown: boolean }) {
  const screen = useRef<HTMLDivElement>(null);
  const session = useRef<Session | undefined>(undefined);
  const [state, setState] = useState({ isConnected: false, ending: "" });
  const { onSubmit, isBusy, failure } = useSubmit(async (form) => {
    if (state.isConnected) return session.current?.disconnect();
    if (!container) throw new Error("this task does not run, so it has no container to enter");
    session.current?.dispose();
    const onEnd = (ending: string) => setState({ isConnected: false, ending });
    session.current = await start(screen.current as HTMLElement, container, form, onEnd);
    if (!screen.current) session.current.dispose(); // the view was left meanwhile
    setState({ isConnected: true, ending: "" });
  });
  useEffect(() => () => session.current?.dispose(), []);
  return (
    <>
      {isShown && failure}
      <div class="card terminal-card" hidden={!isShown}>
        <form class="toolbar" onSubmit={onSubmit}>
          <input
            name="command"
            aria-label="Command"
            placeholder="bash or sh"
            disabled={state.isConnected}
            {...VERBATIM}
          />
          <button
            type="submit"
            class={state.isConnected ? undefined : "primary"}
            aria-busy={isBusy}
          >
            {state.isConnected ? <Unplug /> : <Play />}
            {state.isConnected ? "Disconnect" : "Connect"}
          </button>
          <span class="muted small grow" role="status">
            {state.isConnected
              ? `Connected. ${KEYS}, and Shift+Tab leaves the terminal.`
              : state.ending}
          </span>
          <label class="check">
            <input type="checkbox" name="screenReader" disabled={state.isConnected} />
            Screen reader mode
          </label>
        </form>
        <div class="screen">
          <div ref={screen} />
          {!state.isConnected && !state.ending && !isBusy && (
            <p>
              <SquareTerminal />
              Connect to run a shell inside this task’s container. It ends when you leave the task.
            </p>
          )}
        </div>
      </div>
    </>
  );
}
