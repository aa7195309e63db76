/** Loaded by the form that deploys a stack. */

import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { type EditorState, StateEffect, StateField } from "@codemirror/state";
import {
  Decoration,
  type DecorationSet,
  EditorView,
  keymap,
  lineNumbers,
  placeholder,
  WidgetType,
} from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { Finding } from "../lib/findings.ts";

const COLOURS = HighlightStyle.define([
  { tag: tags.propertyName, class: "source-0" },
  { tag: tags.string, class: "source-1" },
  { tag: tags.labelName, class: "source-2" },
  { tag: tags.comment, class: "muted" },
]);

class Remark extends WidgetType {
  readonly finding: Finding;

  constructor(finding: Finding) {
    super();
    this.finding = finding;
  }

  toDOM(): HTMLElement {
    const { tone, text } = this.finding;
    return Object.assign(document.createElement("div"), {
      className: `finding ${tone}`,
      textContent: text,
    });
  }
}

const lineOf = ({ doc }: EditorState, one: Finding) => doc.line(Math.min(one.line, doc.lines));
const setFindings = StateEffect.define<Finding[]>();

/** Each stands below its line, and moves with it while the text is edited. */
const findings = StateField.define<DecorationSet>({
  create: () => Decoration.none,
  update(shown, { effects, changes, state }) {
    const given = effects.find((one) => one.is(setFindings))?.value;
    const marks = given?.flatMap((one: Finding) => [
      Decoration.line({ class: `found ${one.tone}` }).range(lineOf(state, one).from),
      Decoration.widget({ widget: new Remark(one), block: true, side: 1 }).range(
        lineOf(state, one).to,
      ),
    ]);
    return marks ? Decoration.set(marks, true) : shown.map(changes);
  },
  provide: (field) => EditorView.decorations.from(field),
});

/** Chrome would keep the colour of the replaced text in a style that the page's policy forbids. */
function replaceSelection({ inputType, data }: InputEvent, view: EditorView): boolean {
  if (inputType !== "insertText" || data === null || view.state.selection.main.empty) return false;
  view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type" });
  return true;
}

export function createEditor(
  parent: HTMLElement,
  options: { label: string; example: string; text: string; onInput: (text: string) => void },
) {
  const view = new EditorView({
    parent,
    doc: options.text,
    extensions: [
      EditorView.cspNonce.of(document.querySelector<HTMLElement>("[nonce]")?.nonce ?? ""),
      EditorView.contentAttributes.of({ "aria-label": options.label, tabindex: "0" }),
      EditorView.updateListener.of(
        ({ docChanged, state }) => docChanged && options.onInput(state.doc.toString()),
      ),
      EditorView.domEventHandlers({ beforeinput: replaceSelection }),
      EditorView.lineWrapping,
      keymap.of([...defaultKeymap, ...historyKeymap, indentWithTab]),
      placeholder(options.example),
      lineNumbers(),
      history(),
      yaml(),
      syntaxHighlighting(COLOURS),
      findings,
    ],
  });
  return {
    setText(text: string) {
      if (view.state.toText(text).eq(view.state.doc)) return;
      view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: text } });
    },
    show(found: Finding[]) {
      const first = found.find((one) => one.tone === "critical");
      const scroll = first
        ? [EditorView.scrollIntoView(lineOf(view.state, first).to, { yMargin: 80 })]
        : [];
      view.dispatch({ effects: [setFindings.of(found), ...scroll] });
    },
    destroy: () => view.destroy(),
  };
}
