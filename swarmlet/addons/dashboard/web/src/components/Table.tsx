/** A table that can be searched and sorted. On a phone each row becomes a card. */

import { ArrowDown, ArrowUp, Search } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { compareText } from "../lib/format.ts";
import { useQuery } from "../lib/links.ts";
import { Nothing, type Parent, VERBATIM } from "./basics.tsx";

/** Rows that are drawn at first. With thousands, each change would take visibly long. */
export const PAGE_ROWS = 100;

export interface Column<T> {
  title: string;
  /** What is searched and sorted, and shown if there is no *cell*. Buttons and times have none. */
  value?: (row: T) => string | number;
  /** What is sorted, if not *value*. */
  rank?: (row: T) => number;
  cell?: (row: T) => ComponentChildren;
  /** "wide" is for remarks: it has a line of its own on a phone, and is left out if all are blank. */
  look?: "mono" | "wide" | "actions";
}

interface TableProps<T> extends Parent {
  /** What the rows are, in the plural. */
  label: string;
  rows: T[];
  columns: Column<T>[];
  rowKey: (row: T) => string;
  /** A view may have one such table, since the text is in the URL. Children go beside the field. */
  isSearchable?: boolean;
  /** The title of the column that is sorted at first, if not the first. */
  sortedBy?: string;
}

export function SearchField({ label }: { label: string }) {
  const [text, setText] = useQuery("q");
  return (
    <label class="search">
      <Search />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
        {...VERBATIM}
      />
    </label>
  );
}

/** Whether *text* has all words of *search*. */
export function matches(text: string, search: string): boolean {
  const lower = text.toLowerCase();
  return search
    .toLowerCase()
    .split(/\s+/)
    .every((word) => lower.includes(word));
}

export function More(props: { shown: number; of: number; onMore: () => void }) {
  if (props.shown >= props.of) return null;
  return (
    <div class="more">
      <span class="muted">
        {props.shown.toLocaleString("en")} of {props.of.toLocaleString("en")}
      </span>
      <button type="button" class="small" onClick={props.onMore}>
        Show more
      </button>
    </div>
  );
}

export function Table<T>(props: TableProps<T>) {
  const { label, rows, rowKey, isSearchable, children } = props;
  const columns = props.columns.filter(
    ({ look, cell, value }) => look !== "wide" || rows.some((row) => (cell ?? value)?.(row)),
  );
  const [query] = useQuery("q");
  const [order, setOrder] = useState({ by: props.sortedBy ?? columns[0]?.title, sign: 1 });
  const [limit, setLimit] = useState(PAGE_ROWS);
  const search = isSearchable ? query : "";
  const textOf = (row: T) => columns.map((column) => column.value?.(row) ?? "").join(" ");
  const sorted = columns.find((column) => column.title === order.by);
  const sortValue = sorted?.rank ?? sorted?.value ?? (() => 0);
  const found = (search ? rows.filter((row) => matches(textOf(row), search)) : rows)
    .map((row) => ({ row, value: sortValue(row) }))
    .sort((a, b) => order.sign * compare(a.value, b.value));
  const sortBy = (by: string) => setOrder({ by, sign: by === order.by ? -order.sign : 1 });
  const direction = order.sign > 0 ? "ascending" : "descending";
  return (
    <div class="card table">
      {isSearchable && (
        <div class="toolbar">
          <SearchField label={`Search ${label}`} />
          {children}
        </div>
      )}
      {found.length > 0 && (
        <table aria-label={label}>
          <thead>
            <tr>
              {columns.map(({ title, value, rank }) => (
                <th key={title} scope="col" aria-sort={title === order.by ? direction : undefined}>
                  {(value ?? rank) ? (
                    <button type="button" onClick={() => sortBy(title)}>
                      {title}
                      {title === order.by && (order.sign > 0 ? <ArrowUp /> : <ArrowDown />)}
                    </button>
                  ) : (
                    <span class="hidden">{title}</span>
                  )}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {found.slice(0, limit).map(({ row }) => (
              <tr key={rowKey(row)}>
                {columns.map(({ title, value, cell, look }) => {
                  const content = (cell ?? value)?.(row);
                  const isBlank = !content && content !== 0;
                  return (
                    <td key={title} data-title={title} class={isBlank ? "blank" : look}>
                      {isBlank && value ? <Nothing /> : content}
                    </td>
                  );
                })}
              </tr>
            ))}
          </tbody>
        </table>
      )}
      {found.length === 0 && (
        <p class="note" role="status">
          {search ? `No ${label} match “${search}”.` : `There are no ${label}.`}
        </p>
      )}
      <More shown={limit} of={found.length} onMore={() => setLimit(limit + 2 * PAGE_ROWS)} />
    </div>
  );
}

function compare(a: string | number, b: string | number): number {
  return typeof a === "number" && typeof b === "number" ? a - b : compareText(`${a}`, `${b}`);
}
