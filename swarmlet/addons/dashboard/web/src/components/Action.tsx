/** Buttons that change something: each says what it will do, asks, and tells how it went. */

import { signal } from "@preact/signals";
import { CircleCheck, type LucideIcon, TriangleAlert, X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { reload } from "../api/live.ts";
import { Message, Notice, type Parent } from "./basics.tsx";

const TOAST_SECONDS = 6;
const WARNING_SECONDS = 30;
const TOASTS_MAX = 3;
/** Where in a spec the daemon has found a fault, which says nothing to the user of a form. */
const FIELD_PATH = /^(\w+\.){2,}\w+: /;

export interface Outcome {
  /** What was done. */
  done?: string;
  /** The daemon's warnings, which are shown for longer. */
  warnings?: string[];
  /** What the dialog is to show in place of closing, such as a new token. */
  result?: ComponentChildren;
}

type Form = Record<string, string>;

/** Runs a form's action once at a time, and keeps its error. */
export function useSubmit(act: (form: Form) => Promise<void>) {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const onSubmit = async (event: Event) => {
    event.preventDefault();
    if (isBusy) return;
    const form = Object.fromEntries(new FormData(event.currentTarget as HTMLFormElement));
    setBusy(true);
    setError("");
    await act(form as Form).catch((thrown: Error) =>
      setError(thrown.message.replace(FIELD_PATH, "")),
    );
    setBusy(false);
  };
  const failure = error && (
    <Notice tone="critical">
      <Message text={error} />
    </Notice>
  );
  return { onSubmit, isBusy, failure };
}

interface ActionProps extends Parent {
  label: string;
  icon?: LucideIcon;
  /** The dialog's question. */
  title: string;
  /** The text of the button that does it, if not *label*. */
  confirm?: string;
  isDestructive?: boolean;
  look?: "primary" | "small";
  /** Runs when the dialog opens. */
  onOpen?: () => void;
  run: (form: Form) => Promise<Outcome>;
}

export function Action(props: ActionProps) {
  const [isOpen, setOpen] = useState(false);
  const button = useRef<HTMLButtonElement>(null);
  useLayoutEffect(() => () => passFocusOn(button.current), []);
  const show = () => {
    props.onOpen?.();
    setOpen(true);
  };
  return (
    <>
      <button ref={button} type="button" class={props.look} aria-haspopup="dialog" onClick={show}>
        {props.icon && <props.icon />}
        {props.label}
      </button>
      {isOpen && <Dialog {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

/** An action often takes its own button away. The keyboard then goes on from a neighbour. */
function passFocusOn(button: HTMLElement | null): void {
  const focused = document.activeElement;
  const [parent, main] = [button?.parentElement, button?.closest("main")];
  if (focused !== button && !button?.nextElementSibling?.contains(focused)) return;
  setTimeout(() => {
    if (document.activeElement !== document.body) return;
    ((parent?.isConnected && parent.querySelector("button")) || main)?.focus();
  });
}

function Dialog(props: ActionProps & { onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  const [result, setResult] = useState<ComponentChildren>(undefined);
  const close = () => dialog.current?.close();
  const { onSubmit, isBusy, failure } = useSubmit(async (form) => {
    const outcome = await props.run(form);
    reload();
    tell(outcome);
    if (outcome.result) setResult(outcome.result);
    else close();
  });
  // The browser focuses the first field, or else Cancel: Enter alone never destroys anything.
  useLayoutEffect(() => {
    dialog.current?.showModal();
    // What is typed replaces the value that the field offers.
    if (document.activeElement instanceof HTMLInputElement) document.activeElement.select();
  }, []);
  return (
    <dialog
      ref={dialog}
      aria-labelledby={id}
      aria-describedby={`${id}-body`}
      onClose={props.onClose}
    >
      <form onSubmit={onSubmit}>
        <h2 id={id}>{props.title}</h2>
        <div class="stack" id={`${id}-body`}>
          {result ?? props.children}
          {failure}
        </div>
        <div class="row end">
          <button type="button" onClick={close}>
            {result ? "Done" : "Cancel"}
          </button>
          {!result && (
            <button
              type="submit"
              class={props.isDestructive ? "danger" : "primary"}
              aria-busy={isBusy}
            >
              {props.confirm ?? props.label}
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}

interface Toast {
  id: number;
  text: string;
  isWarning: boolean;
}

const toasts = signal<Toast[]>([]);
let lastId = 0;

function dismiss(id: number): void {
  toasts.value = toasts.value.filter((toast) => toast.id !== id);
}

/** Its messages take the place of those about the action before. */
export function tell({ done, warnings = [] }: Outcome): void {
  toasts.value = [];
  for (const text of done ? [done, ...warnings] : warnings) {
    const toast = { id: ++lastId, text, isWarning: text !== done };
    toasts.value = [...toasts.value, toast].slice(-TOASTS_MAX);
    setTimeout(dismiss, 1000 * (toast.isWarning ? WARNING_SECONDS : TOAST_SECONDS), toast.id);
  }
}

export function Toasts() {
  return (
    <section class="toasts" aria-label="Messages" aria-live="polite">
      {toasts.value.map(({ id, text, isWarning }) => (
        <div key={id} class={`toast ${isWarning ? "warning" : "good"}`}>
          {isWarning ? <TriangleAlert /> : <CircleCheck />}
          <p>
            <Message text={text} />
          </p>
          <button type="button" class="icon" aria-label="Dismiss" onClick={() => dismiss(id)}>
            <X />
          </button>
        </div>
      ))}
    </section>
  );
}
